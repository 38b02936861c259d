//! `ringwal verify`: checks a log with the code that recovery uses, and the checksums of all snapshots.

use std::io::{ErrorKind, Write};

use ringd_core::history::text::seconds;
use ringd_input::terminal::item;
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::UnixNanos;
use ringd_storage::io::damage::{Damage, DamageList};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::io::medium::Medium;
use ringd_storage::log::frames::{Found, Frames};
use ringd_storage::log::recover::{Inspection, TORN_END, inspect_listing};
use ringd_storage::log::remedy::advise;
use ringd_storage::log::salvage::salvage;
use ringd_storage::log::verdict::Rejection;
use ringd_storage::log::walk::WalkError;
use ringd_storage::snapshot::{self, LayerReader, SnapshotError, SnapshotReader};
use serde_json::{Value, json};

use crate::source::{InspectedPath, is_removed};
use crate::{CommandError, ExitStatus, PathArgs};

/// Maximum number of checks of a running member's directory. The member may change files during a check, which causes
/// different errors each time. Damage causes the same error again.
const LIVE_TRIES: u32 = 20;

/// A damaged place in a file.
pub struct Finding {
    pub file: String,
    pub offset: u64,
    pub verdict: String,
    pub remedy: String,
}

#[derive(Default)]
pub struct Report {
    pub findings: Vec<Finding>,
    pub notes: Vec<String>,
    /// Whether etcd would start, if that is known.
    pub starts: Option<bool>,
}

const PROGRAMS: [&str; 5] = ["cp", "mv", "ringctl", "ringd", "ringwal"];
const SNAPSHOT_REMEDY: &str = "leave the file: a member starts with an older snapshot and the log, if these are sufficient; \
                               verify the whole directory to find out";
const VALUE_REMEDY: &str = "leave the file: the member starts, and gets this value from another member; a single member \
                            logs the key: write the key again, or restore a backup";
const SKIPPED_REMEDY: &str = "leave the file, and check the disk: the member starts with all data, because a snapshot contains \
                              these entries; only the key history has a gap";
const SEGMENT_REMEDY: &str = "verify the whole directory, which shows whether recovery needs this part of the log";

impl Finding {
    fn of_snapshot(error: SnapshotError, remedy: &str) -> Self {
        Self { verdict: error.fault.to_string(), file: error.file, offset: error.offset, remedy: remedy.to_owned() }
    }

    /// The commands in the remedy, in order.
    fn commands(&self) -> Vec<&str> {
        let is_command = |text: &&str| PROGRAMS.iter().any(|name| text.split(' ').next() == Some(name));
        self.remedy.split('`').skip(1).step_by(2).filter(is_command).collect()
    }
}

impl From<&Rejection> for Finding {
    fn from(rejection: &Rejection) -> Self {
        Self {
            file: rejection.file.clone(),
            offset: rejection.offset,
            verdict: format!(
                "refused: {} (WAL index {}, raft index {})",
                rejection.reason, rejection.wal_index, rejection.raft_index
            ),
            remedy: rejection.remedy.clone(),
        }
    }
}

/// Prints whether the files at `path` are damaged, and how to repair them.
pub fn run(args: &PathArgs, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    let mut report = Report::default();
    let Report { findings, notes, .. } = &mut report;
    match InspectedPath::find(&args.path, args.wal_dir.as_deref())? {
        InspectedPath::Etcd(_) => report = crate::verify_etcd::check(args)?,
        InspectedPath::Directory(found) => directory(&found, findings, notes)?,
        InspectedPath::Segment(medium, name) => segment(&medium, &name, findings, notes),
        InspectedPath::Snapshot(medium, name) => findings
            .extend(snapshot_file(&medium, &name).err().map(|(error, remedy)| Finding::of_snapshot(error, remedy))),
    }
    let printed = print_report(&report, args.json, out);
    // A closed pipe counts as success, and must not hide the damage.
    if report.findings.is_empty() { Ok(printed.map(|()| ExitStatus::Fine)?) } else { Ok(ExitStatus::Damaged) }
}

fn print_report(Report { findings, notes, starts }: &Report, json: bool, out: &mut dyn Write) -> std::io::Result<()> {
    if json {
        let finding = |f: &Finding| {
            let Finding { file, offset, verdict, remedy } = f;
            json!({"file": file, "offset": offset, "verdict": verdict, "remedy": remedy, "commands": f.commands()})
        };
        let findings: Vec<Value> = findings.iter().map(finding).collect();
        let mut report = json!({"ok": findings.is_empty(), "findings": findings, "notes": notes});
        starts.iter().for_each(|starts| report["starts"] = (*starts).into());
        writeln!(out, "{report}")?;
    } else {
        for finding in findings {
            let [file, verdict, remedy] = [&finding.file, &finding.verdict, &finding.remedy].map(|text| item(text));
            writeln!(out, "file:    {file}\noffset:  {}\nverdict: {verdict}\nremedy:  {remedy}\n", finding.offset)?;
        }
        for note in notes {
            writeln!(out, "note: {}", item(note))?;
        }
        let mut commands: Vec<&str> = findings.iter().flat_map(Finding::commands).collect();
        commands.dedup();
        if !commands.is_empty() {
            writeln!(out, "\nin short:\n    {}", commands.join("\n    "))?;
        }
        if findings.is_empty() {
            writeln!(out, "ok")?;
        }
    }
    Ok(())
}

/// Checks the directory as recovery does, if necessary several times. Also returns the damage that recovery skips.
fn inspect_repeatedly(found: &ReadOnlyDirs) -> Result<(Inspection, Vec<Damage>), WalkError> {
    // If there is no directory for snapshots, `inspect` gets the directory of the log, which contains no snapshots. A log that
    // begins with the first entry needs none.
    let snap = found.snap.as_ref().unwrap_or(&found.wal);
    let (mut tries, mut before) = (if found.live { LIVE_TRIES } else { 1 }, None);
    loop {
        let skipped = DamageList::default();
        let result = inspect_listing(&found.wal, snap, &skipped).map(|inspection| (inspection, skipped.take()));
        let problem = match &result {
            Ok((_, skipped)) => skipped.first().map(Damage::to_string),
            Err(error) => Some(error.to_string()),
        };

        tries -= 1;
        if tries == 0 || problem.is_none() || problem == before {
            return result.map_err(|error| advise(error, &found.wal, snap));
        }
        before = problem;
    }
}

fn directory(found: &ReadOnlyDirs, findings: &mut Vec<Finding>, notes: &mut Vec<String>) -> Result<(), CommandError> {
    match inspect_repeatedly(found) {
        Ok((inspection, skipped)) => {
            for Damage { file, offset, what } in skipped {
                findings.push(Finding { file, offset, verdict: what, remedy: SKIPPED_REMEDY.to_owned() });
            }
            notes.push(summary(&inspection));
            if let Some(cut) = &inspection.walk.end.torn {
                let what = match found.live {
                    true => "is still being written".to_owned(),
                    false => format!("will be cut at the next start: {TORN_END}"),
                };
                notes.push(format!(
                    "{} offset {}: frame {} is incomplete ({} bytes) and {what}",
                    cut.file, cut.offset, cut.wal_index, cut.bytes
                ));
            }
            if !inspection.walk.leftovers.is_empty() {
                notes.push(format!("{} retired segments wait for removal", inspection.walk.leftovers.len()));
            }
        }
        Err(WalkError::Refused(rejection)) => {
            findings.push((&*rejection).into());
            notes.extend(loss(found));
        }
        Err(error) => return Err(CommandError::Message(error.to_string())),
    }
    if let Some(snap) = &found.snap {
        let listed = snapshot::list(snap)
            .map_err(|error| CommandError::Message(format!("{}: {error}", snap.path().display())))?;
        for (_, name) in listed {
            let damage = snapshot_file(snap, &name).err().filter(|(error, _)| !is_removed(error));
            findings.extend(damage.map(|(error, remedy)| Finding::of_snapshot(error, remedy)));
        }
    }
    if found.live {
        notes.push("a member is running on this directory".to_owned());
    }
    Ok(())
}

/// Describes which entries would be lost if the member started with the undamaged part of its log.
fn loss(found: &ReadOnlyDirs) -> Option<String> {
    let saved = salvage(&found.wal, found.snap.as_ref().unwrap_or(&found.wal)).ok()?;
    let (last, lost) = (saved.last(), saved.known_last.steps_since(saved.last()));
    let when = |at| if at == UnixNanos::ZERO { "(unknown)".to_owned() } else { seconds(at) };
    let (from, to) = (when(saved.until()), when(saved.known_until));
    (lost > 0)
        .then(|| format!("what can be saved ends at raft index {last}: {lost} later entries are lost, {from} to {to}"))
}

fn summary(inspection: &Inspection) -> String {
    let snapshot = inspection.snapshot.as_ref().map_or_else(
        || "without a snapshot".to_owned(),
        |(meta, name)| format!("on snapshot {name} (raft index {})", meta.marker.index),
    );
    format!(
        "{} segments, {} frames, log up to raft index {} of term {}, {} entries {snapshot}",
        inspection.stats.segments, inspection.stats.frames, inspection.last, inspection.last_term, inspection.entries
    )
}

/// Checks the footer, all blocks and long values, and the order of the items. An error comes with its remedy.
fn snapshot_file(medium: &FsMedium, name: &str) -> Result<(), (SnapshotError, &'static str)> {
    // The older snapshot files that this one builds on aren't read. The check of a directory visits each file anyway.
    let file = SnapshotReader::alone(LayerReader::open(medium, name).map_err(|error| (error, SNAPSHOT_REMEDY))?);
    // A damaged value affects only its key, so it must not hide damage that makes the whole file unusable.
    file.for_each_with_locations(|_, _| Ok(())).map_err(|error| (error, SNAPSHOT_REMEDY))?;
    file.for_each(|_, _| Ok(())).map_err(|error| (error, VALUE_REMEDY))
}

/// Checks a single segment, without the rest of the log.
fn segment(medium: &FsMedium, name: &str, findings: &mut Vec<Finding>, notes: &mut Vec<String>) {
    let file = medium.path_of(name);
    let remedy = || SEGMENT_REMEDY.to_owned();
    let finding = |offset, verdict: String| Finding { file: file.clone(), offset, verdict, remedy: remedy() };

    let mut frames = match Frames::open(medium, name) {
        Ok(frames) => frames,
        Err(error) => return findings.push(finding(0, error.to_string())),
    };
    let (header, bytes) = (*frames.segment.header(), frames.segment.bytes());
    if let Err(length) = header.check_length(bytes) {
        return findings.push(finding(bytes, format!("refused: {length}")));
    }

    loop {
        let (cursor, expect) = (frames.offset(), frames.wal_index());
        match frames.examine() {
            Err(error) if error.kind() == ErrorKind::NotFound => return notes.push(error.to_string()),
            Err(error) => return findings.push(finding(cursor, error.to_string())),
            Ok(Found::Other(frame)) => {
                let what = format!("refused: WAL index {} where {expect} belongs", frame.header.wal_index);
                return findings.push(finding(frame.offset, what));
            }
            Ok(Found::Next { frame, .. }) => {
                let bad = match frames.records(&frame) {
                    Err(error) => Some(error.to_string()),
                    Ok(mut records) => records.find_map(|record| record.err()).map(|error| error.to_string()),
                };
                if let Some(error) = bad {
                    return findings.push(finding(frame.offset, error));
                }
                frames.pass(&frame);
            }
            Ok(Found::Gap(gap)) => {
                let at = gap.offset;
                if gap.voucher.is_some() {
                    let what = format!("refused: frame {expect} is damaged, and a later frame says that it was synced");
                    findings.push(finding(at, what));
                } else if gap.has_header {
                    notes.push(format!(
                        "offset {at}: frame {expect} is incomplete, which is normal at the end of the log"
                    ));
                }
                let count = expect.steps_since(header.first_wal_index);
                return notes.push(format!("{count} frames up to offset {cursor}; the next would be {expect}"));
            }
        }
    }
}
