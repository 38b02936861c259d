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
use super::results::{FoundValues, OnDamage, WorkResult};
use super::state::{ResponseFormat, State};
use crate::api::v3::status::{Code, Status};
use crate::core::v3::{Body, KeyValue, NeededValues};
use crate::shell::clients::CallId;
use crate::shell::clients::service::v3::{kv, locks};
use crate::shell::member::driver::LocalMember;
use crate::shell::member::repair::read_for_client;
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
    let start = |kv| glommio::spawn_local(read_for_client(Rc::clone(&member), vec![kv]));
    let reading: Vec<_> = versions.iter().cloned().map(start).collect();
    let mut found = FoundValues::with_capacity(versions.len());
    for (kv, one) in versions.into_iter().zip(reading) {
        match one.await {
            Ok(pair) => found.extend(pair),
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

    /// Fills in the values of those versions of keys whose values are only on the disk. Returns false if the call has
    /// to wait for some of them, and an error if a value is damaged.
    pub fn read_values<'a>(
        &mut self,
        id: CallId,
        versions: impl IntoIterator<Item = &'a mut KeyValue>,
    ) -> Result<bool, Status> {
        Ok(self.read_values_or(OnDamage::Fail, id, versions))
    }

    /// Like [`Calls::read_values`], with another reaction to damaged values.
    pub fn read_values_or<'a>(
        &mut self,
        on_damage: OnDamage,
        id: CallId,
        versions: impl IntoIterator<Item = &'a mut KeyValue>,
    ) -> bool {
        let mut versions = versions.into_iter().filter(|kv| !kv.is_in_memory()).peekable();
        if versions.peek().is_none() {
            return true;
        }
        let member = Rc::clone(&self.front.member);
        let mut found = self.get(id).map(|call| std::mem::take(&mut call.values)).unwrap_or_default();
        // Later reads try the page cache, because a request that is served again may need its earlier values there.
        let is_first = self.get(id).is_some_and(|call| !std::mem::replace(&mut call.has_read, true));
        let skips_cache = is_first && member.values.skips_cache();
        let (mut missing, mut buffer) = (Vec::new(), Vec::new());
        for kv in versions {
            if let Some(at) = found.iter().position(|(without, _)| without.is_same(kv)) {
                *kv = found.swap_remove(at).1;
            } else if !skips_cache && let Some(whole) = member.values.read_cached(kv, &mut buffer) {
                *kv = whole;
            } else {
                missing.push(kv.clone());
            }
        }
        if missing.is_empty() {
            return true;
        }
        if let Some(call) = self.get(id) {
            call.is_reading = true;
        }
        self.start_work(id, read(member, missing, on_damage));
        false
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
    pub fn provide_values(&mut self, id: CallId, needed: &mut NeededValues) -> Result<bool, Status> {
        Ok(self.provide_values_or(OnDamage::Fail, id, needed))
    }

    /// Like [`Calls::provide_values`], with another reaction to damaged values.
    pub fn provide_values_or(&mut self, on_damage: OnDamage, id: CallId, needed: &mut NeededValues) -> bool {
        let without = needed.take_missing();
        let mut versions = without.clone();
        let is_complete = self.read_values_or(on_damage, id, &mut versions);
        needed.provide(without.into_iter().zip(versions).filter(|(_, whole)| is_complete || whole.is_in_memory()));
        is_complete
    }

    /// Continues a call after [`WorkResult::Values`]. Returns false if its request has to be served again.
    pub fn values_read(
        &mut self,
        id: CallId,
        read: Result<Vec<(KeyValue, KeyValue)>, Status>,
        out: &mut Vec<u8>,
    ) -> bool {
        let Some(call) = self.get(id) else { return true };
        call.is_reading = false;
        if matches!(call.state, State::WaitingText(_)) {
            self.text_values = Some(read);
            return false;
        }
        match read {
            Ok(found) => call.values = found,
            Err(status) => {
                self.fail(id, &status, out);
                return true;
            }
        }
        match &mut call.state {
            State::Waiting(..) => return false,
            State::Sending(_) => kv::continue_sending(self, id, out),
            State::ObservingElection(_) => locks::continue_observing(self, id, out),
            State::Watching(watches) => {
                let watchers = std::mem::take(&mut watches.behind_reads);
                self.watching.ready.extend(watchers);
            }
            _ => self.gathering.push_back(id),
        }
        true
    }

    /// Ends a call with an error, also if a part of a message was sent.
    pub fn fail(&mut self, id: CallId, status: &Status, out: &mut Vec<u8>) {
        tracing::error!("{}", status.message);
        let front = self.front;
        if let Some(&ResponseFormat::Http(context)) = self.get(id).map(|call| &call.format) {
            self.write_text(id, out, |out| front.responder.value_error(out, status, context));
            self.end_text(id, context.keep_alive, out);
        } else if matches!(self.state(id), Some(State::Sending(response)) if response.is_begun) {
            self.abort(id, out);
        } else {
            self.reject(id, status, out);
        }
    }
}
