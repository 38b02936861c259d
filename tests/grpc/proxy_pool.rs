//! `ringd grpc-proxy` with a full pool for requests, which has 256 MiB.

use ringd_messages::v3::Method;
use ringd_testkit::grpc::GrpcCall;

use super::common::{open, proxy, start};

#[test]
fn a_large_request_waits_until_stalled_ones_are_rejected() {
    let (instance, _server, _direct) = start(&[]);
    let (_proxy, address) = proxy(&[&instance], &[]);
    // All but the last byte of a message.
    let mut part = [&[0][..], &1_400_000_u32.to_be_bytes()].concat();
    part.resize(part.len() + 1_399_999, b'x');

    let stalled = [open(&address), open(&address)];
    let begin = |number: usize| {
        let call = stalled[number / 110].begin(Method::Put.path(), &[]).expect("a stream");
        call.send_bytes(&part, false).expect("the proxy reads");
        call
    };
    let calls: Vec<GrpcCall> = (0..220).map(begin).collect();

    let client = open(&address);
    client.put("small", "1");
    client.put("large", &"v".repeat(1_000_000));

    // The second connection has filled the pool and has the overdraft. The first one waits in line, so it isn't stalled.
    assert_eq!(calls[219].status().code, "RESOURCE_EXHAUSTED");
    stalled[1].put("again", &"v".repeat(1_000_000));
}
