//! Measures a load like that of a production cluster: mutual TLS, several calls on each connection, long values, regular
//! compactions, kubeadm's flags, and members that were restarted. Compares ringd, etcd and the [minimal server](crate::minimal),
//! with one member and with three.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use ringd_storage::payload::protobuf::push_bytes;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::Error;
use ringd_testkit::bench::cluster::{Cluster, MEMBERS, Program, cpu_time, process_figure, request, wait_until_idle};
use ringd_testkit::bench::ringbench::figure;
use ringd_testkit::bench::servers::{self, Server};
use ringd_testkit::bench::table::{Goal, Table, median, number, ratio, times};
use ringd_testkit::{LoopDisk, metric};

use crate::floor::call_response;
use crate::load::error_note;
use crate::machine::Device;
use crate::maintenance::{CALL_LIMIT, Compactions, save_all, status, with_compactions};
use crate::{Bench, MINIMAL_SERVER, minimal};

const CONNECTIONS: u64 = 8;
const STREAMS: u64 = 16;
const VALUE_BYTES: u64 = 4 << 10;
const KEYS: u64 = 10_000;
/// The number of keys in a list of 10 MB.
const LISTED_KEYS: u64 = 2500;
/// The time between two compactions. Measurements that are too short for [`COMPACTIONS_MIN`] compact more often.
const COMPACTION_PERIOD: Duration = Duration::from_secs(5);
const COMPACTIONS_MIN: u32 = 3;
/// The size of a loop device.
const IMAGE_BYTES: u64 = 16 << 30;

/// The results of one run of `ringbench`.
#[derive(Clone, Copy, Debug)]
struct Sample {
    requests: f64,
    per_second: f64,
    /// The processor time of all members per request.
    cpu_us: f64,
    p999_ms: f64,
    errors: f64,
}

/// The results of one new cluster. Figures that weren't measured are NaN.
#[derive(Clone, Copy, Debug)]
struct Round {
    writes: Sample,
    reads: Sample,
    tls_list_ms: f64,
    plain_list_ms: f64,
    /// The highest resident memory of a member during the writes.
    peak_mib: f64,
    /// The bytes that a member has written to the disk for each byte of a value.
    written_per_byte: f64,
    /// The flushes of the disk for each sync of a log.
    flushes_per_batch: f64,
    errors: f64,
}

/// The name of a row, the number of its decimal places, and its figure.
type Row = (&'static str, usize, fn(&Round) -> f64);

const WRITE_RATE: &str = "writes/s";
const ROWS: [Row; 12] = [
    (WRITE_RATE, 0, |round| round.writes.per_second),
    ("CPU µs per write", 1, |round| round.writes.cpu_us),
    ("p99.9 of writes, ms", 1, |round| round.writes.p999_ms),
    ("peak memory at this rate, MiB", 0, |round| round.peak_mib),
    ("bytes written per byte", 2, |round| round.written_per_byte),
    ("flushes per batch", 2, |round| round.flushes_per_batch),
    ("reads/s", 0, |round| round.reads.per_second),
    ("CPU µs per read", 1, |round| round.reads.cpu_us),
    ("p99.9 of reads, ms", 1, |round| round.reads.p999_ms),
    ("CPU ms per list of 10 MB", 1, |round| round.tls_list_ms),
    ("… without TLS", 1, |round| round.plain_list_ms),
    ("… with TLS / without", 2, |round| round.tls_list_ms / round.plain_list_ms),
];

/// Running servers.
struct Target<'a> {
    bench: &'a Bench<'a>,
    certificates: &'a CertificateFiles,
    pids: Vec<u32>,
    /// The addresses without TLS. The leader is the first.
    addresses: Vec<SocketAddr>,
    tls_url: String,
}

impl Bench<'_> {
    pub fn production(&self) -> Result<String, Error> {
        let certificates = CertificateFiles::new();
        let mut table = Table::new(&[
            "members",
            "file system",
            "measurement",
            "ringd",
            "etcd",
            "ratio",
            "bare loop",
            "ratio",
            "goal",
        ]);
        let mut errors = Vec::new();
        let mut compare = |members: usize, file_system: &str, dir: &Path| {
            let rounds = self.production_rounds(members, dir, &certificates)?;
            for (name, digits, figure) in ROWS {
                let [ringd, etcd, bare] = rounds
                    .each_ref()
                    .map(|rounds| median(rounds.iter().map(figure).filter(|it| it.is_finite()).collect()));
                let goal = if (name, members) == (WRITE_RATE, MEMBERS) { Goal::AtLeast(6.0) } else { Goal::None };
                let beside = |other| [number(other, digits), times(ratio(ringd, other))];
                let first = [members.to_string(), file_system.to_owned(), name.to_owned(), number(ringd, digits)];
                table.row([&first[..], &beside(etcd), &beside(bare), &[goal.verdict(ratio(ringd, etcd))]].concat());
            }
            errors.extend(rounds.iter().flatten().map(|round| round.errors));
            Ok::<_, Error>(())
        };

        for members in [1, MEMBERS] {
            compare(members, "of --dir", &self.dir)?;
        }
        let mut skipped = String::new();
        for name in self.options.file_systems.iter().filter(|name| *name != "none") {
            match self.loop_disk(name)? {
                Some(disk) => compare(1, &format!("{name} on a loop device"), &disk.mount)?,
                None => skipped.push_str(&format!("\n{name} was skipped, because it needs root and mkfs.{name}.\n")),
            }
        }

        Ok(format!(
            "\n## Production load\n\nMutual TLS, {CONNECTIONS} connections × {STREAMS} calls to the leader, transactions on {KEYS} \
             keys with values of {VALUE_BYTES} B, a compaction every {:.1} s, kubeadm's --snapshot-count, and a new cluster in each \
             round, which restarts after its keys are written. The members and the load share all cores. \
             CPU is the sum of all members. Memory is that of the largest member during the writes. Bytes \
             written are those of an average member, for each byte of a value. Flushes include those for snapshots, for new \
             segments and of other processes. The bare loop only does TLS, and one durable write per batch.\n\n{}{skipped}{}",
            self.compaction_period().as_secs_f64(),
            table.markdown(),
            error_note(&errors)
        ))
    }

    /// ringd, and etcd if it is installed.
    pub fn production_programs(&self) -> impl Iterator<Item = (&'static str, servers::Program)> {
        let both = [("ringd", Some(&self.programs.ringd)), ("etcd", self.programs.etcd.as_ref())];
        both.into_iter().filter_map(|(name, program)| Some((name, program?.as_in_production())))
    }

    /// A new file system on the disk of `--dir`. ext4 has a journal.
    fn loop_disk(&self, name: &str) -> Result<Option<LoopDisk>, Error> {
        let mkfs = format!("mkfs.{name}");
        if !rustix::process::geteuid().is_root() || std::process::Command::new(&mkfs).arg("-V").output().is_err() {
            return Ok(None);
        }

        // Otherwise, the kernel would initialize ext4 during the measurement.
        let options: &[&str] = if name == "ext4" { &["-E", "lazy_itable_init=0,lazy_journal_init=0"] } else { &[] };
        let command = [&[mkfs.as_str(), "-q"], options].concat();
        Ok(Some(LoopDisk::formatted_in(tempfile::tempdir_in(&self.dir)?, &command, IMAGE_BYTES)))
    }

    /// The rounds of ringd, of etcd, and of the minimal server.
    fn production_rounds(
        &self,
        members: usize,
        parent: &Path,
        certificates: &CertificateFiles,
    ) -> Result<[Vec<Round>; 3], Error> {
        let of_cluster =
            |(name, program): (_, servers::Program)| Program { name, path: program.path, flags: program.flags };
        let programs: Vec<_> = self.production_programs().map(of_cluster).collect();

        let (dir, mut rounds) = (parent.join("production"), <[Vec<Round>; 3]>::default());
        for round in 0..self.options.rounds {
            for side in (round..).take(programs.len()).map(|turn| turn % programs.len()) {
                let mut cluster = Cluster::launch_with(&programs[side], &dir, members, Some(certificates))?;
                Target::of_cluster(self, &cluster, members, certificates)?.fill()?;
                (0..members).for_each(|number| cluster.kill(number));
                (0..members).try_for_each(|number| cluster.launch(number))?;

                let target = Target::of_cluster(self, &cluster, members, certificates)?;
                rounds[side].push(target.measure(&dir)?);

                let responses = (side == 0 && members == 1).then(|| target.responses()).transpose()?;
                drop(cluster);
                if let Some(responses) = responses {
                    rounds[2].push(self.bare_round(&dir, &responses, certificates)?);
                }
                fs::remove_dir_all(&dir)?;
            }
        }
        Ok(rounds)
    }

    /// Measures the minimal server with the result of [`Target::responses`].
    fn bare_round(
        &self,
        dir: &Path,
        [read, write]: &[Vec<u8>; 2],
        certificates: &CertificateFiles,
    ) -> Result<Round, Error> {
        let run = |work: &str, response: &[u8]| {
            let dir = dir.join(work);
            minimal::prepare(&dir, b"HTTP/1.1 204 No Content\r\n\r\n", response, work == "txn")?;
            minimal::add_certificates(&dir, certificates)?;
            let server = Server::start_self(None, MINIMAL_SERVER, dir.display())?;

            let tls_url = format!("https://{}", server.address);
            let target = Target { bench: self, certificates, pids: vec![server.pid()], addresses: Vec::new(), tls_url };
            target.run(&target.tls_url, &format!("{work} --no-fill {}", keys()), self.options.seconds)
        };

        let (reads, writes, none) = (run("get", read)?, run("txn", write)?, f64::NAN);
        Ok(Round {
            writes,
            reads,
            tls_list_ms: none,
            plain_list_ms: none,
            peak_mib: none,
            written_per_byte: none,
            flushes_per_batch: none,
            errors: reads.errors + writes.errors,
        })
    }

    fn compaction_period(&self) -> Duration {
        COMPACTION_PERIOD.min(Duration::from_secs_f64(self.options.seconds) / (COMPACTIONS_MIN + 1))
    }
}

/// The arguments of `ringbench` for the calls and the keys.
fn keys() -> String {
    format!("--clients {CONNECTIONS} --streams {STREAMS} --key-space {KEYS}")
}

fn listed_keys() -> String {
    format!("--prefix /listed --key-space {LISTED_KEYS}")
}

impl<'a> Target<'a> {
    fn of_cluster(
        bench: &'a Bench<'a>,
        cluster: &Cluster,
        members: usize,
        certificates: &'a CertificateFiles,
    ) -> Result<Self, Error> {
        cluster.wait_until_healthy()?;
        let is_leader = |number: &usize| {
            status(cluster.client(*number)).is_ok_and(|status| status["leader"] == status["header"]["member_id"])
        };
        let leader = (0..members).find(is_leader).ok_or("the cluster has no leader")?;

        Ok(Target {
            bench,
            certificates,
            pids: (0..members).map(|number| cluster.pid(number)).collect::<Result<_, _>>()?,
            addresses: (leader..).take(members).map(|number| cluster.client(number % members)).collect(),
            tls_url: cluster.tls_url(leader).ok_or("the cluster doesn't use TLS")?,
        })
    }

    /// The frames of the responses to a read and to a write.
    fn responses(&self) -> Result<[Vec<u8>; 2], Error> {
        let field = |number, content: &[u8]| {
            let mut message = Vec::new();
            push_bytes(&mut message, number, content);
            message
        };
        let key = field(1, b"/ringbench/k00000000");
        let put = [key.clone(), field(2, &[b'v'; VALUE_BYTES as usize])].concat();

        let write = call_response(self.addresses[0], "/etcdserverpb.KV/Txn", &field(2, &field(2, &put)))?;
        Ok([call_response(self.addresses[0], "/etcdserverpb.KV/Range", &key)?, write])
    }

    /// Writes the keys, and waits until a snapshot has them.
    fn fill(&self) -> Result<(), Error> {
        self.run(&self.tls_url, &format!("get {}", keys()), 0.1)?;
        self.run(&self.tls_url, &format!("get {}", listed_keys()), 0.1)?;
        self.addresses.iter().try_for_each(|address| save_all(*address))?;
        wait_until_idle(&self.pids)
    }

    /// Reads come first, so that the compactions after the writes don't count as their processor time.
    fn measure(&self, dir: &Path) -> Result<Round, Error> {
        let (keys, listed, address) = (keys(), listed_keys(), self.addresses[0]);
        wait_until_idle(&self.pids)?;

        let seconds = self.bench.options.seconds;
        let reads = self.run(&self.tls_url, &format!("get --no-fill {keys}"), seconds)?;
        let list = format!("list --no-fill --clients 1 {listed}");
        let tls_lists = self.run(&self.tls_url, &list, seconds.clamp(1.0, 3.0))?;
        let plain_lists = self.run(&format!("http://{address}"), &list, seconds.clamp(1.0, 3.0))?;

        let (written_before, period) = (self.written_bytes()?, self.bench.compaction_period());
        let (pids, device) = (&self.pids, Device::of(dir)?);
        let flushes = || device.as_ref().map_or(Ok(f64::NAN), |device| device.flushes().map(|count| count as f64));
        let (flushes_before, batches_before) = (flushes()?, self.batches()?);
        let write = || self.run(&self.tls_url, &format!("txn --no-fill {keys}"), seconds);
        let (writes, peak_mib) = with_compactions(address, pids, Compactions { period, writes: 1 }, write)?;

        let written = (self.written_bytes()? - written_before) / self.pids.len() as f64;
        Ok(Round {
            writes,
            reads,
            tls_list_ms: tls_lists.cpu_us / 1e3,
            plain_list_ms: plain_lists.cpu_us / 1e3,
            peak_mib,
            written_per_byte: written / (writes.requests * VALUE_BYTES as f64),
            flushes_per_batch: (flushes()? - flushes_before) / (self.batches()? - batches_before),
            errors: [writes, reads, tls_lists, plain_lists].iter().map(|sample| sample.errors).sum(),
        })
    }

    /// The number of syncs of all logs.
    fn batches(&self) -> Result<f64, Error> {
        let of_member = |address: &SocketAddr| {
            let (_, text) = request(*address, "GET", "/metrics", "", CALL_LIMIT)?;
            Ok(metric(&text, "etcd_disk_wal_fsync_duration_seconds_count"))
        };
        self.addresses.iter().map(of_member).sum()
    }

    /// Runs `ringbench v3`. There is no warm-up, because the processor time of the members includes all requests.
    fn run(&self, url: &str, arguments: &str, seconds: f64) -> Result<Sample, Error> {
        let cpu = || self.pids.iter().map(|pid| cpu_time(*pid)).sum::<Result<Duration, Error>>();
        let before = cpu()?;
        let report = self.bench.load.ringbench.report(false, |ringbench| {
            ringbench.arg("v3").args(arguments.split(' ')).args(["--target", url, "--warmup", "0s"]);
            ringbench.args(["--duration", &format!("{seconds}s"), "--value-size", &VALUE_BYTES.to_string()]);
            for (flag, file) in [("--cacert", "ca.crt"), ("--cert", "good.crt"), ("--key", "good.key")] {
                ringbench.arg(flag).arg(self.certificates.path(file));
            }
        })?;

        let requests = figure(&report["requests"])?;
        Ok(Sample {
            requests,
            per_second: figure(&report["requests_per_second"])?,
            cpu_us: cpu()?.saturating_sub(before).as_secs_f64() * 1e6 / requests,
            p999_ms: figure(&report["latency_us"]["p99.9"])? / 1e3,
            errors: figure(&report["errors"]["total"])?,
        })
    }

    /// The bytes that all members have written to the disk, or have changed in the page cache.
    fn written_bytes(&self) -> Result<f64, Error> {
        self.pids.iter().map(|pid| process_figure(*pid, "io", "write_bytes:")).sum()
    }
}
