//! The part of `--check-config` that says what a start on etcd's directory would do. etcd may be running. Blocks the thread.

use std::fmt::Write as _;

use ringd_storage::dir::datadir::is_locked;
use ringd_storage::dir::usage::Usage;
use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::etcd::foreign::DATABASE_NAME;

use super::estimate::{DiskNeed, measure_space, mib};
use super::progress::Progress;
use super::refusals;
use super::survey::Survey;
use crate::config::Config;
use crate::shell::boot::{StartError, role};
use crate::shell::memory::budget::MemoryBudget;

/// How often the files of a running member are read, because it may overwrite the part that is being read.
const ATTEMPTS: usize = 3;

/// Appends the description to `text`. Returns the reasons why the start would fail.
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

    text.push_str("etcd's directory:\n");
    for (name, value) in facts(config, &etcd, &survey, &space) {
        let _ = writeln!(text, "  {name:<12} {value}");
    }
    if is_in_use {
        text.push_str("note: a member is running with this directory; stop it before the start\n");
    }
    refusals::of_directory(config, &survey, &space, MemoryBudget::size_of(config))
}

fn read(config: &Config) -> Result<(EtcdDir, Survey, Usage), StartError> {
    let etcd = EtcdDir::inspect(&config.data_dir, config.wal_dir.as_deref())?;
    let survey = Survey::read(&etcd, &Progress::default())?;
    let space = measure_space(&etcd, &config.data_dir, &role::wal_dir(config))?;
    Ok((etcd, survey, space))
}

fn facts(config: &Config, etcd: &EtcdDir, survey: &Survey, space: &Usage) -> Vec<(&'static str, String)> {
    let (size, takes_over) = (survey.size, refusals::takes_over(config, survey));
    let version = match refusals::UNDECIDED.contains(&survey.version) {
        true => "not decided".to_owned(),
        false => survey.version.to_string(),
    };
    let start = match takes_over {
        true => "takes over at once as the only voter: the way back closes, and etcd's files are kept in member.etcd",
        false => "begins a trial: the way back stays open until the takeover, unless that has already happened",
    };
    let capacity = MemoryBudget::size_of(config).capacity().fixed;

    let mut facts = vec![
        ("member", survey.own.to_string()),
        ("cluster", format!("{}, version {version}, voters: {}", etcd.identity.cluster, survey.logged.voters.len())),
        ("auth", if survey.has_auth { "enabled" } else { "disabled" }.to_owned()),
        ("database", format!("{} MiB, versions of keys: {}", mib(size.state_bytes), size.versions)),
        ("only in WAL", format!("{} MiB, entries: {}", mib(size.entries_bytes), size.entries)),
        ("a start", start.to_owned()),
        ("time", format!("about {} s", size.seconds())),
        (
            "memory",
            format!("at least {} MiB for keys, of a capacity of {} MiB", mib(size.memory_bytes), capacity >> 20),
        ),
    ];
    for DiskNeed { flag, needed, available } in size.disk_needs(space, !takes_over) {
        facts.push(("disk", format!("{} MiB besides etcd's files, of {} MiB at {flag}", mib(needed), available >> 20)));
    }
    facts
}
