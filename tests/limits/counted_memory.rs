//! The limits of memory act on counts. If those are too low, the guard closes connections before any limit applies.

use ringd::shell::clients::connection::state::CONNECTION_BYTES;
use ringd::shell::net::stream::IDLE_TLS_SESSION_BYTES;
use ringd_messages::v3::*;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{put_request, txn_request};
use ringd_testkit::{PATIENCE, metric, wait_until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::common::{pipeline, request};
use super::crowds::{begin_watch_streams, create_watches};
use crate::grpc::common::process_memory;
use crate::tls::common::{TlsMember, certificate_flags, start_member, tls};
use crate::tls::raw::{client_config, connect};

/// The real memory may exceed the count by this factor. Between the capacity and the guard's threshold, there is room for 1.27.
const REAL_PER_COUNTED_MAX: f64 = 1.2;
/// The counts include the memory for a deletion and a snapshot. Those of connections are the same for all ciphers and
/// protocols, and may be higher.
const COUNTED_PER_REAL_MAX: f64 = 3.0;

type Numbers = std::ops::Range<usize>;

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

/// Lets `add` create `count` things in a new member, and returns a line with the result, as an error if the count is wrong. Connections
/// count in no metric, but with `fixed_bytes` each.
fn compare<T>(
    what: &str,
    (count, fixed_bytes): (usize, usize),
    files: &CertificateFiles,
    add: impl Fn(&TlsMember, &GrpcClient, Numbers) -> T,
) -> Result<String, String> {
    // A small member has no huge pages, and returns free memory at once. The end of the log would count as real memory.
    let flags = ["--ringd-memory=2GiB", "--ringd-log-bytes=100000"].map(str::to_owned);
    let member = start_member([&flags[..], &certificate_flags(files, "", "good")].concat());
    let client = member.instance.grpc();
    let measure = || {
        let metrics = member.instance.metrics();
        let counted = metric(&metrics, "ringd_memory_fixed_bytes") + metric(&metrics, "ringd_watches_bytes");
        (counted, process_memory(&member.server, "RssAnon") as f64)
    };

    // The first ones also create threads, buffers and tables, whose size doesn't grow.
    let first = count / 10;
    let _first = add(&member, &client, 0..first);
    let before = measure();
    let _others = add(&member, &client, first..first + count);

    // The allocator returns the buffers of the requests a little later.
    let begun = std::time::Instant::now();
    loop {
        let now = measure();
        let (counted, real) =
            ((now.0 - before.0) / count as f64 + fixed_bytes as f64, (now.1 - before.1) / count as f64);
        let line = format!("{what}: {real:.0} bytes count as {counted:.0}");
        if real <= counted * REAL_PER_COUNTED_MAX {
            return if fixed_bytes > 0 || counted <= real * COUNTED_PER_REAL_MAX { Ok(line) } else { Err(line) };
        }
        if begun.elapsed() > PATIENCE {
            return Err(line);
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
}

#[test]
fn counted_memory_is_real_memory() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("the soft limit may rise");
    let files = CertificateFiles::new();
    let config = client_config(&tls(&files, None, "ca.crt"));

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
        compare("gRPC connections", (1000, CONNECTION_BYTES), &files, |member, _, numbers| {
            let clients: Vec<_> = numbers.map(|_| member.instance.grpc()).collect();
            clients.iter().for_each(|client| _ = client.range("key", ""));
            clients
        }),
        compare("TLS connections", (500, CONNECTION_BYTES + IDLE_TLS_SESSION_BYTES), &files, |member, _, numbers| {
            let mut clients: Vec<_> = numbers.map(|_| connect(member.https_port, &config)).collect();
            clients.iter_mut().for_each(|client| _ = client.get("/version").expect("a response"));
            clients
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
