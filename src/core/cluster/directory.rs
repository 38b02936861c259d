//! Decides whether a running member leaves its directory when the path of that directory leads elsewhere, as after a late mount.
//!
//! A member that stays writes where its next start won't look. But a member that leaves must find its data again: at the path, or
//! at its peers. Otherwise it stays, as etcd does, so that the operator can still save a snapshot.

use ringd_storage::ids::Generation;

/// What a start would find at the paths in the settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtPath {
    /// No directory, or what a removal has left.
    Nothing,
    /// A directory without a log.
    Directory,
    Log(Generation),
}

/// `own` is the generation of the open log. `voters` has an element for each other voter, which says whether it runs with its data.
#[must_use]
pub fn must_leave(found: AtPath, own: Generation, may_rejoin: bool, voters: &[bool]) -> bool {
    let can_rejoin = may_rejoin && 2 * voters.iter().filter(|has_data| **has_data).count() > voters.len();
    match found {
        AtPath::Nothing => false,
        AtPath::Directory => can_rejoin,
        AtPath::Log(generation) => generation >= own || can_rejoin,
    }
}

#[test]
fn a_member_leaves_only_if_it_finds_its_data_again() {
    let (first, later) = (Generation::default(), Generation { rejoins: 1, ..Generation::default() });
    let leaves =
        |found, own| [&[][..], &[true, false], &[true, true]].map(|voters| must_leave(found, own, true, voters));

    assert_eq!(leaves(AtPath::Log(first), first), [true; 3]);
    assert_eq!(leaves(AtPath::Log(first), later), [false, false, true]);
    assert_eq!(leaves(AtPath::Directory, first), [false, false, true]);
    assert_eq!(leaves(AtPath::Nothing, first), [false; 3]);
    assert!(!must_leave(AtPath::Directory, first, false, &[true, true]));
}
