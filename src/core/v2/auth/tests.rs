//! Tests of the rules for users and roles, and of the patterns.

use proptest::prelude::*;

use super::*;

fn user<'a>(name: &'a str, hash: Option<&'a str>) -> UserChange<'a> {
    UserChange { name, password_hash: hash, roles: None, grant: vec![], revoke: vec![] }
}

fn put(auth: &mut V2Auth, change: UserChange<'_>) -> Result<V2AuthResponse, V2AuthRejection> {
    auth.apply(&AuthWrite::PutUser(change)).outcome
}

fn user_done(name: &str, roles: Option<&[&str]>, created: bool) -> Result<V2AuthResponse, V2AuthRejection> {
    let roles = roles.map(|roles| roles.iter().map(|&role| role.to_owned()).collect());
    Ok(V2AuthResponse::User { name: name.to_owned(), roles, created })
}

fn patterns<'a>(read: Option<&[&'a str]>, write: Option<&[&'a str]>) -> PermissionRecord<'a> {
    PermissionRecord { read: read.map(<[_]>::to_vec), write: write.map(<[_]>::to_vec) }
}

fn create_role(
    auth: &mut V2Auth,
    name: &str,
    permissions: PermissionRecord<'_>,
) -> Result<V2AuthResponse, V2AuthRejection> {
    auth.apply(&AuthWrite::CreateRole(RoleRecord { name, permissions })).outcome
}

fn update_role<'a>(
    auth: &mut V2Auth,
    name: &'a str,
    grant: Option<PermissionRecord<'a>>,
    revoke: Option<PermissionRecord<'a>>,
) -> Result<V2AuthResponse, V2AuthRejection> {
    auth.apply(&AuthWrite::UpdateRole(RoleChange { name, grant, revoke })).outcome
}

fn permissions_of(done: Result<V2AuthResponse, V2AuthRejection>) -> (Option<Vec<String>>, Option<Vec<String>>) {
    match done {
        Ok(V2AuthResponse::Role { permissions, .. }) => (permissions.read, permissions.write),
        other => panic!("a role, not {other:?}"),
    }
}

fn list(texts: &[&str]) -> Option<Vec<String>> {
    Some(texts.iter().map(|&text| text.to_owned()).collect())
}

/// Creates a state with the user root and without the role guest, in which auth is enabled.
fn enabled() -> V2Auth {
    let mut auth = V2Auth::default();
    put(&mut auth, user(ROOT, Some("h"))).unwrap();
    auth.apply(&AuthWrite::Enable).outcome.unwrap();
    auth.apply(&AuthWrite::DeleteRole(GUEST)).outcome.unwrap();
    auth
}

#[test]
fn a_new_user_has_null_roles_and_an_updated_one_a_list() {
    let mut auth = V2Auth::default();
    assert_eq!(put(&mut auth, user("al", Some("h1"))), user_done("al", None, true));
    assert_eq!(put(&mut auth, user("al", Some("h2"))), user_done("al", Some(&[]), false));
    assert_eq!(auth.password_hash("al"), Some("h2"));
    let listed = UserChange { roles: Some(vec![]), ..user("bo", Some("h")) };
    assert_eq!(put(&mut auth, listed), user_done("bo", Some(&[]), true));
}

#[test]
fn only_new_users_need_a_password() {
    let mut auth = V2Auth::default();
    assert_eq!(put(&mut auth, user("al", None)), Err(V2AuthRejection::EmptyPassword("al".to_owned())));
    put(&mut auth, user("al", Some("h"))).unwrap();
    assert_eq!(put(&mut auth, user("al", None)), user_done("al", Some(&[]), false), "null became a list");
    assert_eq!(put(&mut auth, user("al", None)), Err(V2AuthRejection::UserUnchanged));
    assert_eq!(auth.password_hash("al"), Some("h"));
}

#[test]
fn a_request_with_roles_creates_a_user() {
    let mut auth = V2Auth::default();
    let with_roles = || UserChange { roles: Some(vec!["z", "a"]), ..user("al", Some("h")) };
    assert_eq!(
        put(&mut auth, with_roles()),
        user_done("al", Some(&["z", "a"]), false),
        "roles in the order of the request, and `created` is false"
    );
    assert_eq!(put(&mut auth, with_roles()), Err(V2AuthRejection::UserExists("al".to_owned())));
}

#[test]
fn roles_are_granted_and_revoked_one_by_one() {
    let mut auth = V2Auth::default();
    let grant = |roles: &[&'static str]| UserChange { grant: roles.to_vec(), ..user("al", None) };
    let revoke = |roles: &[&'static str]| UserChange { revoke: roles.to_vec(), ..user("al", None) };
    assert_eq!(put(&mut auth, grant(&["r"])), Err(V2AuthRejection::NoUser("al".to_owned())));
    put(&mut auth, user("al", Some("h"))).unwrap();
    assert_eq!(put(&mut auth, grant(&["r", "b"])), user_done("al", Some(&["b", "r"]), false), "sorted");
    let duplicate = V2AuthRejection::DuplicateRole { role: "b".to_owned(), user: "al".to_owned() };
    assert_eq!(put(&mut auth, grant(&["x", "b"])), Err(duplicate));
    assert_eq!(auth.roles_of("al").unwrap(), ["b", "r"], "a rejected change has no effect");
    assert_eq!(put(&mut auth, revoke(&["b"])), user_done("al", Some(&["r"]), false));
    let ungranted = V2AuthRejection::UngrantedRole { role: "b".to_owned(), user: "al".to_owned() };
    assert_eq!(put(&mut auth, revoke(&["b"])), Err(ungranted));
    let swap = UserChange { revoke: vec!["r"], ..grant(&["n"]) };
    assert_eq!(put(&mut auth, swap), user_done("al", Some(&["n"]), false));
}

#[test]
fn user_root_always_has_the_role_root() {
    let mut auth = V2Auth::default();
    assert_eq!(put(&mut auth, user(ROOT, Some("h"))), user_done(ROOT, Some(&[ROOT]), true));
    let revoke = UserChange { revoke: vec![ROOT], ..user(ROOT, None) };
    assert_eq!(put(&mut auth, revoke), user_done(ROOT, Some(&[]), false));
    assert_eq!(auth.roles_of(ROOT).unwrap(), [ROOT]);
    assert!(auth.is_root(ROOT));
}

#[test]
fn root_cannot_be_deleted_while_auth_is_enabled() {
    let mut auth = enabled();
    let delete = |auth: &mut V2Auth, name| auth.apply(&AuthWrite::DeleteUser(name)).outcome;
    assert_eq!(delete(&mut auth, ROOT), Err(V2AuthRejection::RootUserNeeded));
    assert_eq!(delete(&mut auth, "al"), Err(V2AuthRejection::NoUserToDelete("al".to_owned())));
    assert_eq!(auth.apply(&AuthWrite::Disable).outcome, Ok(V2AuthResponse::Empty));
    assert_eq!(delete(&mut auth, ROOT), Ok(V2AuthResponse::Empty));
    assert_eq!(auth.roles_of(ROOT), Err(V2AuthRejection::NoUser(ROOT.to_owned())));
}

#[test]
fn enabling_auth_needs_the_user_root() {
    let mut auth = V2Auth::default();
    let apply = |auth: &mut V2Auth, write| auth.apply(&write).outcome;
    assert_eq!(apply(&mut auth, AuthWrite::Disable), Err(V2AuthRejection::AlreadyDisabled));
    assert_eq!(apply(&mut auth, AuthWrite::Enable), Err(V2AuthRejection::NoRootUser));
    put(&mut auth, user(ROOT, Some("h"))).unwrap();
    assert_eq!(apply(&mut auth, AuthWrite::Enable), Ok(V2AuthResponse::Empty));
    assert!(auth.is_enabled());
    assert_eq!(apply(&mut auth, AuthWrite::Enable), Err(V2AuthRejection::AlreadyEnabled));
    assert_eq!(auth.role(GUEST), Ok(RolePermissions::everything()));
    assert_eq!(auth.role_names(), [GUEST, ROOT]);
}

#[test]
fn enabling_auth_keeps_an_existing_role_guest() {
    let mut auth = V2Auth::default();
    put(&mut auth, user(ROOT, Some("h"))).unwrap();
    create_role(&mut auth, GUEST, patterns(Some(&["/open"]), None)).unwrap();
    auth.apply(&AuthWrite::Enable).outcome.unwrap();
    assert_eq!(auth.role(GUEST).unwrap().read, list(&["/open"]));
}

#[test]
fn roles_are_created_once_and_root_is_built_in() {
    let mut auth = V2Auth::default();
    assert_eq!(
        permissions_of(create_role(&mut auth, "r", patterns(None, Some(&["/b", "/a"])))),
        (None, list(&["/b", "/a"]))
    );
    assert_eq!(create_role(&mut auth, "r", patterns(None, None)), Err(V2AuthRejection::RoleExists("r".to_owned())));
    assert_eq!(create_role(&mut auth, ROOT, patterns(None, None)), Err(V2AuthRejection::RootRole));
    assert_eq!(update_role(&mut auth, ROOT, None, None), Err(V2AuthRejection::RootRole));
    assert_eq!(auth.apply(&AuthWrite::DeleteRole(ROOT)).outcome, Err(V2AuthRejection::RootRole));
    assert_eq!(auth.apply(&AuthWrite::DeleteRole("r")).outcome, Ok(V2AuthResponse::Empty));
    assert_eq!(auth.apply(&AuthWrite::DeleteRole("r")).outcome, Err(V2AuthRejection::NoRoleToDelete("r".to_owned())));
    assert_eq!(auth.role("r"), Err(V2AuthRejection::NoRole("r".to_owned())));
}

#[test]
fn permissions_are_granted_and_revoked() {
    let mut auth = V2Auth::default();
    let some = |read: &[&'static str], write: &[&'static str]| Some(patterns(Some(read), Some(write)));
    assert_eq!(update_role(&mut auth, "r", some(&["/a"], &[]), None), Err(V2AuthRejection::NoRole("r".to_owned())));
    create_role(&mut auth, "r", patterns(None, None)).unwrap();
    let granted = permissions_of(update_role(&mut auth, "r", some(&["/x/*"], &["/y", "/x/*"]), None));
    assert_eq!(granted, (list(&["/x/*"]), list(&["/x/*", "/y"])), "sorted");
    for (kind, grant) in [("read", some(&["/x/*"], &[])), ("write", some(&[], &["/x/*"]))] {
        let duplicate = V2AuthRejection::DuplicatePermission { kind, pattern: "/x/*".to_owned() };
        assert_eq!(update_role(&mut auth, "r", grant, None), Err(duplicate));
    }
    let revoked = permissions_of(update_role(&mut auth, "r", None, some(&["/x/*", "/nope"], &[])));
    assert_eq!(revoked, (list(&[]), list(&["/x/*", "/y"])));
    assert_eq!(update_role(&mut auth, "r", None, some(&["/nope"], &[])), Err(V2AuthRejection::RoleUnchanged));
}

#[test]
fn revoking_nothing_replaces_null_by_a_list() {
    let mut auth = V2Auth::default();
    create_role(&mut auth, "r", patterns(None, None)).unwrap();
    let revoke = || Some(patterns(Some(&["/nope"]), None));
    assert_eq!(permissions_of(update_role(&mut auth, "r", None, revoke())), (list(&[]), list(&[])));
    assert_eq!(update_role(&mut auth, "r", None, revoke()), Err(V2AuthRejection::RoleUnchanged));
}

#[test]
fn permissions_come_from_existing_roles() {
    let mut auth = enabled();
    let (read, write) = (KeyAccess { write: false, recursive: false }, KeyAccess { write: true, recursive: false });
    let tree = KeyAccess { write: false, recursive: true };
    create_role(&mut auth, "rw", patterns(Some(&["/p/*"]), Some(&["/p/w"]))).unwrap();
    put(&mut auth, UserChange { roles: Some(vec!["gone", "rw"]), ..user("al", Some("h")) }).unwrap();
    let al = Some("al");
    assert!(auth.allows(al, b"/p/x", read) && auth.allows(al, b"/p/w", write) && auth.allows(al, b"/p/x", tree));
    assert!(!auth.allows(al, b"/p", read), "a pattern for the content of a directory excludes the directory");
    assert!(!auth.allows(al, b"/p/x", write) && !auth.allows(al, b"/q", read) && !auth.allows(al, b"", read));
    assert!(!auth.allows(al, b"/p/w", KeyAccess { write: true, recursive: true }), "an exact pattern isn't recursive");
    assert!(!auth.allows(Some("nobody"), b"/p/x", read) && !auth.is_root("nobody") && !auth.is_root("al"));
    assert!(auth.allows(Some(ROOT), b"", KeyAccess { write: true, recursive: true }));
    put(&mut auth, UserChange { grant: vec![ROOT], ..user("al", None) }).unwrap();
    assert!(auth.is_root("al") && auth.allows(al, b"/q", write));
}

#[test]
fn requests_without_credentials_have_the_role_guest_and_ignore_recursion() {
    let mut auth = enabled();
    let access = |recursive| KeyAccess { write: false, recursive };
    assert!(!auth.allows(None, b"/a", access(false)), "there is no role guest");
    create_role(&mut auth, GUEST, patterns(Some(&["/a"]), None)).unwrap();
    assert!(auth.allows(None, b"/a", access(false)) && auth.allows(None, b"/a", access(true)));
    assert!(!auth.allows(None, b"/b", access(false)));
    assert!(!auth.allows(None, b"/a", KeyAccess { write: true, recursive: false }));
}

#[test]
fn strict_checks_need_permissions_for_the_whole_tree() {
    let mut auth = enabled();
    create_role(&mut auth, "r", patterns(Some(&["/a", "/b", "/b/*", "/c/*", "/d*"]), None)).unwrap();
    create_role(&mut auth, GUEST, patterns(Some(&["/a", "/b", "/b/*", "/c/*", "/d*"]), None)).unwrap();
    put(&mut auth, UserChange { roles: Some(vec!["r"]), ..user("al", Some("h")) }).unwrap();
    let access = |recursive| KeyAccess { write: false, recursive };
    for user in [None, Some("al")] {
        for (key, alone, all_below) in
            [("/a", true, false), ("/b", true, true), ("/c", false, false), ("/c/", true, true), ("/d", true, true)]
        {
            assert_eq!(auth.allows_strictly(user, key.as_bytes(), access(false)), alone, "{user:?} {key}");
            assert_eq!(auth.allows_strictly(user, key.as_bytes(), access(true)), all_below, "{user:?} {key} and below");
        }
        assert!(!auth.allows_strictly(user, b"/b", KeyAccess { write: true, recursive: true }));
    }
    assert!(auth.allows_strictly(Some(ROOT), b"", KeyAccess { write: true, recursive: true }));
}

#[test]
fn each_change_takes_an_index_and_the_first_one_four_more() {
    let mut auth = V2Auth::default();
    let mut steps = |write| auth.apply(&write).steps;
    assert_eq!(steps(AuthWrite::Enable), 0, "rejected before etcd creates its directories for auth");
    assert_eq!(steps(AuthWrite::PutUser(user("al", None))), 0);
    assert_eq!(steps(AuthWrite::DeleteUser("al")), 4, "rejected after etcd has created these directories");
    assert_eq!(steps(AuthWrite::DeleteUser("al")), 0);
    assert_eq!(steps(AuthWrite::PutUser(user(ROOT, Some("h")))), 1);
    assert_eq!(steps(AuthWrite::Enable), 2, "role guest, and the switch");
    assert_eq!(steps(AuthWrite::Disable), 1);
    assert_eq!(steps(AuthWrite::Enable), 1);
    assert_eq!(steps(AuthWrite::DeleteRole(GUEST)), 1);
}

#[test]
fn every_change_increases_the_version() {
    let mut auth = V2Auth::default();
    let before = auth.version();
    put(&mut auth, user("al", Some("h"))).unwrap();
    assert_ne!(auth.version(), before);
}

#[test]
fn users_and_roles_count_until_they_are_removed() {
    let mut auth = enabled();
    let before = auth.bytes();
    create_role(&mut auth, "r", patterns(None, Some(&["/a"]))).unwrap();
    put(&mut auth, UserChange { roles: Some(vec!["r"]), ..user("al", Some("h")) }).unwrap();
    assert!(auth.bytes() > before);
    auth.apply(&AuthWrite::DeleteRole("r")).outcome.unwrap();
    auth.apply(&AuthWrite::DeleteUser("al")).outcome.unwrap();
    assert_eq!(auth.bytes(), before);
}

#[test]
fn a_snapshot_restores_the_state() {
    let mut auth = enabled();
    create_role(&mut auth, "r", patterns(None, Some(&["/a"]))).unwrap();
    put(&mut auth, UserChange { roles: Some(vec!["r"]), ..user("al", Some("h")) }).unwrap();
    let mut bytes = Vec::new();
    auth.write_items(&mut bytes);
    let mut restored = V2Auth { version: auth.version, ..V2Auth::default() };
    let mut rest = bytes.as_slice();
    while !rest.is_empty() {
        let length = |at: usize| u32::from_le_bytes(rest[at..at + 4].try_into().unwrap()) as usize;
        let (key, value) = (length(0), length(4));
        assert!(restored.read_item(&rest[8..8 + key], &rest[8 + key..8 + key + value]).unwrap());
        rest = &rest[8 + key + value..];
    }
    assert_eq!(restored, auth);
    assert!(!restored.read_item(&[ItemClass::Node as u8], b"").unwrap());
    assert!(restored.read_item(&[ItemClass::User as u8], b"\xff").is_err());
    let mut untouched = Vec::new();
    V2Auth::default().write_items(&mut untouched);
    assert!(untouched.is_empty());
}

#[test]
fn an_empty_pattern_matches_nothing_and_a_star_everything() {
    assert!(!covers(b"", b"") && !covers_below(b"", b""));
    assert!(covers(b"*", b"") && covers(b"*", b"/a") && covers_below(b"*", b"/a"));
    assert!(covers(b"/a*", b"/ab") && !covers(b"/a/*", b"/a") && !covers(b"/a*b", b"/axb"));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// Compares the matcher with its definition.
    #[test]
    fn patterns_match_equal_paths_or_prefixes(pattern in "[/ab*]{0,6}", key in "[/ab*]{0,6}") {
        let (p, k) = (pattern.as_bytes(), key.as_bytes());
        let star = pattern.ends_with('*');
        let expected = if star { key.starts_with(&pattern[..pattern.len() - 1]) } else { !p.is_empty() && p == k };
        prop_assert_eq!(covers(p, k), expected);
        prop_assert_eq!(covers_below(p, k), star && expected);
    }

    #[test]
    fn a_recursive_permission_includes_all_keys_below(pattern in "[/ab*]{0,5}", key in "[/ab]{0,4}", below in "[/ab]{0,4}") {
        if covers_below(pattern.as_bytes(), key.as_bytes()) {
            let deeper = format!("{key}{below}");
            prop_assert!(covers(pattern.as_bytes(), deeper.as_bytes()));
            prop_assert!(covers_below(pattern.as_bytes(), deeper.as_bytes()));
        }
    }

    #[test]
    fn granting_and_revoking_cancel(old in proptest::collection::btree_set("/[a-c]", 0..3), new in "/[d-f]") {
        let mut auth = V2Auth::default();
        let old: Vec<&str> = old.iter().map(String::as_str).collect();
        create_role(&mut auth, "r", patterns(Some(&old), Some(&[]))).unwrap();
        let before = auth.role("r").unwrap();
        let change = || Some(patterns(Some(&[&new]), None));
        update_role(&mut auth, "r", change(), None).unwrap();
        let read = KeyAccess { write: false, recursive: false };
        prop_assert!(auth.role("r").unwrap().allow(new.as_bytes(), read));
        update_role(&mut auth, "r", None, change()).unwrap();
        prop_assert_eq!(auth.role("r").unwrap(), before);
    }
}

#[test]
fn several_members_can_enable_auth_at_the_same_time() {
    let mut auth = V2Auth::default();
    let mut steps = 0;
    while let Some(write) = auth.next_to_close("hash") {
        auth.apply(&write).outcome.unwrap();
        // Another member has proposed the same change.
        assert!(auth.apply(&write).outcome.is_err(), "{write:?}");
        steps += 1;
    }
    assert_eq!(steps, 3);
    assert!(auth.is_enabled() && auth.is_root(ROOT) && auth.password_hash(ROOT) == Some("hash"));
    for write in [false, true] {
        assert!(!auth.allows(None, b"/a", KeyAccess { write, recursive: false }), "guests have no permissions");
    }
    // Enabling auth again keeps the password and the roles.
    auth.apply(&AuthWrite::Disable).outcome.unwrap();
    assert!(matches!(auth.next_to_close("other"), Some(AuthWrite::Enable)));
}

proptest::proptest! {
    #[test]
    fn the_index_of_a_role_matches_the_same_keys_as_its_patterns(
        patterns in proptest::collection::vec("[ab*]{0,4}", 0..8),
        key in "[ab*]{0,4}",
        recursive: bool,
    ) {
        let permissions = RolePermissions { read: Some(patterns), write: None };
        let role = V2Role::new(permissions.clone());
        for access in [false, true].map(|write| KeyAccess { write, recursive }) {
            proptest::prop_assert_eq!(role.allow(key.as_bytes(), access), permissions.allow(key.as_bytes(), access));
        }
    }
}
