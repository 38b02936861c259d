//! curl and etcdctl as clients over TLS.

use std::process::{Command, Output};

use ringd_testkit::authority::{CertificateFiles, CertificateOptions};

use super::common::{mutual_flags, start_member};

#[test]
fn curl_gets_the_same_responses_over_http1_and_http2() {
    let files = CertificateFiles::new();
    let member = start_member(mutual_flags(&files, "", "good"));
    let url = |path: &str| format!("https://127.0.0.1:{}{path}", member.https_port);
    let curl = |more: &[&str]| {
        let mut program = Command::new("curl");
        program.args(["-sS", "--max-time", "60", "--cacert", &files.text("ca.crt"), "--cert", &files.text("good.crt")]);
        program.args(["--key", &files.text("good.key"), "-w", "\n%{http_version} %{http_code}"]).args(more).output()
    };
    let text =
        |output: std::io::Result<Output>| String::from_utf8(output.expect("the program runs").stdout).expect("text");
    for (http, version) in [("--http2", "2"), ("--http1.1", "1.1")] {
        let put = text(curl(&[http, "-XPUT", "-dvalue=x", &url("/v2/keys/a")]));
        assert!(put.contains(r#""value":"x""#) && put.contains(&format!("\n{version} 20")), "{put}");
        let got = text(curl(&[http, &url("/v2/keys/a")]));
        assert!(got.contains(r#""value":"x""#) && got.ends_with(&format!("\n{version} 200")), "{got}");
        for (path, code) in
            [("/version", 200), ("/health", 200), ("/metrics", 200), ("/v2/keys/none", 404), ("/x", 404)]
        {
            let response = text(curl(&[http, &url(path)]));
            assert!(response.ends_with(&format!("\n{version} {code}")), "{response}");
        }
    }
}

#[test]
fn the_history_names_the_certificate_of_a_json_call() {
    let files = CertificateFiles::new();
    files.authority.issue(&files.path("ann"), &CertificateOptions { cn: "ann", serial: 40, ..Default::default() });
    let member = start_member(mutual_flags(&files, "", "good"));
    let curl = |path: &str, more: &[&str]| {
        let mut program = Command::new("curl");
        program.args(["-sS", "--max-time", "60", "--cacert", &files.text("ca.crt"), "--cert", &files.text("ann.crt")]);
        program.args(["--key", &files.text("ann.key"), &format!("https://127.0.0.1:{}{path}", member.https_port)]);
        program.args(more).output()
    };
    curl("/v3/kv/put", &["-d", r#"{"key":"aw=="}"#]).expect("the program runs");

    let history = curl("/history?key=k", &[]).expect("the program runs");
    assert!(String::from_utf8_lossy(&history.stdout).contains(r#""user":"ann""#), "{history:?}");
}

/// Runs etcdctl with a client certificate and the v3 API.
fn etcdctl(files: &CertificateFiles, port: u16, certificate: &str, command: &str) -> std::io::Result<Output> {
    let mut etcdctl = Command::new("etcdctl");
    etcdctl.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("ETCDCTL_API", "3");
    etcdctl.arg(format!("--endpoints=https://127.0.0.1:{port}")).args(["--cacert", &files.text("ca.crt")]);
    etcdctl.args(["--cert", &files.text(&format!("{certificate}.crt"))]);
    etcdctl.args(["--key", &files.text(&format!("{certificate}.key")), "--command-timeout=60s"]);
    etcdctl.args(command.split(' ')).output()
}

#[test]
fn etcdctl_uses_grpc_over_tls() {
    let files = CertificateFiles::new();
    let member = start_member(mutual_flags(&files, "", "good"));
    assert_eq!(etcdctl(&files, member.https_port, "good", "put a b").expect("the program runs").stdout, b"OK\n");
    assert_eq!(etcdctl(&files, member.https_port, "good", "get a").expect("the program runs").stdout, b"a\nb\n");
}

#[test]
fn the_common_name_of_a_certificate_is_the_user_of_the_v3_api() {
    let files = CertificateFiles::new();
    for (serial, cn) in (40..).zip(["root", "writer", "nobody"]) {
        files.authority.issue(&files.path(cn), &CertificateOptions { cn, serial, ..Default::default() });
    }
    let member = start_member(mutual_flags(&files, "", "good"));
    etcdctl(&files, member.https_port, "root", "user add root --no-password").expect("the program runs");
    let run = |name: &str, command: &str| {
        let output = etcdctl(&files, member.https_port, name, command).expect("the program runs");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    for command in [
        "user grant-role root root",
        "user add writer --no-password",
        "role add w",
        "role grant-permission w --prefix=true readwrite w/",
        "user grant-role writer w",
        "auth enable",
    ] {
        let (is_successful, error) = run("root", command);
        assert!(is_successful, "{command}: {error}");
    }
    for (name, command, is_allowed) in [
        ("writer", "put w/a 1", true),
        ("writer", "put b 1", false),
        ("writer", "user list", false),
        ("root", "user list", true),
        ("nobody", "get w/a", false),
        ("root", "put b 1", true),
    ] {
        let (is_successful, error) = run(name, command);
        assert_eq!(is_successful, is_allowed, "{name} {command}: {error}");
        assert!(is_successful || error.contains("permission denied"), "{name} {command}: {error}");
    }
}

#[test]
fn tls_versions_and_common_names_of_clients_can_be_limited() {
    let files = CertificateFiles::new();
    let lists = ["--tls-min-version=TLS1.3", "--client-cert-allowed-cn=somebody, other"].map(str::to_owned);
    let member = start_member([mutual_flags(&files, "", "good"), lists.to_vec()].concat());
    let is_accepted = |certificate: &str, flags: &[&str]| {
        let url = format!("https://127.0.0.1:{}/version", member.https_port);
        let [ca, cert, key] = [
            files.text("ca.crt"),
            files.text(&format!("{certificate}.crt")),
            files.text(&format!("{certificate}.key")),
        ];
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--cacert", &ca, "--cert", &cert, "--key", &key, &url]).args(flags);
        curl.output().expect("curl runs").status.success()
    };
    assert!(is_accepted("other-name", &[]), "the second of the allowed names");
    assert!(!is_accepted("good", &[]), "not an allowed name");
    assert!(!is_accepted("other-name", &["--tls-max", "1.2"]), "an older version of TLS");
}
