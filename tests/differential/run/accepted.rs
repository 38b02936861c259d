//! The differences between etcd and ringd that the manual lists. The name of each rule is a row of `differences.md`.

use prost::Message;
use ringd_messages::v3::*;
use serde_json::{Value, json};

use super::call::{Call, Outcome, ROOT, items, join, number, remove};

pub enum Rule {
    /// The call isn't sent, because the states would differ afterwards, or because etcd's response is arbitrary.
    Avoid(fn(&Case<'_>) -> bool),
    /// Removes the difference from the outcomes of etcd and ringd.
    Mask(fn(&Case<'_>, &mut [Outcome; 2])),
}

pub const ACCEPTED: &[(&str, Rule)] = &[
    ("the size of messages in `RangeStream`", Rule::Mask(join_keys)),
    ("the size of a watch's responses", Rule::Mask(join_events)),
    ("a sort target without an order", Rule::Avoid(limits_before_sorting)),
    ("ties in a sort", Rule::Mask(ignore_ties)),
    ("a request with two errors", Rule::Mask(ignore_order_of_errors)),
    ("a request with two errors", Rule::Avoid(watches_empty_range_with_id)),
    ("a put and a deletion of one key", Rule::Avoid(puts_deleted_key)),
    ("a negative revision in a transaction", Rule::Avoid(has_negative_revision)),
    ("a transaction without keys", Rule::Avoid(needs_only_login)),
    ("a failing read in a trial", Rule::Avoid(reads_revision_in_old_trial)),
    ("a nested read during CORRUPT", Rule::Avoid(|case| case.now.alarm == AlarmType::Corrupt && case.is_nested())),
    ("a reversed range", Rule::Avoid(needs_permission_for_reversed_range)),
    ("a range that is granted again", Rule::Avoid(grants_again)),
    ("a compaction at revision 0", Rule::Avoid(compacts_nothing)),
    ("`HashKV` of a compacted or negative revision", Rule::Avoid(hashes_compacted_revision)),
    ("`authRevision`", Rule::Mask(ignore_auth_revision)),
    // ringd behaves like etcd 3.7 in these cases.
    ("fields of later versions", Rule::Mask(ignore_later_fields)),
    ("checks of later versions", Rule::Avoid(is_checked_by_later_versions)),
    ("permissions of later versions", Rule::Avoid(needs_later_permission)),
];

/// What the rules depend on, besides a call.
#[derive(Debug, Default)]
pub struct Situation {
    /// 5 for etcd 3.5.
    pub minor: u32,
    pub is_trial: bool,
    pub has_auth: bool,
    pub alarm: AlarmType,
    pub compacted: i64,
    /// Before a grant, the permissions of its role.
    pub permissions: Vec<Value>,
}

pub struct Case<'a> {
    call: &'a Call,
    now: &'a Situation,
    /// A request of the KV service as an operation, followed by all operations within it.
    operations: Vec<RequestOpKind>,
}

impl<'a> Case<'a> {
    pub(super) fn new(call: &'a Call, now: &'a Situation) -> Self {
        let operation = match call.method {
            Method::Range | Method::RangeStream => Some(RequestOpKind::RequestRange(decoded(call))),
            Method::Put => Some(RequestOpKind::RequestPut(decoded(call))),
            Method::DeleteRange => Some(RequestOpKind::RequestDeleteRange(decoded(call))),
            Method::Txn => Some(RequestOpKind::RequestTxn(decoded(call))),
            _ => None,
        };
        Self { call, now, operations: operation.iter().flat_map(flatten).cloned().collect() }
    }

    fn is_old(&self) -> bool {
        self.now.minor < 7
    }

    fn is_restricted(&self) -> bool {
        self.now.has_auth && self.call.user != ROOT
    }

    fn revision(&self) -> i64 {
        number(&self.call.request()["revision"])
    }

    fn watch(&self) -> Option<WatchCreateRequest> {
        let request: WatchRequest = (self.call.method == Method::Watch).then(|| decoded(self.call))?;
        if let WatchRequestKind::CreateRequest(watch) = request.request_union? { Some(watch) } else { None }
    }

    fn reads(&self) -> impl Iterator<Item = &RangeRequest> {
        self.operations
            .iter()
            .filter_map(|op| if let RequestOpKind::RequestRange(read) = op { Some(read) } else { None })
    }

    fn puts(&self) -> impl Iterator<Item = &PutRequest> {
        self.operations.iter().filter_map(|op| if let RequestOpKind::RequestPut(put) = op { Some(put) } else { None })
    }

    fn txns(&self) -> impl Iterator<Item = &TxnRequest> {
        self.operations.iter().filter_map(|op| if let RequestOpKind::RequestTxn(txn) = op { Some(txn) } else { None })
    }

    fn is_nested(&self) -> bool {
        self.txns().count() > 1
    }

    /// Passes each read of a response to `visit`, with its request.
    fn visit_reads(&self, outcomes: &mut [Outcome; 2], visit: fn(&Value, &mut Value)) {
        let request = self.call.request();
        for response in messages(outcomes) {
            match self.call.method {
                Method::Range | Method::RangeStream => visit(&request, response),
                Method::Txn => visit_reads_of_txn(&request, response, visit),
                _ => {}
            }
        }
    }
}

fn decoded<T: Message + Default>(call: &Call) -> T {
    T::decode(&call.bytes[..]).expect("a request")
}

fn flatten(operation: &RequestOpKind) -> Vec<&RequestOpKind> {
    let RequestOpKind::RequestTxn(txn) = operation else { return vec![operation] };
    let inner = txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request).flat_map(flatten);
    std::iter::once(operation).chain(inner).collect()
}

fn visit_reads_of_txn(txn: &Value, response: &mut Value, visit: fn(&Value, &mut Value)) {
    let branch = items(&txn[if response["succeeded"] == true { "success" } else { "failure" }]);
    for (operation, result) in branch.iter().zip(items_mut(response, "responses")) {
        if let Some(read) = result.get_mut("response_range") {
            visit(&operation["request_range"], read);
        } else if let Some(nested) = result.get_mut("response_txn") {
            visit_reads_of_txn(&operation["request_txn"], nested, visit);
        }
    }
}

fn items_mut<'a>(message: &'a mut Value, name: &str) -> &'a mut [Value] {
    message.get_mut(name).and_then(Value::as_array_mut).map_or(&mut [], Vec::as_mut_slice)
}

fn messages(outcomes: &mut [Outcome; 2]) -> impl Iterator<Item = &mut Value> {
    outcomes.iter_mut().flatten().flatten()
}

/// Joins the list `name` of each message with that of the next one, if `continues` accepts the two.
fn join_where(messages: &mut Vec<Value>, name: &str, continues: impl Fn(&Value, &Value) -> bool) {
    for next in std::mem::take(messages) {
        match messages.last_mut() {
            Some(last) if continues(last, &next) => join(last, next, name),
            _ => messages.push(next),
        }
    }
}

/// Each message must have keys, and only the last one has anything else.
fn join_keys(case: &Case<'_>, outcomes: &mut [Outcome; 2]) {
    let has_only_keys = |message: &Value| message.as_object().is_some_and(|fields| fields.keys().eq(["kvs"]));
    for messages in outcomes.iter_mut().flatten().filter(|_| case.call.method == Method::RangeStream) {
        join_where(messages, "kvs", |last, next| has_only_keys(last) && next["kvs"].is_array());
    }
}

/// Joins fragments, and the responses with events from before the creation of their watch.
fn join_events(case: &Case<'_>, outcomes: &mut [Outcome; 2]) {
    for messages in outcomes.iter_mut().flatten().filter(|_| case.call.method == Method::Watch) {
        join_where(messages, "events", |last, next| last["fragment"] == true && last["header"] == next["header"]);

        let Some(created) = messages.iter().find(|message| message["created"] == true).cloned() else { continue };
        let is_old = |message: &Value| {
            let revision = items(&message["events"]).last().map(|event| number(&event["kv"]["mod_revision"]));
            message["watch_id"] == created["watch_id"]
                && revision.is_some_and(|revision| revision <= number(&created["header"]["revision"]))
        };
        join_where(messages, "events", |last, next| is_old(last) && is_old(next));
        messages
            .iter_mut()
            .filter(|message| is_old(message))
            .for_each(|message| remove(&mut message["header"], "revision"));
    }
}

fn limits_before_sorting(case: &Case<'_>) -> bool {
    let is_stream = case.call.method == Method::RangeStream;
    case.reads().any(|read| read.sort_target != 0 && read.sort_order == 0 && (read.limit > 0 || is_stream))
}

/// Orders ties by their keys. If a limit has cut the last ties, only their target counts.
fn ignore_ties(case: &Case<'_>, outcomes: &mut [Outcome; 2]) {
    case.visit_reads(outcomes, |request, response| {
        let target = match request["sort_target"].as_str() {
            Some("VERSION") => "version",
            Some("CREATE") => "create_revision",
            Some("MOD") => "mod_revision",
            Some("VALUE") => "value",
            _ => return,
        };
        let mut is_cut = response["more"] == true;
        for ties in items_mut(response, "kvs").chunk_by_mut(|one, next| one[target] == next[target]).rev() {
            ties.sort_by_cached_key(|kv| kv["key"].to_string());
            if std::mem::take(&mut is_cut) {
                ties.fill(json!({target: ties[0][target]}));
            }
        }
    });
}

fn ignore_order_of_errors(case: &Case<'_>, outcomes: &mut [Outcome; 2]) {
    let [Err(etcd), Err(ringd)] = outcomes else { return };
    let is_any = |error: &str, ends: &[&str]| ends.iter().any(|end| error.ends_with(end));

    let mut operations = case.txns().flat_map(|txn| txn.success.iter().chain(&txn.failure));
    let is_unparsable = ringd.ends_with("invalid sort option") || operations.any(|op| op.request.is_none());
    let are_of_syntax = is_unparsable && [&etcd, &ringd].iter().all(|error| error.starts_with("INVALID_ARGUMENT"));

    let precedes_alarm = is_any(etcd, &["database space exceeded", "corrupt cluster"])
        && is_any(ringd, &["user name is empty", "permission denied", "too large lease TTL"]);

    // The errors that depend on the state must come from different fields.
    let field_of = |error: &str| {
        let fields = [
            error.ends_with("lease not found") && case.puts().any(|put| put.lease != 0),
            error.ends_with("key not found") && case.puts().any(|put| put.ignore_value || put.ignore_lease),
            error.contains("required revision") && case.reads().any(|read| read.revision != 0),
        ];
        fields.iter().position(|is_cause| *is_cause)
    };
    let are_of_state = field_of(etcd).zip(field_of(ringd)).is_some_and(|(one, other)| one != other);

    if are_of_syntax || precedes_alarm || are_of_state {
        etcd.clone_from(ringd);
    }
}

/// The ID may be taken.
fn watches_empty_range_with_id(case: &Case<'_>) -> bool {
    case.watch().is_some_and(|watch| {
        watch.watch_id != 0 && (watch.key == watch.range_end || is_reversed(&watch.key, &watch.range_end))
    })
}

fn is_reversed(key: &[u8], end: &[u8]) -> bool {
    !matches!(end, [] | [0]) && end < key
}

/// etcd misses the conflict if the deleted range has no end, and in some nested transactions.
fn puts_deleted_key(case: &Case<'_>) -> bool {
    case.operations.iter().any(|operation| {
        let RequestOpKind::RequestDeleteRange(DeleteRangeRequest { key, range_end, .. }) = operation else {
            return false;
        };
        case.puts().any(|put| match &range_end[..] {
            [0] => put.key >= *key,
            _ => case.is_nested() && (put.key == *key || (key..range_end).contains(&&put.key)),
        })
    })
}

fn has_negative_revision(case: &Case<'_>) -> bool {
    case.call.method == Method::Txn && case.reads().any(|read| read.revision < 0)
}

fn reads_revision_in_old_trial(case: &Case<'_>) -> bool {
    let writes = case.reads().count() + case.txns().count() < case.operations.len();
    case.now.is_trial && case.is_old() && writes && case.reads().any(|read| read.revision != 0)
}

fn needs_only_login(case: &Case<'_>) -> bool {
    let has_no_keys = case.txns().filter(|txn| txn.compare.is_empty()).count() == case.operations.len();
    case.is_restricted() && case.call.method == Method::Txn && has_no_keys
}

fn needs_permission_for_reversed_range(case: &Case<'_>) -> bool {
    if let Some(watch) = case.watch() {
        return case.is_restricted() && is_reversed(&watch.key, &watch.range_end);
    }

    case.is_restricted()
        && case.operations.iter().any(|operation| match operation {
            RequestOpKind::RequestRange(read) => is_reversed(&read.key, &read.range_end),
            RequestOpKind::RequestDeleteRange(delete) => is_reversed(&delete.key, &delete.range_end),
            RequestOpKind::RequestTxn(txn) => txn.compare.iter().any(|one| is_reversed(&one.key, &one.range_end)),
            RequestOpKind::RequestPut(_) => false,
        })
}

/// etcd only looks at the first permission with the same start, and its order of more than 12 is arbitrary.
fn grants_again(case: &Case<'_>) -> bool {
    if case.call.method != Method::RoleGrantPermission {
        return false;
    }
    let (granted, all) = (&case.call.request()["perm"], &case.now.permissions);
    let mut later = all.iter().filter(|known| known["key"] == granted["key"]).skip(1);
    all.len() >= 12 || !case.now.is_trial && later.any(|known| known["range_end"] == granted["range_end"])
}

/// etcd would answer each later `HashKV` with the hash of this compaction.
fn compacts_nothing(case: &Case<'_>) -> bool {
    case.call.method == Method::Compact && case.revision() == 0 && case.now.compacted == 0
}

fn hashes_compacted_revision(case: &Case<'_>) -> bool {
    case.call.method == Method::HashKv && case.revision() != 0 && case.revision() <= case.now.compacted
}

fn ignore_auth_revision(case: &Case<'_>, outcomes: &mut [Outcome; 2]) {
    messages(outcomes).filter(|_| !case.now.is_trial).for_each(|message| remove(message, "authRevision"));
}

fn ignore_later_fields(case: &Case<'_>, outcomes: &mut [Outcome; 2]) {
    if !case.is_old() {
        return;
    }
    let reads_root = case.call.method == Method::RoleGet && case.call.request()["role"] == ROOT;
    messages(outcomes).for_each(|message| remove(message, if reads_root { "perm" } else { "hash_revision" }));
    case.visit_reads(outcomes, |request, response| {
        items_mut(response, "kvs")
            .iter_mut()
            .filter(|_| request["keys_only"] == true)
            .for_each(|kv| remove(kv, "lease"));
    });
}

fn is_checked_by_later_versions(case: &Case<'_>) -> bool {
    let is_unknown = |read: &RangeRequest| read.sort_order > 2 || read.sort_target > 4;
    let is_unsupported = |read: &RangeRequest| {
        let filters =
            [read.min_mod_revision, read.max_mod_revision, read.min_create_revision, read.max_create_revision];
        case.call.method == Method::RangeStream && (read.sort_order != 0 || filters != [0; 4])
    };
    let is_checked = match case.call.method {
        Method::Watch => case.watch().is_some_and(|watch| watch.start_revision < 0),
        Method::Txn if case.now.alarm == AlarmType::NoSpace && case.is_nested() => true,
        _ => case.reads().any(|read| is_unknown(read) || is_unsupported(read)),
    };
    case.is_old() && is_checked
}

fn needs_later_permission(case: &Case<'_>) -> bool {
    let is_stricter = match case.call.method {
        _ if case.now.alarm != AlarmType::None => true,
        Method::Watch => case.watch().is_some_and(|watch| watch.range_end == [0]),
        Method::Txn => case.is_nested() || case.puts().any(|put| put.prev_kv || put.lease != 0),
        Method::Compact | Method::Alarm | Method::Status | Method::MemberList | Method::AuthStatus => true,
        Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::LeaseKeepAlive
        | Method::LeaseTimeToLive
        | Method::LeaseLeases => true,
        Method::Lock | Method::Campaign | Method::Hash | Method::HashKv => true,
        _ => false,
    };
    case.is_old() && case.is_restricted() && is_stricter
}
