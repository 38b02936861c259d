//! Linearizable reads of the member itself, which show that it has applied all writes that were acknowledged before.

use super::driver::{LocalMember, NO_CLIENT};
use crate::core::event::ClientToken;
use crate::core::input::Input;

pub(super) struct OwnRead<'a> {
    member: &'a LocalMember,
    token: ClientToken,
}

impl<'a> OwnRead<'a> {
    pub(super) fn begin(member: &'a LocalMember) -> Self {
        member.outbox.last_own_read.update(|seq| seq.wrapping_add(1));
        let token = ClientToken { generation: 1, seq: member.outbox.last_own_read.get(), ..NO_CLIENT };
        member.outbox.own_reads.borrow_mut().push(token);
        member.input(Input::LinearRead { token });
        Self { member, token }
    }

    /// A read that has failed never becomes ready.
    pub(super) fn is_ready(&self) -> bool {
        !self.member.outbox.own_reads.borrow().contains(&self.token)
    }
}

impl Drop for OwnRead<'_> {
    fn drop(&mut self) {
        self.member.outbox.own_reads.borrow_mut().retain(|token| *token != self.token);
    }
}
