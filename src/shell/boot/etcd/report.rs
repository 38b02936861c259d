//! The part of `--check-config` that says what a start on etcd's directory would do. etcd may be running. Blocks the thread.

use std::fmt::Write as _;
use std::rc::Rc;

use ringd_storage::dir::datadir::is_locked;
use ringd_storage::dir::usage::Usage;
use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::etcd::foreign::DATABASE_NAME;
use ringd_storage::etcd::notes::{EtcdRelease, TrialNotes};

use super::estimate::{measure_space, mib};
use super::progress::Progress;
use super::survey::Survey;
use super::{refusals, releases};
use crate::config::server::Config;
use crate::config::tls::TlsSettings;
use crate::core::etcd::checks::{Facts, Need, Weight};
use crate::shell::boot::{StartError, role};
use crate::shell::host::{executor, ring};
use crate::shell::memory::budget::MemoryBudget;
use crate::shell::net::tls::files::{TlsContext, TlsPurpose};

/// How often the files of a running member are read, because it may overwrite the part that is being read.
const ATTEMPTS: usize = 3;

/// Appends the description to `text`. Returns the reasons why the start or the takeover would fail.
pub fn append(config: &Config, text: &mut String) -> Vec<String> {
    let is_in_use = is_locked(&config.data_dir.join("member/snap").join(DATABASE_NAME));
    let mut result = read(config);
    for _ in 1..if is_in_use { ATTEMPTS } else { 1 } {
        result = result.or_else(|_| read(config));
    }

    let (etcd, survey, space) = match result {
        Ok(found) => found,
        Err(error) if is_in_use => {
            return vec![format!(
                "cannot read etcd's files, probably because the running member changes them: repeat the check after you \
                 have stopped it ({error})"
            )];
        }
        Err(error) => return vec![error.to_string()],
    };

    let release = ask_release(config, &etcd, &survey);
    let noted = TrialNotes::read(&config.data_dir);
    let [differs, learner_differs] =
        [noted.differs_at, noted.learner_differs_at].map(|at| at == Some(etcd.applied.index));
    let facts = Facts {
        differs,
        learner_differs,
        ..refusals::facts(config, &survey, &space, MemoryBudget::size_of(config), release)
    };
    let (errors, notes): (Vec<_>, Vec<_>) = facts.findings().into_iter().partition(|finding| {
        finding.check.weight() != Weight::Note || refusals::prevents_start(config, &survey, finding)
    });

    text.push_str("etcd's directory:\n");
    for (name, value) in describe(config, &etcd, &survey, &facts, release) {
        let _ = writeln!(text, "  {name:<12} {value}");
    }
    if is_in_use {
        text.push_str("note: a member is running with this directory; stop it before the start\n");
    }
    for note in notes {
        let _ = writeln!(text, "warning: {note}");
    }
    refusals::of_directory(config, &survey).into_iter().chain(errors.iter().map(ToString::to_string)).collect()
}

/// The lowest release among the other etcd members that answer.
fn ask_release(config: &Config, etcd: &EtcdDir, survey: &Survey) -> Option<EtcdRelease> {
    if survey.logged.members.len() <= 1 {
        return None;
    }

    // This command creates no certificate.
    let any_server = config.peer_tls.any_server || config.peer_tls.auto.is_some();
    let settings = TlsSettings { auto: None, any_server, ..config.peer_tls.clone() };
    ring::choose(config.ring);
    executor::build().ok()?.run(async {
        let tls = TlsContext::open(&settings, Vec::new(), TlsPurpose::Members, Rc::default()).ok()?;
        releases::ask(&tls.connecting_from(config.local_peer_address), etcd.identity.cluster, survey).await.running
    })
}

fn read(config: &Config) -> Result<(EtcdDir, Survey, Usage), StartError> {
    let etcd = EtcdDir::inspect(&config.data_dir, config.wal_dir.as_deref())?;
    let survey = Survey::read(&etcd, TrialNotes::read(&config.data_dir), &Progress::default())?;
    let space = measure_space(&etcd, &config.data_dir, &role::wal_dir(config))?;
    Ok((etcd, survey, space))
}

fn describe(
    config: &Config,
    etcd: &EtcdDir,
    survey: &Survey,
    facts: &Facts,
    release: Option<EtcdRelease>,
) -> Vec<(&'static str, String)> {
    let (size, takes_over) = (survey.size, refusals::takes_over(config, survey));
    let version = match refusals::UNDECIDED.contains(&survey.version) {
        true => "not decided".to_owned(),
        false => survey.version.to_string(),
    };
    let start = match takes_over {
        true => {
            "takes over at once as the only voter: the way back closes, and etcd's files are kept in member/member.etcd"
        }
        false if config.is_takeover_manual => "begins a trial: the way back stays open until `ringctl takeover`",
        false => {
            "begins a trial: the way back stays open until all members run ringd, unless the takeover has happened"
        }
    };
    let in_mib = |need: Need| (mib(need.needed), need.available >> 20);
    let ((used, quota), (memory, capacity)) = (in_mib(facts.quota), in_mib(facts.memory));

    let mut lines = vec![
        ("member", survey.own.to_string()),
        ("cluster", format!("{}, version {version}, voters: {}", etcd.identity.cluster, survey.logged.voters.len())),
        ("auth", if survey.has_auth { "enabled" } else { "disabled" }.to_owned()),
        ("database", format!("{} MiB, versions of keys: {}", mib(size.state_bytes), size.versions)),
        ("only in WAL", format!("{} MiB, entries: {}", mib(size.entries_bytes), size.entries)),
        ("a start", start.to_owned()),
        ("time", format!("about {} s", size.seconds())),
        ("quota", format!("about {used} MiB of {quota} MiB")),
        ("memory", format!("at least {memory} MiB for keys, of a capacity of {capacity} MiB")),
    ];
    for (flag, need) in &facts.disks {
        let (needed, available) = in_mib(*need);
        lines.push(("disk", format!("{needed} MiB besides etcd's files, of {available} MiB at {flag}")));
    }
    lines.extend(release.map(|release| ("other etcd", format!("{release} is the lowest release that answers"))));
    lines
}
