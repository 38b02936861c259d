//! Tests of the files that the storage crate writes. They share one binary, because the generic code of the crate is
//! compiled for each binary.

mod archive;
mod bolt_rules;
mod change_index;
mod common;
mod crash_model;
mod entries;
mod etcd_dir;
mod etcd_files;
mod formats;
mod holes;
mod layers;
mod live;
mod old_interface;
mod recovery_table;
mod snapshots;
mod values;
mod wal;
