//! Watches of the v2 API.
//!
//! 1. The store removes a watcher as soon as its call ends.
//! 2. Events wait for their client in the mailboxes, which share one copy of each event. A large event is written in parts, so
//!    a watch never waits for the memory of other clients.
//! 3. A watch ends without an error when its client loses the permission, because the head of the response was sent
//!    before. The client gets the error when it repeats the request.

use std::rc::Rc;

use ringd_storage::ids::EtcdIndex;

use crate::api::v2::keys::render_event;
use crate::api::v2::listing::EventBody;
use crate::core::v2::{Event, PathWatchRequest, StoreError, StoreErrorCode, WatchStart};
use crate::metrics;
use crate::shell::auth::access::PermissionGrant;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::long::{Flow, Lifetime, LongCall, Wakeup};
use crate::shell::clients::call::mailbox::Mailbox;
use crate::shell::clients::call::responder::ResponseContext;
use crate::shell::clients::call::results::FoundValues;
use crate::shell::clients::call::results::OnDamage;
use crate::shell::memory::responses::OUT_HIGH_BYTES;
use crate::wire::http_response::StreamFraming;

/// The parameters of a watch besides its path.
#[derive(Clone, Copy)]
pub struct WatchOptions {
    pub recursive: bool,
    pub stream: bool,
    pub wait_index: EtcdIndex,
}

/// Starts a watch, and writes the head of the response or an error.  If the first event needs values
/// from the disk, this function is called again with these values in `found`.
pub fn begin(
    calls: &mut Calls,
    id: CallId,
    context: ResponseContext,
    grant: PermissionGrant,
    options: WatchOptions,
    found: Option<FoundValues>,
    out: &mut Vec<u8>,
) -> Next {
    let (front, member) = (calls.front, &calls.front.member);
    metrics::add(&member.metrics.watch_requests, u64::from(found.is_none()));
    let WatchOptions { recursive, stream, wait_index } = options;
    let request = PathWatchRequest { path: grant.path(), recursive, stream, wait_index };
    let token = calls.conn.watch_token();
    let started = member.poison.during(|| member.node.borrow_mut().store_mut().watch(&request, token));
    let (watcher, event) = match started {
        Err(error) => {
            front.responder.store_error(out, &error, context);
            return Next::Served;
        }
        // Each watch gets its own copy of the values that are on disk.
        Ok(WatchStart::Now(event))
            if found.is_none() && !event.is_in_memory() && !calls.conn.responses.admits(event.weight()) =>
        {
            return Next::AfterRoom;
        }
        Ok(WatchStart::Now(event)) => {
            let found = found.unwrap_or_default();
            let Some(event) = without_damage(event, &found) else {
                // Clients know this error, and read the current state instead of repeating the watch.
                let (cause, index) =
                    (b"the next event has a damaged value".to_vec(), member.node.borrow().store().index());
                front.responder.store_error(
                    out,
                    &StoreError { code: StoreErrorCode::IndexCleared, cause, index },
                    context,
                );
                return Next::Served;
            };
            match event.complete(|version| member.values.find(&found, version).ok_or(())) {
                Ok(event) => (None, Some(event)),
                Err(()) => {
                    let on_damage = OnDamage::Skip("a watch doesn't get this value");
                    return calls.read_for_text_or(on_damage, id, event.versions_in_files().collect());
                }
            }
        }
        Ok(WatchStart::Parked(watcher)) => (Some(watcher), None),
    };

    let node = member.node.borrow();

    let mailbox = Rc::new(Mailbox::new(id, watcher, grant, node.auth().version(), &member.memory.events));
    let has_event = event.is_some();
    if let Some(event) = event {
        mailbox.put(event, !stream);
    }

    calls.conn.results.mailboxes.borrow_mut().insert(mailbox.key(), Rc::clone(&mailbox));
    let framing = front.responder.watch_begins(out, &node, context);
    drop(node);

    calls.begin_http(id, Box::new(PathWatch { mailbox, framing, event: None, head_only: context.head_only }));
    if has_event {
        // The head must be sent first.
        calls.continue_with_room(id);
    }
    Next::Served
}

/// The event without its previous value if that is damaged, or `None` if its new value is damaged.
fn without_damage(event: Rc<Event>, found: &FoundValues) -> Option<Rc<Event>> {
    let is_intact =
        |event: &Rc<Event>| event.versions_in_files().all(|version| found.iter().all(|(_, read)| *read != version));
    if is_intact(&event) { Some(event) } else { Some(event.without_previous_value()).filter(is_intact) }
}

/// A watch of the v2 API.
pub struct PathWatch {
    mailbox: Rc<Mailbox>,
    framing: StreamFraming,
    head_only: bool,
    /// A large event that is being sent.
    event: Option<EventBody>,
}

impl LongCall for PathWatch {
    fn lifetime(&self) -> Lifetime {
        Lifetime::Endless
    }

    fn memory(&self) -> usize {
        self.mailbox.memory()
    }

    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Mailbox | Wakeup::Room | Wakeup::Permissions => self.send_events(calls, id, out),
            Wakeup::Interrupt(_) => self.finish(calls, id, out),
            _ => Flow::Wait(self),
        }
    }

    fn end(self: Box<Self>, calls: &mut Calls) {
        calls.conn.results.mailboxes.borrow_mut().remove(&self.mailbox.key());
        if let Some(watcher) = self.mailbox.watcher {
            calls.front.member.node.borrow_mut().store_mut().unwatch(watcher);
        }
    }
}

impl PathWatch {
    /// Sends the events in the mailbox.
    fn send_events(mut self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        let (front, room) = (calls.front, calls.room(id, out));
        self.mailbox.end_if_denied(&front.access, &front.member.node.borrow());
        if room == 0 {
            return Flow::WaitForRoom(self);
        }

        calls.write_text(id, out, |out| self.write_events(out, OUT_HIGH_BYTES.min(room)));

        if self.event.is_none() && self.mailbox.is_empty() {
            return if self.mailbox.is_ended.get() { self.finish(calls, id, out) } else { Flow::Wait(self) };
        }
        Flow::WaitForRoom(self)
    }

    /// Appends about `bytes_max` bytes.
    fn write_events(&mut self, out: &mut Vec<u8>, bytes_max: usize) {
        let start = out.len();
        while out.len() - start < bytes_max {
            if let Some(event) = &mut self.event {
                let mut is_complete = false;
                self.framing.append(out, |out| is_complete = event.write_part(out, OUT_HIGH_BYTES).is_done());
                if is_complete {
                    self.event = None;
                }
                continue;
            }

            match self.mailbox.take() {
                None => break,
                Some(_) if self.head_only => {}
                Some(event) if event.weight() > OUT_HIGH_BYTES => self.event = Some(EventBody::new(event, false)),
                Some(event) => self.framing.append(out, |out| render_event(out, &event, false)),
            }
        }
    }

    fn finish(self: Box<Self>, calls: &mut Calls, id: CallId, out: &mut Vec<u8>) -> Flow {
        calls.write_text(id, out, |out| self.framing.finish(out));
        calls.end_text(id, !self.framing.must_close(), out);
        Flow::End(self)
    }
}
