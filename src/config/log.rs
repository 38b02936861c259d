//! Settings of the operator's log: format, outputs, levels, and the modules of ringd that correspond to etcd's packages.

use std::path::PathBuf;

/// Size of a full log file without `--log-rotation-config-json`, in MiB.
const DEFAULT_MEGABYTES: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    /// Includes etcd's levels `panic` and `fatal`.
    Error,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// `2026-01-02T03:04:05.678901Z  INFO message key=value`.
    #[default]
    Text,
    /// `2026-01-02 03:04:05.678901 I | package: message key=value`, as etcd up to 3.4.
    Capnslog,
    /// One JSON object per line, with etcd's field names.
    Json,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    Stderr,
    Stdout,
    /// The socket of journald.
    Journal,
    /// A file to which lines are appended. It is reopened on SIGHUP.
    File(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    pub format: LogFormat,
    /// At least one output.
    pub outputs: Vec<LogOutput>,
    /// `--enable-log-rotation`
    pub rotation: Option<LogRotation>,
    /// The lowest level that is logged.
    pub level: LogLevel,
    /// Module paths with their own level, which replaces `level`.
    pub modules: Vec<(String, LogLevel)>,
}

/// `--log-rotation-config-json`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRotation {
    /// Size of a full file in bytes.
    pub bytes_max: u64,
    /// Number of old files to keep. 0 keeps all.
    pub backups_max: usize,
    /// Number of days for which old files are kept. 0 means no limit.
    pub days_max: u64,
    /// Whether old files are compressed with gzip.
    pub compress: bool,
}

impl LogRotation {
    /// Parses a JSON object with the fields of etcd, whose names are case-insensitive. An empty text gives the defaults.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::parse_noting(text, &mut Vec::new())
    }

    /// Like [`Self::parse`]. Adds the names of unknown fields, which are ignored as in etcd, to `unknown`.
    pub(super) fn parse_noting(text: &str, unknown: &mut Vec<String>) -> Result<Self, String> {
        let mut rotation = Self { bytes_max: DEFAULT_MEGABYTES << 20, backups_max: 0, days_max: 0, compress: false };
        let fields: serde_json::Map<String, serde_json::Value> = match text {
            "" => return Ok(rotation),
            text => serde_json::from_str(text).map_err(|error| error.to_string())?,
        };
        // As in etcd, null leaves the default.
        for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
            // Negative numbers count as 0.
            let number = value.as_u64().or(value.as_i64().map(|_| 0));
            let number = || number.ok_or_else(|| format!("{name} must be a number, not {value}"));
            let flag = || value.as_bool().ok_or_else(|| format!("{name} must be true or false, not {value}"));
            match name.to_ascii_lowercase().as_str() {
                // As in etcd, 0 means the default.
                "maxsize" => match number()? {
                    0 => {}
                    megabytes => rotation.bytes_max = megabytes.saturating_mul(1 << 20),
                },
                "maxbackups" => rotation.backups_max = usize::try_from(number()?).unwrap_or(usize::MAX),
                "maxage" => rotation.days_max = number()?,
                "compress" => rotation.compress = flag()?,
                "localtime" => _ = flag()?,
                // As in etcd, `--log-outputs` names the file.
                "filename" => {}
                _ => unknown.push(name.clone()),
            }
        }
        Ok(rotation)
    }
}

/// etcd's packages, and the modules of ringd that have the same tasks.
pub const PACKAGES: &[(&str, &[&str])] = &[
    ("auth", &["ringd::shell::auth"]),
    ("discovery", &["ringd::shell::boot::discovery", "ringd::shell::boot::role", "ringd::shell::boot::srv"]),
    ("embed", &["ringd::shell::run", "ringd::shell::boot::open", "ringd::shell::net::listen"]),
    ("etcdmain", &["ringd"]),
    ("etcdserver", &["ringd::shell", "ringd_core"]),
    ("proxy/httpproxy", &["ringd::shell::proxy", "ringd::shell::memory::proxy"]),
    ("etcdserver/membership", &["ringd::shell::clients::service::v2::admin", "ringd::shell::boot::step"]),
    (
        "raft",
        &[
            "ringd::shell::member::driver",
            "ringd::shell::member::elections",
            "ringd::shell::host::ending",
            "ringd_core",
        ],
    ),
    (
        "rafthttp",
        &[
            "ringd::shell::peers",
            "ringd::shell::member::outboxes",
            "ringd::shell::net::peer_secret",
            "ringd::shell::net::dial",
        ],
    ),
    ("snap", &["ringd::shell::member::snapshot", "ringd::shell::member::install"]),
    ("pkg/transport", &["ringd::shell::net::tls", "ringd::shell::net::stream"]),
    ("etcdserver/api/v2http", &["ringd::shell::clients::connection::listener"]),
    ("wal", &["ringd::shell::member::log", "ringd::shell::member::sync", "ringd_storage"]),
];

/// The paths that modules had in earlier releases, and their current paths. Other modules that have moved log nothing.
const MOVED: &[(&str, &str)] = &[
    ("ringd::core", "ringd_core"),
    ("ringd::ring", "ringd::shell::host::ring"),
    ("ringd::shell::boot::memory", "ringd::shell::memory::budget"),
    ("ringd::shell::clients::deliver", "ringd::shell::clients::call::deliver"),
    ("ringd::shell::clients::engine", "ringd::shell::clients::connection::engine"),
    ("ringd::shell::clients::listener", "ringd::shell::clients::connection::listener"),
    ("ringd::shell::clients::service::cluster", "ringd::shell::clients::service::v3::cluster"),
    ("ringd::shell::clients::service::erase", "ringd::shell::clients::service::ops::erase"),
    ("ringd::shell::clients::service::profile", "ringd::shell::clients::service::ops::profile"),
    ("ringd::shell::clients::service::status", "ringd::shell::clients::service::ops::status"),
    ("ringd::shell::clients::service::v2_admin", "ringd::shell::clients::service::v2::admin"),
    ("ringd::shell::clients::sweeper", "ringd::shell::clients::connection::sweeper"),
    ("ringd::shell::clients::values", "ringd::shell::clients::call::values"),
    ("ringd::shell::member::memory_guard", "ringd::shell::memory::guard"),
    ("ringd::shell::member::quota", "ringd::shell::memory::limits"),
    ("ringd::shell::member::restore", "ringd::shell::member::repair"),
    ("ringd::shell::proxy::memory", "ringd::shell::memory::proxy"),
];

/// Outputs that aren't files.
const OUTPUT_NAMES: [&str; 4] = ["default", "stderr", "stdout", "systemd/journal"];

/// Parses `--log-outputs`.
pub fn parse_outputs(text: &str) -> Result<Vec<LogOutput>, String> {
    let mut outputs = Vec::new();
    let names: Vec<&str> = text.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
    if names.len() > 1 && names.contains(&"default") {
        return Err("multi logoutput for \"default\" is not supported yet".to_owned());
    }

    for name in names {
        let output = match name {
            "default" | "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            "systemd/journal" => LogOutput::Journal,
            // A known name with quotes or a comment from an environment file. It must not become the name of a
            // file, in which the log would not be found.
            _ if name
                .trim_matches(['"', '\''])
                .split([' ', '#'])
                .next()
                .is_some_and(|word| OUTPUT_NAMES.contains(&word)) =>
            {
                return Err(format!("unknown log-output {name:?} (only supports {OUTPUT_NAMES:?} and files)"));
            }
            path => LogOutput::File(PathBuf::from(path)),
        };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }

    if outputs.is_empty() {
        return Err(
            "--log-outputs must name at least one of default, stderr, stdout, systemd/journal, or a file".to_owned()
        );
    }
    Ok(outputs)
}

/// `--log-package-levels`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PackageLevels {
    /// The level of `*`.
    pub all: Option<LogLevel>,
    /// The levels of module paths.
    pub modules: Vec<(String, LogLevel)>,
    /// Names that are neither in [`PACKAGES`] nor module paths.
    pub unknown: Vec<String>,
}

/// Parses `PACKAGE=LEVEL,...`. The error messages are those of etcd, which ignores an invalid list.
pub fn parse_packages(text: &str) -> Result<PackageLevels, String> {
    let mut packages = PackageLevels::default();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let Some((package, level)) = pair.split_once('=').filter(|(_, level)| !level.contains('=')) else {
            return Err(format!("oddly structured `pkg=level` option: {pair}"));
        };
        let level = parse_level(level).ok_or_else(|| format!("couldn't parse log level {level}"))?;
        if package == "*" {
            packages.all = Some(level);
            continue;
        }
        // The path of the package can be given, too: `etcdserver/api/rafthttp`.
        let short = package.rsplit('/').next().unwrap_or(package);
        if let Some((_, known)) = PACKAGES.iter().find(|(name, _)| name.rsplit('/').next() == Some(short)) {
            packages.modules.extend(known.iter().map(|module| ((*module).to_owned(), level)));
        } else if package.starts_with("ringd") {
            packages.modules.push((package.to_owned(), level));
        } else if package.contains("::") {
            packages.modules.push((format!("ringd::{package}"), level));
        } else {
            packages.unknown.push(package.to_owned());
        }
    }

    let moved = moved_levels(&packages.modules);
    packages.modules.extend(moved);
    Ok(packages)
}

/// The levels of the modules that `modules` selects only by their earlier paths. As in the filter of the log, a path selects
/// all paths that begin with it, and the longest one decides.
fn moved_levels(modules: &[(String, LogLevel)]) -> Vec<(String, LogLevel)> {
    let longest = |module: &str| {
        modules.iter().filter(|(path, _)| module.starts_with(path.as_str())).max_by_key(|(path, _)| path.len())
    };
    let moved_level = |&(old, new): &(&str, &str)| {
        let (old_path, level) = longest(old)?;
        let is_named_anew = longest(new).is_some_and(|(path, _)| !old.starts_with(path.as_str()));
        (!is_named_anew && !new.starts_with(old_path.as_str())).then(|| (new.to_owned(), *level))
    };
    MOVED.iter().filter_map(moved_level).collect()
}

/// etcd's package for a module of ringd. For modules of third-party crates, this is the name of the crate.
#[must_use]
pub fn package_of(module: &str) -> &str {
    let modules = PACKAGES.iter().flat_map(|(package, modules)| modules.iter().map(move |known| (known, *package)));
    let known = modules.filter(|(known, _)| module.starts_with(**known)).max_by_key(|(known, _)| known.len());
    known.map_or_else(|| module.split("::").next().unwrap_or_default(), |(_, package)| package)
}

/// Parses the names of levels in capnslog and zap, and their abbreviations.
#[must_use]
pub fn parse_level(text: &str) -> Option<LogLevel> {
    Some(match text.to_ascii_uppercase().as_str() {
        "CRITICAL" | "C" | "ERROR" | "0" | "E" | "DPANIC" | "PANIC" | "FATAL" => LogLevel::Error,
        "WARNING" | "1" | "W" | "NOTICE" | "2" | "N" | "WARN" => LogLevel::Warn,
        "INFO" | "3" | "I" => LogLevel::Info,
        "DEBUG" | "4" | "D" | "TRACE" | "5" | "T" => LogLevel::Debug,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn parses_outputs() {
        let file = |path: &str| LogOutput::File(PathBuf::from(path));
        assert_eq!(parse_outputs("default"), Ok(vec![LogOutput::Stderr]));
        assert_eq!(
            parse_outputs("stdout,/var/log/x, stderr,stdout"),
            Ok(vec![LogOutput::Stdout, file("/var/log/x"), LogOutput::Stderr])
        );
        assert_eq!(parse_outputs("systemd/journal"), Ok(vec![LogOutput::Journal]));
        assert!(parse_outputs("default,stdout").unwrap_err().contains("is not supported yet"));
        assert!(parse_outputs(",").is_err());
        for invalid in ["stderr # c", "\"stdout\"", "'default'", "stderr# c"] {
            assert!(parse_outputs(invalid).unwrap_err().starts_with("unknown log-output "), "{invalid}");
        }
        assert_eq!(parse_outputs("stderr.log"), Ok(vec![file("stderr.log")]));
    }

    #[test]
    fn parses_rotation_settings() {
        let rotation =
            |bytes_max, backups_max, days_max, compress| Ok(LogRotation { bytes_max, backups_max, days_max, compress });
        assert_eq!(LogRotation::parse(""), rotation(100 << 20, 0, 0, false));
        let text = r#"{"maxsize": 0, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;
        assert_eq!(LogRotation::parse(text), rotation(100 << 20, 0, 0, false), "etcd's default");
        let text = r#"{"MaxSize": 2, "maxage": 3, "maxbackups": 4, "compress": true, "localtime": null}"#;
        assert_eq!(LogRotation::parse(text), rotation(2 << 20, 4, 3, true));
        assert_eq!(LogRotation::parse(r#"{"max-size": 1, "maxage": -1}"#), rotation(100 << 20, 0, 0, false));
        for (invalid, why) in [
            ("{", "EOF"),
            ("[]", "invalid type"),
            (r#"{"maxsize": "1"}"#, "maxsize must be a number"),
            (r#"{"compress": 1}"#, "compress must be true or false"),
        ] {
            assert!(LogRotation::parse(invalid).unwrap_err().contains(why), "{invalid}");
        }
    }

    #[test]
    fn finds_packages_of_modules() {
        for (module, package) in [
            ("ringd", "etcdmain"),
            ("ringd::shell::run", "embed"),
            ("ringd::shell::member::driver", "raft"),
            ("ringd::shell::peers::send", "rafthttp"),
            ("ringd::shell::boot::step", "etcdserver/membership"),
            ("ringd::shell::host::clock", "etcdserver"),
            ("glommio::executor", "glommio"),
        ] {
            assert_eq!(package_of(module), package, "{module}");
        }
    }

    #[test]
    fn named_modules_exist() {
        let root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
        let of_packages = PACKAGES.iter().flat_map(|(_, modules)| modules.iter());
        for &module in of_packages.chain(MOVED.iter().map(|(_, new)| new)) {
            let path = root.join(match module {
                "ringd_core" => "src/core".to_owned(),
                "ringd_storage" => "storage".to_owned(),
                _ => module.replacen("ringd", "src", 1).replace("::", "/"),
            });
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{module}");
        }
    }

    #[test]
    fn earlier_paths_select_the_same_modules() {
        let is_debug = |text: &str, module: &str| {
            let filter = |level| if level == LogLevel::Debug { Level::DEBUG } else { Level::ERROR };
            let modules = parse_packages(text).unwrap().modules.into_iter().map(|(path, level)| (path, filter(level)));
            Targets::new().with_targets(modules).would_enable(module, &Level::DEBUG)
        };
        for (old, new) in MOVED {
            assert!(is_debug(&format!("{old}=D"), new), "{old}");
        }

        let guard = "ringd::shell::memory::guard";
        for (text, expected) in [
            ("shell::member::memory_guard=D", true),
            ("shell::member=D", true),
            ("shell::member=D,etcdserver=E", true),
            ("shell::member=E,etcdserver=D", false),
            ("shell::member::memory_guard=E,shell::member=D", false),
            ("shell::member=D,shell::memory=E", false),
            ("shell::boot=D", false),
        ] {
            assert_eq!(is_debug(text, guard), expected, "{text}");
        }
        assert!(!is_debug("shell::member=D", "ringd::shell::memory::budget"));
    }

    #[test]
    fn parses_package_levels() {
        let PackageLevels { all, modules, unknown } =
            parse_packages("etcdserver/api/snap=DEBUG,*=WARNING,nope=I").unwrap();
        assert_eq!((all, unknown), (Some(LogLevel::Warn), vec!["nope".to_owned()]));
        let debug = |module: &str| (module.to_owned(), LogLevel::Debug);
        assert_eq!(modules, [debug("ringd::shell::member::snapshot"), debug("ringd::shell::member::install")]);
        let modules = parse_packages("shell::peers=D,ringd_storage::log::wal=T").unwrap().modules;
        assert_eq!(modules, [debug("ringd::shell::peers"), debug("ringd_storage::log::wal")]);
        for (invalid, why) in [
            ("foo", "oddly structured `pkg=level` option: foo"),
            ("a=b=c", "oddly structured `pkg=level` option: a=b=c"),
            ("raft=LOUD", "couldn't parse log level LOUD"),
        ] {
            assert_eq!(parse_packages(invalid).unwrap_err(), why);
        }
    }
}
