//! Expensive requests delay no other client, because the server processes them in slices.

use std::cell::Cell;

use ringd_testkit::transport::translates_to_http2;
use ringd_testkit::{Instance, wait_until};

use super::latency::assert_no_delay;
use crate::limits::common::{DIRECTORIES, FORM, KEYS, PIPELINED, create_tree, pipeline, request, send};

/// Creates a tree with twice as many nodes as [`create_tree`], but with few requests.
fn create_deep_tree(instance: &Instance, top: &str) {
    const LEVELS: usize = 40;
    let deep = "/d".repeat(LEVELS - 2);
    let keys =
        (0..2 * DIRECTORIES * KEYS / LEVELS).map(|key| request(&format!("PUT /v2/keys{top}/{key}{deep}/k?value=1")));
    let statuses = pipeline(instance, &keys.collect::<Vec<_>>());
    assert!(statuses.iter().all(|status| *status == 201));
}

/// Reads the same key repeatedly.
fn read_one_key(instance: &Instance, times: usize) {
    let reads = vec![request("GET /v2/keys/key"); times];
    assert!(pipeline(instance, &reads).iter().all(|status| *status == 200));
}

#[test]
fn reads_of_large_directories_delay_no_other_client() {
    let instance = Instance::new();
    let _server = instance.start();
    create_tree(&instance, "/visible", "k");
    create_tree(&instance, "/hidden", "_");
    assert_eq!(instance.request("PUT", "/v2/keys/key", "value=1").status, 201);
    for target in
        ["HEAD /v2/keys/?recursive=1&sorted=1", "GET /v2/keys/hidden?recursive=1&sorted=1", "GET /v2/keys/hidden/1"]
    {
        let read =
            || assert!(pipeline(&instance, &vec![request(target); PIPELINED]).iter().all(|status| *status == 200));
        assert_no_delay(&instance, read, || read_one_key(&instance, PIPELINED));
    }
    for target in ["GET /v2/keys/?recursive=1&sorted=1", "GET /v2/keys/?recursive=1&quorum=true"] {
        let read = || assert_eq!(pipeline(&instance, &vec![request(target); 3]), [200; 3]);
        assert_no_delay(&instance, read, || read_one_key(&instance, 3));
    }
}

#[test]
fn removal_and_expiry_of_large_directories_delay_no_other_client() {
    let instance = Instance::new();
    let _server = instance.start();
    assert_eq!(instance.request("PUT", "/v2/keys/key", "value=1").status, 201);
    let trees = Cell::new(0);
    let measure = |remove: &dyn Fn(&str)| {
        // Creates the trees first, so that the measured time contains only their removal.
        let created: Vec<String> =
            (0..4).map(|tree| format!("/t{}", trees.replace(trees.get() + 1) * 10 + tree)).collect();
        created.iter().for_each(|top| create_deep_tree(&instance, top));
        let next = Cell::new(0);
        let remove_one = || {
            let top = &created[next.replace(next.get() + 1)];
            remove(top);
            let status =
                |method, path: &str, form| instance.request(method, &format!("/v2/keys{top}{path}"), form).status;
            assert_eq!(status("GET", "/1/d", ""), 404, "nothing is left");
            assert_eq!(status("PUT", "/1/d", "value=2"), 201);
            let nodes = instance.request("GET", &format!("/v2/keys{top}?recursive=true"), "").json();
            let left = &nodes["node"]["nodes"][0]["nodes"];
            assert!(left.as_array().is_some_and(|left| left.len() == 1) && left[0]["value"] == "2", "{nodes}");
        };
        assert_no_delay(&instance, remove_one, || read_one_key(&instance, 3));
    };
    measure(&|top| {
        assert_eq!(instance.request("DELETE", &format!("/v2/keys{top}?recursive=true"), "").status, 200);
    });
    measure(&|top| {
        let expiring = instance.request("PUT", &format!("/v2/keys{top}?dir=true&prevExist=true&ttl=1"), "");
        assert_eq!(expiring.status, 200);
        wait_until("the directory to expire", || instance.request("GET", &format!("/v2/keys{top}"), "").status == 404);
    });
}

#[test]
fn a_content_type_with_thousands_of_parameters_delays_no_other_client() {
    if translates_to_http2() {
        return;
    }
    /// Most of the limit for the headers of a request.
    const CONTENT_TYPE_BYTES: usize = 60_000;
    let instance = Instance::new();
    let _server = instance.start();
    let names = (0..).map(|name| format!(";{name:x}=1"));
    let many: Vec<String> = names.take(CONTENT_TYPE_BYTES / ";2000=1".len()).collect();
    let many = many.concat();
    let put = |parameters: &str, status: u16| {
        let content_type = format!("{FORM}{parameters}");
        let head = ["PUT /v2/keys/a HTTP/1.1", "Host: x", &content_type, "Content-Length: 7"];
        assert_eq!(send(instance.client_port, &head, b"value=1").status / 100, status / 100);
    };
    let long = format!(";a={}", "1".repeat(CONTENT_TYPE_BYTES));
    assert_no_delay(&instance, || put(&many, 400), || put(&long, 200));
}

/// In JSON, the character U+0001 takes six bytes.
#[test]
fn values_that_grow_when_escaped_delay_no_other_client() {
    const VALUE_BYTES: usize = 600_000;
    let instance = Instance::new();
    let _server = instance.start();
    assert_eq!(instance.request("PUT", "/v2/keys/key", &format!("value={}", "\u{1}".repeat(VALUE_BYTES))).status, 201);
    assert_eq!(instance.request("PUT", "/v2/keys/small", "value=1").status, 201);
    let read = |key: &str| instance.request("GET", &format!("/v2/keys/{key}"), "").body.len();
    assert_no_delay(&instance, || assert!(read("key") > 6 * VALUE_BYTES), || assert!(read("small") < VALUE_BYTES));
}

#[test]
fn large_json_bodies_delay_no_other_client() {
    const JSON_BYTES: usize = 2 << 20;
    let instance = Instance::new();
    let _server = instance.start();
    // Many small objects take the parser longer than a form of the same size.
    let json = format!("{{\"a\":[{}{{}}]}}", "{\"\":0},".repeat(JSON_BYTES / 7));
    let chunked = format!("{:x}\r\n{json}\r\n0\r\n\r\n", json.len());
    let form = format!("value={}", "1".repeat(json.len() - 6));
    let length = format!("Content-Length: {}", json.len());
    let refused = || {
        for (framing, body) in [(&length[..], &json), ("Transfer-Encoding: chunked", &chunked)] {
            let head = ["PUT /config/local/log HTTP/1.1", "Host: x", framing];
            assert_eq!(send(instance.client_port, &head, body.as_bytes()).status, 413);
        }
    };
    let accepted = || {
        for _ in 0..2 {
            let head = ["PUT /v2/keys/a?noValueOnSuccess=true HTTP/1.1", "Host: x", FORM, &length];
            assert_eq!(send(instance.client_port, &head, form.as_bytes()).status / 100, 2);
        }
    };
    assert_no_delay(&instance, refused, accepted);
}
