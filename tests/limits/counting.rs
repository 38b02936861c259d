//! Compares the memory that a member counts with its real memory.

use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::{PATIENCE, metric};

use crate::grpc::common::process_memory;
use crate::tls::common::{TlsMember, certificate_flags, start_member};

/// The real memory may exceed the count by this factor. Between the capacity and the guard's threshold, there is room for 1.27.
const REAL_PER_COUNTED_MAX: f64 = 1.2;
/// The counts include the memory for a deletion and a snapshot. Those of connections are the same for all ciphers and
/// protocols, and may be higher.
const COUNTED_PER_REAL_MAX: f64 = 3.0;

pub type Numbers = std::ops::Range<usize>;

/// Lets `add` create `count` things in a new member, and returns a line with the result, as an error if the count is wrong. Connections
/// count in no metric, but with `fixed_bytes` each.
pub fn compare<T>(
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
