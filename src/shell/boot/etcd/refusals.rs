//! The reasons why ringd doesn't start in place of etcd. Each one names its remedy.

use std::ops::RangeInclusive;

use ringd_storage::dir::usage::Usage;
use ringd_storage::etcd::notes::EtcdRelease;
use ringd_storage::payload::origin::EtcdVersion;

use super::survey::Survey;
use crate::config::REQUEST_BYTES_MAX;
use crate::config::server::Config;
use crate::core::etcd::checks::{Check, Facts, Finding, Need, disk_needs};
use crate::shell::boot::StartError;
use crate::shell::memory::size::MemorySize;

const VERSIONS: RangeInclusive<EtcdVersion> = EtcdVersion::V3_4..=EtcdVersion::V3_8;
/// A new or restored cluster has these versions until its leader has reached all members.
pub const UNDECIDED: [EtcdVersion; 2] = [EtcdVersion { major: 0, minor: 0 }, EtcdVersion { major: 3, minor: 0 }];

/// Whether this member takes over at its start, if the checks pass.
pub fn takes_over(config: &Config, survey: &Survey) -> bool {
    config.force_new_cluster || survey.is_alone() && !config.is_takeover_manual
}

/// The facts for the checks, except for the earlier comparisons. `release` is the lowest one among the running etcd members.
pub fn facts(
    config: &Config,
    survey: &Survey,
    space: &Usage,
    memory: MemorySize,
    release: Option<EtcdRelease>,
) -> Facts {
    let (size, is_trial) = (survey.size, !takes_over(config, survey));
    Facts {
        quota: Need { needed: size.quota_bytes + survey.facts.quota.needed, available: config.ceilings.quota },
        memory: Need { needed: size.memory_bytes, available: memory.capacity().fixed },
        disks: disk_needs(size.state_bytes, size.entries_bytes, space, is_trial),
        hidden_keys: if config.access.has_v2 == Some(true) { 0 } else { survey.facts.hidden_keys },
        release_with_auth: release.filter(|_| survey.has_auth && is_trial),
        ..survey.facts.clone()
    }
}

/// Whether a failed check prevents the start, and not only the takeover. Without enough memory or disk space, a member would
/// reject writes or end, so etcd should stay. A member that has run ringd starts in any case: after a power failure, all members
/// could fail the same check.
pub fn prevents_start(config: &Config, survey: &Survey, finding: &Finding) -> bool {
    match finding.check {
        _ if survey.is_restart => false,
        Check::PatchLevel => !config.allow_old_etcd,
        check => matches!(check, Check::Memory | Check::Disk),
    }
}

pub fn of_facts(config: &Config, survey: &Survey, facts: &Facts) -> Vec<String> {
    facts.findings().iter().filter(|finding| prevents_start(config, survey, finding)).map(ToString::to_string).collect()
}

/// The reasons against a start on etcd's directory that aren't checks.
pub fn of_directory(config: &Config, survey: &Survey) -> Vec<String> {
    let is_trial = !takes_over(config, survey);
    let mut reasons = [of_cluster(survey.version, survey.is_downgrading), of_settings(config, is_trial)].concat();

    if is_trial && !survey.is_alone() && !survey.is_restart {
        reasons.extend(of_request_limit(config));
    }
    if let Some((index, why)) = &survey.unknown_entry {
        reasons.push(format!(
            "ringd can't apply entry {index} of etcd's log ({why}): start etcd again, write a key, and stop etcd with SIGTERM, \
             so that its database contains this entry"
        ));
    }
    if config.is_takeover_manual && is_trial && survey.is_only_voter() && UNDECIDED.contains(&survey.version) {
        let text = "etcd hasn't set the version of the cluster, which a trial needs: start etcd once, and write a key";
        reasons.push(text.to_owned());
    }
    reasons
}

pub fn of_cluster(version: EtcdVersion, is_downgrading: bool) -> Vec<String> {
    let mut reasons = Vec::new();
    if !VERSIONS.contains(&version) && !UNDECIDED.contains(&version) {
        let (oldest, newest) = VERSIONS.into_inner();
        let remedy = if version < oldest { "upgrade all members of etcd first" } else { "use a newer ringd" };
        reasons.push(format!(
            "the cluster has version {version}, and ringd can replace etcd {oldest} to {newest}: {remedy}, or move the data \
             to a new cluster with `ringctl migrate`"
        ));
    }

    if is_downgrading {
        let text = "a downgrade of etcd is in progress: complete it with etcd, or run `etcdctl downgrade cancel`";
        reasons.push(text.to_owned());
    }
    reasons
}

/// `is_trial` tells whether other members may run etcd.
pub fn of_settings(config: &Config, is_trial: bool) -> Vec<String> {
    let reasons = [
        (
            config.force_new_cluster && config.is_takeover_manual,
            "--force-new-cluster closes the way back, against --ringd-takeover manual: give the flag to etcd first, or remove \
             that setting",
        ),
        (
            config.restore_from.is_some(),
            "--ringd-restore-from only works for a new cluster: omit the flag to continue etcd's cluster, or choose another \
             --data-dir",
        ),
        (
            config.archive_dir.is_some(),
            "--ringd-archive-dir can't be used yet, because each start on etcd's directory begins a new log: add the flag \
             after the takeover",
        ),
        (
            is_trial && config.peer_secret_file.is_some(),
            "etcd doesn't support --ringd-peer-secret-file: add the flag after all members were replaced",
        ),
    ];
    reasons.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

/// The reason against a first start beside etcd members, if they may commit entries that ringd can't store.
pub fn of_request_limit(config: &Config) -> Option<String> {
    let bytes = config.etcd_request_bytes_max;
    (bytes > REQUEST_BYTES_MAX).then(|| {
        format!(
            "--max-request-bytes is {bytes}, but ringd can't follow etcd after a write of more than {REQUEST_BYTES_MAX} bytes: \
             first restart all members with --max-request-bytes={REQUEST_BYTES_MAX} or less"
        )
    })
}

/// Fails if there is any reason.
pub fn check(reasons: impl IntoIterator<Item = String>) -> Result<(), StartError> {
    let reasons = Vec::from_iter(reasons);
    if reasons.is_empty() { Ok(()) } else { Err(StartError::Import(reasons.join("; also, "))) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::boot::etcd::estimate::DataSize;

    const MIB: u64 = 1 << 20;

    fn reasons(survey: &Survey, space: Usage, memory: u64) -> String {
        let config = Config::parse([], [], |_| Err(String::new())).unwrap();
        of_facts(
            &config,
            survey,
            &facts(&config, survey, &space, MemorySize { setting: None, available: memory }, None),
        )
        .join("\n")
    }

    fn free(bytes: u64) -> Usage {
        Usage { log: 0, snapshots: 0, log_free: bytes, snapshots_free: bytes, is_shared: true }
    }

    #[test]
    fn only_known_and_undecided_versions_are_accepted() {
        let reason = |version| of_cluster(EtcdVersion::parse(version).unwrap(), false).concat();
        assert_eq!(["0.0", "3.0", "3.4", "3.5", "3.6", "3.7", "3.8"].map(reason).concat(), "");
        assert!(["2.3", "3.3"].map(reason).iter().all(|text| text.contains("upgrade all members")));
        assert!(["3.9", "3.40", "4.0"].map(reason).iter().all(|text| text.contains("a newer ringd")));
    }

    #[test]
    fn a_trial_beside_etcd_does_not_begin_with_a_larger_request_limit() {
        let reason = |bytes: u64, survey: &Survey| {
            let config = Config::parse([format!("--max-request-bytes={bytes}").into()], [], |_| Err(String::new()));
            of_directory(&config.unwrap(), survey).concat()
        };
        let mut survey = Survey::default();
        assert_eq!(reason(60 * MIB, &survey), "");
        assert!(reason(100 * MIB, &survey).ends_with("--max-request-bytes=62914560 or less"));
        assert_eq!(reason(100 * MIB, &Survey { is_restart: true, ..Survey::default() }), "");

        survey.logged.voters.insert(survey.own);
        assert_eq!(reason(100 * MIB, &survey), "", "a single member follows nobody");
    }

    #[test]
    fn each_disk_needs_room() {
        let size = DataSize { state_bytes: 100 * MIB, entries_bytes: 4 * MIB, ..DataSize::default() };
        let mut survey = Survey { size, ..Survey::default() };
        assert_eq!(reasons(&survey, free(420 * MIB), u64::MAX), "");
        assert!(reasons(&survey, free(419 * MIB), u64::MAX).starts_with("ringd needs 420 MiB"));

        let restarted = Usage { log: 20 * MIB, snapshots: 100 * MIB, ..free(300 * MIB) };
        assert_eq!(reasons(&survey, restarted, u64::MAX), "", "the files of an earlier start are replaced");

        let separate = Usage { log_free: 19 * MIB, is_shared: false, ..free(400 * MIB) };
        let text = reasons(&survey, separate, u64::MAX);
        assert!(text.contains("--wal-dir") && !text.contains("--data-dir"), "{text}");

        survey.logged.voters.insert(survey.own);
        assert_eq!(reasons(&survey, free(320 * MIB), u64::MAX), "", "a single member writes no checkpoints");
    }

    #[test]
    fn no_check_prevents_a_restart() {
        let size = DataSize { state_bytes: 600 * MIB, memory_bytes: 600 * MIB, ..DataSize::default() };
        assert_eq!(reasons(&Survey { size, is_restart: true, ..Survey::default() }, free(0), 1000 * MIB), "");
    }

    #[test]
    fn the_keys_must_fit_into_the_capacity() {
        let survey = Survey { size: DataSize { memory_bytes: 600 * MIB, ..DataSize::default() }, ..Survey::default() };
        assert_eq!(reasons(&survey, free(u64::MAX), 1064 * MIB), "");
        assert!(reasons(&survey, free(u64::MAX), 1000 * MIB).contains("at least 600 MiB of memory"));
    }
}
