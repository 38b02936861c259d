//! The account root that both APIs share.
//!
//! The users root of the two APIs are one account while they have the same hash. Each hash has its own salt, so this is only
//! the case if one was copied, as `ETCD_ROOT_PASSWORD` does. A new password for one of them also applies to the other, in the
//! same entry, with two exceptions, after which the users are separate:
//!
//! 1. Below format level 5, other members would apply the entry to one API.
//! 2. Anybody can change passwords in an API without authentication, which must not open an API that has authentication.

use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::Change;
use ringd_storage::payload::{AuthWrite, FormatLevel, UserChange};

use crate::v2::auth::{ROOT, V2Auth};
use crate::v3::auth::{AuthStore, StoredUser};

/// What follows from a change of the shared password in one API.
#[derive(Debug)]
pub(super) enum OtherApi<'a> {
    V2(AuthWrite<'a>),
    V3(Write<'a>),
    /// The other API keeps the old password.
    Unchanged,
}

/// The hashes of root in the v2 API and in the v3 API.
#[must_use]
pub fn hashes<'a>(v2: &'a V2Auth, v3: &'a AuthStore) -> [Option<&'a str>; 2] {
    [v2.password_hash(ROOT), v3.user(ROOT).and_then(StoredUser::password_hash)]
}

/// Whether the users root are one account.
pub(crate) fn is_shared(v2: &V2Auth, v3: &AuthStore) -> bool {
    matches!(hashes(v2, v3), [Some(of_v2), Some(of_v3)] if of_v2 == of_v3)
}

/// The change that sets the password of root in the v2 API.
#[must_use]
pub const fn set_v2_hash(hash: &str) -> AuthWrite<'_> {
    let password_hash = Some(hash);
    AuthWrite::PutUser(UserChange { name: ROOT, password_hash, roles: None, grant: Vec::new(), revoke: Vec::new() })
}

/// What has to follow if `command` changes the shared password. Must be called before `command` is applied, and only counts if
/// the account isn't shared afterwards, because the command may fail.
#[inline]
pub(super) fn follow_up<'a>(
    command: &Command<'a>,
    v2: &V2Auth,
    v3: &AuthStore,
    level: FormatLevel,
) -> Option<OtherApi<'a>> {
    let (change, is_protected) = match *command {
        Command::Auth(AuthWrite::PutUser(UserChange { name: ROOT, password_hash: Some(hash), .. })) => {
            let change = Change::ChangePassword { name: ROOT, password_hash: hash };
            (OtherApi::V3(Write::Auth(change)), v3.is_enabled() && !v2.is_enabled())
        }
        Command::V3(Write::Auth(Change::ChangePassword { name: ROOT, password_hash }))
        | Command::V3By { write: Write::Auth(Change::ChangePassword { name: ROOT, password_hash }), .. } => {
            (OtherApi::V2(set_v2_hash(password_hash)), v2.is_enabled() && !v3.is_enabled())
        }
        _ => return None,
    };
    let is_applied = level >= FormatLevel::LEVEL_5 && !is_protected;
    is_shared(v2, v3).then_some(if is_applied { change } else { OtherApi::Unchanged })
}

#[test]
fn older_members_keep_the_other_password() {
    use ringd_storage::ids::{Term, UnixNanos};

    use crate::v3::{ApplyContext, Mvcc};

    let (mut v2, mut v3) = (V2Auth::default(), Mvcc::new(0));
    v2.apply(&set_v2_hash("old")).outcome.expect("a user");
    let context = ApplyContext { at: UnixNanos::ZERO, term: Term::new(1), is_awaited: false };
    v3.apply(&Write::Auth(Change::AddUser { name: ROOT, password_hash: Some("old") }), context);

    let at = |level| follow_up(&Command::Auth(set_v2_hash("new")), &v2, v3.auth(), level);
    assert!(matches!(at(FormatLevel::LEVEL_4), Some(OtherApi::Unchanged)));
    assert!(matches!(at(FormatLevel::LEVEL_5), Some(OtherApi::V3(_))));
}
