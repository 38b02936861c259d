//! Calls of the v3 API that must not wait.

use std::time::{Duration, Instant};

use ringd_messages::v3::*;
use ringd_testkit::grpc::{GrpcCall, GrpcStatus};
use ringd_testkit::v3::{put_request, range_request};

use crate::grpc::common::{enable_auth, log_in, start};

/// The server also checks each connection once a second. The rest of a large response must not wait for that.
#[test]
fn large_responses_are_sent_without_pauses() {
    const READS: u32 = 40;
    let (_instance, _server, client) = start(&[]);
    client.put_all(&(0..3000).map(|number| format!("some/{number:06}")).collect::<Vec<_>>(), &"v".repeat(100));
    let begun = Instant::now();
    for _ in 0..READS {
        assert_eq!(client.range("some/", "some0").count, 3000);
    }
    assert!(begun.elapsed() < READS * Duration::from_millis(300), "{:?}", begun.elapsed());
}

#[test]
fn wrong_passwords_wait_in_a_queue_and_delay_no_other_call() {
    let (instance, _server, client) = start(&["--bcrypt-cost=10"]);
    enable_auth(&client);
    let token = log_in(&client, "al");
    let guesser = instance.grpc();
    let guess = |number: u32| {
        let request = AuthenticateRequest { name: "root".to_owned(), password: number.to_string() };
        guesser.start(Method::Authenticate, &[], &request, true)
    };
    let guesses: Vec<_> = (0..200).map(guess).collect();
    let begun = Instant::now();
    for _ in 0..100 {
        client.call_with(&[("token", &token)], &put_request("a", "1")).expect("a put");
    }
    // The server has cached this password, so it needs no verification.
    log_in(&client, "al");
    let duration = begun.elapsed();
    let statuses: Vec<GrpcStatus> = guesses.iter().map(GrpcCall::status).collect();
    assert!(statuses.iter().all(|status| status.message.contains("authentication failed")), "{statuses:?}");
    assert!(duration < begun.elapsed() / 2 + Duration::from_secs(1), "{duration:?} of {:?}", begun.elapsed());
    let serializable = RangeRequest { serializable: true, ..range_request("a", "") };
    client.call_with(&[("token", &token)], &serializable).expect("a response");
}
