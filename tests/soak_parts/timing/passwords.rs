//! Password verification takes much CPU time. Clients that don't wait for the result must not delay others.

use std::time::{Duration, Instant};

use ringd_testkit::Instance;

use crate::limits::common::{ROOT, send, start_with_users};

/// The default cost.
const COSTLY_PASSWORDS: &str = "--bcrypt-cost=10";
/// How many times longer a login may take after abandoned ones than before.
const SLOWDOWN_MAX: u32 = 40;
/// Each user name is timed more than `TRIES` times, and up to `TRIES_MAX` times on a busy machine.
const TRIES: u32 = 4;
const TRIES_MAX: u32 = 60;

/// The duration of a request by root.
fn log_in(instance: &Instance) -> Duration {
    let begun = Instant::now();
    assert_eq!(send(instance.client_port, &["GET /v2/auth/users HTTP/1.1", "Host: x", ROOT], b"").status, 200);
    begun.elapsed()
}

#[test]
fn abandoned_logins_do_not_delay_others() {
    const LOGINS: u32 = 250;
    let instance = Instance::with_flags(&[COSTLY_PASSWORDS]);
    let server = instance.start();
    let mut client = instance.connect();
    let mut put = |path: &str, body: &str| client.request("PUT", path, body).status;
    assert_eq!(put("/v2/auth/users/root", r#"{"user":"root","password":"pw"}"#), 201);
    assert_eq!(put("/v2/auth/enable", ""), 200);
    let before = log_in(&instance);
    // Setting the password, though to the same value, changes its hash, so that the server must verify the password again.
    let body = r#"{"user":"root","password":"pw"}"#;
    let length = format!("Content-Length: {}", body.len());
    let head = ["PUT /v2/auth/users/root HTTP/1.1", "Host: x", ROOT, &length];
    assert_eq!(send(instance.client_port, &head, body.as_bytes()).status, 200);
    for number in 1000..1000 + LOGINS {
        // `root:1…` and `nobody:11…`, each with another password.
        let user = if number % 2 == 0 { "cm9vdDox" } else { "bm9ib2R5OjEx" };
        let request = format!("GET /v2/keys/ HTTP/1.1\r\nHost: x\r\nAuthorization: Basic {user}{number}\r\n\r\n");
        instance.connect().send(request);
    }
    let after = log_in(&instance);
    assert!(after < SLOWDOWN_MAX * before, "{after:?} after the logins, {before:?} before; {}", server.stderr());
}

#[test]
fn refusals_take_as_long_for_unknown_users_as_for_known_ones() {
    let instance = Instance::with_flags(&[COSTLY_PASSWORDS]);
    let _server = start_with_users(&instance);
    let refusal = |credentials: &str| {
        let header = format!("Authorization: Basic {credentials}");
        let begun = Instant::now();
        assert_eq!(send(instance.client_port, &["GET /v2/keys/ HTTP/1.1", "Host: x", &header], b"").status, 401);
        begun.elapsed()
    };
    // Other processes make a refusal take longer, never shorter, so the shortest of several counts.
    let (mut known, mut unknown) = (Duration::MAX, Duration::MAX);
    let is_equal = (0..TRIES_MAX).any(|tries| {
        // `root:no` and `nobody:no`.
        known = known.min(refusal("cm9vdDpubw=="));
        unknown = unknown.min(refusal("bm9ib2R5Om5v"));
        tries >= TRIES && known < 2 * unknown && unknown < 2 * known
    });
    assert!(is_equal, "a known user is refused after {known:?}, an unknown one after {unknown:?}");
}
