//! Checks flags, variables and errors. Unless they are about settings or checks that etcd 3.4 doesn't have, the expected
//! results are those of etcd 3.4.23.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use super::flags::{FLAGS, FlagGroup, FlagKind, FlagStatus};
use super::joining::{Fallback, ProxyMode};
use super::server::Config;
use super::url::ListenAddress;
use super::v3::AutoCompaction;
use super::*;

fn parse(args: &[&str], variables: &[(&str, &str)]) -> Result<Config, ConfigError> {
    Config::parse(
        args.iter().map(OsString::from),
        variables.iter().map(|(name, value)| (OsString::from(name), OsString::from(value))),
        |path| Err(format!("open {}: no such file or directory", path.display())),
    )
}

fn valid(args: &[&str]) -> Config {
    parse(args, &[]).unwrap_or_else(|error| panic!("{args:?}: {error}"))
}

/// The exit code and the first line of the error.
fn invalid(args: &[&str]) -> (u8, String) {
    invalid_with(args, &[])
}

fn invalid_with(args: &[&str], variables: &[(&str, &str)]) -> (u8, String) {
    let error = parse(args, variables).expect_err("the settings are invalid");
    assert!(error.to_string().ends_with('\n'));
    (error.exit_code(), error.to_string().lines().next().unwrap_or_default().to_owned())
}

fn verifying(text: &str) -> (u8, String) {
    (1, format!("error verifying flags, {text}. See 'ringd --help'."))
}

#[test]
fn flags_have_valid_defaults_and_descriptions() {
    for (at, flag) in FLAGS.iter().enumerate() {
        assert!(FLAGS[..at].iter().all(|other| other.name != flag.name), "{} exists twice", flag.name);
        assert_eq!(go_flags::check(flag.kind, flag.default), Ok(()), "default of {}", flag.name);
        assert_eq!(flag.name.starts_with("ringd-"), flag.group == FlagGroup::Ringd, "{}", flag.name);
        let description = flag.description();
        assert!(
            description.starts_with(|first: char| first.is_uppercase()) && description.ends_with('.'),
            "{}",
            flag.name
        );
        if let (FlagKind::Choice(values), FlagStatus::Effective | FlagStatus::NoEffect(_)) = (flag.kind, flag.status) {
            assert!(values.iter().all(|value| description.contains(value)), "{} doesn't list its values", flag.name);
        }
    }
    assert_eq!(flags::find("listen-client-urls").unwrap().variable().unwrap(), "ETCD_LISTEN_CLIENT_URLS");
    assert_eq!(flags::find("ringd-connections-max").unwrap().variable().unwrap(), "RINGD_CONNECTIONS_MAX");
    assert_eq!(flags::find("version").unwrap().variable(), None);
    go_flags::command().debug_assert();
}

fn tcp(address: &str) -> ListenAddress {
    ListenAddress::Tcp(address.parse().unwrap())
}

#[test]
fn defaults_are_those_of_etcd() {
    let config = valid(&[]);
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
    assert_eq!(config.wal_dir, None);
    assert_eq!(config.listen_client_addresses, [tcp("127.0.0.1:2379")]);
    assert_eq!(config.listen_peer_addresses, [tcp("127.0.0.1:2380")]);
    assert_eq!(url::join(&config.advertise_client_urls), "http://localhost:2379");
    assert_eq!(config.initial_cluster_text(), "default=http://localhost:2380");
    assert_eq!(config.initial_cluster_state, ClusterState::New);
    assert_eq!(config.initial_cluster_token, "etcd-cluster");
    assert_eq!((config.heartbeat_interval.as_millis(), config.election_timeout.as_millis()), (100, 1000));
    assert_eq!(config.max_snapshots, Some(2));
    assert_eq!(config.limits, Limits::default());
    let ceilings =
        Ceilings { quota: 2 << 30, writes_pending: 64 << 20, log: 16 << 20, bodies: 256 << 20, answers: 256 << 20 };
    assert_eq!(config.ceilings, ceilings);
    assert_eq!((config.cors.clone(), config.log.level), (Cors::Any, LogLevel::Info));
    assert_eq!(config.check_bootstrap(), Ok(()));
}

#[test]
fn accepts_all_forms_of_flags() {
    for args in [&["-name", "x"][..], &["--name", "x"], &["-name=x"], &["--name=x"], &["--name=y", "--name", "x"]] {
        let config = valid(args);
        assert_eq!((config.name.as_str(), config.data_dir), ("x", PathBuf::from("x.etcd")));
        assert_eq!(config.initial_cluster.keys().collect::<Vec<_>>(), ["x"]);
    }
    assert_eq!(valid(&["--name", "-x"]).name, "-x");
    assert_eq!(valid(&["--debug"]).log.level, LogLevel::Debug);
    assert_eq!(valid(&["--debug=F"]).log.level, LogLevel::Info);
    assert_eq!(valid(&["--election-timeout", "0x1F4"]).election_timeout.as_millis(), 500);
    assert_eq!(valid(&["--election-timeout=01750"]).election_timeout.as_millis(), 1000);
    assert_eq!(valid(&["--max-snapshots=0"]).max_snapshots, None);
    assert_eq!(valid(&["--data-dir", ""]).data_dir, PathBuf::from("default.etcd"));
    assert_eq!(valid(&["--wal-dir", "/w"]).wal_dir, Some(PathBuf::from("/w")));
    let urls = "http://127.0.0.1:3, http://[::1]:4,http://localhost:3";
    let config = valid(&["--listen-client-urls", urls, "--advertise-client-urls", "https://h:1"]);
    assert_eq!(config.listen_client_addresses, [tcp("127.0.0.1:3"), tcp("[::1]:4")], "localhost:3 is 127.0.0.1:3");
    assert_eq!(url::join(&config.advertise_client_urls), "https://h:1");
    let config = valid(&["--listen-peer-urls", "unix://m0:7"]);
    assert_eq!(config.listen_peer_addresses, [ListenAddress::Unix(PathBuf::from("m0:7"))]);
}

#[test]
fn invalid_flags_exit_with_2() {
    for (args, text) in [
        (&["--nope"][..], "flag provided but not defined: -nope"),
        (&["--nope=1"], "flag provided but not defined: -nope"),
        (&["-name"], "flag needs an argument: -name"),
        (&["---name", "x"], "bad flag syntax: ---name"),
        (&["--heartbeat-interval", "abc"], "invalid value \"abc\" for flag -heartbeat-interval: parse error"),
        (&["--heartbeat-interval=-1"], "invalid value \"-1\" for flag -heartbeat-interval: parse error"),
        (
            &["--heartbeat-interval=99999999999999999999"],
            "invalid value \"99999999999999999999\" for flag -heartbeat-interval: value out of range",
        ),
        (&["--enable-v2=maybe"], "invalid boolean value \"maybe\" for -enable-v2: parse error"),
        (&["--initial-cluster-state=foo"], "invalid value \"foo\" for flag -initial-cluster-state: invalid value"),
        (
            &["--listen-client-urls=127.0.0.1:1"],
            "invalid value \"127.0.0.1:1\" for flag -listen-client-urls: parse \"127.0.0.1:1\": first path segment in \
             URL cannot contain colon",
        ),
        (
            &["--listen-client-urls=http://127.0.0.1"],
            "invalid value \"http://127.0.0.1\" for flag -listen-client-urls: URL address does not have the form \
             \"host:port\": http://127.0.0.1",
        ),
        (
            &["--listen-client-urls=ftp://127.0.0.1:1"],
            "invalid value \"ftp://127.0.0.1:1\" for flag -listen-client-urls: URL scheme must be http, https, unix, \
             or unixs: ftp://127.0.0.1:1",
        ),
        (
            &["--advertise-client-urls=http://foo.bar:1/path"],
            "invalid value \"http://foo.bar:1/path\" for flag -advertise-client-urls: URL must not contain a path: \
             http://foo.bar:1/path",
        ),
        (
            &["--listen-client-urls=http://127.0.0.1:abc"],
            "invalid value \"http://127.0.0.1:abc\" for flag -listen-client-urls: parse \"http://127.0.0.1:abc\": \
             invalid port \":abc\" after host",
        ),
        (
            &["--advertise-client-urls=http://127.0.0.1:2379,"],
            "invalid value \"http://127.0.0.1:2379,\" for flag -advertise-client-urls: URL scheme must be http, https, \
             unix, or unixs: ",
        ),
        (&["--cors="], "invalid value \"\" for flag -cors: URL scheme must be http, https, unix, or unixs: "),
        (&["--cors=foo"], "invalid value \"foo\" for flag -cors: URL scheme must be http, https, unix, or unixs: foo"),
    ] {
        assert_eq!(invalid(args), (2, text.to_owned()), "{args:?}");
    }
    assert!(parse(&["--nope"], &[]).unwrap_err().to_string().contains("\nUsage:\n"));
}

#[test]
fn contradictory_settings_exit_with_1() {
    for (args, text) in [
        (&["--name=x", "extra"][..], "'extra' is not a valid flag"),
        (&["--enable-v2", "true"], "'true' is not a valid flag"),
        (&["--", "--name"], "'--name' is not a valid flag"),
        (&["-"], "'-' is not a valid flag"),
        (
            &["--election-timeout", "400"],
            "--election-timeout[400ms] should be at least as 5 times as --heartbeat-interval[100ms]",
        ),
        (
            &["--election-timeout", "60000"],
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        (&["--election-timeout", "0"], "--election-timeout must be >0 (set to 0ms)"),
        (&["--heartbeat-interval", "0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (
            &["--listen-client-urls", "http://127.0.0.1:1"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (&["--listen-peer-urls", "http://foo.bar:1"], "expected IP in URL for binding (http://foo.bar:1)"),
        (&["--listen-peer-urls", "http://127.0.0.1:99999"], "listen tcp: address 99999: invalid port"),
        (
            &["--initial-advertise-peer-urls", "http://:1"],
            "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty host (http://:1))",
        ),
        (
            &["--listen-peer-urls", "https://127.0.0.1:1"],
            "cannot listen on TLS for https://127.0.0.1:1: KeyFile and CertFile are not presented",
        ),
        (
            &["--listen-peer-urls", "unixs://localhost:1"],
            "cannot listen on TLS for unixs://localhost:1: KeyFile and CertFile are not presented",
        ),
        (&["--cert-file", "c"], "KeyFile and CertFile must both be present[key: , cert: c]"),
        (&["--cipher-suites", "TLS_NONE"], "unexpected TLS cipher suite \"TLS_NONE\""),
        (
            &["--peer-cert-allowed-cn", "a", "--peer-cert-allowed-hostname", "b"],
            "AllowedCN and AllowedHostname are mutually exclusive (cn=\"a\", hostname=\"b\")",
        ),
        (&["--name", ""], "--name must not be empty"),
        (&["--ringd-request-header-max", "10"], "--ringd-request-header-max must be at least 1024 (set to 10)"),
    ] {
        assert_eq!(invalid(args), verifying(text), "{args:?}");
    }
    let text = parse(&["--listen-client-urls", "http://127.0.0.1:1"], &[]).unwrap_err().to_string();
    assert!(
        text.ends_with("this ringd process must advertise accessible url(s) to each connected client.\n"),
        "{text}"
    );
    assert_eq!(
        invalid(&["--initial-cluster", "default"]),
        (1, "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ".to_owned())
    );
}

#[test]
fn a_setting_can_be_a_flag_or_a_variable_but_not_both() {
    let config = parse(
        &["--heartbeat-interval", "50"],
        &[("ETCD_NAME", "y"), ("RINGD_CONNECTIONS_MAX", "7"), ("ETCD_ENABLE_V2", "true"), ("PATH", "/bin")],
    )
    .unwrap();
    assert_eq!((config.name.as_str(), config.connections_max), ("y", 7));
    assert!(
        config.notices.contains(&StartupNotice::Info("recognized and used environment variable ETCD_NAME=y".into()))
    );
    assert_eq!(
        invalid_with(&["--name", "x"], &[("ETCD_NAME", "y")]),
        (
            1,
            "conflicting environment variable \"ETCD_NAME\" is shadowed by corresponding command-line flag (either \
             unset environment variable or disable flag)"
                .to_owned()
        )
    );
    assert_eq!(parse(&["--name", "x"], &[("ETCD_NAME", "")]).unwrap().name, "x", "empty is unset");
    let config = parse(&[], &[("ETCD_NOPE", "abc"), ("RINGD_NOPE", "1")]).unwrap();
    for text in ["unrecognized environment variable ETCD_NOPE=abc", "unrecognized environment variable RINGD_NOPE=1"] {
        assert!(config.notices.contains(&StartupNotice::Warn(text.to_owned())), "{text}");
    }
    assert_eq!(
        invalid_with(&[], &[("ETCD_HEARTBEAT_INTERVAL", "abc")]),
        verifying("invalid value \"abc\" for ETCD_HEARTBEAT_INTERVAL: parse error")
    );
    assert_eq!(
        invalid_with(&[], &[("ETCD_INITIAL_CLUSTER_STATE", "foo")]),
        verifying("invalid value \"foo\" for ETCD_INITIAL_CLUSTER_STATE: invalid value")
    );
    assert_eq!(
        invalid_with(&[], &[("ETCD_LISTEN_CLIENT_URLS", "http://127.0.0.1:1")]),
        verifying("--advertise-client-urls is required when --listen-client-urls is set explicitly")
    );
}

#[test]
fn a_given_request_limit_also_limits_v2_bodies() {
    assert_eq!(valid(&["--max-request-bytes=2000"]).limits.body_bytes_max, 2000);
    assert_eq!(valid(&["--max-request-bytes=1572864"]).limits.body_bytes_max, 1_572_864);
    assert_eq!(
        valid(&["--max-request-bytes=33554432"]).limits.body_bytes_max,
        32 << 20,
        "above the default for v2 bodies"
    );
    let both = ["--max-request-bytes=33554432", "--ringd-request-body-max=300"];
    assert_eq!(valid(&both).limits.body_bytes_max, 300, "the smaller counts");
    assert_eq!(valid(&["--max-request-bytes=2000"]).v3_limits.request_bytes_max, 2000);
    let larger = valid(&["--ringd-request-body-max=99999999"]);
    assert_eq!(larger.limits.body_bytes_max, REQUEST_BYTES_MAX);
    assert!(
        larger
            .notices
            .iter()
            .any(|notice| matches!(notice, StartupNotice::Warn(text) if text.contains("no request can be larger")))
    );
    let larger = valid(&["--max-request-bytes=99999999"]);
    assert_eq!((larger.v3_limits.request_bytes_max, larger.limits.body_bytes_max), (60 << 20, 60 << 20));
    assert!(warns(&larger, "no request can be larger"));
    let v3 = V3Limits {
        request_bytes_max: 1_572_864,
        txn_ops_max: 128,
        streams_max: u32::MAX as usize,
        has_gateway: true,
        ping_pause: 5,
        keepalive_interval: 7200,
        keepalive_timeout: 20,
        progress_interval: 600,
        progress_step: Duration::from_secs(1),
    };
    assert_eq!(valid(&[]).v3_limits, v3);
    let custom = valid(&["--grpc-keepalive-interval=1m30s", "--grpc-keepalive-timeout=100ms"]).v3_limits;
    assert_eq!((custom.keepalive_interval, custom.keepalive_timeout), (90, 1));
    for name in ["watch-progress-notify-interval", "experimental-watch-progress-notify-interval"] {
        assert_eq!(valid(&[&format!("--{name}=5s")]).v3_limits.progress_interval, 5);
    }
    assert_eq!(valid(&["--quota-backend-bytes=5000000000"]).ceilings.quota, 5_000_000_000);
}

#[test]
fn warns_of_flags_without_an_effect() {
    let warnings = |args: &[&str]| {
        let notices = valid(args).notices;
        notices.into_iter().filter(|n| matches!(n, StartupNotice::Warn(text) if text.contains("has no effect"))).count()
    };
    assert_eq!(warnings(&["--enable-v2"]), 0);
    assert_eq!(warnings(&["--enable-v2=false", "--experimental-compaction-batch-limit=5"]), 1);
    assert_eq!(warnings(&["--log-outputs=stderr", "--proxy=off", "--auto-tls=false", "--host-whitelist=*"]), 0);
    assert_eq!(warnings(&["--unsafe-no-fsync", "--experimental-enable-v2v3=/x"]), 2);
}

fn warns(config: &Config, expected: &str) -> bool {
    config.notices.iter().any(|notice| matches!(notice, StartupNotice::Warn(text) if text.contains(expected)))
}

#[test]
fn durations_without_a_unit_are_nanoseconds_and_cause_a_warning() {
    let form = "write --grpc-keepalive-interval=30s for seconds, or --grpc-keepalive-interval=30ns";
    let with_flag = valid(&["--grpc-keepalive-interval=30"]);
    assert!(with_flag.v3_limits.keepalive_interval == 1 && warns(&with_flag, form));
    let with_variable = parse(&[], &[("ETCD_GRPC_KEEPALIVE_INTERVAL", "30000000000")]).unwrap();
    assert_eq!(with_variable.v3_limits.keepalive_interval, 30);
    assert!(warns(&with_variable, "write ETCD_GRPC_KEEPALIVE_INTERVAL=30s"), "{:?}", with_variable.notices);
    assert!(!warns(&valid(&["--grpc-keepalive-interval=0"]), "the unit is missing"));
    // etcd's files have nanoseconds.
    for (value, seconds, is_suspicious) in [("30000000000", 30, false), ("'30000000000'", 30, false), ("30", 1, true)] {
        let text = format!("grpc-keepalive-interval: {value}\n");
        let config = Config::parse(["--config-file=f.yml".into()], [], |_| Ok(text.clone())).unwrap();
        assert_eq!((config.v3_limits.keepalive_interval, warns(&config, form)), (seconds, is_suspicious), "{value}");
    }
}

#[test]
fn ignores_the_flags_that_etcd_ignores() {
    for name in flags::IGNORED {
        assert!(flags::find(name).is_none(), "{name} is also in the table");
        let warning = format!("flag \"-{name}\" is no longer supported - ignoring.");
        for given in [format!("-{name}"), format!("--{name}="), format!("--{name}=anything")] {
            let config = valid(&[&given, "--name=x"]);
            assert!(config.name == "x" && warns(&config, &warning), "{given}");
        }
        let variable = flags::etcd_variable(name);
        assert!(warns(&parse(&[], &[(&variable, "1")]).unwrap(), &warning), "{variable}");
        assert!(!warns(&parse(&[], &[(&variable, "")]).unwrap(), &variable), "{variable}: empty is unset");
    }
    assert_eq!(invalid(&["--snapshot", "5"]), verifying("'5' is not a valid flag"), "a value must follow =");
}

#[test]
fn log_output_selects_stdout() {
    use log::LogOutput::{File, Stderr, Stdout};
    for (args, output) in [
        (&["--log-output=stdout"][..], Stdout),
        (&["--log-output=stderr"], Stderr),
        (&["--log-output=default"], Stderr),
        (&["--log-output="], Stderr),
        (&["--log-output=stdout", "--log-outputs=x"], File(PathBuf::from("x"))),
    ] {
        let config = valid(args);
        assert_eq!(config.log.outputs, [output], "{args:?}");
        assert!(!warns(&config, "--log-output must be"), "{args:?}");
    }
    let config = valid(&["--log-output=/var/log/x"]);
    assert!(config.log.outputs == [Stderr] && warns(&config, "--log-output must be stdout or stderr"));
}

#[test]
fn quotas_of_prefixes_are_repeated_flags_or_lists() {
    for config in [
        valid(&["--ringd-quota-prefix", "/a/=1KiB", "--name=x", "-ringd-quota-prefix='k=v/=5'"]),
        parse(&[], &[("RINGD_QUOTA_PREFIX", "/a/=1 KiB, k=v/=5,\r")]).unwrap(),
        from_file("ringd-quota-prefix:\n  - /a/=1Ki\n  - k=v/=5\n"),
    ] {
        assert_eq!(config.prefix_quotas, [("/a/".to_owned(), 1024), ("k=v/".to_owned(), 5)].into());
    }

    for (text, problem) in [
        ("/a/", "the size is missing"),
        ("=5", "the prefix is empty"),
        ("/a/ =5", "the prefix "),
        ("/a/=0", "the size is 0"),
        ("/a/=-1", "isn't a number"),
        ("/a/=5 bits", "unknown unit"),
        ("/a/=5 /b/=6", "only commas"),
        ("/a/=5,/a/=6", "another quota"),
    ] {
        let (code, error) = invalid(&["--ringd-quota-prefix", text]);
        assert!(code == 1 && error.contains(problem), "{text}: {error}");
    }
}

#[test]
fn a_star_in_a_prefix_is_literal_and_causes_a_warning() {
    for (prefix, remedy) in
        [("/jobs/*", "write \"/jobs/=5\""), ("/a/*/b/", "write \"/a/=5\""), ("*", "--quota-backend-bytes")]
    {
        let config = valid(&["--ringd-quota-prefix", &format!("{prefix}=5")]);
        assert_eq!(config.prefix_quotas, [(prefix.to_owned(), 5)].into());
        assert!(warns(&config, "a star is no wildcard") && warns(&config, remedy), "{:?}", config.notices);
    }
    assert!(!warns(&valid(&["--ringd-quota-prefix=/jobs/=5"]), "star"));
}

#[test]
fn signed_numbers_are_parsed_like_in_go() {
    for (text, quota) in [("-1", u64::MAX), ("-9223372036854775808", u64::MAX), ("0", 2 << 30), ("+5", 5), ("0x10", 16)]
    {
        let config = valid(&["--quota-backend-bytes", text]);
        assert_eq!((config.ceilings.quota, warns(&config, "disabling backend quota")), (quota, quota == u64::MAX));
    }
    for (text, why) in [("", "parse error"), ("many", "parse error"), ("--1", "parse error")] {
        let error = format!("invalid value {text:?} for flag -quota-backend-bytes: {why}");
        assert_eq!(invalid(&[&format!("--quota-backend-bytes={text}")]), (2, error));
    }
    assert!(invalid(&["--quota-backend-bytes=9223372036854775808"]).1.ends_with("value out of range"));
    assert!(valid(&["--backend-batch-limit=-1", "--metrics=foo"]).metrics_extensive.eq(&false));
}

/// With systemd and Docker, the comment in `NAME=x # comment` is part of the value.
#[test]
fn warns_of_comments_after_values() {
    let comment = "a comment after a value is part of the value: put the comment on its own line";
    for value in ["x # y", "x# y"] {
        let config = parse(&[], &[("ETCD_NAME", value)]).unwrap();
        assert_eq!(config.name, value, "the value isn't changed, as in etcd");
        assert!(warns(&config, &format!("ETCD_NAME={value}: {comment}")));
        let error = format!("invalid value {value:?} for ETCD_HEARTBEAT_INTERVAL: parse error ({comment})");
        assert_eq!(invalid_with(&[], &[("ETCD_HEARTBEAT_INTERVAL", value)]), verifying(&error));
    }
    for value in ["x", "x#y", "a b", "'"] {
        let config = parse(&[], &[("ETCD_NAME", value)]).unwrap();
        assert!(!warns(&config, "ETCD_NAME") && config.flaws.is_empty(), "{value}");
    }
}

/// `source` keeps the carriage returns of an environment file with Windows line ends, and Docker keeps quotes.
#[test]
fn trims_values_that_cannot_have_white_space_or_quotes() {
    let around = [("", "\r"), ("\"", "\""), ("'", "'\r"), (" ", " "), ("\u{a0}", ""), ("\u{feff}", "")];
    for (before, after) in around {
        let values = [
            ("ETCD_HEARTBEAT_INTERVAL", "70"),
            ("ETCD_STRICT_RECONFIG_CHECK", "false"),
            ("ETCD_INITIAL_CLUSTER_STATE", "existing"),
            ("ETCD_LISTEN_PEER_URLS", "http://127.0.0.1:7"),
            ("ETCD_INITIAL_CLUSTER", "default=http://localhost:2380,b=http://b:1"),
            ("ETCD_GRPC_KEEPALIVE_MIN_TIME", "7s"),
            ("ETCD_DISCOVERY_SRV", ""),
        ];
        let values = values.map(|(name, value)| (name, format!("{before}{value}{after}")));
        let variables: Vec<_> = values.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let config = parse(&[], &variables).unwrap_or_else(|error| panic!("{variables:?}: {error}"));
        assert_eq!((config.heartbeat_interval.as_millis(), config.strict_reconfig_check), (70, false));
        assert_eq!(config.initial_cluster_state, ClusterState::Existing);
        assert_eq!(url::join(&config.listen_peer_urls), "http://127.0.0.1:7");
        assert_eq!(config.initial_cluster_text(), "b=http://b:1,default=http://localhost:2380");
        assert_eq!((config.v3_limits.ping_pause, config.joining.srv), (7, None));
        assert!(config.flaws.is_empty(), "{:?}", config.flaws);
        let warned = config
            .notices
            .iter()
            .filter(|notice| matches!(notice, StartupNotice::Warn(text) if text.contains(" is used as ")));
        assert_eq!(warned.count(), 6, "{:?}", config.notices);
        let flag = format!("--heartbeat-interval={before}200{after}");
        assert_eq!(valid(&[&flag]).heartbeat_interval.as_millis(), 200);
    }
}

/// Names and paths aren't trimmed, because other members and existing data can contain them unchanged. The first start rejects
/// these values.
#[test]
fn reports_flaws_of_names_and_paths() {
    for (value, why) in [
        ("x\r", "carriage return"),
        ("\u{feff}x", "byte order mark"),
        ("x\u{a0}", "U+00A0"),
        (" x", "space"),
        ("\"x\"", "quotes"),
        ("${NAME}", "placeholder"),
        ("\r", "carriage return"),
    ] {
        for variable in
            ["ETCD_NAME", "ETCD_DATA_DIR", "ETCD_WAL_DIR", "ETCD_INITIAL_CLUSTER_TOKEN", "RINGD_ARCHIVE_DIR"]
        {
            let config = parse(&[], &[(variable, value)]).unwrap();
            let [flaw] = &config.flaws[..] else { panic!("{variable}={value:?}: {:?}", config.flaws) };
            let named = format!("{variable}={}", ringd_input::visible(value));
            assert!(flaw.starts_with(&named) && flaw.contains(why) && !flaw.contains('\r'), "{flaw}");
            assert!(config.settings.iter().any(|setting| setting.value == value), "the value isn't changed");
        }
        assert!(valid(&["--name", value]).flaws[0].starts_with("--name="));
    }
    let placeholders =
        valid(&["--initial-advertise-peer-urls=http://$(POD_IP):2380", "--initial-cluster=a=http://${HOST}:1"]);
    assert_eq!(placeholders.flaws.len(), 2, "{:?}", placeholders.flaws);
    // An environment file can start with a byte order mark.
    let marked = parse(&[], &[("\u{feff}ETCD_NAME", "x")]).unwrap();
    assert!(
        marked.flaws[0].contains("\\u{feff}ETCD_NAME=x is not used") && marked.name == "default",
        "{:?}",
        marked.flaws
    );
}

#[test]
fn accepts_flags_of_later_versions_of_etcd() {
    let config = valid(&[
        "--listen-client-http-urls=http://127.0.0.1:7,http://localhost:2379",
        "--snapshot-catchup-entries=70",
        "--socket-reuse-port",
        "--log-format=json",
    ]);
    assert_eq!(config.listen_client_addresses, [tcp("127.0.0.1:2379"), tcp("127.0.0.1:7")]);
    assert_eq!((config.catch_up_entries, config.reuse_port, config.log.format), (70, true, LogFormat::Json));
    assert_eq!(valid(&["--log-format=console", "--logger=zap"]).log.format, LogFormat::Text);
    assert_eq!(valid(&["--experimental-snapshot-catchup-entries=70"]).catch_up_entries, 70);
    let both = valid(&["--experimental-snapshot-catchup-entries=70", "--snapshot-catchup-entries=80"]);
    assert!(both.catch_up_entries == 80 && warns(&both, "--experimental-snapshot-catchup-entries is ignored"));
}

#[test]
fn finds_members_with_the_v3_api() {
    let both = ["--discovery-endpoints=a:1, https://b:2", "--discovery-token=t"];
    let discovery =
        |more: &[&str]| valid(&[&both[..], more].concat()).joining.v3_discovery.expect("--discovery-token was given");
    let found = discovery(&[]);
    assert_eq!((url::join(&found.endpoints).as_str(), found.token.as_str()), ("http://a:1,https://b:2", "t"));
    assert_eq!((found.login, found.tls.any_server), (None, false));
    assert_eq!((found.dial_timeout.as_secs(), found.request_timeout.as_secs()), (2, 5));
    let login = Some(("al".to_owned(), "x:y".to_owned()));
    assert_eq!(discovery(&["--discovery-user=al:x:y"]).login, login);
    assert_eq!(discovery(&["--discovery-user=al", "--discovery-password=x:y"]).login, login);
    for secure in
        ["--discovery-insecure-transport=false", "--discovery-cacert=ca", "--discovery-insecure-skip-tls-verify"]
    {
        assert_eq!(discovery(&[secure]).endpoints[0].to_string(), "https://a:1", "{secure}");
    }
    assert_eq!(valid(&both).initial_cluster_token, "t");
    for half in both {
        assert!(invalid(&[half]).1.contains("both --discovery-token and --discovery-endpoints must be set"), "{half}");
    }
    assert!(invalid(&[both[0], both[1], "--discovery-srv=example.org"]).1.contains("multiple discovery"));
    assert!(invalid(&["--discovery-endpoints=a", "--discovery-token=t"]).1.contains("--discovery-endpoints: "));
}

#[test]
fn parses_tls_versions() {
    use tls::TlsVersions::{All, Only12, Only13};
    for (args, versions) in [
        (&[][..], All),
        (&["--tls-min-version=TLS1.2", "--tls-max-version=TLS1.3"], All),
        (&["--tls-min-version=", "--tls-max-version=TLS1.2"], Only12),
        (&["--tls-min-version=TLS1.3"], Only13),
    ] {
        let config = valid(args);
        assert_eq!((config.client_tls.versions, config.peer_tls.versions), (versions, versions), "{args:?}");
    }
    for (args, why) in [
        (&["--tls-min-version=TLS1.1"][..], "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"),
        (
            &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            &["--tls-min-version=TLS1.3", "--cipher-suites=TLS_AES_128_GCM_SHA256"],
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
    ] {
        assert_eq!(invalid(args), verifying(why));
    }
}

#[test]
fn allowed_certificate_names_are_lists() {
    let config = valid(&["--peer-cert-allowed-cn=a, b", "--client-cert-allowed-hostname=h", "--trusted-ca-file=c"]);
    assert_eq!(config.peer_tls.allowed_cns, ["a", "b", "a, b"], "a name can contain a comma");
    assert_eq!(config.client_tls.allowed_hostnames, ["h"]);
    assert!(warns(&config, "add --peer-client-cert-auth") && !warns(&config, "add --client-cert-auth"));
    assert!(invalid(&["--client-cert-allowed-cn=,"]).1.contains("would allow all clients"));
    let explicit = valid(&["--peer-client-cert-file=c", "--peer-client-key-file=k"]).peer_tls;
    assert_eq!((explicit.client_cert, explicit.client_key), (Some("c".into()), Some("k".into())));
    assert!(invalid(&["--peer-client-cert-file=c"]).1.contains("must be given together"));
}

#[test]
fn host_whitelist_allows_all_or_the_listed_hosts() {
    for any in ["*", "a,*"] {
        assert_eq!(valid(&["--host-whitelist", any]).hosts, None, "{any}");
    }
    let hosts = |text: &str| valid(&["--host-whitelist", text]).hosts.expect("a list");
    assert_eq!(hosts("a, b"), ["a", " b"], "spaces are part of the name, as in etcd");
    assert_eq!(hosts(""), [""]);
}

#[test]
fn listen_addresses_are_those_of_go() {
    for (host, address) in [
        ("0.0.0.0", "0.0.0.0:1"),
        ("[::]", "0.0.0.0:1"),
        ("[::ffff:0.0.0.0]", "0.0.0.0:1"),
        ("localhost", "127.0.0.1:1"),
        ("[::ffff:127.0.0.1]", "127.0.0.1:1"),
        ("[::1]", "[::1]:1"),
    ] {
        let found = valid(&["--listen-peer-urls", &format!("http://{host}:1")]).listen_peer_addresses;
        assert_eq!(found, [tcp(address)], "{host}");
    }
    for host in ["LOCALHOST", "h", "", "0", "127.1", "[fe80::1%25eth0]"] {
        let url = format!("http://{host}:1");
        let error = verifying(&format!("expected IP in URL for binding ({url})"));
        assert_eq!(invalid(&["--listen-peer-urls", &url]), error, "{host}");
    }
}

/// A valid value that isn't the default.
fn other_value(flag: &flags::Flag) -> String {
    let text = match flag.kind {
        FlagKind::Bool if flag.default == "true" => "false",
        FlagKind::Bool => "true",
        FlagKind::Uint | FlagKind::Size => "77",
        FlagKind::Int | FlagKind::SignedSize => "-77",
        FlagKind::Urls => "http://127.0.0.1:77",
        FlagKind::Choice(values) => {
            values.iter().find(|value| **value != flag.default).expect("there are several values")
        }
        FlagKind::Duration => "77s",
        FlagKind::Text | FlagKind::Exact => "other",
    };
    assert_eq!(go_flags::check(flag.kind, text), Ok(()), "--{}", flag.name);
    text.to_owned()
}

#[test]
fn flags_without_an_effect_give_the_reason() {
    let mut ignored = 0;
    for flag in FLAGS {
        let given = format!("--{}={}", flag.name, other_value(flag));
        match flag.status {
            FlagStatus::Effective => {}
            FlagStatus::NoEffect(reason) => {
                let warning = format!("--{} has no effect: {reason}", flag.name);
                let notices = valid(&[&given]).notices;
                assert!(
                    notices.iter().any(|notice| matches!(notice, StartupNotice::Warn(text) if *text == warning)),
                    "{given}"
                );
                ignored += 1;
            }
            FlagStatus::Renamed(new) => {
                assert_eq!(flags::find(new).map(|new| new.kind), Some(flag.kind), "--{}", flag.name);
                assert!(valid(&[&given]).settings.iter().any(|setting| setting.name == new), "{given}");
            }
        }
    }
    assert!(ignored > 10, "{ignored}");
}

#[test]
fn only_one_kind_of_discovery_is_allowed() {
    let conflict = verifying(
        "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery\" or \
         \"discovery-srv\"",
    );
    let discovery = "--discovery=http://h:1/v2/keys/tok";
    for other in ["--initial-cluster=default=http://localhost:2380", "--discovery-srv=example.org"] {
        assert_eq!(invalid(&[discovery, other]), conflict, "{other}");
    }
    let found = valid(&[discovery, "--initial-cluster=", "--initial-cluster-token=t", "--discovery-proxy=p:3128"]);
    assert_eq!(found.initial_cluster_token, "http://h:1/v2/keys/tok");
    assert_eq!(found.initial_cluster_text(), "default=http://localhost:2380");
    assert_eq!(found.joining.discovery_proxy.expect("given").endpoint.to_string(), "http://p:3128");
    for rejected in ["--discovery=foo", "--discovery=ftp://h/t", "--ringd-dns-server=ns"] {
        assert_eq!(invalid(&[rejected]).0, 1, "{rejected}");
    }
}

#[test]
fn proxies_need_no_advertised_urls() {
    let listen = "--listen-client-urls=http://127.0.0.1:1";
    let discovery = "--discovery=http://h:1/tok";
    assert_eq!(valid(&[listen, "--proxy=readonly"]).proxy.mode, ProxyMode::ReadOnly);
    assert_eq!(valid(&[listen, discovery]).joining.fallback, Fallback::Proxy);
    assert_eq!(invalid(&[listen, discovery, "--discovery-fallback=exit"]).0, 1);
    let settings = valid(&["--proxy=on", "--proxy-read-timeout=7", "--proxy-write-timeout=0"]).proxy;
    assert_eq!((settings.read_timeout, settings.write_timeout), (Some(Duration::from_millis(7)), None));
    assert_eq!(settings.dial_timeout, Some(Duration::from_secs(1)));
}

#[test]
fn bootstrap_needs_the_name_and_urls_of_the_member() {
    let check = |args: &[&str]| valid(args).check_bootstrap().map_err(|error| error.to_string());
    assert_eq!(
        check(&["--initial-cluster", "a=http://127.0.0.1:2380"]),
        Err("couldn't find local name \"default\" in the initial cluster configuration".to_owned())
    );
    assert_eq!(
        check(&["--initial-cluster", "default=http://127.0.0.1:2381"]),
        Err("--initial-cluster has default=http://127.0.0.1:2381 but missing from \
             --initial-advertise-peer-urls=http://localhost:2380"
            .to_owned())
    );
    assert_eq!(
        check(&[
            "--initial-advertise-peer-urls=http://h:1,http://h:2",
            "--initial-cluster=default=http://h:1,b=http://h:3"
        ]),
        Err("--initial-advertise-peer-urls has http://h:2 but missing from --initial-cluster=default=http://h:1"
            .to_owned())
    );
    assert_eq!(
        check(&["--initial-cluster", "a=http://localhost:2380,default=http://localhost:2380"]),
        Err("initial cluster a=http://localhost:2380,default=http://localhost:2380 has duplicate url".to_owned())
    );
    assert_eq!(check(&["--initial-cluster", "a=http://h:1, default=http://127.0.0.1:2380,"]), Ok(()));
    assert_eq!(check(&["--name=n", "--initial-advertise-peer-urls=http://h:1,http://h:2"]), Ok(()));
}

#[test]
fn help_and_version_go_to_stdout() {
    for args in [["--help"], ["--help=true"], ["-help"]] {
        let error = parse(&args, &[("ETCD_NAME", "x")]).unwrap_err();
        assert_eq!((error.exit_code(), error.is_for_stdout()), (0, true));
        let text = error.to_string();
        assert!(text.starts_with("A distributed key-value store that serves the v2 and v3 APIs of etcd."), "{text}");
        for flag in FLAGS {
            assert!(text.contains(&format!("--{}", flag.name)), "{} is not in the help", flag.name);
        }
    }
    assert_eq!(parse(&["--version"], &[]), Err(ConfigError::Output(version_text())));
    assert_eq!(valid(&["--version=false"]).name, "default");
}

#[test]
fn the_summary_fits_a_screen() {
    let error = parse(&["-h"], &[]).unwrap_err();
    assert_eq!((error.exit_code(), error.is_for_stdout()), (0, true));

    let text = error.to_string();
    assert!(text.lines().count() <= 60 && text.lines().all(|line| line.len() <= 100), "{text}");
    assert!(text.contains("length of the key history [24h]\n") && text.contains("`ringd --help`"), "{text}");
    for word in text.split([' ', ',', '`', '.', '\n']).filter_map(|word| word.strip_prefix("--")) {
        assert!(FLAGS.iter().any(|flag| flag.name == word && flag.status == FlagStatus::Effective), "{word}");
    }

    assert_eq!(valid(&["--name", "-h"]).name, "-h");
}

#[test]
fn the_help_ends_with_the_flags_without_effect() {
    let help = parse(&["--help"], &[]).unwrap_err().to_string();
    let (start, end) = help.split_once("\nAccepted without effect:\n").expect("the last heading");
    let lists = |part: &str, name: &str| part.contains(&format!("  --{name} <"));

    for flag in FLAGS {
        let is_at_end = match flag.status {
            FlagStatus::Effective => false,
            FlagStatus::NoEffect(_) => true,
            FlagStatus::Renamed(new) => lists(end, new),
        };
        assert_eq!((lists(start, flag.name), lists(end, flag.name)), (!is_at_end, is_at_end), "{}", flag.name);
    }
}

#[test]
fn the_reported_version_has_three_numbers() {
    assert_eq!(valid(&[]).etcd_version, ETCD_LEVEL);
    assert_eq!(valid(&["--ringd-etcd-version=3.5.30"]).etcd_version, "3.5.30");
    for version in ["", "3.7", "v3.7.1", "3.7.1.0", "3.07.1", "3.7.1-rc.0", "3.-7.1", "3.7.99999999999"] {
        let Err(error) = parse(&["--ringd-etcd-version", version], &[]) else { panic!("accepted {version:?}") };
        assert!(format!("{error:?}").contains("must be MAJOR.MINOR.PATCH"), "{error:?}");
    }
}

#[test]
fn cors_allows_all_or_the_listed_origins() {
    let origins = valid(&["--cors", "http://b.example:8080,http://a.example:8080"]).cors;
    assert_eq!(origins, Cors::Only(vec!["http://b.example:8080".into(), "http://a.example:8080".into()]));
    assert_eq!(valid(&["--cors", "self"]).cors, Cors::Only(vec![Cors::SELF.into()]));
    assert_eq!(valid(&["--cors", "*"]).cors, Cors::Any);
}

#[test]
fn the_packaged_environment_file_is_valid_for_one_and_three_members() {
    let text = include_str!("../../tools/packaging/ringd.conf");
    let variables = |prefix: &'static str| {
        let lines = text.lines().filter_map(move |line| line.strip_prefix(prefix));
        let of_member = lines.filter(|line| line.starts_with("ETCD_") && !line.contains("METRICS"));
        of_member.map(|line| line.split_once('=').expect("NAME=VALUE")).collect::<Vec<_>>()
    };
    for (variables, members, name) in [(variables(""), 1, "default"), (variables("#"), 3, "infra1")] {
        let config = parse(&[], &variables).unwrap();
        assert_eq!(config.check_bootstrap(), Ok(()));
        assert_eq!((config.initial_cluster.len(), config.name.as_str()), (members, name));
        assert!(!config.notices.iter().any(|notice| matches!(notice, StartupNotice::Warn(_))), "{:?}", config.notices);
    }
}

#[test]
fn metrics_have_their_own_listeners() {
    let none = valid(&[]);
    assert!(none.listen_metrics_urls.is_empty() && !none.metrics_extensive && !none.pprof);
    let urls = "http://127.0.0.1:2381,http://127.0.0.1:2381,http://127.0.0.1:2382";
    let some = valid(&["--listen-metrics-urls", urls, "--metrics=extensive", "--enable-pprof"]);
    assert_eq!((some.listen_metrics_urls.len(), some.listen_metrics_addresses.len()), (3, 2));
    assert!(some.metrics_extensive && some.pprof);
    let secure = parse(&["--listen-metrics-urls", "https://127.0.0.1:2381"], &[]).unwrap_err();
    assert!(secure.to_string().contains("KeyFile and CertFile are not presented"), "{secure}");
    valid(&["--listen-metrics-urls", "https://127.0.0.1:2381", "--auto-tls"]);
}

const IN_A_CONTAINER: &[(&str, &str)] = &[("RINGD_DEFAULT_HOST", "0.0.0.0"), ("HOSTNAME", "box")];

fn in_a_container(args: &[&str], variables: &[(&str, &str)]) -> Config {
    parse(args, &[IN_A_CONTAINER, variables].concat()).unwrap_or_else(|error| panic!("{args:?} {variables:?}: {error}"))
}

#[test]
fn the_default_host_only_replaces_urls_that_are_not_given() {
    /// The listeners for clients and members, the advertised URLs of both, and the initial cluster.
    fn urls(config: &Config) -> [String; 5] {
        assert_eq!(config.check_bootstrap(), Ok(()));
        let listeners = [&config.listen_client_urls, &config.listen_peer_urls].map(|urls| url::join(urls));
        let advertised =
            [&config.advertise_client_urls, &config.initial_advertise_peer_urls].map(|urls| url::join(urls));
        let ([a, b], [c, d]) = (listeners, advertised);
        [a, b, c, d, config.initial_cluster_text()]
    }
    let (any, any_peer, own, own_peer) =
        ("http://0.0.0.0:2379", "http://0.0.0.0:2380", "http://box:2379", "http://box:2380");
    let alone = "default=http://box:2380";
    assert_eq!(urls(&in_a_container(&[], &[])), [any, any_peer, own, own_peer, alone]);
    // URLs that are given to etcd's images.
    let listen = ["--listen-client-urls", "http://0.0.0.0:2379,http://0.0.0.0:4001"];
    let both = "http://0.0.0.0:2379,http://0.0.0.0:4001";
    let advertised = "http://box:2379,http://box:4001";
    assert_eq!(urls(&in_a_container(&listen, &[])), [both, any_peer, advertised, own_peer, alone]);
    let advertise = ["--advertise-client-urls=http://h:1", "--listen-client-urls=http://127.0.0.1:1"];
    assert_eq!(urls(&in_a_container(&advertise, &[]))[..3], ["http://127.0.0.1:1", any_peer, "http://h:1"]);
    let local = [("ETCD_LISTEN_CLIENT_URLS", "http://127.0.0.1:2379")];
    assert_eq!(urls(&in_a_container(&[], &local))[2], "http://127.0.0.1:2379");
    // `--initial-cluster` has the advertised URL of this member.
    for listed in ["http://localhost:2380", "http://a:2380", "http://0.0.0.0:2380"] {
        let cluster = format!("a={listed},b=http://b:2380");
        let config = in_a_container(&["--name=a"], &[("ETCD_INITIAL_CLUSTER", &cluster)]);
        assert_eq!(urls(&config)[3..], [listed, &cluster]);
    }
    let config = parse(&[], &[("RINGD_DEFAULT_HOST", "::"), ("HOSTNAME", "box")]).unwrap();
    assert_eq!(urls(&config)[..3], ["http://[::]:2379", "http://[::]:2380", own]);
    assert_eq!(urls(&parse(&[], &[("RINGD_DEFAULT_HOST", ""), ("HOSTNAME", "box")]).unwrap()), urls(&valid(&[])));
    assert!(invalid_with(&[], &[("RINGD_DEFAULT_HOST", "a b:c")]).1.contains("RINGD_DEFAULT_HOST"));
    let by_name = invalid_with(&[], &[("RINGD_DEFAULT_HOST", "box")]);
    assert_eq!(by_name, verifying("expected IP in URL for binding (http://box:2380)"));
}

#[test]
fn the_root_password_is_validated_and_never_shown() {
    let password = |variables: &[(&str, &str)]| {
        let config = parse(&[], variables).map_err(|error| error.to_string())?;
        assert!(!format!("{config:?}").contains("s3cret"), "{config:?}");
        Ok::<_, String>(config.root_password.map(|secret| secret.reveal().to_owned()))
    };
    assert_eq!(password(&[]), Ok(None));
    assert_eq!(password(&[("ETCD_ROOT_PASSWORD", "s3cret")]), Ok(Some("s3cret".to_owned())));
    let both = [("ETCD_ROOT_PASSWORD", "s3cret"), ("ALLOW_NONE_AUTHENTICATION", "yes")];
    assert_eq!(
        password(&both),
        Ok(Some("s3cret".to_owned())),
        "ALLOW_NONE_AUTHENTICATION doesn't disable authentication"
    );
    assert!(password(&[("ETCD_ROOT_PASSWORD", "")]).unwrap_err().contains("would leave the server open"));
    assert_eq!(password(&[("ETCD_ROOT_PASSWORD", ""), ("ALLOW_NONE_AUTHENTICATION", "Yes")]), Ok(None));
    assert_eq!(password(&[("ALLOW_NONE_AUTHENTICATION", "yes")]), Ok(None));
    let missing = password(&[("ETCD_ROOT_PASSWORD_FILE", "/run/none")]).unwrap_err();
    assert!(missing.contains("ETCD_ROOT_PASSWORD_FILE: open /run/none: no such file"), "{missing}");
    let twice = password(&[("ETCD_ROOT_PASSWORD_FILE", "/run/none"), ("ETCD_ROOT_PASSWORD", "s3cret")]).unwrap_err();
    assert!(twice.contains("both set") && !twice.contains("s3cret"), "{twice}");

    for name in ["RINGD_ROOT_PASSWORD", "ETCD_ROOT_PASSWD", "\u{feff}ETCD_ROOT_PASSWORD", "\u{feff}ETCD_DISCOVERY_USER"]
    {
        let config = parse(&[], &[(name, "al:s3cret")]).unwrap();
        let messages = format!("{:?} {:?}", config.notices, config.flaws);
        assert!(messages.contains("=...") && !messages.contains("s3cret"), "{messages}");
    }
    let latin = OsString::from_vec(b"s3cret\xe4".to_vec());
    let latin = Config::parse([], [("ETCD_ROOT_PASSWORD".into(), latin)], |_| Ok(String::new())).unwrap_err();
    assert!(latin.to_string().contains("invalid value ... for ETCD_ROOT_PASSWORD: not UTF-8"), "{latin}");

    let flawed = |value: &str| {
        let config = parse(&[], &[("ETCD_ROOT_PASSWORD", value)]).unwrap();
        let flaws = config.flaws.join("\n");
        assert!(!flaws.contains("s3cret") && config.root_password.unwrap().reveal() == value, "{flaws}");
        flaws
    };
    for (value, why) in [("s3cret\r", "carriage return"), ("\"s3cret\"", "quotes"), ("s3cret\u{a0}", "U+00A0")] {
        assert!(flawed(value).starts_with("ETCD_ROOT_PASSWORD: the password ") && flawed(value).contains(why), "{why}");
    }
    for value in ["s3cret ", "s3cret${x}", "s3 cret", "s3cret\""] {
        assert_eq!(flawed(value), "", "the value can be intended");
    }

    // Variables of containers also count if there is a configuration file.
    let variables = [("ETCD_CONFIG_FILE", "f.yml"), ("ETCD_ROOT_PASSWORD_FILE", "secret"), ("ETCD_NAME", "x")];
    let variables = [IN_A_CONTAINER, &variables].concat();
    let config = Config::parse([], variables.iter().map(|(name, value)| (name.into(), value.into())), |path| {
        Ok(if path == Path::new("secret") { "s3cret\n" } else { "name: from-file\n" }.to_owned())
    });
    let config = config.unwrap();
    assert_eq!((config.name.as_str(), config.root_password.unwrap().reveal()), ("from-file", "s3cret"));
    assert_eq!(url::join(&config.listen_client_urls), "http://0.0.0.0:2379");
    let ignored = config.notices.iter().find_map(|notice| match notice {
        StartupNotice::Warn(text) if text.starts_with("ignored beside") => Some(text.as_str()),
        _ => None,
    });
    assert_eq!(ignored, Some("ignored beside \"f.yml\": ETCD_NAME"));
}

#[test]
fn flags_and_feature_gates_control_the_comparison_of_states() {
    let settings = |args: &[&str]| {
        let found = valid(args).comparison;
        let seconds = |time: Option<Duration>| time.map(|time| time.as_secs());
        (seconds(found.interval), seconds(found.interval_after_compaction), found.at_start)
    };
    assert_eq!(settings(&["--compact-hash-check-time=5s"]), (Some(3600), None, false));
    assert_eq!(settings(&["--corrupt-check-time=0"]), (None, None, false));
    assert_eq!(settings(&["--experimental-corrupt-check-time=7s"]), (Some(7), None, false));

    let old = ["--experimental-initial-corrupt-check", "--experimental-compact-hash-check-enabled"];
    assert_eq!(settings(&old), (Some(3600), Some(60), true));
    assert_eq!(settings(&[old[0], "--feature-gates=InitialCorruptCheck=false"]), (Some(3600), None, false));
    let gates = "--feature-gates=Other=true, CompactHashCheck=true,InitialCorruptCheck=true,CompactHashCheck=x,y";
    assert_eq!(settings(&[gates, "--compact-hash-check-time=5s"]), (Some(3600), Some(5), true));

    let ignored = "no effect for \"Other=true,CompactHashCheck=x,y\"";
    let notices = valid(&[gates]).notices;
    assert!(notices.iter().any(|notice| matches!(notice, StartupNotice::Warn(text) if text.contains(ignored))));
}

#[test]
fn members_connect_from_the_first_advertised_address_that_others_can_reach() {
    let address = |flags: &[&str], urls| {
        let config = valid(&[flags, &["--initial-advertise-peer-urls", urls]].concat());
        config.local_peer_address.map(|address| address.to_string()).unwrap_or_default()
    };
    let gate = "--feature-gates=SetMemberLocalAddr=true";

    assert_eq!(
        address(&[gate], "http://0.0.0.0:1,http://127.0.0.2:1,http://192.0.2.1:1,http://192.0.2.2:1"),
        "192.0.2.1"
    );
    assert_eq!(address(&[gate], "http://[2001:db8::1]:1"), "2001:db8::1");
    assert_eq!(address(&[gate], "http://[::1]:1,http://node.example:1"), "");
    assert_eq!(address(&["--feature-gates=SetMemberLocalAddr=false"], "http://192.0.2.1:1"), "");
    assert_eq!(address(&[], "http://192.0.2.1:1"), "");
}

fn from_file(text: &str) -> Config {
    let variables = [("HOSTNAME".into(), "box".into())];
    Config::parse(["--config-file=f.yml".into()], variables, |_| Ok(text.to_owned()))
        .unwrap_or_else(|e| panic!("{text}: {e}"))
}

#[test]
fn the_variable_for_the_takeover_applies_beside_a_configuration_file() {
    let variables = [("RINGD_TAKEOVER".into(), "manual".into())];
    let config = Config::parse(["--config-file=f.yml".into()], variables, |_| Ok("name: a\n".to_owned())).unwrap();
    assert!(config.is_takeover_manual && !from_file("name: a\n").is_takeover_manual);
}

#[test]
fn a_wrong_variable_for_the_takeover_is_an_error() {
    for variable in [
        ("ETCD_RINGD_TAKEOVER", "manual"),
        ("ETCD_TAKEOVER", "manual"),
        ("RINGD_NO_TAKEOVER", "1"),
        ("RINGD_TAKE_OVER", "manual"),
        ("RINGD_TAKOVER", "manual"),
        ("ringd_takeover", "manual"),
        ("\u{feff}RINGD_TAKEOVER", "manual"),
        ("TAKEOVER", "manual"),
    ] {
        for args in [&[][..], &["--config-file=f.yml"]] {
            assert!(invalid_with(args, &[variable]).1.contains("by RINGD_TAKEOVER=manual"), "{variable:?}");
        }
    }

    let harmless = [
        ("ETCD_TAKEOVER", ""),
        ("ETCD_NAME", "manual"),
        ("IP_TAKEOVER", "1"),
        ("ETCD_TAKEOVER_SERVICE_HOST", "192.0.2.1"),
        ("ETCD_TAKEOVER_PORT_2379_TCP_PROTO", "tcp"),
    ];
    parse(&[], &harmless).unwrap();
}

#[test]
fn a_file_that_would_lose_the_manual_takeover_is_an_error() {
    for text in [
        "takeover: manual",
        "ringd:\n  takeover: manual",
        "env: [RINGD_TAKEOVER=manual]",
        "peer-transport-security:\n  ringd-takeover: manual",
        "name: a\n---\nringd-takeover: manual",
        "ringd-takeover: all",
    ] {
        let args = ["--config-file=f.yml", "--ringd-takeover=manual"].map(OsString::from);
        let error = Config::parse(args, [], |_| Ok(text.to_owned())).expect_err(text).to_string();
        assert!(error.contains("remove") && error.contains("manual"), "{error}");
    }
    assert!(from_file("ringd-takeover: manual\n---\nname: a\n# takeover: manual").is_takeover_manual);
}

#[test]
fn a_check_of_several_processes_or_none_names_the_remedy() {
    for ids in [&["12 34"][..], &["12\n34"], &["12", "34", "--name=a"]] {
        assert!(invalid(&[&["--check-process"], ids].concat()).1.contains("12, 34: run it once for each"), "{ids:?}");
    }
    assert!(invalid(&["--check-process", ""]).1.contains("start etcd"));
}

#[test]
fn all_sizes_can_have_units() {
    let has_bytes = |flag: &&flags::Flag| flag.name.ends_with("-bytes") || flag.name.starts_with("ringd-request-");
    for flag in FLAGS.iter().filter(has_bytes).chain(flags::find("ringd-memory")) {
        let comparable = |config: Config| Config { settings: Vec::new(), notices: Vec::new(), ..config };
        let (name, bytes) = (flag.name, if flag.name == "ringd-memory" { 96 } else { 3 });
        let expected = comparable(valid(&[&format!("--{name}={}", bytes << 20)]));
        assert_ne!(expected, comparable(valid(&[])), "{name}");

        let size = format!("{bytes}MiB");
        let variable = parse(&[], &[(&flag.variable().unwrap(), &size)]).unwrap();
        for config in [valid(&[&format!("--{name}={size}")]), variable, from_file(&format!("{name}: {size}"))] {
            assert_eq!(comparable(config), expected, "{name}");
        }
    }

    assert_eq!(valid(&["--quota-backend-bytes=0x1B"]).ceilings.quota, 27);
    assert!(invalid(&["--quota-backend-bytes=2Gigs"]).1.contains("unknown unit: use B, KiB"));
    assert!(invalid(&["--quota-backend-bytes=8192PiB"]).1.ends_with("value out of range"));

    let proxy = commands::read(&["grpc-proxy", "start", "--max-send-bytes=4MiB"].map(str::to_owned));
    assert!(matches!(proxy, Some(Ok(commands::ProxyCommand::GrpcProxy(proxy))) if proxy.send_bytes_max == 4 << 20));
}

#[test]
fn progress_intervals_are_exact() {
    for (text, milliseconds) in [("200ms", 200), ("1.5s", 1500), ("5s", 5000), ("1ms", 100), ("0", 600_000)] {
        let limits = valid(&[&format!("--watch-progress-notify-interval={text}")]).v3_limits;
        assert_eq!(limits.progress_step * limits.progress_interval, Duration::from_millis(milliseconds), "{text}");
    }
}

#[test]
fn unix_urls_can_have_any_path() {
    for (url, path) in
        [("unix:///run/a.sock", "/run/a.sock"), ("unix:/run/a:1", "/run/a:1"), ("unix://a/b", "a/b"), ("unix:a", "a")]
    {
        let config = valid(&["--listen-peer-urls", url, "--initial-advertise-peer-urls", url]);
        assert_eq!(config.listen_peer_addresses, [ListenAddress::Unix(path.into())], "{url}");
        assert_eq!(config.check_bootstrap(), Ok(()));
    }

    let same_name =
        ["--initial-advertise-peer-urls=unix:///a/s", "--initial-cluster=default=unix:///a/s,b=unix:///b/s"];
    assert_eq!(valid(&same_name).check_bootstrap(), Ok(()));
    assert!(invalid(&["--listen-peer-urls=unix://"]).1.contains("must contain the path of a socket file"));
}

#[test]
fn advertised_urls_have_the_defaults_of_etcd() {
    let peers = |text: &str| {
        url::join(
            &from_file(&format!("name: b\ninitial-cluster: a=http://a:1,b=http://b:1\n{text}"))
                .initial_advertise_peer_urls,
        )
    };
    assert_eq!(peers(""), "http://localhost:2380");
    assert_eq!(peers("initial-cluster-state: existing"), "http://b:1");
    assert_eq!(peers("listen-peer-urls: http://0.0.0.0:1"), "http://b:1");
    assert_eq!(
        peers("initial-cluster-state: existing\ninitial-advertise-peer-urls: http://c:1,http://c:1"),
        "http://c:1"
    );

    for (listener, advertised) in
        [("http://127.0.0.1:7", "http://localhost:2379"), ("http://0.0.0.0:7", "http://box:7")]
    {
        let config = from_file(&format!("listen-client-urls: {listener}"));
        assert_eq!(url::join(&config.advertise_client_urls), advertised);
        assert!(warns(&config, "advertise-client-urls is not set"));
    }
}

#[test]
fn odd_values_with_which_etcd_starts_are_accepted() {
    let placeholder = "--initial-cluster=default=http://localhost:2380";
    for (args, warning) in [
        (&["--max-request-bytes=0"][..], "using the default 1572864"),
        (&["--proxy-refresh-interval=0"], "using the default 30000"),
        (&["--grpc-keepalive-min-time=-1s"], "is negative"),
        (&["--auto-compaction-mode=revision", "--auto-compaction-retention=5m"], "keeps 300000000000 revisions"),
        (&["--auth-token=simple,ttl=1m"], "the option \"ttl\" is ignored"),
        (&["--auth-token=jwt,sign-method=RS256,priv-key=k,pub-key=,tll=5m"], "the option \"tll\" is ignored"),
        (&["--auth-token=jwt,sign-method=RS256,priv-key=k,ttl=0s"], "is too short"),
        (&["--enable-log-rotation", "--log-rotation-config-json={\"x\":1}"], "unknown field \"x\""),
        (&["--name=a", placeholder], "it is etcd's default"),
    ] {
        let config = valid(args);
        assert!(warns(&config, warning) && config.check_bootstrap().is_ok(), "{args:?}: {:?}", config.notices);
    }

    let empty = valid(&["--listen-peer-urls=", "--log-level=", "--auto-compaction-mode="]);
    assert_eq!((empty.listen_peer_addresses, empty.log.level), (vec![tcp("127.0.0.1:2380")], LogLevel::Info));
    assert_eq!(valid(&["--log-level=WARN"]).log.level, LogLevel::Warn);
    assert_eq!(invalid(&["--log-level=loud"]).0, 2);
    let two_names = "--initial-advertise-peer-urls=http://localhost:1,http://127.0.0.1:1";
    assert_eq!(valid(&[two_names]).check_bootstrap(), Ok(()));

    let config = from_file(
        "proxy: off\nauto-compaction-retention: 1\nauto-tls: true\nclient-transport-security: {auto-tls: true}",
    );
    assert_eq!(config.auto_compaction, Some(AutoCompaction::Time(Duration::from_secs(3600))));
    assert!(from_file("initial-cluster: default=http://localhost:2380\ndiscovery-srv: d").joining.srv.is_some());
}
