//! Deliberate defects, by which the tests prove that the simulator would notice such defects (`tests/sim/tests/sim/mutations.rs`).
//!
//! Only tests turn one on. In optimized builds, which users run, [`is_on`] is always false.

/// A defect, described by its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A leader counts its own entries as durable before they are synced.
    AnswerBeforeSync,
    /// A follower acknowledges entries before it has synced them.
    SkipFollowerSync,
    /// The hard state (term, vote and commit index) isn't written to the log.
    DropHardState,
    /// All segments have the same epoch, so that old frames in a recycled segment are valid.
    AcceptStaleFrame,
    /// A member answers a linearizable read from its own state, without asking a quorum.
    ReadWithoutRound,
    /// Nodes that were changed after their creation lose their deadlines when a snapshot is loaded.
    ForgetRefresh,
    /// The event history holds one event less than it should.
    LoseHistoryEvent,
    /// A member applies entries twice after a restart.
    ApplyTwice,
    /// A member votes though it may have forgotten acknowledged entries.
    VoteAfterForgetting,
    /// A member serves clients before it has applied all acknowledged entries.
    ServeEarly,
    /// A snapshot gets its final name before its content is synced.
    NameBeforeSync,
    /// Segments are removed when their entries are applied, before a snapshot contains the entries.
    RetireEarly,
    /// A layer of a snapshot doesn't contain removals.
    ForgetRemoval,
    /// The base of a layer is removed.
    ForgetBase,
    /// The leader ends leases when its wall clock has passed their deadlines in the log.
    ExpireLeaseByWallClock,
    /// The leader renews leases without asking a quorum whether it still leads.
    RenewWithoutRound,
    /// A starting member whose replay waits for a value elects itself if it is the only voter among the applied members.
    CampaignDuringReplay,
    /// A starting member that may have forgotten entries votes freely if it is the only voter among the applied members.
    FreeGuardDuringReplay,
    /// A member without others stops if an entry needs a damaged value.
    StopAtDamagedValue,
    /// A member of a cluster waits without a limit for a damaged value that an entry needs.
    WaitForDamagedValue,
    /// References to values stay in snapshot files that a whole state has replaced.
    KeepReplacedFiles,
    /// A member acknowledges the takeover without exchanging its directories.
    SkipExchange,
    /// etcd's log doesn't get the votes of a member in a trial.
    MirrorNoVote,
    /// etcd members get the same messages as ringd members.
    SendAllToEtcd,
    /// A leader takes over after a handover, although etcd still runs.
    TakeOverAtHandover,
}

pub const MUTATIONS: [Mutation; 25] = [
    Mutation::AnswerBeforeSync,
    Mutation::SkipFollowerSync,
    Mutation::DropHardState,
    Mutation::AcceptStaleFrame,
    Mutation::ReadWithoutRound,
    Mutation::ForgetRefresh,
    Mutation::LoseHistoryEvent,
    Mutation::ApplyTwice,
    Mutation::VoteAfterForgetting,
    Mutation::ServeEarly,
    Mutation::NameBeforeSync,
    Mutation::RetireEarly,
    Mutation::ForgetRemoval,
    Mutation::ForgetBase,
    Mutation::ExpireLeaseByWallClock,
    Mutation::RenewWithoutRound,
    Mutation::CampaignDuringReplay,
    Mutation::FreeGuardDuringReplay,
    Mutation::StopAtDamagedValue,
    Mutation::WaitForDamagedValue,
    Mutation::KeepReplacedFiles,
    Mutation::SkipExchange,
    Mutation::MirrorNoVote,
    Mutation::SendAllToEtcd,
    Mutation::TakeOverAtHandover,
];

/// A defect that loses nothing, but costs writes or the quorum.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressMutation {
    /// The leader keeps no entries for a follower that is receiving a snapshot.
    DropFollowerEntries,
    /// Files that wait for the archive count neither as the member's nor as free, and never give way.
    KeepWaitingFiles,
    /// The quota for the memory relies on members that are down.
    CountAbsentMembers,
    /// A brief stall of the leader's disk moves the leadership while a follower catches up.
    HandOverDuringCatchUp,
    /// The leader writes snapshots during a transfer, and always keeps the space for a further one free.
    ReserveTwoSnapshots,
    /// A follower discards each snapshot that it has received, so the leader repeats the transfer.
    DiscardSnapshot,
}

#[doc(hidden)]
impl ProgressMutation {
    pub const ALL: [Self; 6] = [
        Self::DropFollowerEntries,
        Self::KeepWaitingFiles,
        Self::CountAbsentMembers,
        Self::HandOverDuringCatchUp,
        Self::ReserveTwoSnapshots,
        Self::DiscardSnapshot,
    ];

    /// Like [`turn_on`].
    pub fn turn_on(mutation: Option<Self>) {
        PROGRESS_ON.set(mutation);
    }

    #[inline(always)]
    #[must_use]
    pub fn is_on(self) -> bool {
        CAN_BREAK && PROGRESS_ON.get() == Some(self)
    }
}

/// A defect in the rules for members that have lost their data.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejoinMutation {
    /// A member that has rejoined votes before it has caught up.
    VoteAtOnce,
    /// A member rejoins although too few of the others have their data.
    NeedNoMajority,
    /// Members accept a log that its member has replaced.
    AcceptOldDirectory,
    /// Members accept a second process of a running member.
    AcceptCopy,
    /// A member ignores the history IDs.
    AcceptOtherHistory,
}

#[doc(hidden)]
impl RejoinMutation {
    pub const ALL: [Self; 5] =
        [Self::VoteAtOnce, Self::NeedNoMajority, Self::AcceptOldDirectory, Self::AcceptCopy, Self::AcceptOtherHistory];

    /// Like [`turn_on`].
    pub fn turn_on(mutation: Option<Self>) {
        REJOIN_ON.set(mutation);
    }

    #[inline(always)]
    #[must_use]
    pub fn is_on(self) -> bool {
        CAN_BREAK && REJOIN_ON.get() == Some(self)
    }
}

/// A defect in the repetition of proposals.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverMutation {
    /// A leader appends or passes on proposals of other terms.
    IgnoreTerm,
    /// A leader appends proposals after a gap, and those that it already has.
    IgnoreNumbers,
    /// A member repeats its proposals as soon as it knows a new leader.
    RepeatAtOnce,
    /// A member repeats proposals whose effects a snapshot may contain.
    RepeatAfterSnapshot,
    /// A member repeats no proposal in a later term.
    RepeatNothing,
    /// A member sends proposals whose clients no longer wait.
    SendAfterDeadline,
}

#[doc(hidden)]
impl FailoverMutation {
    pub const ALL: [Self; 6] = [
        Self::IgnoreTerm,
        Self::IgnoreNumbers,
        Self::RepeatAtOnce,
        Self::RepeatAfterSnapshot,
        Self::RepeatNothing,
        Self::SendAfterDeadline,
    ];

    /// Like [`turn_on`].
    pub fn turn_on(mutation: Option<Self>) {
        FAILOVER_ON.set(mutation);
    }

    #[inline(always)]
    #[must_use]
    pub fn is_on(self) -> bool {
        CAN_BREAK && FAILOVER_ON.get() == Some(self)
    }
}

/// Whether defects can be turned on in this build.
pub const CAN_BREAK: bool = cfg!(debug_assertions);

thread_local! {
    static ON: std::cell::Cell<Option<Mutation>> = const { std::cell::Cell::new(None) };
    static REJOIN_ON: std::cell::Cell<Option<RejoinMutation>> = const { std::cell::Cell::new(None) };
    static FAILOVER_ON: std::cell::Cell<Option<FailoverMutation>> = const { std::cell::Cell::new(None) };
    static PROGRESS_ON: std::cell::Cell<Option<ProgressMutation>> = const { std::cell::Cell::new(None) };
}

/// Turns a defect on in this thread, and any other one off.
pub fn turn_on(mutation: Option<Mutation>) {
    ON.set(mutation);
}

#[inline(always)]
#[must_use]
pub fn is_on(mutation: Mutation) -> bool {
    CAN_BREAK && ON.get() == Some(mutation)
}
