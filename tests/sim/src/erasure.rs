//! A client writes secrets and deletes them, and the operator erases the history up to each deletion, a little later. When a
//! member has finished, none of its files may contain an erased secret.

use ringd_core::event::{ClientToken, ErasureTask};
use ringd_core::input::Input;
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::medium::Medium as _;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::erasure::{ErasedUntil, ErasureReport, ErasureStep};
use ringd_storage::payload::{KeyWrite, WriteMethod};

use crate::events::HostId;
use crate::marks::Mark;
use crate::operator::OPERATOR_SLOT;
use crate::plan::Feature;
use crate::rng::Rng;
use crate::simulation::{FailureClass, Simulation};

/// How many of the operator's checks in a million take the next step.
const STEP_PPM: u32 = 300_000;
/// No task of the operator has a request with the number 0, so the answer is ignored.
const TOKEN: ClientToken = ClientToken { slot: OPERATOR_SLOT, generation: 0, seq: 0 };

/// The life of the newest secret.
#[derive(Clone, Copy, Default)]
enum SecretStage {
    #[default]
    Unwritten,
    /// The write was proposed, and may be lost.
    Proposed,
    /// A member that had applied this entry had the secret.
    Written(RaftIndex),
    Deleted(ErasedUntil),
}

pub struct Secrets {
    rng: Rng,
    stage: SecretStage,
    /// The number of the newest secret.
    number: u64,
    /// The deleted secrets, each with an entry after which it was gone.
    deleted: Vec<(u64, RaftIndex)>,
    /// How often the files of a member were searched for at least one secret.
    pub searches: u64,
}

impl Secrets {
    pub fn new(seed: u64) -> Self {
        let rng = Rng::named(seed, Feature::Erasures.name());
        Self { rng, stage: SecretStage::default(), number: 0, deleted: Vec::new(), searches: 0 }
    }
}

fn secret_text(number: u64) -> String {
    format!("<secret {number}>")
}

impl Simulation {
    /// Takes the next step in the life of a secret, from time to time.
    pub(crate) fn maybe_erase(&mut self) {
        let serving = self.serving();
        if !self.config.erases || serving.is_empty() || !self.secrets.rng.chance(STEP_PPM) {
            return;
        }
        let host = *self.secrets.rng.pick(&serving);
        let at = self.hosts[usize::from(host)].clock(self.now);
        let node = &self.hosts[usize::from(host)].process.as_ref().expect("the host serves clients").node;
        let now =
            ErasedUntil { raft: node.applied(), index: node.store().index(), revision: node.mvcc().revision(), at };
        let (path, secrets) = (format!("/secret{}", self.secrets.number), &mut self.secrets);
        let exists = node.store().lookup(path.as_bytes()).is_ok();

        match secrets.stage {
            SecretStage::Proposed if exists => secrets.stage = SecretStage::Written(now.raft),
            SecretStage::Unwritten | SecretStage::Proposed => {
                (secrets.stage, secrets.number) = (SecretStage::Proposed, secrets.number + 1);
                // Long values are outside of the blocks of snapshots.
                let value = secret_text(secrets.number).repeat(if secrets.number.is_multiple_of(2) { 20 } else { 1 });
                let path = format!("/secret{}", secrets.number);
                let write = KeyWrite { value: value.as_bytes(), ..KeyWrite::new(WriteMethod::Put, path.as_bytes()) };
                self.give_input(host, Input::Propose { token: TOKEN, command: Command::Keys(write) });
            }
            SecretStage::Written(written) if !exists && now.raft > written => {
                secrets.deleted.push((secrets.number, now.raft));
                secrets.stage = SecretStage::Deleted(now);
            }
            SecretStage::Written(_) => {
                let command = Command::Keys(KeyWrite::new(WriteMethod::Delete, path.as_bytes()));
                self.give_input(host, Input::Propose { token: TOKEN, command });
            }
            SecretStage::Deleted(until) => {
                (secrets.stage, self.short_histories) = (SecretStage::Unwritten, true);
                self.note(host, format_args!("the operator erases the history up to entry {}", until.raft));
                self.give_input(
                    host,
                    Input::Propose { token: TOKEN, command: Command::Erasure(ErasureStep::Begin(until)) },
                );
            }
        }
    }

    /// Performs the part of the shell in an erasure. Simulated members keep no later history, because nothing depends on it.
    pub(crate) fn perform_erasure_task(&mut self, host: HostId, entry: RaftIndex, task: ErasureTask) {
        let at = usize::from(host);
        if task == ErasureTask::Report {
            self.search_erased_secrets(host, entry);
        }

        let wall = self.hosts[at].clock(self.now);
        let input = match task {
            ErasureTask::KeepLaterHistory { .. } => Input::LaterHistoryKept { entry },
            ErasureTask::Report => Input::ErasureReported { entry, report: ErasureReport::default() },
        };
        if let Some(process) = &mut self.hosts[at].process {
            process.node.handle_input(input, wall);
        }
    }

    fn search_erased_secrets(&mut self, host: HostId, entry: RaftIndex) {
        let at = usize::from(host);
        let Some(process) = self.hosts[at].process.as_ref().filter(|process| !process.log.has_stray_files()) else {
            return;
        };
        // The same turn may have applied another erasure.
        let erasure = Some(process.node.erasure()).filter(|erasure| erasure.entry() == entry);
        let erased =
            self.secrets.deleted.iter().filter(|(_, gone)| erasure.is_some_and(|last| *gone <= last.until().raft));
        let texts: Vec<_> = erased.map(|(number, _)| secret_text(*number)).collect();
        if !texts.is_empty() {
            self.secrets.searches += 1;
            self.mark(Mark::Erasure);
        }

        let disk = &self.hosts[at].disk;
        let found = [&disk.wal, &disk.snap].into_iter().find_map(|directory| {
            directory.list().unwrap_or_default().into_iter().find_map(|name| {
                let bytes = directory.contents(&name)?;
                let mut starts = bytes.iter().enumerate().filter(|(_, byte)| **byte == b'<');
                let text = starts
                    .find_map(|(start, _)| texts.iter().find(|text| bytes[start..].starts_with(text.as_bytes())))?;
                Some(format!("host {host} has finished an erasure, but {name} contains {text}"))
            })
        });
        if let Some(what) = found {
            self.fail(FailureClass::Correctness, what);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RunConfig;
    use crate::events::SECOND;

    #[test]
    fn the_files_of_members_are_searched_after_erasures() {
        let mut sim =
            Simulation::new(1, RunConfig { v2_clients: 2, erases: true, ..RunConfig::without_faults(3) }, false);
        sim.run_until(30 * SECOND);
        assert_eq!(sim.failure, None);
        assert!(sim.secrets.searches >= 3, "{} searches", sim.secrets.searches);
    }
}
