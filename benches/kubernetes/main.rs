//! Measures how many Kubernetes nodes ringd and etcd can serve, with one member and with three.
//!
//! `ringbench kubernetes` sends the requests of three kube-apiservers. Clients and members use mutual TLS. For each
//! number of nodes, new clusters of ringd and etcd are measured one after the other, until a server is too slow.
//!
//! `cargo bench --bench kubernetes` takes up to an hour, prints Markdown for `RESULTS.md` and draws `kubernetes.svg`.
//! `-- --nodes 1000,5000 --seconds 10 --members 1` is a short run. `-- --help` lists the options.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use clap::Parser;
use ringd_testkit::authority::CertificateFiles;
use ringd_testkit::bench::cluster::{Cluster, Program};
use ringd_testkit::bench::plot::{self, Axis, Line, Plot};
use ringd_testkit::bench::servers::{LARGE_QUOTA, Programs};
use ringd_testkit::bench::table::{Table, number};
use ringd_testkit::bench::{self, Error};
use ringd_testkit::build_program;
use serde_json::Value;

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
    /// Also find the largest number of nodes with a p99 below 100 ms
    #[arg(long)]
    find: bool,
    /// Seconds for which the p99 must be below 100 ms with --find
    #[arg(long, default_value_t = 300.0)]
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
    let ringd = Program { name: "ringd", path: found.ringd.path, flags: vec![LARGE_QUOTA.to_owned()] };
    let etcd = found.etcd.map(|etcd| Program { name: "etcd", path: etcd.path, flags: vec![LARGE_QUOTA.to_owned()] });
    let mut out = format!(
        "# Kubernetes nodes\n\n`ringbench kubernetes` simulates three kube-apiservers with {} pods on each node, for {} s per row. \
         All connections use mutual TLS. The load uses the same cores as the servers.\n",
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
        let header = ["nodes", "server", "requests/s", "p50 ms", "p99 ms", "p99.9 ms", "longest watch delay ms"];
        let mut table = Table::new(&[&header[..], &["errors", "cores of the first member"]].concat());
        let mut lines: Vec<Line<'p>> = programs
            .iter()
            .map(|program| Line { name: program.name, points: Vec::new(), failures: Vec::new() })
            .collect();
        let mut too_slow = vec![false; programs.len()];
        // `--find` starts at the largest supported number, which saves attempts.
        let mut supported = vec![self.options.nodes[0]; programs.len()];
        for &nodes in &self.options.nodes {
            for (at, program) in programs.iter().enumerate().filter(|(at, _)| !too_slow[*at]).collect::<Vec<_>>() {
                let report = match self.run(program, nodes, false) {
                    Ok(report) => report,
                    Err(error) => {
                        eprintln!("kubernetes: {} can't serve {nodes} nodes: {error}", program.name);
                        lines[at].failures.push((f64::from(nodes), "overloaded"));
                        too_slow[at] = true;
                        continue;
                    }
                };
                too_slow[at] = report["is_supported"] != true;
                if !too_slow[at] {
                    supported[at] = nodes;
                }
                lines[at].points.push((f64::from(nodes), millis(&report["latency_us"]["p99"]).unwrap_or(f64::NAN)));
                table.row(row(nodes.to_string(), program.name, &report));
            }
        }
        if self.options.find {
            for (program, first) in programs.iter().zip(supported) {
                let report = self.run(program, first, true)?;
                table.row(row(format!("{} (largest)", report["nodes"]), program.name, &report));
            }
        }
        Ok((table.markdown(), lines))
    }

    /// Starts a new cluster, and returns the report of ringbench.
    fn run(&self, program: &Program, nodes: u32, finds: bool) -> Result<Value, Error> {
        let dir = tempfile::Builder::new().prefix("kubernetes-").tempdir_in(self.parent)?;
        let certificates = CertificateFiles::new();
        let cluster = Cluster::launch_with(program, dir.path(), self.members, Some(&certificates))?;
        cluster.wait_until_healthy()?;

        let targets: Vec<String> = (0..self.members).filter_map(|number| cluster.tls_url(number)).collect();
        let Options { pods_per_node, seconds, find_seconds, .. } = self.options;
        let seconds = if finds { find_seconds } else { seconds };
        let mut command = Command::new(self.ringbench);
        command.args(["kubernetes", "--json", "--target", &targets.join(","), "--nodes", &nodes.to_string()]);
        command.args(["--pods-per-node", &pods_per_node.to_string(), "--duration", &format!("{seconds}s")]);
        // A compaction and the start of a kube-apiserver belong to each measurement.
        command.args(["--compaction-interval", &format!("{}s", seconds / 2.0), "--restart-apiserver"]);
        command.args(["--server-pid", &cluster.pid(0)?.to_string()]).args(finds.then_some("--find"));
        for (flag, file) in [("--cacert", "ca.crt"), ("--cert", "good.crt"), ("--key", "good.key")] {
            command.arg(flag).arg(certificates.path(file));
        }

        let output = command.stdin(Stdio::null()).stderr(Stdio::piped()).output()?;
        if !output.status.success() {
            return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim()).into());
        }
        // The attempts of `--find`.
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        let report: Value = serde_json::from_slice(&output.stdout)?;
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

fn row(nodes: String, name: &str, report: &Value) -> Vec<String> {
    let latency = |quantile: &str| number(millis(&report["latency_us"][quantile]), 1);
    vec![
        nodes,
        name.to_owned(),
        number(report["requests_per_second"].as_f64(), 0),
        latency("p50"),
        latency("p99"),
        latency("p99.9"),
        number(millis(&report["watch_delay_us"]["max"]), 0),
        report["errors"]["total"].to_string(),
        number(report["server_cores"].as_f64(), 2),
    ]
}
