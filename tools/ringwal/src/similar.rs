//! Explains why nothing was found for a key: the key may exist at another time or in the other API, or its name may be
//! misspelled.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use ringd_cli::edit_distance;

use ringd_core::history::change::{self, ApiVersion};
use ringd_core::history::entries::each_below;
use ringd_core::history::replay::etcd::Wanted;
use ringd_core::history::text::escape;

use crate::DirArgs;
use crate::history::{HistoryReader, TimeSpan};
use edit_distance::edit_distance;

/// Maximum number of suggested names.
const NAMES_MAX: usize = 5;
/// For names longer than this, no edit distance is calculated, because the time for this grows with the square of the
/// length.
const COMPARED_BYTES_MAX: usize = 256;

/// Explains why there are no changes of `key`. Reads the whole log again, because the key may have existed at another time.
pub fn explain_missing_key(common: &DirArgs, key: &str) -> String {
    explain(common, key).0
}

/// Like [`explain_missing_key`], and says where the last value of a deleted key is.
pub fn explain_missing_value(common: &DirArgs, key: &str) -> String {
    let (text, moment) = explain(common, key);
    text + &moment
        .map_or_else(String::new, |moment| format!(". For its value before the last deletion, use --at {moment}"))
}

fn explain(common: &DirArgs, key: &str) -> (String, Option<String>) {
    let names = Rc::new(RefCell::new(SimilarNames::new(key)));
    // The command itself reports errors. The names before them are still useful.
    let before_deletion = read_all(common, &names).ok().flatten();
    let names = names.borrow();
    let shown = escape(key.as_bytes(), false);
    let similar = names.similar();
    let text = match names.exists {
        Some(api) => {
            let number = if api == ApiVersion::V2 { 2 } else { 3 };
            format!("{shown} is a key of API {number}, but nothing about it matches the arguments")
        }
        None if similar.is_empty() => format!("the log has no key {shown}"),
        None => format!("the log has no key {shown}; similar keys: {}", similar.join("  ")),
    };
    (text, before_deletion)
}

/// Returns the moment before the last deletion of the key.
fn read_all(common: &DirArgs, names: &Rc<RefCell<SimilarNames>>) -> Result<Option<String>, crate::CommandError> {
    // The keys in etcd's database only pass by, because they may not fit into memory.
    let stored = Rc::clone(names);
    let wanted: Wanted = Rc::new(move |version| {
        stored.borrow_mut().compare(ApiVersion::V3, version.key);
        false
    });

    let mut history = HistoryReader::open(common, TimeSpan::default(), &wanted)?;
    for node in each_below(history.machine(), "/", None, true).filter(|node| !node.is_dir()) {
        names.borrow_mut().compare(node.api(), node.key());
    }

    let mut before_deletion = None;
    while let Some(step) = history.next()? {
        for change in change::changes(&step).iter().filter(|change| change.refused.is_none() && !change.is_dir) {
            change.api.into_iter().for_each(|api| names.borrow_mut().compare(api, &change.key));
            if change.removes && *change.key == names.borrow().wanted {
                before_deletion = Some(change.moment_before(&step));
            }
        }
    }
    Ok(before_deletion)
}

/// Collects the names that are most similar to `wanted`.
struct SimilarNames {
    wanted: Vec<u8>,
    /// The parts of the name between slashes, in lower case.
    parts: Vec<String>,
    exists: Option<ApiVersion>,
    /// The most similar names, sorted by their difference.
    similar: BTreeSet<(usize, Vec<u8>)>,
}

fn parts(key: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(key).to_lowercase();
    text.split('/').filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// The first `count` parts of `key`. A trailing slash stays, and shows that there are keys below.
fn first_parts(key: &[u8], count: usize) -> &[u8] {
    let mut seen = 0;
    for (at, pair) in key.windows(2).enumerate() {
        seen += usize::from(pair[0] != b'/' && pair[1] == b'/');
        if seen == count {
            return &key[..at + 2];
        }
    }
    key
}

impl SimilarNames {
    fn new(wanted: &str) -> Self {
        let wanted = wanted.as_bytes().to_vec();
        Self { parts: parts(&wanted), wanted, exists: None, similar: BTreeSet::new() }
    }

    fn compare(&mut self, api: ApiVersion, key: &[u8]) {
        if key == self.wanted {
            self.exists = Some(api);
        }
        let found = parts(key);
        let beginning = &found[..found.len().min(self.parts.len())];
        let name = first_parts(key, self.parts.len().max(1));
        let difference = self.difference(&beginning.join("/"));
        // The first parts of the wanted name may be missing.
        let ends_alike = || (!self.parts.is_empty() && found.ends_with(&self.parts)).then_some((2, key));
        let Some((difference, name)) = difference.map(|difference| (difference, name)).or_else(ends_alike) else {
            return;
        };
        self.similar.insert((difference, name.to_vec()));
        if self.similar.len() > NAMES_MAX {
            self.similar.pop_last();
        }
    }

    /// How much a name differs, or `None` if it differs too much. Slashes at the ends and capital letters are ignored.
    fn difference(&self, name: &str) -> Option<usize> {
        let wanted = self.parts.join("/");
        if wanted == name {
            return Some(0);
        }
        if wanted.is_empty() || name.starts_with(&wanted) {
            return Some(1);
        }
        let length = wanted.chars().count();
        let allowed = [0, 0, 0, 1, 1, 1, 2, 2, 2, 2, 2, 2].get(length).copied().unwrap_or(3);
        let is_comparable = name.len().abs_diff(wanted.len()) <= 4 * allowed && name.len() <= COMPARED_BYTES_MAX;
        let difference =
            is_comparable.then(|| edit_distance(&wanted, name)).filter(|difference| *difference <= allowed);
        difference.map(|difference| difference + 1)
    }

    /// The most similar names, and those that differ only slightly more.
    fn similar(&self) -> Vec<String> {
        let least = self.similar.first().map_or(0, |(difference, _)| *difference);
        let similar = self.similar.iter().take_while(|(difference, _)| *difference <= least + 1);
        similar.map(|(_, name)| escape(name, false)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn similar(wanted: &str, keys: &[&str]) -> Vec<String> {
        let mut names = SimilarNames::new(wanted);
        keys.iter().for_each(|key| names.compare(ApiVersion::V3, key.as_bytes()));
        names.similar()
    }

    #[test]
    fn similar_names_are_found() {
        let keys = ["/svc/web/1", "/svc/web/2", "/svc/db", "config", "/Über/x\n"];
        for (wanted, expected) in [
            ("svc/web/1", vec!["/svc/web/1"]),
            ("/SVC/Web/2", vec!["/svc/web/2"]),
            ("/svc/web/3", vec!["/svc/web/1", "/svc/web/2"]),
            ("/svc/web/1/", vec!["/svc/web/1"]),
            ("//svc/wbe/1", vec!["/svc/web/1"]),
            ("/svc", vec!["/svc/"]),
            ("/svc/we", vec!["/svc/web/"]),
            ("/web/2", vec!["/svc/web/2"]),
            ("/conf", vec!["config"]),
            ("confog", vec!["config"]),
            ("/über", vec!["/Über/"]),
            ("/über/x", vec!["/Über/x\\n"]),
            ("/nothing/like/it", vec![]),
            ("x", vec![]),
        ] {
            assert_eq!(similar(wanted, &keys), expected, "{wanted}");
        }
    }

    #[test]
    fn number_of_suggested_names_is_limited() {
        let keys: Vec<String> = (10..99).map(|number| format!("/jobs/{number}")).collect();
        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        assert_eq!(similar("/jobs/5x", &keys), ["/jobs/50", "/jobs/51", "/jobs/52", "/jobs/53", "/jobs/54"]);
        assert_eq!(similar("/Jobs/55", &keys), ["/jobs/55"]);
    }
}
