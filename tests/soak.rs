//! The tests of `.ci/run soak`, which are long or depend on timing. Each module of `soak_parts` belongs to the part of that name.
//!
//! Public modules are shared with the other tiers, so not all of their items are used here.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests of real processes measure real time")]
#![allow(clippy::new_without_default, reason = "the public modules have no other users")]

pub mod clients {
    pub mod scripts;
}

pub mod cluster {
    pub mod common;
    pub mod linear;
    pub mod load;
    pub mod lock_rounds;
    pub mod swarm;
}

pub mod conformance {
    pub mod runner;
}

pub mod console {
    pub mod browser;
    pub mod common;
}

pub mod crash {
    pub mod filling;
    pub mod freezing;
    pub mod power_cuts;

    mod common;
}

pub mod differential {
    pub mod run;
}

pub mod grpc {
    pub mod common;
}

pub mod limits {
    pub mod common;
}

pub mod replace {
    pub mod replacement;
}

pub mod tls {
    pub mod common;
    pub mod raw;
}

pub mod tools {
    pub mod archiving;
    pub mod common;
    pub mod ringbench_cases;
}

mod soak_parts {
    mod clusters {
        mod conformance;
        mod locks;
    }
    mod console;
    mod differential;
    mod disks {
        mod file_systems;
        mod io_errors;
        mod members;
    }
    mod checkpoints;
    mod endurance;
    mod etcd;
    mod kubernetes {
        mod accidents;
        mod archive;
        mod dead_disk;
        mod etcd_files;
        mod failover;
        mod quota;
        mod recording;
        mod replacement;
        mod shop;
        mod undo;
        mod values;
    }
    mod rescue;
    mod s3;
    mod swarm;
    mod timing {
        mod calls;
        mod elections;
        mod handshakes;
        mod latency;
        mod overload;
        mod passwords;
        mod ringbench;
        mod slices;
        mod slow_members;
    }
    mod upgrade;
}
