//! The stages in which ringd replaces etcd, and the programs of the members. `node/trial.rs` makes the decisions.

/// How far ringd has replaced etcd, according to the applied entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// The cluster hasn't come from etcd.
    #[default]
    Ordinary,
    /// Each member may run either program.
    Trial,
    /// A trial in which the hash of this member differs from etcd's. The member votes, but serves no clients.
    Differs,
    /// Only ringd can take part in the cluster.
    TakenOver,
}

impl Stage {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ordinary => "none",
            Self::Trial => "trial",
            Self::Differs => "differs",
            Self::TakenOver => "taken-over",
        }
    }

    /// Whether other members may run etcd.
    #[inline]
    #[must_use]
    pub const fn is_trial(self) -> bool {
        matches!(self, Self::Trial | Self::Differs)
    }
}

/// The program that another member runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Program {
    Etcd,
    Ringd,
    /// The member hasn't been reached, or etcd has closed its connections. It may start with either program.
    #[default]
    Unknown,
}
