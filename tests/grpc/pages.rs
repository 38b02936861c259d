//! Lists in pages, as kube-apiserver 1.37 reads them with `RangeStream`.

use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{delete_request, range_request, revision, txn_request};

use super::common::{open, proxy, start};

/// Reads messages until the page is full. The header and the count are those of the message that was read last.
fn read_page(client: &GrpcClient, request: &RangeRequest) -> RangeResponse {
    let stream = client.start(Method::RangeStream, &[], request, true);
    let (mut kvs, mut number) = (Vec::new(), 0);
    loop {
        let mut part = stream.response::<RangeStreamResponse>(number).range_response.expect("a part");
        kvs.append(&mut part.kvs);
        if kvs.len() as i64 == request.limit || part.header.is_some() {
            return RangeResponse { kvs, ..part };
        }
        number += 1;
    }
}

#[test]
fn a_full_page_has_its_revision_and_count_during_deletions() {
    let (instance, _server, direct) = start(&[]);
    let (_proxy, address) = proxy(&[&instance], &[]);
    let proxied = open(&address);
    let mut existing: Vec<_> = (0..4000).map(|number| format!("events/{number:04}")).collect();
    direct.put_all(&existing, "event");

    for (client, limit) in [(&direct, 1000), (&proxied, 2000), (&direct, 500), (&proxied, 500)] {
        let expected = existing.clone();
        let mut request = RangeRequest { limit, ..range_request("events/", "events0") };
        let mut listed = Vec::new();
        while listed.len() < expected.len() {
            let page = read_page(client, &request);
            let left = (expected.len() - listed.len()) as i64;
            assert_eq!((page.count, page.more), (left, left > limit), "limit {limit}");
            if request.revision == 0 {
                request.revision = revision(&page.header);
            }
            request.key = [&page.kvs.last().expect("a key").key[..], b"\0"].concat();
            listed.extend(page.kvs.into_iter().map(|kv| String::from_utf8(kv.key).expect("text")));

            let step = existing.len() / 100;
            let deletions = (0..100).rev().map(|number| delete_request(&existing.remove(number * step), ""));
            direct.call(&txn_request(deletions.map(RequestOpKind::RequestDeleteRange))).expect("a transaction");
        }
        assert!(listed == expected, "limit {limit}");
    }
}
