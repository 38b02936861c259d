//! The output of `ringd -h`: the flags that most clusters need.

use std::fmt::Write as _;

use super::flags::find;

/// The name of a flag, the placeholder for its value, and its effect.
type Row = (&'static str, &'static str, &'static str);

const SECTIONS: &[(&str, &[Row])] = &[
    (
        "Member",
        &[
            ("name", "NAME", "name in the cluster"),
            ("data-dir", "DIR", "directory for the data [NAME.etcd]"),
            ("listen-client-urls", "URLS", "where clients are accepted"),
            ("advertise-client-urls", "URLS", "how clients reach this member"),
            ("listen-peer-urls", "URLS", "where other members are accepted"),
            ("enable-v2", "", "serve the v2 API [true, after etcd false]"),
        ],
    ),
    (
        "First start",
        &[
            ("initial-advertise-peer-urls", "URLS", "how other members reach this one"),
            ("initial-cluster", "NAME=URL,...", "all members [only this one]"),
            ("initial-cluster-state", "STATE", "new, existing or auto"),
            ("initial-cluster-token", "TEXT", "keeps clusters apart"),
        ],
    ),
    (
        "TLS (for connections between members: --peer-cert-file, and so on)",
        &[
            ("cert-file", "FILE", "certificate for client URLs"),
            ("key-file", "FILE", "its private key"),
            ("trusted-ca-file", "FILE", "authorities that sign certificates of clients"),
            ("client-cert-auth", "", "require these, and use their names as users"),
        ],
    ),
    (
        "Data",
        &[
            ("quota-backend-bytes", "SIZE", "limit for all keys and values [2GiB]"),
            ("auto-compaction-retention", "TIME", "keep old versions for this time, such as 1h [forever]"),
            ("ringd-memory", "SIZE", "memory that ringd may use"),
            ("ringd-history-retention", "TIME", "length of the key history"),
            ("ringd-archive-dir", "DIR", "directory for a continuous backup"),
        ],
    ),
    (
        "Replacing etcd",
        &[
            ("check-process", "PID", "check what a start in place of this etcd would do"),
            ("ringd-takeover", "WHEN", "all or manual: when the way back closes"),
        ],
    ),
    (
        "Other",
        &[
            ("listen-metrics-urls", "URLS", "further URLs for metrics and health checks"),
            ("log-level", "LEVEL", "debug, info, warn or error"),
            ("config-file", "FILE", "YAML file in place of flags and variables"),
            ("check-config", "", "check the settings, and start nothing"),
            ("version", "", "print the version"),
            ("help", "", "print all flags"),
        ],
    ),
];

const START: &str = "\
A distributed key-value store that serves the v2 and v3 APIs of etcd.

Usage: ringd [flags]              start a member
       ringd gateway start        forward TCP connections to members
       ringd grpc-proxy start     forward calls of the v3 API to members

ringd accepts all flags of etcd 3.4 to 3.7, and `ringd --help` lists them. A variable can replace
a flag: ETCD_DATA_DIR for --data-dir, RINGD_MEMORY for --ringd-memory. Defaults are in brackets.
";

pub(super) fn text() -> String {
    let mut text = START.to_owned();
    for (heading, rows) in SECTIONS {
        let _ = writeln!(text, "\n{heading}:");
        for (name, value, effect) in *rows {
            let default = find(name).expect("the summary lists only flags").default;
            let has_default = !value.is_empty() && !matches!(default, "" | "0") && !effect.ends_with(']');
            let default = if has_default { format!(" [{default}]") } else { String::new() };
            let _ = writeln!(text, "  --{:34}{effect}{default}", format!("{name} {value}"));
        }
    }
    text
}
