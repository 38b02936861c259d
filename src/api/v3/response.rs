//! Responses of the KV service and to `LeaseGrant` and `LeaseRevoke`, and the header of all responses. This module
//! writes the same bytes as a protobuf library.

use std::collections::VecDeque;
use std::vec::IntoIter;

use prost::Message;
use ringd_messages::v3::ResponseHeader;
use ringd_storage::ids::{ClusterId, MemberId, Revision, Term};

use super::proto::{
    NUMBER_FIELD_BYTES_MAX, bytes_tag, push_message, push_nested, push_number, push_varint, put_number, varint_len,
};
use crate::core::step::Step;
use crate::core::v3::{Body, KeyValue, Mvcc, PinnedRange, PinnedReader, RangeResult, Rejection, Response};

/// The fields of response headers other than the revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub cluster: ClusterId,
    pub member: MemberId,
    pub term: Term,
}

impl Origin {
    /// Appends the header of a response. With [`Revision::ZERO`], the header has no revision.
    pub fn push(self, out: &mut Vec<u8>, revision: Revision) {
        // The fields take at most 44 bytes, so that their length fits into one byte. `out` grows only once.
        let mut head = [0; 2 + 4 * NUMBER_FIELD_BYTES_MAX];
        let mut at = 2;
        for (field, number) in (1..).zip([self.cluster.get(), self.member.get(), revision.get(), self.term.get()]) {
            at = put_number(&mut head, at, field, number);
        }
        head[..2].copy_from_slice(&[bytes_tag(1), (at - 2) as u8]);
        out.extend_from_slice(&head[..at]);
    }

    /// The same header as [`Origin::push`] writes, for messages of the protobuf library.
    pub(super) const fn header(self, revision: Revision) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.cluster.get(),
            member_id: self.member.get(),
            revision: revision.get().cast_signed(),
            raft_term: self.term.get(),
        })
    }
}

/// Appends a message of the protobuf library.
pub(super) fn encode(out: &mut Vec<u8>, message: &impl Message) {
    message.encode(out).expect("a vector grows as needed");
}

/// Appends the response to a request. Long responses are written by [`ResponsePieces`] instead.
///
/// # Panics
/// The response has a pinned range. [`fits`] is false for such a response.
pub fn push_response(out: &mut Vec<u8>, origin: Origin, response: &Response) {
    origin.push(out, response.revision);
    push_body(out, &response.body);
}

/// Appends a response without its header.
pub(super) fn push_body(out: &mut Vec<u8>, body: &Body) {
    match body {
        Body::Range(result) => {
            for kv in &result.kvs {
                push_kv(out, 2, kv, result.keys_only);
            }
            push_range_end(out, result);
        }
        Body::PinnedRange(_) => panic!("a pinned range is written in pieces"),
        Body::Put { prev } => {
            if let Some(prev) = prev {
                push_message(out, 2, prev.bytes());
            }
        }
        Body::DeleteRange { deleted, prevs } => {
            push_number(out, 2, *deleted);
            prevs.iter().for_each(|prev| push_message(out, 3, prev.bytes()));
        }
        Body::Txn { succeeded, responses } => {
            push_number(out, 2, (*succeeded).into());
            for response in responses {
                let expected = body_len(&response.body);
                push_nested(out, 3, expected, |out| push_operation(out, response, expected));
            }
        }
        Body::LeaseGrant { id, ttl } => {
            push_number(out, 2, id.get().cast_unsigned());
            push_number(out, 3, *ttl);
        }
        Body::Compact
        | Body::LeaseRevoke
        | Body::LeaseExpire
        | Body::LeaseCheckpoint
        | Body::LeaseRenew { .. }
        | Body::Auth
        | Body::Token(_) => {}
    }
}

/// Appends the message `ResponseOp`. `expected` is an estimate of its length.
fn push_operation(out: &mut Vec<u8>, response: &Response, expected: usize) {
    let (field, revision) = operation_field(response);
    push_nested(out, field, expected, |out| {
        push_operation_header(out, revision);
        push_body(out, &response.body);
    });
}

/// Number of bytes that a key takes in the response to `RangeStream`.
#[must_use]
pub fn range_key_bytes(kv: &KeyValue, keys_only: bool) -> usize {
    kv_len(kv, keys_only)
}

/// The number of the field in `ResponseOp` for this response, and the revision in its header. As in etcd, the header has
/// no other fields, and the header of a nested transaction is empty.
const fn operation_field(response: &Response) -> (u8, Revision) {
    match response.body {
        Body::Range(_) | Body::PinnedRange(_) => (1, response.revision),
        Body::Put { .. } => (2, response.revision),
        Body::DeleteRange { .. } => (3, response.revision),
        _ => (4, Revision::ZERO),
    }
}

/// Appends the header of an operation's response.
fn push_operation_header(out: &mut Vec<u8>, revision: Revision) {
    let at = out.len();
    out.extend_from_slice(&[bytes_tag(1), 0]);
    push_number(out, 3, revision.get());
    out[at + 1] = (out.len() - at - 2) as u8;
}

/// Whether a response surely takes no more than `bytes_max` bytes. Adds up the lengths of its keys and values only until
/// they exceed the limit.
#[must_use]
pub fn fits(response: &Response, bytes_max: usize) -> bool {
    room_after(&response.body, bytes_max).is_some()
}

/// An upper bound for the bytes that the header, counts and flags of a response take.
const REST_BYTES: usize = 64;

/// Number of bytes that remain of `bytes_max` after a body. `None` if the body may be longer.
fn room_after(body: &Body, bytes_max: usize) -> Option<usize> {
    let subtract = |room: usize, kv: &KeyValue| room.checked_sub(kv_len(kv, false));
    let room = bytes_max.checked_sub(REST_BYTES)?;
    match body {
        Body::Range(result) => result.kvs.iter().try_fold(room, subtract),
        Body::PinnedRange(_) => None,
        Body::Put { prev } => prev.iter().try_fold(room, subtract),
        Body::DeleteRange { prevs, .. } => prevs.iter().try_fold(room, subtract),
        Body::Txn { responses, .. } => {
            responses.iter().try_fold(room, |room, response| room_after(&response.body, room))
        }
        _ => Some(room),
    }
}

/// An estimate of a body's length.
fn body_len(body: &Body) -> usize {
    usize::MAX / 2 - room_after(body, usize::MAX / 2).unwrap_or(0)
}

fn push_kv(out: &mut Vec<u8>, field: u8, kv: &KeyValue, keys_only: bool) {
    if keys_only {
        push_nested(out, field, kv.key().len(), |out| kv.write_without_value(out));
    } else {
        push_message(out, field, kv.bytes());
    }
}

/// The number of bytes that [`push_kv`] appends.
fn kv_len(kv: &KeyValue, keys_only: bool) -> usize {
    let length = if keys_only { kv.len_without_value() } else { kv.encoded_len() };
    1 + varint_len(length as u64) + length
}

fn push_range_end(out: &mut Vec<u8>, result: &RangeResult) {
    push_number(out, 3, result.more.into());
    push_number(out, 4, result.count);
}

/// Keys that are fields of one message, and the bytes before and after them.
#[derive(Debug)]
struct KeyList {
    head: Vec<u8>,
    field: u8,
    kvs: IntoIter<KeyValue>,
    /// The range with the keys after `kvs`, and the bytes that they have to take.
    pinned: Option<(PinnedRange, usize)>,
    keys_only: bool,
    tail: Vec<u8>,
}

impl KeyList {
    fn new(head: Vec<u8>, field: u8, keys: CountedKeys) -> Self {
        let CountedKeys { kvs, keys_only, pinned, bytes, .. } = keys;
        Self {
            head,
            field,
            kvs: kvs.into_iter(),
            pinned: pinned.map(|range| (range, bytes)),
            keys_only,
            tail: Vec::new(),
        }
    }
}

/// The keys of one operation, and how many of them were counted.
#[derive(Debug, Default)]
struct CountedKeys {
    kvs: Vec<KeyValue>,
    /// Replaces `kvs`.
    pinned: Option<PinnedRange>,
    /// The end of the result of `pinned`, once it is counted.
    tail: Vec<u8>,
    keys_only: bool,
    counted: usize,
    /// The bytes that the counted keys take in the response.
    bytes: usize,
}

/// A response whose length isn't known yet.
#[derive(Debug)]
struct UncountedResponse {
    origin: Origin,
    /// The response without its keys. They are in `keys`, in the order of the operations.
    response: Response,
    keys: Vec<CountedKeys>,
    /// The first element of `keys` that isn't completely counted.
    at: usize,
}

/// What [`ResponsePieces`] has seen of the keys that were counted.
#[derive(Debug, Default)]
struct KeySizes {
    bytes: usize,
    /// The most bytes that one key takes.
    largest: usize,
    /// Some values are not in memory.
    is_on_disk: bool,
}

impl KeySizes {
    /// Returns the bytes that the keys take in the response.
    fn count(&mut self, kvs: &[KeyValue], keys_only: bool) -> usize {
        let before = self.bytes;
        for kv in kvs {
            let bytes = kv_len(kv, keys_only);
            self.bytes += bytes;
            self.largest = self.largest.max(bytes);
            self.is_on_disk |= !keys_only && !kv.is_in_memory();
        }
        self.bytes - before
    }
}

/// A long response that is written in pieces, as fast as its client reads. It shares the keys with the store instead
/// of copying them, so that a client that doesn't read takes little memory.
///
/// A pinned range is read twice, because the length of a message precedes it: by [`ResponsePieces::measure`], and by
/// [`ResponsePieces::refill`].
///
/// The pieces of [`ResponsePieces::new`] together equal the output of [`push_response`].
#[derive(Debug)]
pub struct ResponsePieces {
    uncounted: Option<Box<UncountedResponse>>,
    lists: VecDeque<KeyList>,
    /// The first part of the current piece. The second part is the bytes of `current`, or empty.
    piece: Vec<u8>,
    current: Option<KeyValue>,
    length: usize,
    sizes: KeySizes,
    /// Reads the pinned range that is being counted or sent.
    reader: Option<Box<PinnedReader>>,
}

impl ResponsePieces {
    #[must_use]
    pub fn new(origin: Origin, mut response: Response) -> Self {
        let mut keys = Vec::new();
        take_keys(&mut response.body, &mut keys);
        let uncounted = Some(Box::new(UncountedResponse { origin, response, keys, at: 0 }));
        Self { uncounted, ..Self::of_lists(VecDeque::new(), 0) }
    }

    fn of_lists(lists: VecDeque<KeyList>, length: usize) -> Self {
        let (uncounted, piece, current, sizes, reader) = Default::default();
        Self { uncounted, lists, piece, current, length, sizes, reader }
    }

    /// A message of the response to `RangeStream` with these keys, whose values must be in memory. It needs no call of
    /// [`ResponsePieces::count_step`]. Only the last message has `last`, which provides the header, `more` and `count`.
    #[must_use]
    pub fn range_part(kvs: Vec<KeyValue>, keys_only: bool, last: Option<(Origin, &Response)>) -> Self {
        let (mut start, mut tail) = (Vec::new(), Vec::new());
        if let Some((origin, response)) = last {
            origin.push(&mut start, response.revision);
            if let Body::Range(result) = &response.body {
                push_range_end(&mut tail, result);
            }
        }
        let bytes = start.len() + kvs.iter().map(|kv| kv_len(kv, keys_only)).sum::<usize>() + tail.len();
        let mut head = vec![bytes_tag(1)];
        push_varint(&mut head, bytes as u64);
        let length = head.len() + bytes;
        head.append(&mut start);
        let list = KeyList { head, field: 2, kvs: kvs.into_iter(), pinned: None, keys_only, tail };
        Self::of_lists(VecDeque::from([list]), length)
    }

    /// Like [`ResponsePieces::count_step`], for a response that may have pinned ranges.
    ///
    /// # Errors
    /// See [`PinnedReader::step`].
    pub fn measure(&mut self, store: &Mvcc, keys_max: usize) -> Result<Step, Rejection> {
        if let Some(uncounted) = &mut self.uncounted
            && let Some(keys) = uncounted.keys.get_mut(uncounted.at)
            && let Some(pinned) = &keys.pinned
        {
            let reader = self.reader.get_or_insert_with(|| Box::new(pinned.read()));
            let (kvs, step) = reader.step(store, keys_max)?;
            keys.bytes += self.sizes.count(&kvs, keys.keys_only);
            if step.is_done() {
                push_range_end(&mut keys.tail, &reader.result());
                self.reader = None;
                uncounted.at += 1;
            }
            return Ok(Step::More);
        }
        Ok(self.count_step(keys_max))
    }

    /// Reads about `keys_max` keys if the next piece needs them. Is done if [`ResponsePieces::next_piece`] can continue.
    ///
    /// # Errors
    /// See [`PinnedReader::step`].
    pub fn refill(&mut self, store: &Mvcc, keys_max: usize) -> Result<Step, Rejection> {
        let Some(list) = self.lists.front_mut().filter(|list| list.kvs.len() == 0) else { return Ok(Step::Done) };
        let Some((pinned, bytes_left)) = &mut list.pinned else { return Ok(Step::Done) };
        let (kvs, step) = self.reader.get_or_insert_with(|| Box::new(pinned.read())).step(store, keys_max)?;

        // The length was sent already. Other keys are possible if a snapshot has repaired a state that differed.
        let left = bytes_left.checked_sub(self.sizes.count(&kvs, list.keys_only));
        *bytes_left = left.filter(|left| *left == 0 || step.is_more()).ok_or(Rejection::Compacted)?;
        list.kvs = kvs.into_iter();
        if step.is_done() {
            (list.pinned, self.reader) = (None, None);
        }
        Ok(Step::done_if(list.kvs.len() > 0 || step.is_done()))
    }

    /// The reader of the pinned range that is being counted or sent.
    pub fn reader(&mut self) -> Option<&mut PinnedReader> {
        self.reader.as_deref_mut()
    }

    /// The memory of the response, without the keys and values that it shares with the store.
    #[must_use]
    pub fn memory(&self) -> usize {
        let uncounted = self.uncounted.iter().flat_map(|uncounted| &uncounted.keys).map(|keys| keys.kvs.len());
        let operations = uncounted.chain(self.lists.iter().map(|list| list.kvs.len()));
        operations.map(|keys| size_of::<KeyList>() + keys * size_of::<KeyValue>()).sum()
    }

    /// A lower bound for the length while the keys are being counted.
    pub const fn counted_bytes(&self) -> usize {
        self.sizes.bytes
    }

    /// The most bytes that one of the counted keys takes.
    pub const fn largest_key_bytes(&self) -> usize {
        self.sizes.largest
    }

    /// Whether some values have to be read from the disk.
    pub const fn is_on_disk(&self) -> bool {
        self.sizes.is_on_disk
    }

    /// Whether there is no further piece. Otherwise, [`ResponsePieces::next_piece`] may need [`ResponsePieces::refill`].
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.lists.is_empty()
    }

    /// Counts the bytes of up to `keys_max` more keys. The length and the pieces are available when all are counted.
    pub fn count_step(&mut self, mut keys_max: usize) -> Step {
        let Some(mut uncounted) = self.uncounted.take() else { return Step::Done };
        while let Some(keys) = uncounted.keys.get_mut(uncounted.at) {
            let rest = &keys.kvs[keys.counted..];
            let now = &rest[..rest.len().min(keys_max)];
            keys.bytes += self.sizes.count(now, keys.keys_only);
            keys.counted += now.len();
            keys_max -= now.len();
            if keys.counted < keys.kvs.len() || keys.pinned.is_some() {
                self.uncounted = Some(uncounted);
                return Step::More;
            }
            uncounted.at += 1;
        }
        let UncountedResponse { origin, response, keys, .. } = *uncounted;
        let mut head = Vec::new();
        origin.push(&mut head, response.revision);
        (self.lists, self.length) = lists(head, response.body, &mut keys.into_iter());
        Step::Done
    }

    /// Drops up to `keys_max` keys of a response that isn't needed any more, because dropping all of them at once may
    /// take long.
    pub fn drop_part(&mut self, keys_max: usize) -> Step {
        if self.reader().is_some_and(|reader| reader.free_step(keys_max).is_more()) {
            return Step::More;
        }
        let uncounted = self.uncounted.iter_mut().flat_map(|uncounted| &mut uncounted.keys);
        let uncounted = uncounted.flat_map(|keys| std::iter::from_fn(|| keys.kvs.pop()));
        let counted = self.lists.iter_mut().flat_map(|list| list.kvs.by_ref());
        let gone = uncounted.chain(counted).take(keys_max).count();
        Step::done_if(gone < keys_max)
    }

    /// The length of the whole message in bytes, once [`ResponsePieces::count_step`] is done.
    pub const fn length(&self) -> usize {
        self.length
    }

    /// The key versions in about the next `bytes_max` bytes whose values aren't in memory. The caller must replace them
    /// by versions with values before [`ResponsePieces::next_piece`] is called.
    pub fn versions_on_disk(&mut self, bytes_max: usize) -> Vec<&mut KeyValue> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        if self.sizes.is_on_disk {
            let lists = self.lists.iter_mut().filter(|list| !list.keys_only);
            for kv in lists.flat_map(|list| list.kvs.as_mut_slice()) {
                if bytes >= bytes_max {
                    break;
                }
                bytes += kv.encoded_len();
                if !kv.is_in_memory() {
                    found.push(kv);
                }
            }
        }
        found
    }

    /// The next piece, which has two parts. It is about as long as one key with its value.
    pub fn next_piece(&mut self) -> Option<(&[u8], &[u8])> {
        self.piece.clear();
        self.current = None;
        while let Some(list) = self.lists.front_mut() {
            self.piece.append(&mut list.head);
            match list.kvs.next() {
                Some(kv) if list.keys_only => {
                    push_kv(&mut self.piece, list.field, &kv, true);
                    return Some((&self.piece, b""));
                }
                Some(kv) => {
                    self.piece.push(bytes_tag(list.field));
                    push_varint(&mut self.piece, kv.bytes().len() as u64);
                    return Some((&self.piece, self.current.insert(kv).bytes()));
                }
                None if list.pinned.is_some() => break,
                None => self.piece.append(&mut list.tail),
            }
            self.lists.pop_front();
        }
        (!self.piece.is_empty()).then_some((&self.piece, b""))
    }
}

/// Moves the keys out of a response, in the order of its operations.
fn take_keys(body: &mut Body, into: &mut Vec<CountedKeys>) {
    let (kvs, keys_only) = match body {
        Body::Range(result) => (std::mem::take(&mut result.kvs), result.keys_only),
        Body::PinnedRange(range) => {
            let (pinned, keys_only) = (Some(range.clone()), range.is_keys_only());
            return into.push(CountedKeys { pinned, keys_only, ..CountedKeys::default() });
        }
        Body::Put { prev } => (prev.take().into_iter().collect(), false),
        Body::DeleteRange { prevs, .. } => (std::mem::take(prevs), false),
        Body::Txn { responses, .. } => {
            return responses.iter_mut().for_each(|response| take_keys(&mut response.body, into));
        }
        _ => return,
    };
    into.push(CountedKeys { kvs, keys_only, ..CountedKeys::default() });
}

/// Builds the lists of a response body behind the bytes `head`, and counts their bytes. `keys` are the keys of its operations.
fn lists(mut head: Vec<u8>, body: Body, keys: &mut IntoIter<CountedKeys>) -> (VecDeque<KeyList>, usize) {
    let mut next = || keys.next().expect("the keys of each operation were taken out of it");
    let (field, keys, tail) = match body {
        Body::Txn { succeeded, responses } => {
            push_number(&mut head, 2, succeeded.into());
            return transaction(head, responses, keys);
        }
        Body::DeleteRange { deleted, .. } => {
            push_number(&mut head, 2, deleted);
            (3, next(), Vec::new())
        }
        Body::Put { .. } => (2, next(), Vec::new()),
        Body::Range(result) => {
            let mut tail = Vec::new();
            push_range_end(&mut tail, &result);
            (2, next(), tail)
        }
        Body::PinnedRange(_) => {
            let mut keys = next();
            let tail = std::mem::take(&mut keys.tail);
            (2, keys, tail)
        }
        body => {
            push_body(&mut head, &body);
            (0, CountedKeys::default(), Vec::new())
        }
    };
    let length = head.len() + keys.bytes + tail.len();
    (VecDeque::from([KeyList { tail, ..KeyList::new(head, field, keys) }]), length)
}

/// Builds the lists of a transaction's responses, each with its length before it.
fn transaction(
    head: Vec<u8>,
    responses: Vec<Response>,
    keys: &mut IntoIter<CountedKeys>,
) -> (VecDeque<KeyList>, usize) {
    let mut length = head.len();
    let mut all = VecDeque::from([KeyList::new(head, 0, CountedKeys::default())]);
    for response in responses {
        let (field, revision) = operation_field(&response);
        let mut head = Vec::new();
        push_operation_header(&mut head, revision);
        let (mut inner, inner_length) = lists(head, response.body, keys);
        let mut before = vec![bytes_tag(3)];
        push_varint(&mut before, (1 + varint_len(inner_length as u64) + inner_length) as u64);
        before.push(bytes_tag(field));
        push_varint(&mut before, inner_length as u64);
        length += before.len() + inner_length;
        inner[0].head.splice(0..0, before);
        all.append(&mut inner);
    }
    (all, length)
}
