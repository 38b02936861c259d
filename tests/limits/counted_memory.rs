//! The limits of memory act on counts. If those are too low, the guard closes connections before any limit applies.

use ringd_messages::v3::*;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{put_request, txn_request};
use ringd_testkit::{metric, wait_until};

use super::common::{pipeline, request};
use super::counting::{Numbers, compare};
use super::crowds::{begin_watch_streams, create_watches};

fn key(number: usize) -> String {
    format!("/workers/{number:07}")
}

fn put_all(client: &GrpcClient, puts: impl Iterator<Item = PutRequest>) {
    for chunk in puts.map(RequestOpKind::RequestPut).collect::<Vec<_>>().chunks(128) {
        client.call(&txn_request(chunk.to_vec())).expect("a transaction");
    }
}

fn grant_all(client: &GrpcClient, numbers: Numbers) {
    let grant = |number: &usize| LeaseGrantRequest { ttl: 3600, id: *number as i64 + 1 };
    for chunk in numbers.collect::<Vec<_>>().chunks(500) {
        let calls: Vec<_> =
            chunk.iter().map(|number| client.start(Method::LeaseGrant, &[], &grant(number), true)).collect();
        calls.iter().for_each(|call| _ = call.result::<LeaseGrantResponse>().expect("a lease"));
    }
}

#[test]
fn counted_memory_is_real_memory() {
    let files = CertificateFiles::new();

    let results = [
        compare("keys", (60_000, 0), &files, |_, client, numbers| {
            put_all(client, numbers.map(|number| put_request(&key(number), "value")));
        }),
        compare("versions", (100_000, 0), &files, |_, client, numbers| {
            put_all(client, numbers.map(|number| put_request(&key(number % 128), "value")));
        }),
        compare("leases", (50_000, 0), &files, |_, client, numbers| grant_all(client, numbers)),
        compare("keys with one lease", (50_000, 0), &files, |_, client, numbers| {
            let lease = numbers.start as i64 + 1;
            grant_all(client, numbers.start..numbers.start + 1);
            put_all(client, numbers.map(|number| PutRequest { lease, ..put_request(&key(number), "value") }));
        }),
        compare("keys with a lease each", (30_000, 0), &files, |_, client, numbers| {
            grant_all(client, numbers.clone());
            let put = |number| PutRequest { lease: number as i64 + 1, ..put_request(&key(number), "value") };
            put_all(client, numbers.map(put));
        }),
        compare("v2 keys with a TTL", (40_000, 0), &files, |member, _, numbers| {
            let puts = numbers.map(|number| request(&format!("PUT /v2/keys{}?value=1&ttl=3600", key(number))));
            assert!(pipeline(&member.instance, &puts.collect::<Vec<_>>()).iter().all(|status| *status == 201));
        }),
        compare("watches", (40_000, 0), &files, |_, client, numbers| {
            let stream = client.begin(Method::Watch.path(), &[]).expect("a stream");
            create_watches(&stream, numbers.clone());
            stream.response::<WatchResponse>(numbers.len() - 1);
            stream
        }),
        compare("streams with a watch", (9000, 0), &files, |_, client, numbers| {
            let streams = begin_watch_streams(client, numbers);
            streams.iter().for_each(|stream| _ = stream.response::<WatchResponse>(0));
            streams
        }),
    ];
    println!("{results:#?}");
    assert!(results.iter().all(Result::is_ok), "{results:#?}");
}

#[test]
fn the_clients_of_a_majority_lower_the_limit_for_keys_while_they_stay() {
    let cluster = Cluster::new(3, &["--ringd-memory=250MiB"]).started();
    let gauge = |name| metric(&cluster.nodes[2].metrics(), name);
    let capacity = gauge("ringd_memory_capacity_bytes");

    let clients = [0, 1].map(|member| cluster.grpc(member));
    let _streams = clients.each_ref().map(|client| {
        let stream = client.begin(Method::Watch.path(), &[]).expect("a stream");
        create_watches(&stream, 0..50_000);
        stream
    });
    wait_until("a lower limit", || gauge("ringd_memory_quota_bytes") < capacity);

    clients[0].close();
    wait_until("the full limit", || gauge("ringd_memory_quota_bytes") >= capacity);
}
