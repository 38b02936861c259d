//! What clients do over TLS: watches, HTTP/2, gRPC, the command line, cipher suites, Unix sockets.

use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Arc;

use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::{Instance, Server, build_program, scratch, wait_until};
use rustls::SupportedCipherSuite;

use super::common::{certificate_flags, mutual_flags, start_member, tls, tls_instance};
use super::raw::{client_config, connect, connect_unix};

#[test]
fn watches_wait_and_stream_over_tls() {
    let files = CertificateFiles::new();
    let member = start_member(mutual_flags(&files, "", "good"));
    let config = client_config(&tls(&files, Some("good"), "ca.crt"));
    let put = |key: &str, value: &str| {
        let response = member.instance.request("PUT", &format!("/v2/keys{key}"), &format!("value={value}"));
        assert!(response.status < 300);
    };

    let mut watch = connect(member.https_port, &config);
    let head = watch.get("/v2/keys/w?wait=true").expect("the head arrives before the event");
    assert!(head.contains("Transfer-Encoding: chunked"), "{head}");
    put("/w", "first");
    assert!(watch.read_until("\r\n0\r\n\r\n").expect("the event").contains(r#""value":"first""#));
    watch.get("/v2/keys/w").expect("the connection stays open");
    assert!(watch.read_until("}}\n").expect("a body").contains(r#""value":"first""#));

    let mut stream = connect(member.https_port, &config);
    stream.get("/v2/keys/s?wait=true&stream=true&recursive=true").expect("the head");
    for round in 0..5 {
        // All values but the first are larger than a TLS record.
        let value = format!("{round}{}", "x".repeat(200_000 * round));
        put(&format!("/s/{round}"), &value);
        let event = stream.read_until("}\n").expect("an event");
        let is_chunk_size = |line: &&str| usize::from_str_radix(line, 16).is_ok();
        let event: String = event.split("\r\n").filter(|line| !is_chunk_size(line)).collect();
        assert!(event.contains(&value), "event {round} is incomplete");
    }
    let suite = stream.stream.conn.negotiated_cipher_suite().map(|suite| suite.suite());
    assert_eq!(suite, Some(rustls::CipherSuite::TLS13_AES_128_GCM_SHA256), "the choice of etcd");
}

#[test]
fn http2_is_chosen_if_the_client_offers_it() {
    let files = CertificateFiles::new();
    let member = start_member(mutual_flags(&files, "", "good"));
    let http1 = "GET /version HTTP/1.1\r\nHost: x\r\n\r\n";
    let preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    for (offered, chosen, request, response) in [
        (&["h2"][..], Some("h2"), preface, "\0\0\0\x04\x01\0\0\0\0"),
        // The client's order has no influence, like in etcd.
        (&["http/1.1", "h2"], Some("h2"), preface, "\0\0\0\x04\x01\0\0\0\0"),
        (&["http/1.1"], Some("http/1.1"), http1, "\r\n\r\n"),
        (&[], None, http1, "\r\n\r\n"),
    ] {
        let mut config = client_config(&tls(&files, Some("good"), "ca.crt"));
        config.alpn_protocols = offered.iter().map(|name| name.as_bytes().to_vec()).collect();
        let mut client = connect(member.https_port, &config);
        client.send(request).expect("sent");
        client.read_until(response).expect("a response");
        assert_eq!(client.stream.conn.alpn_protocol(), chosen.map(str::as_bytes), "{offered:?}");
    }
}

/// Runs ringctl with the v2 API, and with time limits for a busy machine.
fn ringctl(flags: &[String], command: &[&str]) -> Output {
    let mut ringctl = Command::new(build_program("ringctl"));
    ringctl.env_clear().args(["--timeout", "60s", "--total-timeout", "120s"]);
    ringctl.args(flags).args(command).output().expect("ringctl runs")
}

#[test]
fn ringctl_uses_tls_for_the_v2_api() {
    let files = CertificateFiles::new();
    let (mut instance, https_port) = tls_instance(mutual_flags(&files, "", "good"));
    let url = format!("https://127.0.0.1:{https_port}");
    instance.flags.push(format!("--advertise-client-urls={url}"));
    let _server = instance.start();
    let flags = |certificate: &str| {
        vec![
            format!("--endpoints={url}"),
            format!("--cert-file={}", files.text(&format!("{certificate}.crt"))),
            format!("--key-file={}", files.text(&format!("{certificate}.key"))),
            format!("--ca-file={}", files.text("ca.crt")),
        ]
    };
    let run = |command: &[&str]| {
        let output = ringctl(&flags("good"), command);
        assert!(output.status.success(), "{command:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert_eq!(run(&["set", "/a", "1"]), "1\n");
    assert_eq!(run(&["get", "/a"]), "1\n");
    assert_eq!(run(&["watch", "--after-index", "1", "/a"]), "1\n");
    assert!(run(&["member", "list"]).contains(&format!("clientURLs={url} isLeader=true")));
    let health = run(&["cluster-health"]);
    assert!(health.contains(&format!("got healthy result from {url}\ncluster is healthy")), "{health}");

    let refused = |flags: &[String], reason: &str| {
        let output = ringctl(flags, &["get", "/a"]);
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(4), "{error}");
        assert!(error.contains("client: etcd cluster is unavailable or misconfigured"), "{error}");
        assert!(error.contains(reason), "{reason}: {error}");
    };
    refused(&flags("foreign"), "remote error: tls: unknown certificate authority");
    refused(&flags("expired"), "remote error: tls: expired certificate");
    refused(
        &[format!("--endpoints={url}"), format!("--ca-file={}", files.text("ca.crt"))],
        "remote error: tls: certificate required",
    );
    refused(&[format!("--endpoints={url}")], "x509: certificate signed by unknown authority");
    let http = format!("--endpoints=http://127.0.0.1:{https_port}");
    assert_eq!(ringctl(&[http], &["get", "/a"]).status.code(), Some(4), "HTTP on the port for HTTPS");
}

#[test]
fn ringctl_uses_tls_for_the_v3_api() {
    let files = CertificateFiles::new();
    let member = start_member(mutual_flags(&files, "", "good"));
    let address = format!("127.0.0.1:{}", member.https_port);
    let run = |flags: &[String], command: &[&str]| {
        let mut ringctl = Command::new(build_program("ringctl"));
        let output =
            ringctl.env_clear().env("ETCDCTL_API", "3").args(flags).args(command).output().expect("the program runs");
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        (output.status.code(), text(output.stdout), text(output.stderr))
    };
    let identity = [format!("--cert={}", files.text("good.crt")), format!("--key={}", files.text("good.key"))];
    // With a certificate, TLS is also the default of endpoints without a scheme.
    for endpoint in [address.clone(), format!("https://{address}")] {
        let flags = [
            "--command-timeout=60s".to_owned(),
            format!("--endpoints={endpoint}"),
            format!("--cacert={}", files.text("ca.crt")),
        ];
        let expected = (Some(0), "OK\n".into(), String::new());
        assert_eq!(run(&[&flags[..], &identity].concat(), &["put", "a", "b"]), expected);
    }
    let flags = ["--command-timeout=2s".to_owned(), format!("--endpoints={address}")];
    let (code, _, error) = run(&[&flags[..], &identity].concat(), &["get", "a"]);
    assert!(code == Some(1) && error.contains("x509: certificate signed by unknown authority"), "{error}");
    let flags =
        ["--command-timeout=60s".to_owned(), format!("--endpoints={address}"), "--insecure-skip-tls-verify".to_owned()];
    let expected = (Some(0), "a\nb\n".into(), String::new());
    assert_eq!(run(&[&flags[..], &identity].concat(), &["get", "a"]), expected);
}

#[test]
fn ringctl_sends_no_password_without_tls_if_an_endpoint_has_tls() {
    let files = CertificateFiles::new();
    let (mut instance, https_port) = tls_instance(certificate_flags(&files, "", "good"));
    let url = format!("https://127.0.0.1:{https_port}");
    // The member advertises a URL without TLS.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    instance.flags.push(format!("--advertise-client-urls=http://{}", listener.local_addr().expect("an address")));
    let _server = instance.start();
    let ca = format!("--ca-file={}", files.text("ca.crt"));
    let flags = [format!("--endpoints={url}"), ca.clone(), "--username=root:secret".to_owned()];
    let output = ringctl(&flags, &["set", "/a", "1"]);
    assert!(output.status.success(), "{output:?}");
    let flags = [format!("--endpoints={}", url.replace("//", "//root:secret@")), ca];
    assert!(ringctl(&flags, &["get", "/a"]).status.success(), "a password in the URL");
    assert!(listener.accept().is_err(), "ringctl connected without TLS");
}

#[test]
fn ringctl_sends_no_token_without_tls_to_published_endpoints() {
    let files = CertificateFiles::new();
    // The member advertises its URL without TLS.
    let member = start_member(certificate_flags(&files, "", "good"));
    let url = format!("--endpoints=https://127.0.0.1:{}", member.https_port);
    let ca = format!("--cacert={}", files.text("ca.crt"));
    let run = |command: &[&str]| {
        let mut ringctl = Command::new(build_program("ringctl"));
        ringctl.env_clear().env("ETCDCTL_API", "3").args([&url, &ca, "--command-timeout=60s"]);
        ringctl.args(command).output().expect("ringctl runs")
    };
    for command in [&["user", "add", "root:pw"][..], &["user", "grant-role", "root", "root"], &["auth", "enable"]] {
        assert!(run(command).status.success(), "{command:?}");
    }
    assert!(run(&["--user=root:pw", "endpoint", "status"]).status.success());
    let output = run(&["--user=root:pw", "endpoint", "status", "--cluster"]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && error.contains("has no TLS") && error.contains("user name is empty"),
        "{error}"
    );
    assert!(run(&["--user=root:pw", "endpoint", "health", "--cluster"]).status.success(), "health needs no login");
}

#[test]
fn ringctl_connects_to_unix_sockets() {
    let mut instance = Instance::new();
    let dir = scratch();
    // The socket is created in the server's working directory.
    instance.flags = vec![format!("--listen-client-urls={},unix://here:1", instance.client_url())];
    let mut command = instance.command();
    command.current_dir(dir.path());
    let _server = instance.started(Server::spawn(command));
    let run = |endpoint: &str| {
        let mut command = Command::new(build_program("ringctl"));
        command.args(["--timeout=60s", "--total-timeout=120s", "--no-sync", "--endpoints", endpoint, "set", "/a", "1"]);
        command.env_clear().current_dir(dir.path()).output().expect("ringctl runs")
    };
    for url in ["unix://here:1".to_owned(), format!("unix://{}/here:1", dir.path().display())] {
        assert_eq!(String::from_utf8_lossy(&run(&url).stdout), "1\n", "{url}");
    }
    let error = String::from_utf8_lossy(&run("unix://there:1").stderr).into_owned();
    assert!(error.contains("dial unix there:1: connect: no such file or directory"), "{error}");
}

#[test]
fn only_the_configured_cipher_suites_are_accepted() {
    const CONFIGURED: &str = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384";
    let files = CertificateFiles::new();
    let mut flags = certificate_flags(&files, "", "good");
    flags.push(format!("--cipher-suites={CONFIGURED}"));
    let member = start_member(flags);
    let config_with = |name: &str| {
        let mut provider = ringd_trust::provider();
        provider.cipher_suites.retain(|suite| format!("{:?}", suite.suite()) == name);
        assert!(matches!(provider.cipher_suites[..], [SupportedCipherSuite::Tls12(_)]));
        let mut roots = rustls::RootCertStore::empty();
        let ca = std::fs::read(files.path("ca.crt")).expect("a file");
        roots.add(rustls::pki_types::pem::PemObject::from_pem_slice(&ca).expect("PEM")).expect("a CA");
        rustls::ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&[&rustls::version::TLS12])
            .expect("TLS 1.2")
            .with_root_certificates(roots)
            .with_no_client_auth()
    };
    let get = |suite: &str| connect(member.https_port, &config_with(suite)).get("/version");
    assert!(get(CONFIGURED).expect("a configured suite").starts_with("HTTP/1.1 200 OK"));
    assert!(get("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256").is_err());
    member.server.wait_for_log("error \"tls: no cipher suite supported by both client and server\"");
}

#[test]
fn unix_sockets_can_use_tls() {
    // Like in etcd, the socket's file has the name HOST:PORT, and lies in the server's working directory. The
    // certificate is valid for this host.
    const URL: &str = "unixs://127.0.0.1:1";
    let files = CertificateFiles::new();
    let scratch = scratch();
    let mut instance = Instance::new();
    instance.flags = mutual_flags(&files, "", "good");
    instance.flags.push(format!("--listen-client-urls={},{URL}", instance.client_url()));
    let mut command = instance.command();
    command.current_dir(scratch.path());
    let server = instance.started(Server::spawn(command));
    let path = scratch.path().join("127.0.0.1:1");
    wait_until("the socket", || path.exists());
    let get = |certificate: Option<&str>| {
        connect_unix(&path, &client_config(&tls(&files, certificate, "ca.crt"))).get("/v2/keys/")
    };
    assert!(get(Some("good")).expect("a response").starts_with("HTTP/1.1 200 OK"));
    assert!(get(None).is_err());
    server.wait_for_log("rejected connection from");

    let [ca, cert, key] = ["ca.crt", "good.crt", "good.key"].map(|name| files.text(name));
    let v2 = format!(
        "--timeout=60s --total-timeout=120s --ca-file={ca} --cert-file={cert} --key-file={key} --no-sync set a 1"
    );
    let v3 = format!("--dial-timeout=60s --command-timeout=60s --cacert={ca} --cert={cert} --key={key} put a 1");
    for (api, line, printed) in [("2", v2, "1\n"), ("3", v3, "OK\n")] {
        let mut ringctl = Command::new(build_program("ringctl"));
        ringctl.env_clear().env("ETCDCTL_API", api).current_dir(scratch.path());
        let output = ringctl.args(["--endpoints", URL]).args(line.split(' ')).output().expect("ringctl runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout), printed, "{output:?}");
    }

    // Without ETCDCTL_API, `get` finds a key of the v3 API with the certificates of either API.
    let get = |line: &str, names: [&str; 3]| {
        let mut ringctl = Command::new(build_program("ringctl"));
        ringctl.env_clear().envs(names.into_iter().zip([&ca, &cert, &key])).current_dir(scratch.path());
        let output = ringctl.args(["--endpoints", URL]).args(line.split(' ')).output().expect("ringctl runs");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let [v2, v3] = [
        ["ETCDCTL_CA_FILE", "ETCDCTL_CERT_FILE", "ETCDCTL_KEY_FILE"],
        ["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"],
    ];
    assert_eq!(get("--command-timeout=60s put b 2", v3), "OK\n");
    for names in [v2, v3] {
        assert_eq!(get("--timeout=60s --total-timeout=60s get b", names), "b\n2\n", "{names:?}");
    }
}

/// AWS-LC can measure the jitter of the processor to get random numbers. That takes 60 ms of processor time at the
/// start of each `ringctl`, and blocks a server's event loop. `.cargo/config.toml` disables this.
#[test]
fn programs_get_random_numbers_from_the_system() {
    let has = |program: &[u8], symbol: &str| memchr::memmem::find(program, symbol.as_bytes()).is_some();
    for path in [PathBuf::from(env!("CARGO_BIN_EXE_ringd")), build_program("ringctl")] {
        let program = std::fs::read(&path).expect("a program");
        assert!(has(&program, "_RAND_bytes"), "{} has no symbols", path.display());
        assert!(!has(&program, "jent_read_entropy"), "{} must be built in the project's folder", path.display());
    }
}
