//! Messages of the Watch service, as members and gRPC proxies read and write them.

use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::KeyRange;

use super::proto::{
    Malformed, bytes_tag, number_in, push_bytes, push_message, push_nested, push_number, push_varint, read, varint_len,
};
use super::response::Origin;
use super::status::Status;
use crate::core::v3::{Event, WatchRequest};

#[doc(hidden)]
pub use crate::compat::api_v3_watch::*;

/// The `cancel_reason` if a watch can't be created because its id is taken.
pub const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
/// If a client accepts fragments, events are split into responses of about this size. The limit lets other streams take
/// turns, and stays below gRPC's usual limit of 4 MiB.
pub const FRAGMENT_BYTES: usize = 512 << 10;
/// The id in responses that concern no single watch: a rejected creation, or the progress of the whole stream.
pub const NO_WATCH: i64 = -1;

/// A message that a client sends on its stream.
#[derive(Clone, Copy, Debug)]
pub enum WatchCommand<'a> {
    Create(CreateWatch<'a>),
    /// Cancel the watch with this id.
    Cancel(i64),
    /// Report the revision up to which all watches of the stream have received their events.
    Progress,
}

/// A request to create a watch.
#[derive(Clone, Copy, Debug)]
pub struct CreateWatch<'a> {
    pub request: WatchRequest<'a>,
    /// The id that the client wants, or zero for any.
    pub id: i64,
    /// The client wants regular progress reports: responses without events that tell the revision of the watch.
    pub progress_notify: bool,
    /// The client accepts the events of a revision in several responses.
    pub fragment: bool,
}

/// Reads a `WatchRequest`. Like in etcd, an unknown command is ignored, which gives `None`.
///
/// # Errors
/// The message is malformed.
pub fn parse_request(message: &[u8]) -> Result<Option<WatchCommand<'_>>, Status> {
    let mut command = None;
    read::<Status>(message, |field, value| {
        command = match field {
            1 => Some(WatchCommand::Create(create(value.bytes()?)?)),
            2 => {
                let mut id = 0;
                read::<Status>(value.bytes()?, |field, value| {
                    if field == 1 {
                        id = value.int()?;
                    }
                    Ok(())
                })?;
                Some(WatchCommand::Cancel(id))
            }
            3 => Some(WatchCommand::Progress),
            _ => return Ok(()),
        };
        Ok(())
    })?;
    Ok(command)
}

/// Reads a `WatchCreateRequest`.
fn create(message: &[u8]) -> Result<CreateWatch<'_>, Status> {
    let range = KeyRange { key: b"", end: b"" };
    let request = WatchRequest { range, start_revision: 0, no_put: false, no_delete: false, prev_kv: false };
    let mut create = CreateWatch { request, id: 0, progress_notify: false, fragment: false };
    read::<Status>(message, |field, value| {
        match field {
            1 => create.request.range.key = value.bytes()?,
            2 => create.request.range.end = value.bytes()?,
            3 => create.request.start_revision = value.int()?,
            4 => create.progress_notify = value.flag()?,
            5 => match value.bytes() {
                // The filters come packed in one field, or in a field each.
                Ok(filters) => filters.iter().for_each(|&filter| add_filter(&mut create.request, filter.into())),
                Err(_) => add_filter(&mut create.request, value.int()?),
            },
            6 => create.request.prev_kv = value.flag()?,
            7 => create.id = value.int()?,
            8 => create.fragment = value.flag()?,
            _ => {}
        }
        Ok(())
    })?;
    if create.request.range.key.is_empty() {
        create.request.range.key = b"\0";
    }
    Ok(create)
}

const fn add_filter(request: &mut WatchRequest<'_>, filter: i64) {
    match filter {
        0 => request.no_put = true,
        1 => request.no_delete = true,
        _ => {}
    }
}

/// The fields of a response other than its events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchStatus<'a> {
    pub id: i64,
    pub created: bool,
    /// The watch was cancelled, or couldn't be created.
    pub canceled: bool,
    /// The oldest available revision, if the watch was cancelled because it needed older ones. Otherwise zero.
    pub compacted: Revision,
    /// The error if the watch couldn't be created, or if its client lost the permission for it.
    pub reason: &'a str,
    /// The next response continues this one.
    pub fragment: bool,
}

impl<'a> WatchStatus<'a> {
    /// For a response with events, or with progress.
    #[must_use]
    pub fn of(id: i64) -> Self {
        Self { id, ..Self::default() }
    }

    #[must_use]
    pub fn created(id: i64) -> Self {
        Self { created: true, ..Self::of(id) }
    }

    /// For a watch that couldn't be created.
    #[must_use]
    pub fn rejected(reason: &'a str) -> Self {
        Self { created: true, canceled: true, reason, ..Self::of(NO_WATCH) }
    }

    /// For a watch that its client cancelled.
    #[must_use]
    pub fn canceled(id: i64) -> Self {
        Self { canceled: true, ..Self::of(id) }
    }

    /// For a watch that needs compacted revisions. The header of this response has no revision.
    #[must_use]
    pub fn compacted(id: i64, compacted: Revision) -> Self {
        Self { compacted, ..Self::canceled(id) }
    }
}

/// Appends a response on a watch stream.
pub fn push_response(
    out: &mut Vec<u8>,
    origin: Origin,
    revision: Revision,
    status: &WatchStatus<'_>,
    events: &[Event],
) {
    origin.push(out, revision);
    push_number(out, 2, status.id.cast_unsigned());
    push_number(out, 3, status.created.into());
    push_number(out, 4, status.canceled.into());
    push_number(out, 5, status.compacted.get());
    push_bytes(out, 6, status.reason.as_bytes());
    push_number(out, 7, status.fragment.into());
    push_events(out, events);
}

/// Appends more events to a response.
pub fn push_events(out: &mut Vec<u8>, events: &[Event]) {
    for event in events {
        out.push(bytes_tag(11));
        push_varint(out, event_len(event) as u64);
        push_number(out, 1, event.deleted.into());
        push_message(out, 2, event.kv.bytes());
        if let Some(prev) = &event.prev {
            push_message(out, 3, prev.bytes());
        }
    }
}

/// The length of an event's message in bytes.
fn event_len(event: &Event) -> usize {
    let kv = |length: usize| 1 + varint_len(length as u64) + length;
    let prev = event.prev.as_ref().map_or(0, |prev| kv(prev.bytes().len()));
    2 * usize::from(event.deleted) + kv(event.kv.bytes().len()) + prev
}

/// About how many bytes the events take in a response.
#[must_use]
pub fn events_len(events: &[Event]) -> usize {
    events.iter().map(|event| event_len(event) + 5).sum()
}

/// How many of the events fit into a response of `bytes_max` bytes: at least one, if there are any.
#[must_use]
pub fn fragment(events: &[Event], bytes_max: usize) -> usize {
    let mut left = bytes_max;
    let fits = |event: &&Event| {
        let length = event_len(event) + 5;
        let is_enough = left >= length;
        left = left.saturating_sub(length);
        is_enough
    };
    events.iter().take_while(fits).count().max(1).min(events.len())
}

/// Appends the `WatchRequest` by which a proxy creates a client's watch at a member, with another id and start revision.
pub fn push_create(out: &mut Vec<u8>, create: &CreateWatch<'_>, id: i64, from: i64) {
    let request = &create.request;
    push_nested(out, 1, 64, |out| {
        push_bytes(out, 1, request.range.key);
        push_bytes(out, 2, request.range.end);
        push_number(out, 3, from.cast_unsigned());
        push_number(out, 4, create.progress_notify.into());
        let filters = [(request.no_put, 0), (request.no_delete, 1)];
        let filters: Vec<u8> = filters.into_iter().filter(|(is_set, _)| *is_set).map(|(_, filter)| filter).collect();
        push_bytes(out, 5, &filters);
        push_number(out, 6, request.prev_kv.into());
        push_number(out, 7, id.cast_unsigned());
        push_number(out, 8, create.fragment.into());
    });
}

/// Appends the `WatchRequest` that cancels a watch.
pub fn push_cancel(out: &mut Vec<u8>, id: i64) {
    push_nested(out, 2, 8, |out| push_number(out, 1, id.cast_unsigned()));
}

/// Appends the `WatchRequest` for [`WatchCommand::Progress`].
pub fn push_progress(out: &mut Vec<u8>) {
    push_message(out, 3, &[]);
}

/// A response that a proxy received from a member and passes on to its clients. Clients with the same watch share a single
/// watch at the member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchUpdate<'a> {
    /// The encoded header.
    pub header: &'a [u8],
    /// The revision in the header.
    pub revision: i64,
    pub id: i64,
    pub created: bool,
    /// The watch was cancelled, or couldn't be created.
    pub canceled: bool,
    /// The next response continues this one.
    pub fragment: bool,
    compacted: i64,
    reason: &'a [u8],
    /// Encoded events with their revisions.
    events: Vec<(i64, &'a [u8])>,
}

impl<'a> WatchUpdate<'a> {
    /// Reads a `WatchResponse`.
    ///
    /// # Errors
    /// The message is malformed.
    pub fn read(message: &'a [u8]) -> Result<Self, Malformed> {
        let mut update = Self::default();
        read::<Malformed>(message, |field, value| {
            match field {
                1 => {
                    update.header = value.bytes()?;
                    update.revision = number_in(update.header, 3)?;
                }
                2 => update.id = value.int()?,
                3 => update.created = value.flag()?,
                4 => update.canceled = value.flag()?,
                5 => update.compacted = value.int()?,
                6 => update.reason = value.bytes()?,
                7 => update.fragment = value.flag()?,
                11 => {
                    let event = value.bytes()?;
                    let mut revision = 0;
                    read::<Malformed>(event, |field, value| {
                        if field == 2 {
                            revision = number_in(value.bytes()?, 3)?;
                        }
                        Ok(())
                    })?;
                    update.events.push((revision, event));
                }
                _ => {}
            }
            Ok(())
        })?;
        Ok(update)
    }

    /// Appends the next fragment of this response.
    pub fn join(&mut self, part: Self) {
        self.events.extend(part.events);
        self.fragment = part.fragment;
    }

    /// The response for a watch that its client cancelled.
    #[must_use]
    pub fn canceled(header: &'a [u8]) -> Self {
        Self { header, canceled: true, ..Self::default() }
    }

    /// The response for a watch that couldn't be created.
    #[must_use]
    pub fn rejected(header: &'a [u8], reason: &'a str) -> Self {
        Self { created: true, reason: reason.as_bytes(), ..Self::canceled(header) }
    }

    pub const fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// The first revision of which the watch may have more events. `None` if the response cancels the watch without events.
    pub fn next(&self) -> Option<i64> {
        match self.events.last() {
            Some((revision, _)) => Some(revision + i64::from(!self.fragment)),
            None if self.canceled => None,
            None => Some(self.revision + 1),
        }
    }

    /// Whether the response matters to a client that needs events from the revision `from` on. A progress report for a
    /// revision before `from - 1` doesn't, because the client would resume after that revision and get events twice.
    #[must_use]
    pub fn is_for(&self, from: i64) -> bool {
        if self.events.is_empty() {
            self.created || self.canceled || self.revision + 1 >= from
        } else {
            self.events.iter().any(|(revision, _)| *revision >= from)
        }
    }

    /// The responses for a client's watch: only events from the revision `from` on, in parts of about `part_bytes`.
    #[must_use]
    pub fn messages(&self, id: i64, from: i64, part_bytes: usize) -> Vec<Vec<u8>> {
        let mut events =
            self.events.iter().filter(|(revision, _)| *revision >= from).map(|(_, event)| event).peekable();
        let mut messages = Vec::new();
        loop {
            let mut part = Vec::new();
            while let Some(event) = events.next_if(|event| part.is_empty() || part.len() + event.len() <= part_bytes) {
                push_message(&mut part, 11, event);
            }
            let mut message = Vec::with_capacity(part.len() + 64);
            let out = &mut message;
            push_message(out, 1, self.header);
            push_number(out, 2, id.cast_unsigned());
            push_number(out, 3, self.created.into());
            push_number(out, 4, self.canceled.into());
            push_number(out, 5, self.compacted.cast_unsigned());
            push_bytes(out, 6, self.reason);
            push_number(out, 7, events.peek().is_some().into());
            out.append(&mut part);
            messages.push(message);
            if events.peek().is_none() {
                return messages;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::v3::json::read::read as read_json;
    use crate::api::v3::json::write::JsonWriter;
    use crate::api::v3::rpc::schema::{MessageSchema, WatchRequest, WatchResponse};

    fn bytes(message: &'static MessageSchema, json: &str) -> Vec<u8> {
        let mut out = Vec::new();
        read_json(message, json.as_bytes(), &mut out).unwrap();
        out
    }

    fn json(message: &'static MessageSchema, bytes: &[u8]) -> String {
        let mut out = Vec::new();
        JsonWriter::new(message, bytes.len()).write_part(bytes, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_proxy_creates_the_same_watch_as_its_client() {
        let asked = r#"{"create_request":{"key":"YQ==","range_end":"Yg==","start_revision":"7","progress_notify":true,"prev_kv":true,"watch_id":"3","fragment":true}}"#;
        let asked = bytes(&WatchRequest, asked);
        let Ok(Some(WatchCommand::Create(create))) = parse_request(&asked) else { panic!("a watch") };
        let mut out = Vec::new();
        push_create(&mut out, &create, 3, 7);
        assert_eq!(out, asked);
        let filtered = bytes(&WatchRequest, r#"{"create_request":{"key":"YQ==","filters":["NOPUT","NODELETE"]}}"#);
        let Ok(Some(WatchCommand::Create(create))) = parse_request(&filtered) else { panic!("a watch") };
        out.clear();
        push_create(&mut out, &create, 0, 0);
        let Ok(Some(WatchCommand::Create(again))) = parse_request(&out) else { panic!("a watch") };
        assert!(again.request.no_put && again.request.no_delete);
    }

    #[test]
    fn clients_only_get_events_that_they_need() {
        let event = |revision: i64| format!(r#"{{"kv":{{"key":"YQ==","mod_revision":"{revision}"}}}}"#);
        let message = |id: &str, events: &str| {
            format!(r#"{{"header":{{"member_id":"9","revision":"8"}}{id},"events":[{events}]}}"#)
        };
        let came = bytes(&WatchResponse, &message(r#","watch_id":"5""#, &[event(6), event(7)].join(",")));
        let update = WatchUpdate::read(&came).unwrap();
        assert_eq!((update.revision, update.id, update.next(), update.has_events()), (8, 5, Some(8), true));
        assert!(update.is_for(7) && !update.is_for(8));
        let update = update.messages(0, 7, usize::MAX);
        assert_eq!((update.len(), json(&WatchResponse, &update[0])), (1, message("", &event(7))));
        // After this report for revision 8, a client that needs events from revision 10 on would get revision 9 again.
        let progress = bytes(&WatchResponse, &message(r#","watch_id":"5""#, ""));
        let progress = WatchUpdate::read(&progress).unwrap();
        assert!(progress.is_for(0) && progress.is_for(9) && !progress.is_for(10));
    }

    #[test]
    fn fragments_are_joined_and_split() {
        let event = |revision: i64| format!(r#"{{"kv":{{"key":"YQ==","mod_revision":"{revision}"}}}}"#);
        let message = |fragment: &str, events: &[i64]| {
            let events = events.iter().map(|revision| event(*revision)).collect::<Vec<_>>().join(",");
            bytes(
                &WatchResponse,
                &format!(r#"{{"header":{{"revision":"8"}},"watch_id":"5"{fragment},"events":[{events}]}}"#),
            )
        };
        let (more, end) = (r#","fragment":true"#, "");
        let parts = [message(more, &[6, 7]), message(more, &[7]), message(end, &[7, 7])];
        let mut update = WatchUpdate::read(&parts[0]).unwrap();
        parts[1..].iter().for_each(|part| update.join(WatchUpdate::read(part).unwrap()));
        assert_eq!((update.fragment, update.next()), (false, Some(8)));
        assert_eq!(update.messages(5, 0, usize::MAX), [message(end, &[6, 7, 7, 7, 7])]);
        let two = message(end, &[7, 7]).len() - message(end, &[]).len();
        assert_eq!(update.messages(5, 7, two), [message(more, &[7, 7]), message(end, &[7, 7])]);
        assert_eq!(update.messages(5, 0, 1).len(), 5);
    }

    #[test]
    fn the_next_revision_follows_the_last_event_or_the_header() {
        let next = |json: &str| WatchUpdate::read(&bytes(&WatchResponse, json)).unwrap().next();
        assert_eq!(next(r#"{"header":{"revision":"8"},"created":true}"#), Some(9));
        assert_eq!(next(r#"{"header":{},"canceled":true,"compact_revision":"5"}"#), None);
        assert_eq!(
            next(r#"{"header":{"revision":"8"},"fragment":true,"events":[{"kv":{"mod_revision":"8"}}]}"#),
            Some(8)
        );
    }
}
