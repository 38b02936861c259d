//! The tests of `cargo test`: single members and calm clusters. They need no root and no program of another project.
//!
//! Public modules are shared with the other tiers, so not all of their items are used here.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests of real processes measure real time")]
#![allow(clippy::new_without_default, reason = "the public modules have no other users")]

pub mod cluster {
    pub mod common;

    mod backlog;
    mod removal;
    mod reports;
    mod single;
}

pub mod conformance {
    pub mod runner;

    mod files;
}

mod crash {
    mod damage;
    mod snapshot_files;
}

mod fuzz;

pub mod grpc {
    pub mod common;

    mod access;
    mod advisories;
    mod auth;
    mod calls;
    mod compaction;
    mod gateway;
    mod kubernetes_quota;
    mod lists;
    mod pages;
    mod passwords;
    mod permissions;
    mod pools;
    mod prefix_quota;
    mod proxy;
    mod proxy_limits;
    mod repeated_locks;
    mod streams;
    mod waiting;
    mod watch_batches;
}

pub mod limits {
    pub mod common;
    pub mod counting;

    mod bodies;
    mod browsers;
    mod connections;
    mod counted_memory;
    mod crowds;
    mod directories;
    mod http2;
    mod input;
    mod overload;
    mod permissions;
    mod quota;
    mod responses;
    mod timeouts;
    mod watchers;
}

pub mod manual {
    pub mod pages;

    mod links;
}

pub mod operation {
    pub mod common;
    pub mod monitoring;
    pub mod starts;

    mod alerts;
    mod encodings;
    mod incidents;
    mod log;
    mod monitors;
    mod profiles;
    mod root_password;
    mod settings;
    mod start;
    mod supervision;
}

pub mod proxy {
    pub mod common;

    mod fake;
    mod gateway;
    mod v2;
}

mod tidy;

pub mod tls {
    pub mod common;
    pub mod invalid;
    pub mod raw;

    mod advisories;
    mod clients;
    mod expiry;
    mod listeners;
    mod logins;
    mod members;
    mod own_certificate;
    mod proxy;
    mod refusals;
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

    mod api_choice;
    mod archive;
    mod archive_restore;
    mod backup;
    mod change_index;
    mod damaged_history;
    mod damaged_old_entries;
    mod damaged_values;
    mod decoded_history;
    mod erase_history;
    mod errors;
    mod examples;
    mod fleet;
    mod history_retention;
    mod key_history;
    mod kubernetes_accidents;
    mod kubernetes_hazards;
    mod kubernetes_manifests;
    mod kubernetes_store;
    mod kubernetes_undo;
    mod ledger;
    mod old_data;
    mod old_interface;
    mod private_files;
    mod rescue;
    mod ringbench;
    mod ringbench_loads;
    mod ringctl;
    mod searches;
    mod terminal;
    mod top;
    mod undo;
}
