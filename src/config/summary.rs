//! The output of `ringd -h`: the flags that most clusters need.

use std::fmt::Write as _;

use super::name::{FlagName, flag};

/// The name of a flag, the placeholder for its value, and its effect.
type Row = (FlagName, &'static str, &'static str);

const SECTIONS: &[(&str, &[Row])] = &[
    (
        "Member",
        &[
            (flag!("name"), "NAME", "name in the cluster"),
            (flag!("data-dir"), "DIR", "directory for the data [NAME.etcd]"),
            (flag!("listen-client-urls"), "URLS", "where clients are accepted"),
            (flag!("advertise-client-urls"), "URLS", "how clients reach this member"),
            (flag!("listen-peer-urls"), "URLS", "where other members are accepted"),
            (flag!("enable-v2"), "", "serve the v2 API [true, after etcd false]"),
        ],
    ),
    (
        "First start",
        &[
            (flag!("initial-advertise-peer-urls"), "URLS", "how other members reach this one"),
            (flag!("initial-cluster"), "NAME=URL,...", "all members [only this one]"),
            (flag!("initial-cluster-state"), "STATE", "new, existing or auto"),
            (flag!("initial-cluster-token"), "TEXT", "keeps clusters apart"),
        ],
    ),
    (
        "TLS (for connections between members: --peer-cert-file, and so on)",
        &[
            (flag!("cert-file"), "FILE", "certificate for client URLs"),
            (flag!("key-file"), "FILE", "its private key"),
            (flag!("trusted-ca-file"), "FILE", "authorities that sign certificates of clients"),
            (flag!("client-cert-auth"), "", "require these, and use their names as users"),
        ],
    ),
    (
        "Data",
        &[
            (flag!("quota-backend-bytes"), "SIZE", "limit for all keys and values [2GiB]"),
            (flag!("auto-compaction-retention"), "TIME", "keep old versions for this time, such as 1h [forever]"),
            (flag!("ringd-memory"), "SIZE", "memory that ringd may use"),
            (flag!("ringd-history-retention"), "TIME", "length of the key history"),
            (flag!("ringd-archive-dir"), "DIR", "directory for a continuous backup"),
        ],
    ),
    (
        "Replacing etcd",
        &[
            (flag!("check-process"), "PID", "check what a start in place of this etcd would do"),
            (flag!("ringd-takeover"), "WHEN", "all or manual: when the way back closes"),
        ],
    ),
    (
        "Other",
        &[
            (flag!("listen-metrics-urls"), "URLS", "further URLs for metrics and health checks"),
            (flag!("log-level"), "LEVEL", "debug, info, warn or error"),
            (flag!("config-file"), "FILE", "YAML file in place of flags and variables"),
            (flag!("check-config"), "", "check the settings, and start nothing"),
            (flag!("version"), "", "print the version"),
            (flag!("help"), "", "print all flags"),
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
            let default = name.default_value();
            let has_default = !value.is_empty() && !matches!(default, "" | "0") && !effect.ends_with(']');
            let default = if has_default { format!(" [{default}]") } else { String::new() };
            let _ = writeln!(text, "  --{:34}{effect}{default}", format!("{name} {value}"));
        }
    }
    text
}
