//! The scripts of the client libraries run against etcd, which proves that they test its behavior.

use ringd_testkit::{Instance, etcd_program};

use crate::clients::scripts::{Library, NODE_ETCD, NODE_ETCD3, PYTHON_ETCD, PYTHON_ETCD3, run};

fn test_with_etcd(library: &Library) {
    let instance = Instance::new();
    let cluster = format!("default={}", instance.peer_url);
    let _server = instance.started(instance.etcd(&etcd_program(), &["--initial-cluster", &cluster]));
    run(library.command(), &instance, library.groups);
}

#[test]
fn node_etcd3_works_with_etcd() {
    test_with_etcd(&NODE_ETCD3);
}

#[test]
fn python_etcd3_works_with_etcd() {
    test_with_etcd(&PYTHON_ETCD3);
}

#[test]
fn python_etcd_works_with_etcd() {
    test_with_etcd(&PYTHON_ETCD);
}

#[test]
fn node_etcd_works_with_etcd() {
    test_with_etcd(&NODE_ETCD);
}
