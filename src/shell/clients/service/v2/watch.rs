//! Watches of the v2 API.
//!
//! 1. The store removes a watcher as soon as its call ends.
//! 2. While too much memory is used for responses (`memory/limits.rs`), watches that start with a large event are
//!    rejected, and other large events wait in the mailboxes, which share one copy of each event.
//! 3. A watch ends without an error when its client loses the permission, because the head of the response was sent
//!    before. The client gets the error when it repeats the request.

use std::rc::Rc;
use std::time::Duration;

use glommio::timer::Timer;
use ringd_storage::ids::EtcdIndex;

use crate::api::v2::keys::render_event;
use crate::api::v2::listing::EventBody;
use crate::core::v2::{Event, PathWatchRequest, StoreError, StoreErrorCode, WatchStart};
use crate::metrics;
use crate::shell::auth::access::PermissionGrant;
use crate::shell::clients::CallId;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::mailbox::Mailbox;
use crate::shell::clients::call::responder::{ResponseContext, is_large};
use crate::shell::clients::call::results::FoundValues;
use crate::shell::clients::call::results::OnDamage;
use crate::shell::clients::call::state::{PathWatch, ResponseFormat, State};
use crate::shell::memory::bodies::OUT_HIGH_BYTES;

/// How long a large event waits before the limit for responses is checked again.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Starts a watch, and writes the head of the response or an error. [`feed`] writes the events. If the first event needs values
/// from the disk, this function is called again with these values in `found`.
pub fn begin(
    calls: &mut Calls,
    id: CallId,
    context: ResponseContext,
    grant: PermissionGrant,
    (recursive, stream, wait_index): (bool, bool, EtcdIndex),
    found: Option<FoundValues>,
    out: &mut Vec<u8>,
) -> Next {
    let (front, member) = (calls.front, &calls.front.member);
    metrics::add(&member.metrics.watch_requests, u64::from(found.is_none()));
    let request = PathWatchRequest { path: grant.path(), recursive, stream, wait_index };
    let token = calls.conn.watch_token();
    let started = member.poison.during(|| member.node.borrow_mut().store_mut().watch(&request, token));
    let (watcher, event) = match started {
        Err(error) => {
            front.responder.store_error(out, &error, context);
            return Next::Served;
        }
        Ok(WatchStart::Now(event)) if event.weight() > member.memory.response_bytes_max() => {
            front.responder.reject_response(out, context);
            return Next::Served;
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
    let all_bytes = Rc::clone(&front.mailbox_bytes);
    let mailbox = Rc::new(Mailbox::new(id, watcher, grant, node.auth().version(), all_bytes));
    let has_event = event.is_some();
    if let Some(event) = event {
        mailbox.put(event, !stream, u64::MAX);
    }
    calls.conn.results.mailboxes.borrow_mut().insert(mailbox.key(), Rc::clone(&mailbox));
    let framing = front.responder.watch_begins(out, &node, context);
    drop(node);
    let watch = PathWatch { mailbox, framing, event: None };
    calls.start(id, ResponseFormat::Http(context), State::WatchingPath(Box::new(watch)));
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

/// Sends the events in the mailbox of a watch.
pub fn feed(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let front = calls.front;
    let Some(&ResponseFormat::Http(ResponseContext { head_only, .. })) = calls.get(id).map(|call| &call.format) else {
        return;
    };
    let room = calls.room(id, out);
    let Some(State::WatchingPath(watch)) = calls.state(id) else { return };
    let (mailbox, framing) = (Rc::clone(&watch.mailbox), watch.framing);
    let mut large = watch.event.take();
    mailbox.end_if_denied(&front.access, &front.member.node.borrow());
    if room == 0 {
        if let Some(State::WatchingPath(watch)) = calls.state(id) {
            watch.event = large;
        }
        return calls.continue_with_room(id);
    }
    let memory = &front.member.memory;
    calls.write_text(id, out, |out| {
        let start = out.len();
        while out.len() - start < OUT_HIGH_BYTES.min(room) {
            if let Some(event) = &mut large {
                let mut is_complete = false;
                framing.append(out, |out| is_complete = event.write_part(out, OUT_HIGH_BYTES).is_done());
                if is_complete {
                    large = None;
                }
                continue;
            }
            if !mailbox.next_fits(memory.response_bytes_max()) {
                break;
            }
            match mailbox.take() {
                None => break,
                Some(_) if head_only => {}
                Some(event) if is_large(&event) => large = Some(EventBody::new(event, false)),
                Some(event) => framing.append(out, |out| render_event(out, &event, false)),
            }
        }
    });
    if mailbox.is_ended.get() && mailbox.is_empty() && large.is_none() {
        return end(calls, id, out);
    }
    let has_more = large.is_some() || !mailbox.is_empty();
    if let Some(State::WatchingPath(watch)) = calls.state(id) {
        watch.event = large;
    }
    if has_more && mailbox.next_fits(memory.response_bytes_max()) {
        calls.continue_with_room(id);
    } else if has_more && !mailbox.has_timer.replace(true) {
        let conn = Rc::clone(&calls.conn);
        glommio::spawn_local(async move {
            Timer::new(ROOM_CHECK_INTERVAL).await;
            mailbox.has_timer.set(false);
            conn.results.check_mailbox(id);
        })
        .detach();
    }
}

/// Ends the response to a watch.
pub fn end(calls: &mut Calls, id: CallId, out: &mut Vec<u8>) {
    let Some(State::WatchingPath(watch)) = calls.state(id) else { return };
    let framing = watch.framing;
    calls.write_text(id, out, |out| framing.finish(out));
    calls.end_text(id, !framing.must_close(), out);
}
