//! The cluster version: the version of etcd that the cluster reports to clients, such as `3.7.0`. Each new leader sets the
//! version that it supports.
//!
//! Stored data doesn't depend on this version. A downgrade only lowers the version that clients see, because the programs that
//! replace the members of an etcd cluster wait until the cluster reports the lower version. The log stores the lower version
//! with a mark, so that leaders don't raise the version again. Older releases of ringd take the mark for a part of the version,
//! and end the downgrade when they become leader.

use ringd_storage::payload::origin::EtcdVersion;

/// Marks a version to which the cluster was downgraded. In semantic versioning, a suffix with `+` is build metadata, which
/// doesn't affect the order of versions.
const DOWNGRADED: &str = "+downgrade";

/// The version in the stored text, and whether the cluster was downgraded to it.
#[must_use]
pub fn read(stored: &str) -> (&str, bool) {
    stored.strip_suffix(DOWNGRADED).map_or((stored, false), |version| (version, true))
}

/// The text of the version of an etcd cluster. It is empty while a new member applies the entries of older versions.
pub(crate) const fn of_etcd(version: EtcdVersion) -> &'static str {
    match version {
        EtcdVersion::V3_4 => "3.4.0",
        EtcdVersion::V3_5 => "3.5.0",
        EtcdVersion::V3_6 => "3.6.0",
        EtcdVersion::V3_7 => "3.7.0",
        EtcdVersion::V3_8 => "3.8.0",
        _ => "",
    }
}

/// The text to store for a downgrade to `version`.
#[must_use]
pub fn downgraded_to(version: &str) -> String {
    format!("{version}{DOWNGRADED}")
}

/// The only version to which a cluster of the version `version` can be downgraded. `None` if there is no earlier minor version.
#[must_use]
pub fn previous(version: &str) -> Option<String> {
    let mut numbers = version.split('.');
    let (major, minor) = (numbers.next()?, numbers.next()?.parse::<u32>().ok()?);
    Some(format!("{major}.{}.0", minor.checked_sub(1)?))
}

/// Whether a leader that supports the version `own` has to replace the stored one.
pub(crate) fn is_outdated(stored: &str, own: &str) -> bool {
    match read(stored) {
        (version, false) => version != own,
        // The downgrade lasts until there is a leader of another version, usually the lower one.
        (version, true) => previous(own).as_deref() != Some(version),
    }
}

#[test]
fn leaders_keep_the_version_of_a_downgrade_until_it_is_complete() {
    let stored = downgraded_to("3.6.0");
    assert_eq!((read(&stored), read("3.6.0")), (("3.6.0", true), ("3.6.0", false)));
    assert!(!is_outdated(&stored, "3.7.0"));
    for (stored, own) in [(&*stored, "3.6.0"), (&stored, "3.8.0"), ("3.6.0", "3.7.0"), ("", "3.7.0")] {
        assert!(is_outdated(stored, own), "{stored} {own}");
    }
    assert!(!is_outdated("3.7.0", "3.7.0"));
}

#[test]
fn only_the_previous_minor_version_is_a_target() {
    assert_eq!(previous("3.7.0").as_deref(), Some("3.6.0"));
    for version in ["4.0.0", "", "3", "x.y.z"] {
        assert_eq!(previous(version), None, "{version}");
    }
}
