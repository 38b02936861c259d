//! Measures what one member costs apart from its peak rate: its memory at equal work, its processor time without clients, and its
//! reads after a restart.

use std::thread::sleep;
use std::time::Duration;

use ringd_messages::v3::Method;
use ringd_testkit::PATIENCE;
use ringd_testkit::bench::Error;
use ringd_testkit::bench::cluster::wait_until_idle;
use ringd_testkit::bench::servers::{Program, Server};
use ringd_testkit::bench::table::{Table, median, number, ratio, times};
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::kubernetes::Kubernetes;

use crate::Bench;
use crate::load::V3Work;
use crate::maintenance::{Compactions, save_all, with_compactions};
use crate::v3::work;

const READS: V3Work = V3Work { value_size: 4 << 10, ..work("get", 8, 16) };
/// A list of the 41 MB of [`READS`].
const LISTS: V3Work = V3Work { name: "list", clients: 1, streams: 1, ..READS };
/// Both servers get the same number of writes between two compactions, whatever their rates.
const EQUAL_WORK: Compactions = Compactions { period: Duration::from_millis(20), writes: 5000 };
const WRITES: u64 = 100_000;
const IDLE_TIME: Duration = Duration::from_secs(10);
/// `--quick` divides sizes and times by this number.
const QUICK_DIVISOR: u32 = 20;

/// Names and figures.
type Rows = Vec<(String, f64)>;
type Measurement = fn(&Case<'_>) -> Result<Rows, Error>;

/// The measurements of one program.
struct Case<'a> {
    bench: &'a Bench<'a>,
    program: Program,
    divisor: u32,
}

impl Bench<'_> {
    pub fn footprint(&self) -> Result<String, Error> {
        let measurements: [Measurement; 6] = [
            |case| case.empty(),
            |case| case.kubernetes(1500, 10),
            |case| case.kubernetes(5000, 30),
            |case| case.small_keys(),
            |case| case.writes(),
            |case| case.restart(),
        ];
        let divisor = if self.options.quick { QUICK_DIVISOR } else { 1 };

        let mut table = Table::new(&["measurement", "ringd", "etcd", "ratio"]);
        for measure in measurements {
            let programs = [&self.programs.ringd].into_iter().chain(&self.programs.etcd);
            let cases = programs.map(|program| Case { bench: self, program: program.as_in_production(), divisor });
            let sides: Vec<Rows> = cases.map(|case| measure(&case)).collect::<Result<_, _>>()?;
            for (at, (name, ringd)) in sides[0].iter().enumerate() {
                let (ringd, etcd) = (Some(*ringd), sides.get(1).map(|rows| rows[at].1));
                table.row(vec![name.clone(), number(ringd, 1), number(etcd, 1), times(ratio(ringd, etcd))]);
            }
        }
        Ok(format!(
            "\n## Memory, idle time and restarts\n\nOne member with kubeadm's flags, on all cores.\n\n{}",
            table.markdown()
        ))
    }
}

impl Case<'_> {
    fn with_server(&self, measure: impl FnOnce(&Server) -> Result<Rows, Error>) -> Result<Rows, Error> {
        let dir = tempfile::tempdir_in(&self.bench.dir)?;
        measure(&Server::start(&self.program, &dir.path().join("data"))?)
    }

    /// The processor time and the memory after the background work has ended.
    fn at_rest(&self, server: &Server, name: &str) -> Result<Rows, Error> {
        wait_until_idle(&[server.pid()])?;
        let (before, time) = (server.processor_time()?, IDLE_TIME / self.divisor);
        sleep(time);

        let share = server.processor_time()?.saturating_sub(before).div_duration_f64(time);
        Ok(vec![
            (format!("{name}: resident MiB"), server.resident_bytes()? / f64::from(1 << 20)),
            (format!("{name}: idle CPU ms/s"), share * 1e3),
        ])
    }

    fn empty(&self) -> Result<Rows, Error> {
        self.with_server(|server| {
            let mut rows = self.at_rest(server, "empty")?;
            if Kubernetes::is_installed() {
                let _apiserver = Kubernetes::start(&format!("http://{}", server.address), &[]);
                rows.extend(self.at_rest(server, "below a kube-apiserver")?);
            }
            Ok(rows)
        })
    }

    fn kubernetes(&self, nodes: u32, pods_per_node: u32) -> Result<Rows, Error> {
        let nodes = nodes / self.divisor;
        self.with_server(|server| {
            let arguments = format!(
                "kubernetes --target http://{} --nodes {nodes} --pods-per-node {pods_per_node} --warmup 1s --duration {}s \
                 --server-pid {}",
                server.address,
                self.bench.options.seconds,
                server.pid()
            );
            self.bench.load.ringbench.report(false, |ringbench| _ = ringbench.args(arguments.split(' ')))?;
            self.at_rest(server, &format!("{nodes} nodes with {} pods", nodes * pods_per_node))
        })
    }

    fn small_keys(&self) -> Result<Rows, Error> {
        let work = V3Work { keys: 1_000_000 / u64::from(self.divisor), ..work("get", 8, 64) };
        self.with_server(|server| {
            self.bench.load.run_v3(server, &work, true)?;
            self.at_rest(server, &format!("{} keys of {} B", work.keys, work.value_size))
        })
    }

    fn writes(&self) -> Result<Rows, Error> {
        let load = &self.bench.load;
        self.with_server(|server| {
            load.run_v3(server, &READS, true)?;
            let ((), peak_mib) = with_compactions(server.address, &[server.pid()], EQUAL_WORK, || {
                let mut count = 0.0;
                while count < (WRITES / u64::from(self.divisor)) as f64 {
                    count += load.run_v3(server, &V3Work { name: "txn", ..READS }, false)?.requests;
                }
                Ok(())
            })?;
            Ok(vec![(format!("a compaction after every {} writes: peak MiB", EQUAL_WORK.writes), peak_mib)])
        })
    }

    /// Measures two members in turns, one of which was restarted.
    fn restart(&self) -> Result<Rows, Error> {
        let (load, dir) = (&self.bench.load, tempfile::tempdir_in(&self.bench.dir)?);
        let start = |name| Server::start(&self.program, &dir.path().join(name));
        let (running, stopped) = (start("running")?, start("restarted")?);
        for server in [&running, &stopped] {
            load.run_v3(server, &READS, true)?;
            save_all(server.address)?;
        }
        stopped.stop()?;
        let restarted = start("restarted")?;

        let mut rows = self.at_rest(&restarted, "41 MB, restarted")?;
        for (work, name, micros) in [(READS, "CPU µs per read", 1.0), (LISTS, "CPU ms per list of 41 MB", 1e3)] {
            let mut samples = [Vec::new(), Vec::new()];
            for _ in 0..self.bench.options.rounds {
                for (server, samples) in [&running, &restarted].into_iter().zip(&mut samples) {
                    samples.push(load.run_v3(server, &work, false)?.cpu_us / micros);
                }
            }
            let names = [name.to_owned(), "… after a restart".to_owned()];
            rows.extend(names.into_iter().zip(samples.map(|samples| median(samples).unwrap_or(f64::NAN))));
        }
        rows.push(("snapshot save: CPU ms per MB".to_owned(), save_ms_per_mb(&running)?));
        Ok(rows)
    }
}

fn save_ms_per_mb(server: &Server) -> Result<f64, Error> {
    let (client, before) = (GrpcClient::open(&server.address.to_string())?, server.processor_time()?);
    let call = client.start(Method::Snapshot, &[], &(), true);
    if call.status().code != "OK" {
        return Err(call.status().to_string().into());
    }

    let bytes: usize =
        call.wait(PATIENCE, |_| true, |progress| progress.responses.iter().map(|message| message.len()).sum());
    Ok(server.processor_time()?.saturating_sub(before).as_secs_f64() * 1e9 / bytes as f64)
}
