//! The parameters and the response of `DELETE /history`.

use ringd_storage::ids::{MemberId, UnixNanos};
use ringd_storage::payload::erasure::ErasedUntil;
use serde_json::{Value, json};

use super::v2::params::walk_pairs;
use crate::core::cluster::membership::{Member, Membership};
use crate::core::history::replay::PointInTime;
use crate::core::state::erasure::Erasure;
use crate::history::moment;
use crate::history::search::position;

/// The copies that no member knows.
const OUT_OF_REACH: [&str; 3] = [
    "backups, saved snapshots and other copies of data directories",
    "the data directories and archives of removed members",
    "blocks that file systems and disks have freed but not overwritten",
];

/// Parses the query. Returns the moment up to which the history is erased, or `None` for `now`.
///
/// # Errors
/// A message that names the parameter.
pub fn parse(query: &[u8], now: UnixNanos) -> Result<Option<PointInTime>, String> {
    match parse_request(query, now)? {
        ErasureRequest { before, is_dry_run: false } => Ok(before),
        ErasureRequest { is_dry_run: true, .. } => Err("unknown parameter \"dry-run\"".to_owned()),
    }
}

pub(crate) struct ErasureRequest {
    /// See [`parse`].
    pub before: Option<PointInTime>,
    /// The client only wants to know which state `before` means.
    pub is_dry_run: bool,
}

pub(crate) fn parse_request(query: &[u8], now: UnixNanos) -> Result<ErasureRequest, String> {
    let (mut pairs, mut decoded) = (Vec::new(), Vec::new());
    let walked = walk_pairs(query, &mut decoded, |name, value| pairs.push((name.to_vec(), value)));
    walked.map_err(|error| String::from_utf8_lossy(&error).into_owned())?;

    let (mut before, mut is_dry_run) = (None, false);
    for (name, value) in pairs {
        let value = String::from_utf8_lossy(value.text(&decoded)).into_owned();
        match &*String::from_utf8_lossy(&name) {
            "dry-run" if value == "true" => is_dry_run = true,
            "dry-run" => return Err(format!("dry-run: expected true, but got {value:?}")),
            "before" if before.is_some() => return Err("before is given twice".to_owned()),
            "before" => before = Some(value),
            name => {
                return Err(format!(
                    "unknown parameter {name:?}: the history of all keys is erased, and only `before` limits it"
                ));
            }
        }
    }

    let before = match before.ok_or("before is missing: give a moment, or now")?.as_str() {
        "now" => None,
        text => Some(moment::parse(text, now).map_err(|why| match why.starts_with("expected ") {
            true => format!("before: {why}, or now, but got {text:?}"),
            false => format!("before: {why}"),
        })?),
    };
    Ok(ErasureRequest { before, is_dry_run })
}

/// The body of the response to a dry run.
pub(crate) fn render_dry_run(until: ErasedUntil) -> Vec<u8> {
    format!("{}\n", json!({"before": position(&until.into())})).into_bytes()
}

/// The body of the response: the erased history, and the state of each member.
#[must_use]
pub fn render(erasure: &Erasure, members: &Membership, is_reachable: impl Fn(MemberId) -> bool) -> Vec<u8> {
    let describe = |member: &Member| {
        let state = match erasure.is_pending_on(member.id) {
            false => "done",
            true if is_reachable(member.id) => "erasing",
            true => "unreachable",
        };
        let mut object = json!({"id": member.id.to_string(), "name": member.name, "state": state});
        if let Some(report) = erasure.report_of(member.id) {
            object["remaining"] = report.remaining.clone().into();
            if let Some(why) = &report.later_history_lost {
                object["laterHistoryLost"] = why.as_str().into();
            }
        }
        object
    };

    let members: Vec<Value> = members.iter().map(describe).collect();
    let body = json!({"before": position(&erasure.until().into()), "members": members, "outOfReach": OUT_OF_REACH});
    format!("{body}\n").into_bytes()
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::Revision;

    use super::*;

    #[test]
    fn only_one_valid_moment_is_accepted() {
        let parsed = |query: &str| parse(query.as_bytes(), UnixNanos::ZERO);
        assert_eq!(parsed("before=now"), Ok(None));
        assert_eq!(parsed("before=rev%3A7"), Ok(Some(PointInTime::Revision(Revision::new(7)))));
        for (query, expected) in [
            ("", "before is missing"),
            ("before=", "before: expected an index"),
            ("before=yesterday", "or now, but got \"yesterday\""),
            ("before=2000-01-01", "before: 2000-01-01 00:00:00 UTC is in the future"),
            ("before=1&before=now", "before is given twice"),
            ("before=now&key=/a", "unknown parameter \"key\""),
        ] {
            assert!(parsed(query).unwrap_err().contains(expected), "{query}: {:?}", parsed(query));
        }
    }
}
