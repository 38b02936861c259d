//! Measures how many Kubernetes nodes ringd and etcd can serve, with one member and with three.
//!
//! `ringbench kubernetes` sends the requests of three kube-apiservers. Clients and members use mutual TLS. For each
//! number of nodes, new clusters of ringd and etcd are measured one after the other, until a server is too slow.
//!
//! The restart of a kube-apiserver, which lists all objects, is measured on a cluster of its own. Its share of all requests
//! would otherwise depend on the duration, and so would the p99.
//!
//! `cargo bench --profile dist --bench kubernetes` takes up to an hour, prints Markdown for `RESULTS.md` and draws `kubernetes.svg`.
//! `-- --nodes 1000,5000 --seconds 10 --members 1` is a short run. `-- --help` lists the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use clap::Parser;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::cluster::{Cluster, Program, process_figure};
use ringd_testkit::bench::plot::{self, Axis, Line, Plot};
use ringd_testkit::bench::servers::{KUBEADM_SNAPSHOTS, LARGE_QUOTA, Programs};
use ringd_testkit::bench::table::{Table, number};
use ringd_testkit::bench::{self, Error};
use ringd_testkit::build_program;
use serde_json::Value;

/// The duration of a measurement with a restart, which begins in its middle.
const RESTART_SECONDS: f64 = 20.0;
/// `--find` is exact to this fraction of the number of nodes: one tenth.
const PRECISION: u32 = 10;

#[derive(Clone, Debug, Parser)]
#[command(name = "kubernetes")]
struct Options {
    /// Numbers of nodes in ascending order
    #[arg(long, value_delimiter = ',', default_value = "1000,2000,5000,10000,20000,50000,100000,200000,500000")]
    nodes: Vec<u32>,
    /// Numbers of members
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    members: Vec<usize>,
    /// Number of pods on each node
    #[arg(long, default_value_t = 10)]
    pods_per_node: u32,
    /// Seconds per measurement
    #[arg(long, default_value_t = 60.0)]
    seconds: f64,
    /// Also find the largest number of nodes with a steady p99 below 100 ms, with a new cluster for each attempt
    #[arg(long)]
    find: bool,
    /// Seconds for which the p99 must be below 100 ms with --find
    #[arg(long, default_value_t = 60.0)]
    find_seconds: f64,
    /// File for the plot
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/kubernetes.svg"))]
    plot: PathBuf,
    /// Directory for the data of the servers [default: cargo's directory for temporary files]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Set by cargo
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    bench::run("kubernetes", options.bench, None, || measure(&options))
}

fn measure(options: &Options) -> Result<String, Error> {
    let found = Programs::find(None)?;
    let ringbench = build_program("ringbench");
    let parent = options.dir.clone().unwrap_or_else(|| PathBuf::from(env!("CARGO_TARGET_TMPDIR")));
    fs::create_dir_all(&parent)?;
    let flags = || [LARGE_QUOTA, KUBEADM_SNAPSHOTS].map(str::to_owned).to_vec();
    let ringd = Program { name: "ringd", path: found.ringd.path, flags: flags() };
    let etcd = found.etcd.map(|etcd| Program { name: "etcd", path: etcd.path, flags: flags() });
    let mut out = format!(
        "# Kubernetes nodes\n\n`ringbench kubernetes` simulates three kube-apiservers with {} pods on each node, for {} s per row. \
         All connections use mutual TLS. The load uses the same cores as the servers. Cores and memory are those of the first member.\n",
        options.pods_per_node, options.seconds
    );
    if etcd.is_none() {
        out.push_str("\netcd is not in PATH: only ringd is measured.\n");
    }
    let programs: Vec<Program> = [Some(ringd), etcd].into_iter().flatten().collect();
    let (mut titles, mut lines) = (Vec::new(), Vec::new());
    for &members in &options.members {
        let title = if members == 1 { "one member".to_owned() } else { format!("{members} members") };
        let bench = Bench { options, members, ringbench: &ringbench, parent: &parent };
        let (table, of_programs) = bench.compare(&programs)?;
        out.push_str(&format!("\n## With {title}\n\n{table}"));
        titles.push(format!("p99 with {title}, ms"));
        lines.push(of_programs);
    }
    let plots: Vec<Plot<'_>> =
        titles.iter().zip(lines).map(|(title, lines)| Plot { title, is_log: true, lines }).collect();
    fs::write(&options.plot, plot::svg(&Axis { title: "nodes", is_log: true }, &plots))?;
    out.push_str(&format!("\nPlot: {}.\n", options.plot.display()));
    Ok(out)
}

struct Bench<'a> {
    options: &'a Options,
    members: usize,
    ringbench: &'a Path,
    parent: &'a Path,
}

impl Bench<'_> {
    /// Measures all programs with more and more nodes. Returns a table, and a line for the p99 of each program.
    fn compare<'p>(&self, programs: &'p [Program]) -> Result<(String, Vec<Line<'p>>), Error> {
        let header = ["nodes", "server", "requests/s", "p50 ms", "p99 ms", "p99 of watch events ms", "errors", "cores"];
        let mut table = Table::new(&[&header[..], &["peak resident MiB", "longest delay in a restart ms"]].concat());
        let mut lines: Vec<Line<'p>> = programs
            .iter()
            .map(|program| Line { name: program.name, points: Vec::new(), failures: Vec::new() })
            .collect();
        // For each program, the largest supported number so far with its report, and the first unsupported one.
        let mut supported: Vec<Option<(u32, Value)>> = vec![None; programs.len()];
        let mut too_many = vec![None; programs.len()];
        for &nodes in &self.options.nodes {
            for (at, program) in programs.iter().enumerate() {
                if too_many[at].is_some() {
                    continue;
                }
                let Some(report) = self.attempt(program, nodes, self.options.seconds, false) else {
                    lines[at].failures.push((f64::from(nodes), "overloaded"));
                    too_many[at] = Some(nodes);
                    continue;
                };

                lines[at].points.push((f64::from(nodes), millis(&report["latency_us"]["p99"]).unwrap_or(f64::NAN)));
                table.row(self.row(program, nodes, "", &report));
                if report["is_supported"] == true {
                    supported[at] = Some((nodes, report));
                } else {
                    too_many[at] = Some(nodes);
                }
            }
        }

        for ((program, supported), too_many) in programs.iter().zip(supported).zip(too_many) {
            if let Some((supported, too_many)) = supported.zip(too_many).filter(|_| self.options.find) {
                let (nodes, report) = self.largest(program, supported, too_many);
                table.row(self.row(program, nodes, " (largest)", &report));
            }
        }
        Ok((table.markdown(), lines))
    }

    /// Bisects between a supported and an unsupported number of nodes.
    fn largest(&self, program: &Program, mut supported: (u32, Value), mut too_many: u32) -> (u32, Value) {
        while too_many - supported.0 > supported.0.div_ceil(PRECISION) {
            let nodes = supported.0.midpoint(too_many);
            match self.attempt(program, nodes, self.options.find_seconds, false) {
                Some(report) if report["is_supported"] == true => supported = (nodes, report),
                _ => too_many = nodes,
            }
        }
        supported
    }

    /// Measures a restart, and returns a row with its result and that of the steady load.
    fn row(&self, program: &Program, nodes: u32, remark: &str, steady: &Value) -> Vec<String> {
        let longest = |report: Value| {
            let [request, event] = ["latency_us", "watch_delay_us"].map(|times| millis(&report[times]["max"]));
            Some(request?.max(event?))
        };
        vec![
            format!("{nodes}{remark}"),
            program.name.to_owned(),
            number(steady["requests_per_second"].as_f64(), 0),
            number(millis(&steady["latency_us"]["p50"]), 1),
            number(millis(&steady["latency_us"]["p99"]), 1),
            number(millis(&steady["watch_delay_us"]["p99"]), 1),
            steady["errors"]["total"].to_string(),
            number(steady["server_cores"].as_f64(), 2),
            number(steady["peak_mib"].as_f64(), 0),
            number(self.attempt(program, nodes, RESTART_SECONDS, true).and_then(longest), 0),
        ]
    }

    /// Like [`Self::run`], but reports an error instead of returning it.
    fn attempt(&self, program: &Program, nodes: u32, seconds: f64, restarts: bool) -> Option<Value> {
        let report = self.run(program, nodes, seconds, restarts);
        report.inspect_err(|error| eprintln!("kubernetes: {} can't serve {nodes} nodes: {error}", program.name)).ok()
    }

    /// Starts a new cluster, and returns the report of ringbench with the additional field `peak_mib`.
    fn run(&self, program: &Program, nodes: u32, seconds: f64, restarts: bool) -> Result<Value, Error> {
        let dir = tempfile::Builder::new().prefix("kubernetes-").tempdir_in(self.parent)?;
        let certificates = CertificateFiles::new();
        let cluster = Cluster::launch_with(program, dir.path(), self.members, Some(&certificates))?;
        cluster.wait_until_healthy()?;

        let targets: Vec<String> = (0..self.members).filter_map(|number| cluster.tls_url(number)).collect();
        let pods_per_node = self.options.pods_per_node;
        let mut command = Command::new(self.ringbench);
        command.args([
            "kubernetes",
            "--json",
            "--ignore-quota",
            "--target",
            &targets.join(","),
            "--nodes",
            &nodes.to_string(),
        ]);
        command.args(["--pods-per-node", &pods_per_node.to_string(), "--duration", &format!("{seconds}s")]);
        // A compaction belongs to each measurement.
        command.args(["--compaction-interval", &format!("{}s", seconds / 2.0)]);
        command.args(["--server-pid", &cluster.pid(0)?.to_string()]).args(restarts.then_some("--restart-apiserver"));
        for (flag, file) in [("--cacert", "ca.crt"), ("--cert", "good.crt"), ("--key", "good.key")] {
            command.arg(flag).arg(certificates.path(file));
        }

        let output = command.stdin(Stdio::null()).stderr(Stdio::piped()).output()?;
        if !output.status.success() {
            return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()).into());
        }

        let mut report: Value = serde_json::from_slice(&output.stdout)?;
        // This includes mapped files, in which etcd has its values.
        report["peak_mib"] = (process_figure(cluster.pid(0)?, "status", "VmHWM:")? / 1024.0).into();
        let p99 = millis(&report["latency_us"]["p99"]);
        eprintln!(
            "kubernetes: {} x {}, {} nodes, p99 {} ms",
            self.members,
            program.name,
            report["nodes"],
            number(p99, 1)
        );
        Ok(report)
    }
}

fn millis(micros: &Value) -> Option<f64> {
    micros.as_f64().map(|micros| micros / 1000.0)
}
