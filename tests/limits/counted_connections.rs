//! The counted memory of connections. Measuring it takes more file descriptors than an ordinary user may have.

use ringd::shell::clients::connection::state::CONNECTION_BYTES;
use ringd::shell::net::stream::IDLE_TLS_SESSION_BYTES;
use ringd_testkit::authority::CertificateFiles;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::counting::compare;
use crate::tls::common::tls;
use crate::tls::raw::{client_config, connect};

#[test]
fn the_counted_memory_of_connections_is_real_memory() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("the soft limit may rise");
    let files = CertificateFiles::new();
    let config = client_config(&tls(&files, None, "ca.crt"));

    let results = [
        compare("gRPC connections", (1000, CONNECTION_BYTES), &files, |member, _, numbers| {
            let clients: Vec<_> = numbers.map(|_| member.instance.grpc()).collect();
            clients.iter().for_each(|client| _ = client.range("key", ""));
            clients
        }),
        compare("TLS connections", (500, CONNECTION_BYTES + IDLE_TLS_SESSION_BYTES), &files, |member, _, numbers| {
            let mut clients: Vec<_> = numbers.map(|_| connect(member.https_port, &config)).collect();
            clients.iter_mut().for_each(|client| _ = client.get("/version").expect("a response"));
            clients
        }),
    ];
    println!("{results:#?}");
    assert!(results.iter().all(Result::is_ok), "{results:#?}");
}
