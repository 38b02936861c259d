//! The system tests of `.ci/run`: faults, real disks and networks, much data, and programs of other projects. They need root, the
//! programs that `.ci/install` installs, and a machine that does nothing else.
//!
//! Public modules are shared with the other tiers, so not all of their items are used here.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests of real processes measure real time")]
#![allow(clippy::new_without_default, reason = "the public modules have no other users")]

pub mod clients {
    pub mod scripts;

    mod libraries;
}

pub mod cluster {
    pub mod common;
    pub mod linear;
    pub mod load;
    pub mod lock_rounds;
    pub mod swarm;

    mod archives;
    mod causes;
    mod comparison;
    mod copies;
    mod discovery;
    mod dns;
    mod failover;
    mod faults;
    mod forged;
    mod histories;
    mod impostor;
    mod leases;
    mod locks;
    mod long_values;
    mod membership;
    mod mounts;
    mod old_damage;
    mod outages;
    mod permissions;
    mod planted;
    mod rejoin;
    mod restore_flag;
    mod rounds;
    mod slow_member;
    mod starting_member;
    mod startup;
    mod steering;
}

pub mod console {
    pub mod browser;
    pub mod common;

    mod accidents;
    mod kubernetes;
    mod page;
    mod screenshots;
    mod undo;
    mod values;
    mod views;
}

pub mod crash {
    pub mod filling;
    pub mod freezing;
    pub mod power_cuts;

    mod common;
    mod full_disk;
    mod kills;
    mod late_segment;
    mod power;
    mod small_disk;
    mod syncs;
}

pub mod differential {
    pub mod run;

    mod fixed;
}

pub mod grpc {
    pub mod common;

    mod curl;
    mod failover;
    mod memory;
    mod placement;
    mod proxy_pool;
}

pub mod limits {
    pub mod counting;

    mod counted_connections;
}

pub mod manual {
    pub mod pages;

    mod commands;
}

pub mod operation {
    pub mod common;
    pub mod monitoring;
    pub mod starts;

    mod confined;
    mod etcd;
    mod listen;
    mod promtool;
}

pub mod proxy {
    pub mod common;

    mod etcd;
    mod joins;
}

pub mod replace {
    pub mod replacement;

    mod auth;
    mod backup;
    mod certificates;
    mod checkpoints;
    mod crashes;
    mod databases;
    mod empty;
    mod files;
    mod following;
    mod inspect;
    mod learner;
    mod leases;
    mod manual;
    mod peers;
    mod protection;
    mod random_logs;
    mod recovery;
    mod releases;
    mod single;
    mod status;
    mod takeover;
    mod tools;
}

pub mod tls {
    pub mod common;
    pub mod invalid;
    pub mod raw;

    mod addresses;
    mod etcd;
    mod joins;
    mod kinds;
    mod manual;
    mod names;
    mod programs;
}

pub mod tools {
    pub mod archiving;
    pub mod common;
    pub mod copies;
    pub mod damaged_member;
    pub mod error_cases;
    pub mod fleet_cases;
    pub mod ringbench_cases;
    pub mod without_v2;

    mod advice;
    mod completion;
    mod etcd;
    mod etcd_files;
    mod etcd_fleet;
    mod etcd_ringbench;
    mod history;
    mod long_logs;
    mod long_values;
    mod migration;
    mod mistakes;
    mod recipes;
    mod ringbench_disks;

    mod volumes;
}
