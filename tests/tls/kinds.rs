//! Certificates that were created in different ways, such as with one command, or with unusual keys.

use std::path::Path;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_client::{GetOptions, SetOptions};
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::openssl::{HOLDER, IS_AUTHORITY, KINDS, LOCAL, Openssl, Recipe};
use ringd_testkit::{Instance, Server, free_port, wait_until};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::common::{
    MutualTlsMember, all_kinds, can_write, certificate_flags, client, client_of, mutual_flags, proxy_flags,
    start_backend, start_cluster, start_member, tls,
};
use super::raw::{client_config, connect, start_connect_proxy};

fn check_that_all_kinds_are_accepted_until_they_are_revoked(program: Option<&Path>) {
    let files = all_kinds();
    let metrics_port = free_port();
    let flag = format!("--listen-metrics-urls=https://127.0.0.1:{metrics_port}");
    let member = MutualTlsMember::start(program, &files, &[&flag]);
    let listeners =
        [(member.https_port, "/version"), (member.instance.peer_port, "/version"), (metrics_port, "/health")];
    let get = |(port, path): (u16, &str), name: &str| {
        connect(port, &client_config(&tls(&files, Some(name), "ca.crt"))).get(path)
    };
    for (name, _) in KINDS {
        for listener in listeners {
            let head = get(listener, name);
            assert!(head.as_ref().is_ok_and(|head| head.starts_with("HTTP/1.1 200 OK")), "{name}: {head:?}");
        }
    }
    let serial = |name: &str| {
        let certificate = CertificateDer::from_pem_file(files.path(&format!("{name}.crt"))).expect("PEM");
        ringd::wire::certificate::serial(&certificate).expect("a serial number")
    };
    let serials: Vec<_> = KINDS.iter().map(|(name, _)| serial(name)).collect();
    files
        .authority
        .revoke(&files.path("crl.pem"), &serials.iter().map(|serial| serial.clone().into()).collect::<Vec<_>>());
    for ((name, _), serial) in KINDS.iter().zip(&serials) {
        let digits: String = serial.iter().map(|byte| format!("{byte:02x}")).collect();
        for listener in listeners {
            wait_until(&format!("the refusal of {name}"), || get(listener, name).is_err());
        }
        member.server.wait_for_log(&format!("transport: certificate serial {digits} revoked"));
    }
}

#[test]
fn certificates_of_all_kinds_are_accepted_until_they_are_revoked() {
    check_that_all_kinds_are_accepted_until_they_are_revoked(None);
}

#[test]
fn a_real_etcd_accepts_the_same_certificates() {
    check_that_all_kinds_are_accepted_until_they_are_revoked(Some(&ringd_testkit::etcd_program()));
}

#[test]
fn clients_accept_servers_of_all_kinds_that_name_their_address() {
    const NO_ADDRESS: &str = "x509: cannot validate certificate for 127.0.0.1 because it doesn't contain any IP SANs";
    let files = all_kinds();
    for (name, recipe) in KINDS {
        let member = start_member(certificate_flags(&files, "", name));
        let set = client(member.https_port, tls(&files, None, "ca.crt")).set("/a", "1", &SetOptions::default());
        match set {
            Ok(_) => assert!(recipe.extensions.contains(&LOCAL), "{name}"),
            Err(error) => {
                assert!(!recipe.extensions.contains(&LOCAL) && error.to_string().contains(NO_ADDRESS), "{error}");
            }
        }
    }
}

#[test]
fn only_some_clients_accept_a_host_name_in_the_common_name() {
    let files = all_kinds();
    Openssl(&files.path("")).make("localhost", &Recipe { extensions: &[], ..HOLDER });
    let member = start_member(certificate_flags(&files, "", "localhost"));
    let url = format!("https://localhost:{}", member.https_port);
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--max-time", "60", "--cacert"]).arg(files.path("ca.crt"));
    let output = curl.arg(format!("{url}/version")).output().expect("curl is installed");
    assert!(String::from_utf8_lossy(&output.stdout).contains("etcdserver"), "{output:?}");
    // ringd's client refuses this certificate, like that of Go.
    let error = client_of(&url, tls(&files, None, "ca.crt")).get("/", GetOptions::default()).expect_err("no host name");
    let expected = "x509: certificate relies on legacy Common Name field, use SANs instead";
    assert!(error.to_string().contains(expected), "{error}");
}

#[test]
fn members_with_certificates_of_several_kinds_form_a_cluster() {
    let files = all_kinds();
    for instance in &start_cluster(|i| mutual_flags(&files, "peer-", ["self-signed", "authority", "p521"][i])).nodes {
        wait_until("a write", || can_write(instance));
    }
}

#[test]
fn proxies_without_a_client_certificate_use_their_peer_certificate() {
    let files = all_kinds();
    let backend = start_backend(&files);
    let start_proxy = |certificate: &str| {
        let mut instance = Instance::new();
        instance.flags = [proxy_flags(&backend), mutual_flags(&files, "peer-", certificate)].concat();
        (instance.spawn(), instance)
    };
    let (proxy, instance) = start_proxy("version-1");
    instance.wait_until_served(&proxy);
    assert_eq!(instance.request("PUT", "/v2/keys/b", "value=1").status, 201);
    let (proxy, _instance) = start_proxy("foreign");
    proxy.wait_for_log("could not get cluster response from https://");
    proxy.wait_for_log("remote error: tls: bad certificate");
}

#[test]
fn members_find_each_other_with_a_discovery_service_that_uses_https() {
    let files = CertificateFiles::new();
    let self_signed = Recipe { extensions: &[LOCAL, IS_AUTHORITY], issuer: None, ..HOLDER };
    Openssl(&files.path("")).make("service", &self_signed);
    let service = start_member(certificate_flags(&files, "", "service"));
    let proxy_flag = format!("--discovery-proxy=http://127.0.0.1:{}", start_connect_proxy());
    for (token, flags) in [("direct", vec![]), ("proxy", vec![proxy_flag])] {
        let path = format!("/v2/keys/_etcd/registry/{token}");
        assert_eq!(service.instance.request("PUT", &format!("{path}/_config/size"), "value=1").status, 201);
        let instance = Instance::new();
        let mut command = instance.command_of(env!("CARGO_BIN_EXE_ringd").as_ref());
        command.arg(format!("--discovery=https://127.0.0.1:{}{path}", service.https_port)).args(flags);
        // This file replaces the trusted authorities of the system.
        command.env("SSL_CERT_FILE", files.path("service.crt"));
        let server = Server::spawn(command);
        instance.wait_until_served(&server);
        server.wait_for_log("discovery: found self ");
    }
    let cacert = format!("--discovery-cacert={}", files.text("service.crt"));
    for (token, flag) in [("trusted", cacert.as_str()), ("any", "--discovery-insecure-skip-tls-verify")] {
        let key = STANDARD.encode(format!("/_etcd/registry/{token}/_config/size"));
        let put = format!(r#"{{"key":"{key}","value":"{}"}}"#, STANDARD.encode("1"));
        assert_eq!(service.instance.connect().post_json("/v3/kv/put", &put).expect("a response").status, 200);
        let endpoints = format!("--discovery-endpoints=127.0.0.1:{}", service.https_port);
        let instance = Instance::new();
        let server = instance.ringd(&[&endpoints, &format!("--discovery-token={token}"), flag]);
        instance.wait_until_served(&server);
        server.wait_for_log("discovery: 1 of 1 members have registered");
    }
}
