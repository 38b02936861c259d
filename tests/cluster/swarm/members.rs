//! Steps that change the members, their programs and their settings.

use ringd_messages::v3::*;

use super::connection::{Connection, TIMEOUT};
use super::faults::Fault;
use super::hosts::Program;
use super::operator::Operator;
use super::record::Cause;
use crate::tools::common::{all_text, ringctl};

/// Membership.
impl Operator {
    /// Removes a member, which must exit by itself.
    pub fn remove_member(&mut self) -> Option<()> {
        let member = self.target(|operator, member| !operator.others(member).is_empty())?;
        self.wait_for_data(&self.hosts.members());
        self.hosts.record.causes.insert((Cause::Removal, member));
        self.note(&format!("  m{member} is removed"));

        // From now on, the process may exit. If it is down, the remaining members can lack a quorum until it starts.
        self.hosts.hosts[member].may_exit = true;
        self.request("the removal", |operator, connection| {
            let Some(id) = operator.id_of(connection, member)? else { return Some(()) };
            connection.call(&MemberRemoveRequest { id })?.ok().map(drop)
        });

        self.cancel_start(member);
        self.hosts.hosts[member].is_member = false;
        self.change_members();
        Some(())
    }

    /// Adds a member on a free host, which may still have the files of a removed one. Without a free host, first removes a member.
    pub fn add_member(&mut self) -> Option<()> {
        if self.hosts.members() == self.hosts.cluster.all() {
            self.remove_member()?;
        }
        let free: Vec<usize> =
            self.hosts.cluster.all().into_iter().filter(|&host| !self.hosts.hosts[host].is_member).collect();
        let member = self.choose(&free)?;
        self.wait_for_removed(member);
        self.wait_for_data(&self.hosts.members());

        self.discard_old_data(member);
        if self.hosts.is_trial || !self.hosts.rejoins(member) || self.random.one_in(2) {
            self.discard_data(member);
        }
        self.note(&format!("  m{member} is added"));

        let add =
            MemberAddRequest { peer_urls: vec![self.hosts.cluster.nodes[member].peer_url.clone()], is_learner: false };
        self.request("the addition", |operator, connection| {
            // An attempt without a response may have had its effect. The cluster then refuses a repetition as unhealthy.
            let None = operator.id_of(connection, member)? else { return Some(()) };
            connection.call(&add)?.ok().map(drop)
        });

        let host = &mut self.hosts.hosts[member];
        host.is_member = true;
        host.may_exit = false;
        // The last release can't join once all members have been upgraded.
        host.program = Program::Ringd;
        self.change_members();
        self.add(Fault::Down(member));
        Some(())
    }

    /// Earlier majorities say nothing about the new members, and nobody has the flags that would found this cluster.
    fn change_members(&mut self) {
        for host in &mut self.hosts.hosts {
            host.has_data = false;
            host.founders = None;
        }
    }

    /// Waits until the process of a removed member has exited.
    pub fn wait_for_removed(&mut self, member: usize) {
        if self.hosts.has_process(member) {
            self.insist("the exit of a removed member", |operator| {
                operator.hosts.cluster.server(member).has_exited().then_some(())
            });
            self.wait_for_exit(member);
        }
    }

    /// The ID of the member on a host. The outer option is `None` if the call has failed.
    fn id_of(&self, connection: &Connection, member: usize) -> Option<Option<u64>> {
        let list: MemberListResponse =
            connection.call_method(Method::MemberList, &MemberListRequest { linearizable: true }, TIMEOUT)?.ok()?;
        let url = &self.hosts.cluster.nodes[member].peer_url;
        Some(list.members.iter().find(|found| found.peer_urls.contains(url)).map(|found| found.id))
    }

    /// Asks the leader to hand over to any other member, which may have a fault at first.
    pub fn move_leader(&mut self) -> Option<()> {
        let leader = self.insist("a leader", |operator| operator.leader());
        let to = self.choose(&self.others(leader))?;
        let target_id = self.request("a member's ID", |operator, connection| operator.id_of(connection, to)?);

        self.note(&format!("  m{leader} hands over to m{to}"));
        self.insist("the handover", |operator| {
            let connection = operator.hosts.clients.connect(operator.leader()?)?;
            connection.call(&MoveLeaderRequest { target_id })?.ok()
        });
        Some(())
    }
}

/// Programs and settings.
impl Operator {
    /// Restarts a member with other flags.
    pub fn change_settings(&mut self) -> Option<()> {
        let member = self.target(|_, _| true)?;
        // Without its data, the member needs the setting for rejoins that it has now.
        self.wait_for_data(&[member]);
        self.shut_down(member);
        self.hosts.hosts[member].changes += 1;
        Some(())
    }

    /// Replaces the last release on one member.
    pub fn upgrade(&mut self) -> Option<()> {
        let member = self.target(|operator, member| operator.hosts.hosts[member].program == Program::LastRelease)?;
        self.replace_program(member, Program::Ringd);
        Some(())
    }

    /// In a trial, replaces etcd on one member, or goes back to etcd.
    pub fn switch_program(&mut self) -> Option<()> {
        let member = self.target(|operator, _| operator.hosts.is_trial)?;
        // A new member has no files yet with which etcd could start.
        self.wait_for_data(&[member]);
        let runs_etcd = self.hosts.hosts[member].program == Program::Etcd;
        self.replace_program(member, if runs_etcd { Program::Ringd } else { Program::Etcd });
        Some(())
    }

    fn replace_program(&mut self, member: usize, program: Program) {
        self.shut_down(member);
        self.hosts.hosts[member].program = program;
    }

    /// Replaces etcd or the last release on all members that still run them.
    pub fn replace_all_programs(&mut self) {
        for member in self.hosts.members() {
            if self.hosts.hosts[member].program != Program::Ringd {
                self.replace_program(member, Program::Ringd);
                self.end(|fault| matches!(fault, Fault::Down(down) if *down == member));
            }
        }
    }

    /// Replaces the remaining etcd members, and ends the trial.
    pub fn take_over(&mut self) -> Option<()> {
        if !self.hosts.is_trial {
            return None;
        }
        self.wait_for_data(&self.hosts.members());
        self.replace_all_programs();

        self.request("the takeover", |operator, connection| {
            let endpoint = operator.hosts.cluster.nodes[connection.member].client_url();
            let output = ringctl("3", &["--endpoints", &endpoint, "takeover", "--yes"]);
            operator.note(&format!("  ringctl takeover: {}", all_text(&output)));
            output.status.success().then_some(())
        });

        // Only a member that has applied the takeover accepts the flags that a trial forbids.
        self.change_members();
        self.wait_for_data(&self.hosts.members());
        self.hosts.is_trial = false;

        // The directories of removed members stay in the trial, in which there is no rejoin.
        for host in self.hosts.cluster.all() {
            if !self.hosts.hosts[host].is_member {
                self.wait_for_removed(host);
                self.discard_data(host);
            }
        }
        Some(())
    }
}
