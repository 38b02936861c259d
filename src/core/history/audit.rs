//! Describes changes of users, roles, members and alarms, and compactions, for the operator's log.
//!
//! A description has no password, hash or token. Text from clients is quoted and shortened, so it can't pass for another line.

use bytes::Bytes;
use ringd_storage::ids::MemberId;
use ringd_storage::payload::client::Client;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::{Access, Change};
use ringd_storage::payload::{AlarmKind, AlarmRecord, AuthWrite, KeyWrite, PermissionRecord, WriteMethod};

use super::describe_etcd;
use crate::cluster::membership::MemberChange;
use crate::etcd::request::{Request, decode};

/// Longer names, keys and URLs are cut.
const TEXT_BYTES_MAX: usize = 128;
/// Longer lists are cut.
const ITEMS_MAX: usize = 8;
/// Begins the program of a member's own proposals. No client can claim it, because the program of a client is one word.
const OWN_PROGRAM: &str = "ringd ";

/// The entry of a [`Notice::Changed`](crate::effects::Notice::Changed).
#[derive(Debug, PartialEq, Eq)]
pub struct Description<'a> {
    pub action: String,
    pub is_compaction: bool,
    pub client: Client<'a>,
    /// The member that has proposed the entry. Zero for etcd.
    pub origin: MemberId,
}

/// The context for an entry that the member proposes without a client.
#[must_use]
pub fn own_client(purpose: &str) -> Bytes {
    let mut context = Vec::new();
    Client { program: &format!("{OWN_PROGRAM}{purpose}"), ..Client::default() }.encode_into(&mut context);
    context.into()
}

/// The argument of [`own_client`]. `None` for real clients.
#[must_use]
pub fn own_purpose<'a>(client: &Client<'a>) -> Option<&'a str> {
    client.program.strip_prefix(OWN_PROGRAM)
}

/// Quotes text from a client.
#[must_use]
pub fn quoted(text: impl AsRef<[u8]>) -> String {
    let text = text.as_ref();
    let shown = String::from_utf8_lossy(&text[..text.len().min(TEXT_BYTES_MAX)]);
    format!("{shown:?}{}", if text.len() > TEXT_BYTES_MAX { "…" } else { "" })
}

fn list(items: &[impl AsRef<[u8]>]) -> String {
    let shown: Vec<_> = items.iter().take(ITEMS_MAX).map(quoted).collect();
    match items.len() - shown.len() {
        0 => format!("[{}]", shown.join(", ")),
        rest => format!("[{}, and {rest} more]", shown.join(", ")),
    }
}

/// Describes an entry that has succeeded. `None` if operators needn't know of it, such as a login.
#[must_use]
pub fn entry<'a>(data: &'a [u8], context: &'a [u8]) -> Option<Description<'a>> {
    let Proposal { id, command, .. } = describe_etcd::readable(Proposal::decode(data).ok()?);
    let mut client = Client::decode(context).unwrap_or_default();
    if let Command::V3By { by, .. } = &command {
        client.user = by.user;
    }

    let mut is_compaction = false;
    let action = match &command {
        Command::V3(write) | Command::V3By { write, .. } => match write {
            Write::Auth(change) => v3_auth(change)?,
            Write::Compact { revision } => {
                is_compaction = true;
                format!("compacted the v3 keys at revision {revision}")
            }
            _ => return None,
        },
        Command::Auth(write) => v2_auth(write),
        Command::Etcd(request) => match decode(request).ok()? {
            (_, Request::V2(write)) => v2_auth_of_etcd(&write)?,
            _ => return None,
        },
        Command::Alarm { alarm: changed, is_on } => alarm(*changed, *is_on),
        Command::Align(_) => {
            client.program = "ringd takeover";
            "disarmed the alarms NOSPACE of etcd".to_owned()
        }
        Command::UpdateMember(record) => new_urls(record.id, &record.peer_urls),
        _ => return None,
    };
    Some(Description { action, is_compaction, client, origin: id.origin })
}

#[must_use]
pub fn member_change(change: &MemberChange) -> String {
    match change {
        MemberChange::Add(new) => format!("added member {} with the peer URLs {}", new.id, list(&new.peer_urls)),
        MemberChange::AddLearner(new) => {
            format!("added member {} as a learner with the peer URLs {}", new.id, list(&new.peer_urls))
        }
        MemberChange::Promote(id) => format!("promoted member {id} to a voter"),
        MemberChange::Remove(id) => format!("removed member {id}"),
        MemberChange::Update { id, peer_urls } => new_urls(*id, peer_urls),
    }
}

fn new_urls(member: MemberId, peer_urls: &[impl AsRef<[u8]>]) -> String {
    format!("updated member {member} to the peer URLs {}", list(peer_urls))
}

fn alarm(AlarmRecord { member, kind }: AlarmRecord, is_on: bool) -> String {
    let verb = if is_on { "raised" } else { "disarmed" };
    let name = if kind == AlarmKind::NoSpace { "NOSPACE" } else { "CORRUPT" };
    let owner = if member == MemberId::default() { "the cluster".to_owned() } else { format!("member {member}") };
    format!("{verb} the alarm {name} of {owner}")
}

fn v3_auth(change: &Change<'_>) -> Option<String> {
    Some(match *change {
        Change::Enable => "authentication of the v3 API is enabled".to_owned(),
        Change::Disable => "authentication of the v3 API is disabled".to_owned(),
        Change::AddUser { name, .. } => format!("added the v3 user {}", quoted(name)),
        Change::DeleteUser { name } => format!("deleted the v3 user {}", quoted(name)),
        Change::ChangePassword { name, .. } => format!("changed the password of the v3 user {}", quoted(name)),
        Change::GrantRole { user, role } => {
            format!("granted the role {} to the v3 user {}", quoted(role), quoted(user))
        }
        Change::RevokeRole { user, role } => {
            format!("revoked the role {} from the v3 user {}", quoted(role), quoted(user))
        }
        Change::AddRole { name } => format!("added the v3 role {}", quoted(name)),
        Change::DeleteRole { name } => format!("deleted the v3 role {}", quoted(name)),
        Change::GrantPermission { role, permission } => {
            let access = match permission.access {
                Access::Read => "read",
                Access::Write => "write",
                Access::ReadWrite => "readwrite",
                Access::Unknown => "unknown",
            };
            let keys = key_range(permission.key, permission.end);
            format!("granted the permission {access} for {keys} to the v3 role {}", quoted(role))
        }
        Change::RevokePermission { role, key, end } => {
            format!("revoked the permission for {} from the v3 role {}", key_range(key, end), quoted(role))
        }
        Change::Login { .. } => return None,
    })
}

fn key_range(key: &[u8], end: &[u8]) -> String {
    match end {
        [] => format!("the key {}", quoted(key)),
        [0] => format!("all keys from {}", quoted(key)),
        _ => format!("the keys from {} to before {}", quoted(key), quoted(end)),
    }
}

fn v2_auth(write: &AuthWrite<'_>) -> String {
    let (action, details): (_, Vec<_>) = match write {
        AuthWrite::Enable => return v2_switch(true),
        AuthWrite::Disable => return v2_switch(false),
        AuthWrite::DeleteUser(name) => return format!("deleted the v2 user {}", quoted(name)),
        AuthWrite::DeleteRole(name) => return format!("deleted the v2 role {}", quoted(name)),
        AuthWrite::PutUser(user) => {
            let password = user.password_hash.map(|_| "a new password".to_owned());
            let roles = [
                labelled("roles", user.roles.as_deref()),
                labelled("granted roles", Some(&user.grant)),
                labelled("revoked roles", Some(&user.revoke)),
            ];
            (format!("set the v2 user {}", quoted(user.name)), [password].into_iter().chain(roles).flatten().collect())
        }
        AuthWrite::CreateRole(role) => {
            (format!("added the v2 role {}", quoted(role.name)), patterns("granted", &role.permissions).collect())
        }
        AuthWrite::UpdateRole(role) => {
            let granted = role.grant.iter().flat_map(|granted| patterns("granted", granted));
            let revoked = role.revoke.iter().flat_map(|revoked| patterns("revoked", revoked));
            (format!("changed the v2 role {}", quoted(role.name)), granted.chain(revoked).collect())
        }
    };
    if details.is_empty() { action } else { format!("{action}: {}", details.join(", ")) }
}

fn v2_switch(is_on: bool) -> String {
    format!("authentication of the v2 API is {}", if is_on { "enabled" } else { "disabled" })
}

fn labelled(label: &str, items: Option<&[&str]>) -> Option<String> {
    items.filter(|items| !items.is_empty()).map(|items| format!("{label} {}", list(items)))
}

fn patterns(verb: &str, permissions: &PermissionRecord<'_>) -> impl Iterator<Item = String> + use<> {
    let read = labelled(&format!("{verb} read"), permissions.read.as_deref());
    let write = labelled(&format!("{verb} write"), permissions.write.as_deref());
    read.into_iter().chain(write)
}

/// etcd logs the whole user or role, with the hash of the password, and not what has changed.
fn v2_auth_of_etcd(write: &KeyWrite<'_>) -> Option<String> {
    if write.path == b"/2/enabled" {
        // etcd creates this node with the first user.
        let is_on = write.value == b"true";
        return (is_on || write.prev_exist != Some(false)).then(|| v2_switch(is_on));
    }

    let user = write.path.strip_prefix(b"/2/users/").map(|name| ("user", name));
    let (kind, name) = user.or_else(|| Some(("role", write.path.strip_prefix(b"/2/roles/")?)))?;
    let verb = if write.method == WriteMethod::Delete { "deleted" } else { "set" };
    Some(format!("{verb} the v2 {kind} {}", quoted(name)))
}

#[test]
fn text_from_clients_stays_short_and_in_its_line() {
    assert_eq!(quoted("a\n\"b\u{1b}\u{2028}"), r#""a\n\"b\u{1b}\u{2028}""#);
    assert_eq!(quoted("x".repeat(1 << 20)), format!("\"{}\"…", "x".repeat(TEXT_BYTES_MAX)));
    assert!(list(&["role"; 1000]).ends_with(r#""role", and 992 more]"#));
}
