//! Methods of earlier releases, so that programs that use them still compile.

use ringd_core::event::Input;

use crate::events::HostId;
use crate::simulation::Simulation;

impl Simulation {
    /// Gives the node an input and plans the turn that performs the resulting effects.
    pub fn input(&mut self, host: HostId, input: Input<'_>) {
        self.give_input(host, input.into());
    }
}
