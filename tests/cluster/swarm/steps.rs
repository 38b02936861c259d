//! The steps of a round: faults, and what operators do.

use super::operator::Operator;

/// What a step needs from its round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Nothing,
    /// Each member has a small disk of its own.
    LoopDisks,
    /// The packets between members pass this process.
    Links,
    /// The members reach each other through relays.
    Relays,
    Archives,
    Quota,
    /// The cluster begins with etcd on all members.
    Etcd,
    /// The cluster begins with the last release on all members.
    LastRelease,
}

macro_rules! steps {
    ($($step:ident: $method:ident, $needs:ident;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Step {
            $(#[doc = concat!("[`Operator::", stringify!($method), "`]")] $step,)*
        }

        impl Step {
            pub const ALL: &[Self] = &[$(Self::$step,)*];

            pub fn needs(self) -> Needs {
                match self {
                    $(Self::$step => Needs::$needs,)*
                }
            }

            /// Returns `None` if the step is impossible in this cluster, such as a partition of a single member.
            pub fn run(self, operator: &mut Operator) -> Option<()> {
                match self {
                    $(Self::$step => operator.$method(),)*
                }
            }
        }
    };
}

steps! {
    Kill: kill, Nothing;
    KillAll: kill_all, Nothing;
    Stop: stop, Nothing;
    Pause: pause, Nothing;
    Isolate: isolate, Nothing;
    IsolateAll: isolate_all, Nothing;
    CutLink: cut_link, Nothing;
    SlowLink: slow_link, Links;
    ForgetConnections: forget_connections, Links;
    FlipBits: flip_bits, Relays;
    FreezeDisk: freeze_disk, LoopDisks;
    FillDisk: fill_disk, LoopDisks;
    FillQuota: fill_quota, Quota;
    WipeDisk: wipe_disk, Nothing;
    DamageDisk: damage_disk, Nothing;
    RollBackDisk: roll_back_disk, Nothing;
    LateMount: mount_late, Nothing;
    MisreadDisk: misread_disk, Nothing;
    SlowStart: slow_start, Nothing;
    WipeMajority: wipe_majority, Nothing;
    EarlierHost: earlier_host, Nothing;
    LeftoverRestore: leftover_restore, Archives;
    RemoveMember: remove_member, Nothing;
    AddMember: add_member, Nothing;
    MoveLeader: move_leader, Nothing;
    ChangeSettings: change_settings, Nothing;
    ChangeUsers: change_users, Nothing;
    Erase: erase, Nothing;
    Defragment: defragment, Nothing;
    SaveSnapshot: save_snapshot, Nothing;
    CopyDirectory: copy_directory, Nothing;
    RestoreSnapshot: restore_snapshot, Nothing;
    RestoreArchive: restore_archive, Archives;
    ForceNewCluster: force_new_cluster, Nothing;
    Upgrade: upgrade, LastRelease;
    SwitchProgram: switch_program, Etcd;
    TakeOver: take_over, Etcd;
}

impl Step {
    pub fn parse(name: &str) -> Self {
        let found = Self::ALL.iter().find(|step| format!("{step:?}") == name);
        *found.unwrap_or_else(|| panic!("there is no step {name:?}. The steps are {:?}", Self::ALL))
    }

    /// Whether the step replaces the cluster. It then follows the checks of the old cluster, whose members have stopped.
    pub fn is_restore(self) -> bool {
        matches!(self, Self::RestoreSnapshot | Self::RestoreArchive | Self::ForceNewCluster)
    }
}
