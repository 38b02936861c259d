//! The replicated state, and how a snapshot restores it: a snapshot of this member at startup, or one of the leader later.

use ringd_storage::ids::MemberId;
use ringd_storage::payload::codec;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::origin::OriginRecord;
use ringd_storage::payload::{FormatLevel, MemberRecord};

use super::alarms::Alarms;
use super::erasure::Erasure;
use crate::cluster::membership::{Member, Membership};
use crate::event::Install;
use crate::step::Step;
use crate::v2::auth::V2Auth;
use crate::v2::{Loader, Store, StoreOptions};
use crate::v3::{Mvcc, MvccLoader};

/// The complete replicated state.
pub struct State {
    /// The v2 key space.
    pub store: Store,
    /// The v3 key space.
    pub mvcc: Mvcc,
    pub members: Membership,
    /// Users and roles of the v2 API.
    pub auth: V2Auth,
    pub alarms: Alarms,
    pub erasure: Erasure,
    /// `None` unless the cluster comes from etcd.
    pub origin: Option<OriginRecord>,
    /// The format level that all members support.
    pub format_level: FormatLevel,
}

impl State {
    /// The state before the first entry.
    #[must_use]
    pub fn empty(options: &StoreOptions) -> Self {
        Self {
            store: Store::new(options),
            mvcc: Mvcc::new(options.hash_seed),
            members: Membership::default(),
            auth: V2Auth::default(),
            alarms: Alarms::default(),
            erasure: Erasure::default(),
            origin: None,
            format_level: FormatLevel::LEVEL_1,
        }
    }
}

/// Loads the items of a snapshot, as written by [`crate::node::Node::capture_step`]. Invalid items lead to errors and never to
/// panics, because the file may come from another member.
pub struct StateLoader {
    store: Loader,
    mvcc: MvccLoader,
    members: Membership,
    auth: V2Auth,
    alarms: Alarms,
    erasure: Erasure,
    origin: Option<OriginRecord>,
    format_level: FormatLevel,
}

impl StateLoader {
    #[must_use]
    pub fn new(options: &StoreOptions) -> Self {
        Self {
            store: Loader::new(options),
            mvcc: MvccLoader::new(options.hash_seed),
            members: Membership::default(),
            auth: V2Auth::default(),
            alarms: Alarms::default(),
            erasure: Erasure::default(),
            origin: None,
            format_level: FormatLevel::LEVEL_1,
        }
    }

    /// Loads the next item. The items must be passed in the order of their keys.
    ///
    /// # Errors
    /// A message if the item is damaged, out of order or from a newer version. The loader can't be used afterwards.
    pub fn item(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let class = key.first().copied().unwrap_or_default();
        let newer = |what: &str, number: u32| {
            let levels = format!("this version reads up to format level {}", FormatLevel::CURRENT);
            format!(
                "written by a newer version of ringd ({what} {number}; {levels}): install that version, or a later one"
            )
        };
        let level = ItemClass::format_level(class).ok_or_else(|| newer("item class", class.into()))?;
        self.format_level = self.format_level.max(level);
        if class == ItemClass::FormatLevel as u8 {
            let level: FormatLevel = codec::decode(value).map_err(|error| error.to_string())?;
            self.format_level = self.format_level.max(level);
            return if level <= FormatLevel::CURRENT { Ok(()) } else { Err(newer("format level", level.get())) };
        }

        if self.store.item(key, value).map_err(|error| error.to_string())? || self.mvcc.item(key, value)? {
            return Ok(());
        }
        if class == ItemClass::Member as u8 {
            let record: MemberRecord<'_> = codec::decode(value).map_err(|error| error.to_string())?;
            self.members.put(Member::from(record));
        } else if class == ItemClass::RemovedMember as u8 {
            self.members.restore_removed(member_id(key, "a removed member")?);
        } else if class == ItemClass::Learner as u8 {
            self.members.keep_learner(member_id(key, "a learner")?);
        } else if class == ItemClass::Alarm as u8 {
            self.alarms.read_item(value)?;
        } else if class == ItemClass::Erasure as u8 {
            self.erasure = Erasure::read_item(value)?;
        } else if class == ItemClass::Origin as u8 {
            self.origin = Some(codec::decode(value).map_err(|error| error.to_string())?);
        } else if class == ItemClass::HistoryId as u8 {
            self.members.history_id = Some(codec::decode(value).map_err(|error| error.to_string())?);
        } else {
            self.auth.read_item(key, value).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// The memory of the keys and values that were loaded so far.
    #[must_use]
    pub const fn memory(&self) -> u64 {
        self.store.memory() + self.mvcc.memory()
    }

    /// Returns the state after the last item.
    ///
    /// # Errors
    /// A message if the items are not a complete state.
    pub fn finish(self) -> Result<State, String> {
        let store = self.store.finish().map_err(|error| error.to_string())?;
        Ok(State {
            store,
            mvcc: self.mvcc.finish()?,
            members: self.members,
            auth: self.auth,
            alarms: self.alarms,
            erasure: self.erasure,
            origin: self.origin,
            format_level: self.format_level,
        })
    }
}

/// The identifier in an item's key, after the class.
fn member_id(key: &[u8], what: &str) -> Result<MemberId, String> {
    let id = key[1..].try_into().map_err(|_| format!("the id of {what} must have 8 bytes"))?;
    Ok(MemberId::new(u64::from_be_bytes(id)))
}

/// The installation of a snapshot from the leader. The current state is replaced only after all items are loaded, and a newer
/// snapshot replaces one that is still being loaded.
pub(crate) struct Installer {
    store_options: StoreOptions,
    loading: Option<(Install, StateLoader)>,
    /// The replaced key spaces, which are freed in small steps.
    retired: Option<(Store, Mvcc)>,
}

impl Installer {
    /// `store_options` apply to the loaded v2 key spaces.
    pub(crate) const fn new(store_options: StoreOptions) -> Self {
        Self { store_options, loading: None, retired: None }
    }

    /// Drops the snapshot that is being loaded unless it is `current`, and starts to load `started`.
    pub(crate) fn update(&mut self, current: Option<Install>, started: Option<Install>) {
        self.loading.take_if(|(install, _)| current != Some(*install));
        if let Some(install) = started {
            self.loading = Some((install, StateLoader::new(&self.store_options)));
        }
    }

    /// Loads the next item of a snapshot, like [`StateLoader::item`]. Returns false if `install` is obsolete.
    pub(crate) fn item(&mut self, install: Install, key: &[u8], value: &[u8]) -> Result<bool, String> {
        match &mut self.loading {
            Some((current, loader)) if *current == install => loader.item(key, value).map(|()| true),
            _ => Ok(false),
        }
    }

    /// The memory of the snapshot that is being loaded.
    pub(crate) fn memory(&self) -> u64 {
        self.loading.as_ref().map_or(0, |(_, loader)| loader.memory())
    }

    /// Returns the state after the last item, like [`StateLoader::finish`]. Returns `None` if `install` is obsolete.
    pub(crate) fn finish(&mut self, install: Install) -> Result<Option<State>, String> {
        self.loading.take_if(|(current, _)| *current == install).map(|(_, loader)| loader.finish()).transpose()
    }

    /// Stores the replaced key spaces, so that they are freed in small steps. `is_captured` is set if a snapshot of them is still
    /// being created. If the key spaces from an earlier call are left, the pair that no snapshot reads is freed immediately.
    pub(crate) fn retire(&mut self, old: (Store, Mvcc), is_captured: bool) {
        if is_captured || self.retired.is_none() {
            self.retired = Some(old);
        }
    }

    /// The replaced key spaces, as far as they are not freed yet.
    pub(crate) const fn retired(&mut self) -> Option<&mut (Store, Mvcc)> {
        self.retired.as_mut()
    }

    pub(crate) const fn has_retired(&self) -> bool {
        self.retired.is_some()
    }

    /// Frees a part of the replaced key spaces in about 100 µs.
    pub(crate) fn discard_step(&mut self) -> Step {
        let Some((store, mvcc)) = &mut self.retired else { return Step::Done };
        let step = store.free_step().and_then(|| mvcc.free_step());
        if step.is_done() {
            self.retired = None;
        }
        step
    }
}
