//! Collects the damage that readers skip.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Further places aren't listed.
const PLACES_MAX: usize = 1000;

/// A damaged place in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub file: String,
    pub offset: u64,
    pub what: String,
}

impl Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is damaged at byte {}: {}", self.file, self.offset, self.what)
    }
}

/// Clones share the list. A place is listed once, however often it is read.
#[derive(Clone, Debug, Default)]
pub struct DamageList(Arc<Mutex<BTreeMap<(String, u64), String>>>);

impl DamageList {
    fn places(&self) -> MutexGuard<'_, BTreeMap<(String, u64), String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add(&self, file: impl Display, offset: u64, what: impl Display) {
        let mut places = self.places();
        let last = if places.len() + 1 == PLACES_MAX { "; further damage isn't listed" } else { "" };
        if places.len() < PLACES_MAX {
            places.entry((file.to_string(), offset)).or_insert_with(|| format!("{what}{last}"));
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.places().is_empty()
    }

    /// Empties the list. The result is sorted by file and offset.
    #[must_use]
    pub fn take(&self) -> Vec<Damage> {
        let places = std::mem::take(&mut *self.places());
        places.into_iter().map(|((file, offset), what)| Damage { file, offset, what }).collect()
    }
}
