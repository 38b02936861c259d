//! Measures the v3 API with different numbers of connections and streams. Compares ringd and etcd.

use ringd_testkit::bench::Error;
use ringd_testkit::bench::servers::Server;
use ringd_testkit::bench::table::{self, Goal, Table, median, ratio};

use crate::load::{self, Sample, V3Work};
use crate::{Bench, Pair, VALUE_SIZE};

pub const fn work(name: &'static str, clients: u64, streams: u64) -> V3Work {
    V3Work { name, clients, streams, writers: 1, keys: 10_000, value_size: VALUE_SIZE }
}

/// The measurements, with the goals for requests per second and for CPU time per request in relation to etcd.
const ROWS: [(V3Work, Goal, Goal); 11] = [
    (work("get", 64, 1), Goal::AtLeast(5.0), Goal::AtMost(0.12)),
    (work("get", 1, 64), Goal::AtLeast(10.0), Goal::None),
    (work("get", 8, 100), Goal::AtLeast(10.0), Goal::None),
    (V3Work { keys: 1000, value_size: 1024, ..work("list", 16, 1) }, Goal::AtLeast(3.0), Goal::None),
    (work("put", 64, 1), Goal::AtLeast(4.0), Goal::AtMost(0.15)),
    (work("put", 8, 100), Goal::AtLeast(6.0), Goal::None),
    (work("txn", 64, 1), Goal::AtLeast(4.0), Goal::None),
    (work("lease", 64, 16), Goal::None, Goal::None),
    (work("watch", 100, 1), Goal::None, Goal::None),
    (work("watch", 100, 100), Goal::None, Goal::None),
    (V3Work { writers: 128, ..work("prefixes", 100, 100) }, Goal::None, Goal::None),
];

/// The loads that are measured with and without authentication.
const GUARDED: [V3Work; 4] = [work("get", 64, 1), work("get", 8, 100), work("put", 64, 1), work("txn", 64, 1)];
/// The goal for the rate with authentication, as a share of the rate without it.
const GUARDED_SHARE: Goal = Goal::AtLeast(0.9);

impl Bench<'_> {
    /// The cost of tokens and permissions, compared with a server without authentication.
    pub fn v3_auth(&self) -> Result<String, Error> {
        const USER: &str = "app:secret";
        let open = Server::start(&self.programs.ringd, &self.dir.join("v3-open"))?;
        let guarded = Server::start(&self.programs.ringd, &self.dir.join("v3-guarded"))?;
        for server in [&open, &guarded] {
            self.load.run_v3(server, &GUARDED[0], true)?;
        }
        // All keys that begin with a slash: from "/" up to "0".
        let permission = r#"{"name":"app","perm":{"permType":"READWRITE","key":"Lw==","range_end":"MA=="}}"#;
        for (path, request) in [
            ("user/add", r#"{"name":"root","password":"root"}"#),
            ("user/grant", r#"{"user":"root","role":"root"}"#),
            ("user/add", r#"{"name":"app","password":"secret"}"#),
            ("role/add", r#"{"name":"app"}"#),
            ("role/grant", permission),
            ("user/grant", r#"{"user":"app","role":"app"}"#),
            ("enable", "{}"),
        ] {
            guarded.call(&format!("/v3/auth/{path}"), request)?;
        }
        let header = ["work", "connections × streams", "auth off /s", "auth on /s", "ratio", "goal"];
        let mut table = Table::new(&[&header[..], &["auth off CPU µs", "auth on CPU µs"]].concat());
        let mut errors = Vec::new();
        for work in &GUARDED {
            let mut samples: [Vec<Sample>; 2] = Default::default();
            for round in 0..self.options.rounds {
                // The order alternates.
                for at in [round % 2, 1 - round % 2] {
                    let (server, user) = [(&open, None), (&guarded, Some(USER))][at];
                    samples[at].push(self.load.run_v3_as(server, user, work, false)?);
                }
            }
            errors.extend(samples.iter().flatten().map(|sample| sample.errors));
            let of = |at: usize, figure: fn(&Sample) -> f64| median(samples[at].iter().map(figure).collect());
            let rates = [0, 1].map(|at| of(at, |sample| sample.requests_per_second));
            let share = ratio(rates[1], rates[0]);
            table.row(vec![
                work.name.to_owned(),
                format!("{} × {}", work.clients, work.streams),
                table::number(rates[0], 0),
                table::number(rates[1], 0),
                table::times(share),
                GUARDED_SHARE.verdict(share),
                table::number(of(0, |sample| sample.cpu_us), 1),
                table::number(of(1, |sample| sample.cpu_us), 1),
            ]);
        }
        Ok(format!(
            "\n## The v3 API with users\n\n{}\nThe user has one role, which permits a range of keys.\n{}",
            table.markdown(),
            load::error_note(&errors)
        ))
    }

    /// Requests per second and CPU time per request. For watches, both figures count events instead of requests.
    pub fn v3(&self) -> Result<String, Error> {
        let mut pairs: Vec<Pair> = ROWS.iter().map(|_| Pair::default()).collect();
        let mut stall = f64::NAN;
        for ((work, ..), pair) in ROWS.iter().zip(&mut pairs) {
            // New servers, because etcd's reads would be slower after the writes of earlier measurements.
            let both = self.start_both(&format!("v3-{}-{}-{}", work.name, work.clients, work.streams))?;
            for server in [Some(&both.0), both.1.as_ref()].into_iter().flatten() {
                self.load.run_v3(server, work, true)?;
            }
            for round in 0..self.options.rounds {
                self.measure_both(&both, round, pair, |server| self.load.run_v3(server, work, false))?;
            }
            stall = stall.max(both.0.longest_stall_ms()?);
        }
        let header = ["work", "connections × streams", "ringd /s", "etcd /s", "ratio", "goal"];
        let more = ["ringd CPU µs", "etcd CPU µs", "ratio", "goal", "ringd p50/p99 µs", "etcd p50/p99 µs"];
        let mut table = Table::new(&[header, more].concat());
        for ((work, rate_goal, cpu_goal), pair) in ROWS.iter().zip(&pairs) {
            let figures = |figure: fn(&Sample) -> f64| pair.figures(figure);
            let (rate, cpu) = (figures(|s| s.requests_per_second), figures(|s| s.cpu_us));
            let (p50, p99) = (figures(|s| s.p50_us), figures(|s| s.p99_us));
            let latency = |p50, p99| format!("{} / {}", table::number(p50, 0), table::number(p99, 0));
            table.row(vec![
                work.name.to_owned(),
                format!("{} × {}", work.clients, work.streams),
                table::number(rate.0, 0),
                table::number(rate.1, 0),
                table::times(ratio(rate.0, rate.1)),
                rate_goal.verdict(ratio(rate.0, rate.1)),
                table::number(cpu.0, 1),
                table::number(cpu.1, 1),
                table::times(ratio(cpu.0, cpu.1)),
                cpu_goal.verdict(ratio(cpu.0, cpu.1)),
                latency(p50.0, p99.0),
                latency(p50.1, p99.1),
            ]);
        }
        let errors = crate::pairs_errors(&pairs);
        Ok(format!(
            "\n## The v3 API\n\n{}\nThe longest stall of ringd's main loop, including starts: {stall:.1} ms (goal: 5).\n{}",
            table.markdown(),
            load::error_note(&errors)
        ))
    }
}
