//! The requests of scenarios that use the v3 API.

use std::cmp::Ordering;

use ringd_core::event::ClientToken;
use ringd_core::input::Input;
use ringd_core::node::admission::{ClientWrite, Obstacle};
use ringd_core::outcome::{ProposalFailure, ProposalOutcome};
use ringd_core::v3::{Body, Response};
use ringd_storage::payload::v3::{DeleteRange, KeyRange, Put, Range, Write};

use super::{SCENARIO_SLOT, ScenarioRunner, number, option, text, word};
use crate::events::HostId;
use crate::simulation::Simulation;
use crate::v3_client::put_if_value;

const CONDITIONS: [(&str, Ordering); 3] =
    [("if-less", Ordering::Less), ("if-equal", Ordering::Equal), ("if-greater", Ordering::Greater)];

impl Simulation {
    /// Stores an outcome, if it belongs to the scenario and isn't a reply of the v2 API. Returns whether it was stored.
    pub(crate) fn receive_scenario_outcome(&mut self, token: ClientToken, outcome: &ProposalOutcome) -> bool {
        let response = match outcome {
            _ if token.slot != SCENARIO_SLOT => return false,
            ProposalOutcome::V3(Ok(Response { body: Body::Txn { succeeded: false, .. }, .. })) => "false".to_owned(),
            ProposalOutcome::V3(Ok(_))
            | ProposalOutcome::Defragmented
            | ProposalOutcome::Alarm(_)
            | ProposalOutcome::LeaderMoved => "ok".to_owned(),
            ProposalOutcome::V3(Err(rejection)) => format!("{rejection:?}"),
            ProposalOutcome::Failed(ProposalFailure::DamagedValue(_)) => "damaged".to_owned(),
            _ => return false,
        };
        self.scenario_inbox.answers.insert(token.seq, response);
        true
    }
}

fn write_of(words: &[String]) -> Result<Write<'_>, String> {
    let key = word(words, 2)?.as_bytes();
    Ok(match words[0].as_str() {
        "compact" => Write::Compact { revision: number(word(words, 2)?)? as i64 },
        "v3-touch" => Write::Put(Put { ignore_value: true, ..Put::new(key, b"") }),
        "v3-delete" => Write::DeleteRange(DeleteRange { range: KeyRange::one(key), prev_kv: false }),
        _ => {
            let value = word(words, 3)?.as_bytes();
            match CONDITIONS.iter().find_map(|(name, wanted)| Some((*wanted, option(words, name)?))) {
                Some((wanted, operand)) => put_if_value(key, value, wanted, operand.as_bytes()),
                None => Write::Put(Put::new(key, value)),
            }
        }
    })
}

impl ScenarioRunner {
    /// Sends a request to a host that serves clients.
    pub(super) fn send_v3(&mut self, host: HostId, token: ClientToken, words: &[String]) -> Result<(), String> {
        match words[0].as_str() {
            "v3-get" => {
                let response = self.read_v3(host, word(words, 2)?.as_bytes())?;
                self.sim.scenario_inbox.answers.insert(token.seq, response);
            }
            "defragment" => self.sim.give_input(host, Input::Defragment { token }),
            "disarm" => self.sim.disarm(host, token),
            _ => self.write_v3(host, token, write_of(words)?, words.concat().len()),
        }
        Ok(())
    }

    fn write_v3(&mut self, host: HostId, token: ClientToken, write: Write<'_>, bytes: usize) {
        let answer = match self.sim.admit_write(host, token, ClientWrite::V3(&write), bytes) {
            Ok(()) => return self.sim.propose_as_root(host, token, write),
            Err(Obstacle::OverQuota) => "no-space",
            Err(Obstacle::PrefixFull(_)) => "prefix-full",
            Err(_) => "not-done",
        };
        self.sim.scenario_inbox.answers.insert(token.seq, answer.to_owned());
    }

    /// Reads a key from the host's own state.
    fn read_v3(&mut self, host: HostId, key: &[u8]) -> Result<String, String> {
        let process = self.sim.hosts[usize::from(host)].process.as_ref().ok_or("the host is down")?;
        let found = match process.node.mvcc().range(&Range::new(KeyRange::one(key))) {
            Ok(Response { body: Body::Range(found), .. }) => found,
            other => return Err(format!("the read was answered with {other:?}")),
        };

        let Some(kv) = found.kvs.first() else { return Ok("missing".to_owned()) };
        Ok(self.sim.read_value(host, kv).map_or_else(|| "damaged".to_owned(), |whole| text(whole.parts().value)))
    }
}
