//! The active alarms of the v3 API, as replicated through the log.
//!
//! `node/admission.rs` checks the alarms. A member without disk space rejects writes even without an alarm.

use std::collections::BTreeSet;

use ringd_storage::payload::codec;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::{AlarmKind, AlarmRecord};
use ringd_storage::snapshot::push_item;

#[derive(Clone, Debug, Default)]
pub struct Alarms {
    active: BTreeSet<AlarmRecord>,
    disarm_count: u64,
    has_changed: bool,
}

impl Alarms {
    /// Activates or deactivates an alarm. Returns the alarm, or `None` if an alarm to be deactivated wasn't active.
    pub fn set(&mut self, alarm: AlarmRecord, is_on: bool) -> Option<AlarmRecord> {
        self.has_changed = self.active.contains(&alarm) != is_on;
        if is_on {
            self.active.insert(alarm);
            Some(alarm)
        } else {
            self.disarm_count += u64::from(alarm.kind == AlarmKind::NoSpace);
            self.active.take(&alarm)
        }
    }

    /// Whether the last call of [`Self::set`] had an effect. Not part of the replicated state.
    pub(crate) const fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// The number of requests to deactivate NOSPACE since the state was loaded. Not part of the replicated state.
    pub const fn disarm_count(&self) -> u64 {
        self.disarm_count
    }

    /// Whether an alarm of this kind is active on any member.
    #[must_use]
    pub fn is_on(&self, kind: AlarmKind) -> bool {
        self.active.iter().any(|alarm| alarm.kind == kind)
    }

    /// All active alarms, sorted by member.
    pub fn iter(&self) -> impl Iterator<Item = AlarmRecord> {
        self.active.iter().copied()
    }

    /// Appends all alarms to a snapshot.
    pub(crate) fn write_items(&self, out: &mut Vec<u8>) {
        for alarm in &self.active {
            let id = alarm.member.get().to_be_bytes();
            push_item(out, &[&[ItemClass::Alarm as u8], &id, &[alarm.kind as u8]], |out| {
                codec::encode_into(alarm, out)
            });
        }
    }

    /// Loads an alarm from a snapshot.
    ///
    /// # Errors
    /// The description of a decoding error.
    pub(crate) fn read_item(&mut self, value: &[u8]) -> Result<(), String> {
        self.active.insert(codec::decode(value).map_err(|error| error.to_string())?);
        Ok(())
    }
}
