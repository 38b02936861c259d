//! Users of the v3 API that have a client certificate, and no password.

use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::wait_until;

use super::common::{TlsMember, mutual_flags, proxy_flags, start_backend, tls, tls_instance};
use super::raw::{client_config, connect};
use crate::tools::common::{all_text, ringctl, ringctl_with};

/// The user of the certificate `good` is root. That of `other-name` can read `/own`.
fn start_with_users(files: &CertificateFiles) -> TlsMember {
    let member = start_backend(files);
    for command in [
        "put /key first",
        "put /key second",
        "put /own value",
        "user add --no-password root",
        "user add --no-password ringd",
        "user add --no-password other",
        "user grant-role root root",
        "user grant-role ringd root",
        "role add reader",
        "role grant-permission reader read /own",
        "user grant-role other reader",
        "auth enable",
    ] {
        ringctl_with(&member.instance, "3", &Vec::from_iter(command.split(' ')));
    }
    member
}

/// Runs ringctl with the certificate `name`, and returns what it prints.
fn run(files: &CertificateFiles, name: &str, port: u16, api: &str, command: &str) -> Result<String, String> {
    let [ca, cert, key] = if api == "3" { ["cacert", "cert", "key"] } else { ["ca-file", "cert-file", "key-file"] };
    let flags = [
        format!("--endpoints=https://127.0.0.1:{port}"),
        format!("--{ca}={}", files.text("ca.crt")),
        format!("--{cert}={}.crt", files.text(name)),
        format!("--{key}={}.key", files.text(name)),
    ];

    let output = ringctl(api, &Vec::from_iter(flags.iter().map(String::as_str).chain(command.split(' '))));
    if output.status.success() { Ok(all_text(&output)) } else { Err(all_text(&output)) }
}

#[test]
fn a_certificate_is_a_login_for_the_http_requests_of_ringctl() {
    let files = CertificateFiles::new();
    let member = start_with_users(&files);
    let as_user = |name, api, command| run(&files, name, member.https_port, api, command);

    assert!(as_user("other-name", "3", "log /own").unwrap().contains("value"));
    assert!(as_user("other-name", "3", "log /key").unwrap_err().contains("no permission"));
    assert!(
        as_user("other-name", "3", "erase-history --before now --yes")
            .unwrap_err()
            .contains("Insufficient credentials")
    );

    for (api, command, expected) in [
        ("3", "show /key --at rev:2", "first"),
        ("3", "restore /key --at rev:2", "OK"),
        ("3", "log /key -w json", r#""user":"ringd""#),
        ("3", "log /key --insecure-skip-tls-verify", "second"),
        ("3", "erase-history --before now --yes", ""),
        ("2", "erase-history --before now --yes", ""),
    ] {
        let output = as_user("good", api, command);
        assert!(output.as_ref().is_ok_and(|text| text.contains(expected)), "{command}: {output:?}");
    }
    member.server.wait_for_log("the user \"ringd\"");
}

#[test]
fn browsers_and_proxies_do_not_lend_their_certificates() {
    let files = CertificateFiles::new();
    let member = start_with_users(&files);

    let mut browser = client_config(&tls(&files, Some("good"), "ca.crt"));
    browser.alpn_protocols = vec![b"http/1.1".to_vec()];
    for path in ["/takeover", "/history?api=3&key=/key", "/debug/vars"] {
        let head = connect(member.https_port, &browser).get(path).expect("a response");
        assert!(head.starts_with("HTTP/1.1 401"), "{path}: {head}");
    }

    let flags = [proxy_flags(&member), mutual_flags(&files, "", "good"), mutual_flags(&files, "peer-", "good")];
    let (proxy, port) = tls_instance(flags.concat());
    let server = proxy.spawn();
    server.wait_for_log("v2 proxy started listening");
    wait_until("the proxy to find the member", || proxy.request("GET", "/version", "").status == 200);

    let refusal = run(&files, "other-name", port, "3", "erase-history --before now --yes").unwrap_err();
    assert!(refusal.contains("Insufficient credentials"), "{refusal}");
}
