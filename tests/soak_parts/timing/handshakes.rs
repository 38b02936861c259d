//! Clients that begin many TLS handshakes.

use std::io::Write as _;
use std::net::TcpStream;
use std::sync::Arc;

use rustls::ClientConnection;
use rustls::pki_types::ServerName;

use crate::tls::common::{all_kinds, certificate_flags, tls, tls_instance};
use crate::tls::raw::{client_config, connect};

/// The number of handshakes. With an RSA key of 8192 bits, the server needs tens of milliseconds for each. Together
/// they take much longer than a handshake may last.
const HELLOS: usize = 1500;

#[test]
fn unfinished_handshakes_of_closed_connections_do_not_delay_others() {
    let files = all_kinds();
    let (mut instance, https_port) = tls_instance(certificate_flags(&files, "", "rsa-8192"));
    instance.flags.extend(certificate_flags(&files, "peer-", "common"));
    instance.use_https_for_peers();
    let _server = instance.start();
    let config = client_config(&tls(&files, None, "all.crt"));
    let name = ServerName::try_from("127.0.0.1").expect("an address");
    let mut hello = Vec::new();
    let mut session = ClientConnection::new(Arc::new(config.clone()), name).expect("a valid configuration");
    session.write_tls(&mut hello).expect("bytes");
    for _ in 0..HELLOS {
        let mut socket = TcpStream::connect(("127.0.0.1", https_port)).expect("the listener");
        socket.write_all(&hello).expect("sent");
    }
    for (port, path) in [(instance.peer_port, "/members"), (https_port, "/v2/keys/")] {
        let head = connect(port, &config).get(path);
        assert!(head.as_ref().is_ok_and(|head| head.contains(" 200 ")), "{path}: {head:?}");
    }
}
