//! Values that calls need from snapshot files.
//!
//! A call that needs a value from the disk waits while other calls are served. It then continues in its state, and finds the
//! value in [`Call::values`](super::state::Call::values). A small request of the v2 API is served again instead, and finds its
//! values in [`Calls::text_values`].
//!
//! A damaged value fails the call, unless this would affect other keys: watches and exports continue without it.

use std::rc::Rc;

use ringd_storage::payload::v3::{KeyRange, Range};

use super::calls::{Calls, Next};
use super::long::Wakeup;
use super::results::{FoundValues, OnDamage, WorkResult};
use super::state::State;
use crate::api::v3::status::{Code, Status};
use crate::core::step::Step;
use crate::core::v3::{Body, KeyValue, NeededValues};
use crate::shell::clients::CallId;
use crate::shell::member::driver::LocalMember;
use crate::shell::member::repair::{read_each, read_for_client};
use crate::shell::member::values::DamagedValue;

impl From<DamagedValue> for Status {
    fn from(damaged: DamagedValue) -> Self {
        match damaged.is_lasting {
            true => Self::new(Code::DataLoss, damaged.to_string()),
            false => Self::new(Code::Unavailable, format!("{}; try again", damaged.fault())),
        }
    }
}

/// Reads values from the disk.
async fn read(member: Rc<LocalMember>, versions: Vec<KeyValue>, on_damage: OnDamage) -> WorkResult {
    let OnDamage::Skip(consequence) = on_damage else {
        let read = read_for_client(Rc::clone(&member), versions).await;
        return WorkResult::Values(read.map_err(|damaged| status_of(&member, damaged)));
    };

    let results = read_each(&member, &versions).await;
    let mut found = FoundValues::with_capacity(versions.len());
    for (kv, result) in versions.into_iter().zip(results) {
        match result {
            Ok(whole) => found.push((kv, whole)),
            Err(damaged) if damaged.is_lasting => {
                tracing::error!("{}; {consequence}", damaged.fault());
                found.push((kv.clone(), kv));
            }
            Err(failed) => return WorkResult::Values(Err(failed.into())),
        }
    }
    WorkResult::Values(Ok(found))
}

/// The error for a damaged value. The response to a write with `prev_kv` can fail after the write was applied.
fn status_of(member: &LocalMember, damaged: DamagedValue) -> Status {
    let current = member.node.borrow().mvcc().range(&Range::new(KeyRange::one(damaged.version.key())));
    let is_replaced = matches!(
        current.map(|response| response.body),
        Ok(Body::Range(found)) if !found.kvs.iter().any(|kv| kv.is_same_version(&damaged.version))
    );
    if damaged.version.is_node() || !is_replaced {
        return damaged.into();
    }
    let note = "the key was written or deleted successfully since then, so only this earlier value is lost";
    Status::new(Code::DataLoss, format!("{}; {note}", damaged.fault()))
}

impl Calls {
    /// Whether the call waits for values from the disk.
    pub fn is_reading(&mut self, id: CallId) -> bool {
        self.get(id).is_some_and(|call| call.is_reading)
    }

    /// Fills in the values of those versions of keys whose values are only on the disk. Unless that is done, the
    /// call waits for [`Wakeup::Values`], and calls this function again.
    pub fn read_values<'a>(&mut self, id: CallId, versions: impl IntoIterator<Item = &'a mut KeyValue>) -> Step {
        self.read_values_or(OnDamage::Fail, id, versions)
    }

    /// Like [`Calls::read_values`], with another reaction to damaged values.
    pub fn read_values_or<'a>(
        &mut self,
        on_damage: OnDamage,
        id: CallId,
        versions: impl IntoIterator<Item = &'a mut KeyValue>,
    ) -> Step {
        let mut versions = versions.into_iter().filter(|kv| !kv.is_in_memory()).peekable();
        if versions.peek().is_none() {
            return Step::Done;
        }

        let member = Rc::clone(&self.front.member);
        let mut found = self.get(id).map(|call| std::mem::take(&mut call.values)).unwrap_or_default();
        // Later reads try the page cache, because a request that is served again may need its earlier values there.
        let is_first = self.get(id).is_some_and(|call| !std::mem::replace(&mut call.has_read, true));
        let skips_cache = is_first && member.values.skips_cache();

        // The values were read in this order, so each search ends at once.
        found.reverse();
        let mut unread = Vec::new();
        for kv in versions {
            match found.iter().rposition(|(without, _)| without.is_same(kv)) {
                Some(at) => *kv = found.swap_remove(at).1,
                None => unread.push(kv),
            }
        }
        if !skips_cache {
            member.values.complete_from_cache(&mut unread);
        }

        let missing: Vec<_> = unread.into_iter().filter(|kv| !kv.is_in_memory()).map(|kv| kv.clone()).collect();
        if missing.is_empty() {
            return Step::Done;
        }

        if let Some(call) = self.get(id) {
            call.is_reading = true;
        }
        self.start_work(id, read(member, missing, on_damage));
        Step::More
    }

    /// Reads values for an HTTP request, which is then served again.
    pub fn read_for_text(&self, id: CallId, versions: Vec<KeyValue>) -> Next {
        self.read_for_text_or(OnDamage::Fail, id, versions)
    }

    /// Like [`Calls::read_for_text`], with another reaction to damaged values.
    pub fn read_for_text_or(&self, on_damage: OnDamage, id: CallId, versions: Vec<KeyValue>) -> Next {
        self.start_work(id, read(Rc::clone(&self.front.member), versions, on_damage));
        Next::AfterWork
    }

    /// Like [`Calls::read_values`], for the values that an operation of the key space needs.
    pub fn provide_values(&mut self, id: CallId, needed: &mut NeededValues) -> Step {
        self.provide_values_or(OnDamage::Fail, id, needed)
    }

    /// Like [`Calls::provide_values`], with another reaction to damaged values.
    pub fn provide_values_or(&mut self, on_damage: OnDamage, id: CallId, needed: &mut NeededValues) -> Step {
        let without = needed.take_missing();
        let mut versions = without.clone();
        let step = self.read_values_or(on_damage, id, &mut versions);
        needed.provide(without.into_iter().zip(versions).filter(|(_, whole)| step.is_done() || whole.is_in_memory()));
        step
    }

    /// Continues a call after [`WorkResult::Values`]. Returns false if its request has to be served again.
    pub fn values_read(&mut self, id: CallId, read: Result<FoundValues, Status>, out: &mut Vec<u8>) -> bool {
        let Some(call) = self.transport.get(id) else { return true };
        call.is_reading = false;
        if matches!(call.state, State::WaitingText(_)) {
            self.text_values = Some(read);
            return false;
        }

        let read = read.map(|found| call.values = found).inspect_err(|status| tracing::error!("{}", status.message));
        match (&mut call.state, read) {
            (State::Long(_), read) => self.wake(id, Wakeup::Values(read), out),
            (_, Err(status)) => self.reject(id, &status, out),
            (State::Waiting(..) | State::WaitingText(_), Ok(())) => return false,
            (State::Watching(watches), Ok(())) => self.watching.ready.extend(std::mem::take(&mut watches.behind_reads)),
            (State::Served | State::Receiving(_) | State::KeepingAlive(_) | State::Running(_), Ok(())) => {}
        }
        true
    }
}
