//! `--enable-pprof`.

use std::io::Read as _;

use ringd_testkit::{Instance, wait_until};

/// The error of Go programs if a CPU profile is already being taken.
const BUSY: &[u8] = b"Could not enable CPU profiling: cpu profiling already in use\n";
/// On a busy machine, a profile may have too few samples.
const TRIES: usize = 5;

#[test]
fn profiles_are_disabled_by_default() {
    let instance = Instance::new();
    let server = instance.start();
    let mut client = instance.connect();
    for path in ["/debug/pprof/", "/debug/pprof/profile?seconds=1", "/debug/pprof/cmdline"] {
        assert_eq!(client.request("GET", path, "").status, 404, "{path}");
    }
    drop(server);
}

/// Takes a profile while the server processes requests.
fn profile(instance: &Instance, query: &str) -> (u16, Vec<u8>) {
    let mut profiler = instance.connect();
    profiler.begin_get(&format!("/debug/pprof/profile?{query}"));
    let profiled = std::thread::spawn(move || profiler.receive());
    let mut client = instance.connect();
    let mut served = 0;
    while !profiled.is_finished() {
        assert_eq!(client.request("GET", "/v2/keys/", "").status, 200);
        assert_eq!(client.request("PUT", "/v2/keys/a", "value=1").status / 100, 2);
        served += 1;
    }
    assert!(served > 0, "the server was blocked");
    let answer = profiled.join().expect("a profile");
    (answer.status, answer.body)
}

#[test]
fn a_profile_has_the_functions_of_the_server() {
    let instance = Instance::with_flags(&["--enable-pprof"]);
    let server = instance.start();
    let mut client = instance.connect();
    let index = client.request("GET", "/debug/pprof/", "");
    assert!(index.status == 200 && String::from_utf8_lossy(&index.body).contains("profile?seconds="));
    let arguments = client.request("GET", "/debug/pprof/cmdline", "").body;
    assert!(arguments.split(|&byte| byte == 0).any(|argument| argument == b"--enable-pprof"));
    assert_eq!(client.request("GET", "/debug/pprof/heap", "").status, 404);
    assert_eq!(client.request("GET", "/debug/pprof/profile?seconds=301", "").status, 400);

    let folded = (0..TRIES).find_map(|_| {
        let (status, body) = profile(&instance, "seconds=1&debug=1");
        assert_eq!(status, 200, "{}", String::from_utf8_lossy(&body));
        let text = String::from_utf8(body).expect("UTF-8");
        text.contains("ringd::shell::").then_some(text)
    });
    let folded = folded.expect("functions of ringd");
    assert!(folded.lines().all(|line| line.rsplit(' ').next().is_some_and(|count| count.parse::<u64>().is_ok())));

    let (status, packed) = profile(&instance, "seconds=1");
    assert_eq!(status, 200, "{}", String::from_utf8_lossy(&packed));
    let mut raw = Vec::new();
    flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut raw).expect("gzip");
    let contains = |what: &[u8]| raw.windows(what.len()).any(|window| window == what);
    assert!(contains(b"nanoseconds") && contains(b"samples"), "units");
    drop(server);
}

#[test]
fn a_second_profile_is_refused_until_the_first_ends_or_its_client_disconnects() {
    let instance = Instance::with_flags(&["--enable-pprof"]);
    let server = instance.start();
    let mut first = instance.connect();
    first.begin_get("/debug/pprof/profile?seconds=300");
    server.wait_for_log("taking a profile");
    let mut second = instance.connect();
    let refused = second.request("GET", "/debug/pprof/profile?seconds=1", "");
    assert_eq!((refused.status, &refused.body[..]), (500, BUSY));
    drop(first);
    wait_until("another profile", || second.request("GET", "/debug/pprof/profile?seconds=1", "").status == 200);
}

#[test]
fn stopping_the_server_does_not_wait_for_a_profile() {
    let instance = Instance::with_flags(&["--enable-pprof"]);
    let mut server = instance.start();
    let mut client = instance.connect();
    client.begin_get("/debug/pprof/profile?seconds=300");
    server.wait_for_log("taking a profile");
    server.signal(15);
    server.wait_for_exit();
    assert!(server.stderr().contains("stopped"), "{}", server.stderr());
}
