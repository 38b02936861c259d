//! Measures a load like that of a production cluster: mutual TLS, several calls on each connection, long values, compactions,
//! kubeadm's flags, and members that were restarted. Compares ringd with an earlier build, with etcd and with the
//! [minimal server](crate::minimal).

use std::path::Path;
use std::time::{Duration, Instant};

use ringd_testkit::LoopDisk;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::Error;
use ringd_testkit::bench::cluster::{Cluster, MEMBERS, Program, wait_until_idle};
use ringd_testkit::bench::servers::{self, Server};

use crate::maintenance::{Compactions, revision, with_compactions};
use crate::target::{CONNECTIONS, KEYS, STREAMS, Sample, Target, VALUE_BYTES, keys};
use crate::turns::{Comparison, Turn};
use crate::{Bench, MINIMAL_SERVER, minimal};

/// The arguments of `ringbench` for a list of 10 MB.
const LISTED_KEYS: &str = "--prefix /listed --key-space 2500";
/// The time between two frequent compactions.
const COMPACTION_PERIOD: Duration = Duration::from_secs(1);
/// A load at a fixed rate is slower, and so lasts this many times as long as one at the highest rate.
const PACED_FACTOR: f64 = 3.0;
/// The only compaction at a fixed rate follows after this share of the time.
const PACED_COMPACTION_SHARE: f64 = 2.0 / 3.0;
/// The number of updates without a compaction, after which the memory is measured.
const UPDATES: u64 = 100_000;
const UPDATES_QUICK: u64 = 5000;
/// The time in which a member may save these updates, and return their memory to the system.
const RELEASE_TIME: Duration = Duration::from_secs(10);
/// The size of a loop device.
const IMAGE_BYTES: u64 = 16 << 30;

/// A new cluster that has restarted with its keys.
struct Filled<'a> {
    target: Target<'a>,
    cluster: Cluster,
    dir: tempfile::TempDir,
}

impl Bench<'_> {
    /// The highest rate of writes, with frequent compactions.
    pub fn production_writes(&self) -> Result<String, Error> {
        let seconds = self.options.write_seconds;
        let measure = |filled: &mut Filled<'_>| filled.measure_writes("", seconds, COMPACTION_PERIOD);

        let mut comparison = self.production_comparison();
        for members in [1, MEMBERS] {
            self.compare(&mut comparison, &members.to_string(), (members, &self.dir), &[keys()], measure)?;
        }
        let mut skipped = String::new();
        for name in self.options.file_systems.iter().filter(|name| *name != "none") {
            let subject = format!("1, {name} on a loop device");
            match self.loop_disk(name)? {
                Some(disk) => self.compare(&mut comparison, &subject, (1, &disk.mount), &[keys()], measure)?,
                None => skipped.push_str(&format!("\n{name} was skipped, because it needs root and mkfs.{name}.\n")),
            }
        }

        let method = format!(
            "Transactions for {seconds} s, with a compaction every {COMPACTION_PERIOD:?}. CPU time is the sum of all members, and \
             memory is that of the largest one. Bytes and flushes are those that the device has completed, also for other \
             processes: they only count if nothing was written before the load."
        );
        Ok(section("Production writes", &method, &comparison) + &skipped)
    }

    /// Equal work for all servers, with rare compactions as in Kubernetes.
    pub fn production_paced(&self) -> Result<String, Error> {
        let (rate, seconds) = (self.options.rate, self.options.write_seconds * PACED_FACTOR);
        let period = Duration::from_secs_f64(seconds * PACED_COMPACTION_SHARE);
        let measure = |filled: &mut Filled<'_>| filled.measure_writes(&format!("--rate {rate}"), seconds, period);

        let mut comparison = self.production_comparison();
        self.compare(&mut comparison, "1", (1, &self.dir), &[keys()], measure)?;
        let method = format!(
            "{rate} transactions per second for {seconds} s, with one compaction after {period:.0?}. Latencies count from the \
             planned times. If a server has fewer writes, lower --rate."
        );
        Ok(section("Production writes at a fixed rate", &method, &comparison))
    }

    /// The memory before and after many updates, and the restart of a busy member.
    pub fn production_memory(&self) -> Result<String, Error> {
        let (updates, pause) =
            if self.options.quick { (UPDATES_QUICK, Duration::ZERO) } else { (UPDATES, RELEASE_TIME) };
        let measure = |filled: &mut Filled<'_>| {
            let idle_mib = filled.target.resident_mib_at_rest()?;
            let errors = filled.update(updates)?;
            std::thread::sleep(pause);
            let updated_mib = filled.target.resident_mib_at_rest()?;
            let (writes, restart) = filled.restart_after_writes(self.options.seconds)?;

            let figures = vec![
                ("idle memory, MiB", 1, idle_mib),
                ("… after the updates", 1, updated_mib),
                ("restart after a kill under load, s", 2, restart.as_secs_f64()),
            ];
            Ok(Turn { figures, errors: errors + writes.errors })
        };

        let mut comparison = self.production_comparison();
        self.compare(&mut comparison, "1", (1, &self.dir), &[keys()], measure)?;
        let method = format!(
            "Resident memory when the background work has ended, before and after {updates} updates without a compaction. The \
             member is then killed at the end of {} s of writes with a compaction every {COMPACTION_PERIOD:?}.",
            self.options.seconds
        );
        Ok(section("Production memory and restarts", &method, &comparison))
    }

    pub fn production_reads(&self) -> Result<String, Error> {
        let seconds = self.options.seconds;
        let measure = |Filled { target, .. }: &mut Filled<'_>| {
            wait_until_idle(&target.pids)?;
            let reads = target.run(&target.tls_url, &format!("get --no-fill {}", keys()), seconds)?;
            let list = |url: &str| {
                target.run(url, &format!("list --no-fill --clients 1 {LISTED_KEYS}"), seconds.clamp(1.0, 3.0))
            };
            let (tls, plain) = (list(&target.tls_url)?, list(&format!("http://{}", target.addresses[0]))?);

            let figures = vec![
                ("reads/s", 0, reads.per_second),
                ("CPU µs per read", 1, reads.cpu_us),
                ("p99.9 of reads, ms", 1, reads.p999_ms),
                ("CPU ms per list of 10 MB", 1, tls.cpu_us / 1e3),
                ("… without TLS", 1, plain.cpu_us / 1e3),
            ];
            Ok(Turn { figures, errors: reads.errors + tls.errors + plain.errors })
        };

        let (mut comparison, key_sets) = (self.production_comparison(), [keys(), LISTED_KEYS.to_owned()]);
        for members in [1, MEMBERS] {
            self.compare(&mut comparison, &members.to_string(), (members, &self.dir), &key_sets, measure)?;
        }
        Ok(section("Production reads", "CPU time is the sum of all members.", &comparison))
    }

    /// One member beside the minimal server, which sends its responses.
    pub fn production_floor(&self) -> Result<String, Error> {
        let title = "Production load beside a bare loop";
        if cfg!(debug_assertions) {
            return Ok(format!(
                "\n## {title}\n\nskipped: the bare loop is part of this program, which isn't optimized\n"
            ));
        }

        let (certificates, program) = (CertificateFiles::new(), self.programs.ringd.as_in_production());
        let start = || self.filled(("ringd", &program), (1, &self.dir), &[keys()], &certificates);
        let [read, write] = start()?.target.responses()?;

        let (seconds, mut comparison) =
            (self.options.seconds, Comparison::new("members", &["ringd", "bare loop"], self.options.rounds));
        let run =
            |target: &Target<'_>, work| target.run(&target.tls_url, &format!("{work} --no-fill {}", keys()), seconds);
        comparison.add("1", |server| {
            let [reads, writes] = if server == 0 {
                let filled = start()?;
                wait_until_idle(&filled.target.pids)?;
                [run(&filled.target, "get")?, filled.update_with_compactions(seconds)?]
            } else {
                let bare =
                    |work, response| self.with_bare_loop(work, response, &certificates, |target| run(target, work));
                [bare("get", &read)?, bare("txn", &write)?]
            };
            let figures = vec![
                ("writes/s", 0, writes.per_second),
                ("CPU µs per write", 1, writes.cpu_us),
                ("reads/s", 0, reads.per_second),
                ("CPU µs per read", 1, reads.cpu_us),
            ];
            Ok(Turn { figures, errors: reads.errors + writes.errors })
        })?;
        Ok(section(title, "The bare loop only does TLS, and one durable write per batch.", &comparison))
    }

    /// ringd, and the earlier build and etcd if there are any.
    fn production_programs(&self) -> impl Iterator<Item = (&'static str, servers::Program)> {
        let servers::Programs { ringd, earlier, etcd, .. } = &self.programs;
        let all = [("ringd", Some(ringd)), ("earlier", earlier.as_ref()), ("etcd", etcd.as_ref())];
        all.into_iter().filter_map(|(name, program)| Some((name, program?.as_in_production())))
    }

    fn production_comparison(&self) -> Comparison {
        let names: Vec<&str> = self.production_programs().map(|(name, _)| name).collect();
        Comparison::new("members", &names, self.options.rounds)
    }

    /// Measures a new cluster of each program in each round. `place` has the number of members, and the parent of their data.
    fn compare(
        &self,
        comparison: &mut Comparison,
        subject: &str,
        place: (usize, &Path),
        key_sets: &[String],
        measure: impl Fn(&mut Filled<'_>) -> Result<Turn, Error>,
    ) -> Result<(), Error> {
        let (certificates, programs) = (CertificateFiles::new(), self.production_programs().collect::<Vec<_>>());
        comparison.add(subject, |server| {
            let (name, program) = &programs[server];
            measure(&mut self.filled((name, program), place, key_sets, &certificates)?)
        })
    }

    fn filled<'a>(
        &'a self,
        (name, program): (&'static str, &servers::Program),
        (members, parent): (usize, &Path),
        key_sets: &[String],
        certificates: &'a CertificateFiles,
    ) -> Result<Filled<'a>, Error> {
        let program = Program { name, path: program.path.clone(), flags: program.flags.clone() };
        let (dir, ringbench) = (tempfile::tempdir_in(parent)?, &self.load.ringbench);
        let mut cluster = Cluster::launch_with(&program, dir.path(), members, Some(certificates))?;
        Target::of_cluster(ringbench, &cluster, members, certificates)?.fill(key_sets)?;

        (0..members).for_each(|number| cluster.kill(number));
        (0..members).try_for_each(|number| cluster.launch(number))?;
        Ok(Filled { target: Target::of_cluster(ringbench, &cluster, members, certificates)?, cluster, dir })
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

    /// Measures the minimal server with a result of [`Target::responses`].
    fn with_bare_loop(
        &self,
        work: &str,
        response: &[u8],
        certificates: &CertificateFiles,
        measure: impl FnOnce(&Target<'_>) -> Result<Sample, Error>,
    ) -> Result<Sample, Error> {
        let parent = tempfile::tempdir_in(&self.dir)?;
        let dir = parent.path().join(work);
        minimal::prepare(&dir, b"HTTP/1.1 204 No Content\r\n\r\n", response, work == "txn")?;
        minimal::add_certificates(&dir, certificates)?;
        let server = Server::start_self(None, MINIMAL_SERVER, dir.display())?;

        let (ringbench, tls_url) = (&self.load.ringbench, format!("https://{}", server.address));
        measure(&Target { ringbench, certificates, pids: vec![server.pid()], addresses: Vec::new(), tls_url })
    }
}

impl Filled<'_> {
    fn measure_writes(&self, flags: &str, seconds: f64, period: Duration) -> Result<Turn, Error> {
        self.target.measure_writes(self.dir.path(), flags, seconds, period)
    }

    /// Makes `count` updates. Returns the number of errors.
    fn update(&self, count: u64) -> Result<f64, Error> {
        const SECONDS: u64 = 2;
        let address = self.target.addresses[0];
        let (end, mut errors) = (revision(address)? + count, 0.0);
        // `ringbench` runs for a time, so its rate keeps it from making more updates.
        while let rest @ 1.. = end.saturating_sub(revision(address)?) {
            errors += self.target.update(&format!("--rate {}", rest.div_ceil(SECONDS)), SECONDS as f64)?.errors;
        }
        Ok(errors)
    }

    fn update_with_compactions(&self, seconds: f64) -> Result<Sample, Error> {
        let (Self { target, .. }, compactions) = (self, Compactions { period: COMPACTION_PERIOD, writes: 1 });
        Ok(with_compactions(target.addresses[0], &target.pids, compactions, || target.update("", seconds))?.0)
    }

    /// Kills the only member at the end of its writes. Also returns the time from its start until it is healthy.
    fn restart_after_writes(&mut self, seconds: f64) -> Result<(Sample, Duration), Error> {
        let writes = self.update_with_compactions(seconds)?;
        self.cluster.kill(0);

        let start = Instant::now();
        self.cluster.launch(0)?;
        self.cluster.wait_until_healthy()?;
        Ok((writes, start.elapsed()))
    }
}

fn section(title: &str, method: &str, comparison: &Comparison) -> String {
    format!(
        "\n## {title}\n\nMutual TLS, {CONNECTIONS} connections × {STREAMS} calls to the leader, {KEYS} keys with values of \
         {VALUE_BYTES} B, kubeadm's --snapshot-count, and a new cluster in each turn, which restarts after its keys are written. \
         The members and the load share all cores. {method}\n\n{}",
        comparison.markdown()
    )
}
