//! Describes the state and the problems of the cluster, with the same texts as the web console (`summary` in
//! `src/ui/cluster.js`).

use std::collections::BTreeSet;

use ringd_input::terminal::item;

use super::row::MemberRow;

/// A prefix rejects writes before it is completely full, so it is reported from this share of its quota on.
const PREFIX_PERCENT: f64 = 80.0;

/// The problems of the cluster, each with the way to solve it, and a sentence about its state. `now` is the time in seconds
/// since 1970.
pub fn describe(members: &[MemberRow], now: f64) -> (Vec<String>, String) {
    let reached: Vec<&MemberRow> = members.iter().filter(|row| row.error.is_none()).collect();
    let highest = |of: fn(&MemberRow) -> Option<f64>| reached.iter().copied().filter_map(of).fold(0.0, f64::max);
    let is_voter = |row: &&MemberRow| row.role != Some("learner");
    let voters = members.iter().filter(is_voter).count();
    let quorum = voters / 2 + 1;
    let reached_voters: Vec<&MemberRow> = reached.iter().copied().filter(is_voter).collect();
    let spare = reached_voters.len().saturating_sub(quorum);

    let unreached = members.iter().filter(|row| row.error.is_some());
    let mut problems: Vec<String> = unreached
        .map(|row| format!("Member {} does not answer: start it again, or see its log.", row.label()))
        .collect();
    if !reached_voters.is_empty() && reached_voters.iter().all(|row| row.role == Some("no leader")) {
        problems.push(format!(
            "There is no leader, so writes fail: at least {quorum} of {voters} members must be reachable."
        ));
    }
    problems.extend(members.iter().flat_map(slowness));
    let full = reached.iter().filter(|row| row.disk_full == Some(true));
    problems.extend(full.map(|row| format!("The disk of {} is full: free some space.", row.label())));
    if reached.iter().any(|row| row.memory_full == Some(true)) {
        let how = "delete keys and compact, or give the members more memory";
        problems.push(format!("The memory is full, so writes that add data fail: {how}."));
    } else if reached.iter().any(|row| row.no_space == Some(true)) {
        let how = "delete keys and compact, or raise --quota-backend-bytes";
        problems.push(format!("The quota is used up, so writes fail: {how}."));
    }
    let crowded = reached.iter().flat_map(|row| &row.prefix_shares).filter(|(_, share)| 100.0 * share > PREFIX_PERCENT);
    for prefix in crowded.map(|(prefix, _)| item(prefix)).collect::<BTreeSet<_>>() {
        let how = "delete keys there, or raise --ringd-quota-prefix";
        problems.push(format!("{prefix} uses more than {PREFIX_PERCENT} % of its quota: {how}."));
    }

    let tolerated = if spare > 0 { plural(spare as u64, "failure") } else { "no failure".to_owned() };
    let mut facts = vec![format!("{}, tolerates {tolerated}", plural(members.len() as u64, "member"))];
    let quota = highest(|row| row.quota_bytes);
    if quota > 0.0 {
        let used = 100.0 * highest(|row| row.store_bytes) / quota;
        let used = if used > 0.0 && used < 1.0 { "less than 1".to_owned() } else { format!("{used:.0}") };
        facts.push(format!("{used} % of the quota used"));
    }
    let saved = highest(|row| row.snapshot_saved_at);
    facts.push(match saved > 0.0 {
        true => format!("last snapshot {} ago", duration((now - saved).max(1.0))),
        false => "no snapshot since the start".to_owned(),
    });

    (problems, format!("{}.", facts.join("; ")))
}

fn slowness(row: &MemberRow) -> Option<String> {
    let problem = match (row.slow, row.unavailable) {
        (Some(cause), Some(true)) => format!("is slow because of its {cause}, and moves its clients"),
        (Some(cause), _) => format!("is slow because of its {cause}"),
        (None, Some(true)) => "moves its clients".to_owned(),
        (None, _) => return None,
    };
    Some(format!("Member {} {problem}: see slow-members.md in the manual.", row.label()))
}

fn plural(count: u64, name: &str) -> String {
    format!("{count} {name}{}", if count == 1 { "" } else { "s" })
}

/// A time in the largest unit of which there are at least two.
fn duration(seconds: f64) -> String {
    let units = [("day", 86400.0), ("hour", 3600.0), ("minute", 60.0)];
    let (unit, length) = units.into_iter().find(|(_, length)| seconds >= 2.0 * length).unwrap_or(("second", 1.0));
    plural((seconds / length) as u64, unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(role: &'static str) -> MemberRow {
        MemberRow { name: role.into(), role: Some(role), ..MemberRow::default() }
    }

    #[test]
    fn healthy_clusters_have_no_problems() {
        let leader = MemberRow {
            quota_bytes: Some(1000.0),
            store_bytes: Some(414.0),
            snapshot_saved_at: Some(880.0),
            ..row("leader")
        };
        let members = [leader, row("follower"), row("follower"), row("learner")];
        let expected = "4 members, tolerates 1 failure; 41 % of the quota used; last snapshot 2 minutes ago.";
        assert_eq!(describe(&members, 1000.0), (Vec::new(), expected.to_owned()));
        assert_eq!(describe(&members[..1], 882.0).1.split("; ").next(), Some("1 member, tolerates no failure"));
    }

    #[test]
    fn problems_are_named_with_their_solution() {
        let dead = MemberRow { name: "rome".into(), error: Some("refused".into()), ..MemberRow::default() };
        let full = MemberRow { disk_full: Some(true), no_space: Some(true), ..row("no leader") };
        let (problems, facts) = describe(&[full, dead.clone(), dead], 0.0);
        assert_eq!(problems.len(), 5, "{problems:?}");
        assert!(problems[0].starts_with("Member rome does not answer"), "{problems:?}");
        assert!(problems[2].contains("at least 2 of 3 members"), "{problems:?}");
        assert!(problems[3].contains("disk of no leader is full") && problems[4].contains("quota"), "{problems:?}");
        assert_eq!(facts, "3 members, tolerates no failure; no snapshot since the start.");
    }

    #[test]
    fn a_full_memory_is_not_blamed_on_the_quota() {
        let full = MemberRow { memory_full: Some(true), no_space: Some(true), ..row("leader") };
        let (problems, _) = describe(&[full], 0.0);
        assert!(matches!(&problems[..], [only] if only.starts_with("The memory is full")), "{problems:?}");
    }

    #[test]
    fn learners_are_no_voters() {
        let lost = MemberRow { error: Some("refused".into()), ..row("learner") };
        let (_, facts) = describe(&[row("leader"), row("follower"), row("follower"), lost], 0.0);
        assert!(facts.starts_with("4 members, tolerates 1 failure"), "{facts}");
        let (problems, _) = describe(&[row("no leader"), row("learner")], 0.0);
        assert!(problems.iter().any(|problem| problem.starts_with("There is no leader")), "{problems:?}");
    }
}
