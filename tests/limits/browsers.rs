//! Requests by web pages that a browser runs in the network of a server: DNS rebinding (`--host-whitelist`) and
//! requests from foreign origins (`--cors`). A proxy must refuse them by itself, because its member may have no such
//! settings.

use ringd_testkit::transport::{self, Transport, translates_to_http2};
use ringd_testkit::{Instance, wait_until};

use super::common::{FORM, proxy_of, send};

/// Runs `scenario` with the port of a member and with that of a proxy, both with these flags.
fn for_member_and_proxy(flags: &[&str], scenario: impl Fn(u16)) {
    let member = Instance::with_flags(flags);
    let _server = member.spawn();
    wait_until("the member to listen", || member.try_request("GET", "/version", "").is_some());
    scenario(member.client_port);
    let unguarded = Instance::new();
    let _server = unguarded.start();
    let (proxy, _server) = proxy_of(&unguarded, flags);
    scenario(proxy.client_port);
}

#[test]
fn requests_with_an_unlisted_host_are_refused() {
    if translates_to_http2() {
        return;
    }
    for_member_and_proxy(&["--host-whitelist", "node.example,127.0.0.1"], |port| {
        for target in ["GET /v2/keys/", "PUT /v2/keys/a?value=1", "DELETE /v2/keys/a", "GET /metrics", "OPTIONS /"] {
            for (host, is_refused) in
                [("evil.example", true), ("evil.example:80", true), ("NODE.example", true), ("node.example:1", false)]
            {
                // With TLS, the certificate protects against DNS rebinding, so etcd doesn't check the host.
                let is_refused = is_refused && !Transport::selected().has_tls;
                let response = send(port, &[&format!("{target} HTTP/1.1"), &format!("Host: {host}")], b"");
                assert_eq!(response.status == 421, is_refused, "{target} at {host}: {}", response.head);
                if is_refused {
                    let text = response.text();
                    let remedy = format!("--host-whitelist {:?}", host.trim_end_matches(":80"));
                    assert!(text.contains(&remedy) && text.contains("CVE-2018-5702"), "{text}");
                    assert_eq!(response.header("access-control-allow-origin"), None);
                }
            }
        }
    });
}

#[test]
fn writes_from_an_unlisted_origin_are_refused() {
    if translates_to_http2() {
        return;
    }
    for_member_and_proxy(&["--cors", "http://good.example:80"], |port| {
        for (origin, status) in [("http://evil.example", 403), ("null", 403), ("http://good.example", 201)] {
            let from = format!("Origin: {origin}");
            let head = ["POST /v2/keys/a HTTP/1.1", "Host: x", FORM, &from, "Content-Length: 7"];
            let response = send(port, &head, b"value=1");
            assert_eq!(response.status, status, "{origin}: {}", response.text());
            if status == 403 {
                let head = ["PUT /v2/keys/a HTTP/1.1", "Host: x", FORM, &from, "Content-Length: 9999999"];
                assert_eq!(send(port, &head, b"").status, 403, "{origin}: refused without the body");
            }
        }
        let without_origin = send(port, &["PUT /v2/keys/b?value=1 HTTP/1.1", "Host: x"], b"");
        assert_eq!(without_origin.status / 100, 2);
        assert_eq!(send(port, &["GET /v2/keys/ HTTP/1.1", "Host: x", "Origin: http://evil.example"], b"").status, 200);
    });
}

#[test]
fn proxies_protect_members_with_tls() {
    let tests = [
        "limits::browsers::writes_from_an_unlisted_origin_are_refused",
        "limits::bodies::incomplete_bodies_of_one_address_do_not_block_other_addresses",
    ];
    transport::repeat("tls", &tests);
}
