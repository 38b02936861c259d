//! The main function of `ringd`: reads the settings, starts logging, and runs a member or a proxy.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::{Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::Ordering;

use ringd_input::terminal;
use ringd_storage::io::fallback;

use crate::config::commands::{self, ProxyCommand};
use crate::config::file::FILE_BYTES_MAX;
use crate::config::log::LogFormat;
use crate::config::name::flag;
use crate::config::server::Config;
use crate::config::{ConfigError, ETCD_LEVEL, StartupNotice, version_text};
use crate::logging;
use crate::shell::auth::tokens::Tokens;
use crate::shell::boot::other_process::OtherProcess;
use crate::shell::boot::{check, directory, etcd};
use crate::shell::clients::frontend::Services;
use crate::shell::host::{ending, messages, ring};
use crate::shell::{proxy, run};

pub fn main() -> ExitCode {
    ringd_storage::io::huge_pages::use_for_heap(false);
    ending::restore_name();

    let args: Vec<String> = std::env::args_os().skip(1).map(|arg| arg.to_string_lossy().into_owned()).collect();
    match commands::read(&args) {
        Some(Ok(command)) => return run_command(&command),
        Some(Err(error)) => return exit_with(&error),
        None => {}
    }

    let mut config = match Config::parse(std::env::args_os().skip(1), variables(), read_file) {
        Ok(config) => config,
        // Scripts that call the program `etcd` read the version from etcd's first line.
        Err(ConfigError::Output(text)) if text == version_text() && is_called_etcd() => {
            return exit_with(&ConfigError::Output(format!("etcd Version: {ETCD_LEVEL}\n{text}")));
        }
        Err(error) => return exit_with(&error),
    };
    if let Some(pid) = &config.check_process {
        return check_process(pid).unwrap_or_else(|error| exit_with(&error));
    }
    if config.check_only {
        return print_check(&config, None);
    }

    // Whatever has read etcd's log keeps working.
    let has_format = [flag!("logger"), flag!("log-format")]
        .into_iter()
        .any(|name| config.given(name).is_some_and(|value| !value.is_empty()));
    if !has_format && (is_called_etcd() || etcd::has_logged_json(&config)) {
        config.log.format = LogFormat::Json;
    }

    let log = match logging::begin(&config.log) {
        Ok(log) => log,
        Err(error) => return exit_with(&ConfigError::Invalid(format!("{error}\n"))),
    };
    let _flushed = logging::FlushOnDrop;
    connect_log();

    for notice in &config.notices {
        match notice {
            StartupNotice::Info(text) => tracing::info!("{text}"),
            StartupNotice::Warn(text) => tracing::warn!("{text}"),
        }
    }

    let spin_us_max = config.spin_before_park.as_micros().try_into().unwrap_or(u64::MAX);
    ring::spin::SPIN_US_MAX.store(spin_us_max, Ordering::Relaxed);

    let (ring, rejection) = ring::choose(config.ring);
    match rejection {
        Some(rejection) if config.ring.is_some() => {
            tracing::error!(
                "cannot set up io_uring ({rejection}). `--ringd-ring auto` and `--ringd-ring epoll` work without it. io_uring \
                 needs Linux 5.6 or newer, sysctl kernel.io_uring_disabled=0, in a container a seccomp profile that allows \
                 io_uring_setup (`ringd --print-seccomp` prints one), and before Linux 5.12 `ulimit -l 8192`"
            );
            return ExitCode::FAILURE;
        }
        Some(rejection) => ring::warn_of_threads(rejection),
        None => {}
    }

    let (set_log_level, lost_log_lines) = (log.set_level, Box::new(logging::lost));
    match run::run(&config, Services { set_log_level, lost_log_lines, ring: *ring }) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            match config.directories().find_map(|path| directory::check(path).err()?.remedy()) {
                Some(remedy) => tracing::error!("{error}. {remedy}"),
                None => tracing::error!("{error}"),
            }
            ExitCode::FAILURE
        }
    }
}

/// Runs `--check-config`. `problem` is one that the caller has found.
fn print_check(config: &Config, problem: Option<String>) -> ExitCode {
    let token_error = Tokens::new(&config.tokens).err().map(|error| error.to_string());
    let (report, is_good) = check::report(config, token_error.into_iter().chain(problem).collect());
    let is_printed = write!(terminal::stdout(), "{report}").is_ok();
    if is_good && is_printed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs `--check-process`.
fn check_process(pid: &str) -> Result<ExitCode, ConfigError> {
    let process = OtherProcess::imitate(pid).map_err(|error| ConfigError::Invalid(error + "\n"))?;

    let args = process.args.iter().cloned().chain(std::env::args_os().skip(1));
    let own = variables().filter(|(name, _)| name == "HOSTNAME" || name.as_bytes().starts_with(b"RINGD_"));
    let variables: BTreeMap<_, _> = process.variables.iter().cloned().chain(own).collect();
    let config = Config::parse(args, variables, read_file)?;

    Ok(print_check(&config, process.problem(&config)))
}

/// Runs `ringd gateway` or `ringd grpc-proxy`.
fn run_command(command: &ProxyCommand) -> ExitCode {
    if let Err(error) = logging::begin(&command.log()) {
        return exit_with(&ConfigError::Invalid(format!("{error}\n")));
    }
    let _flushed = logging::FlushOnDrop;
    connect_log();
    ring::choose(None);
    match proxy::run(command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Gives the log to the code that can't depend on it.
fn connect_log() {
    ending::flush_log_with(logging::flush);
    fallback::log_with(|warning| tracing::warn!("{warning}"));
}

/// Whether the program was started under a name such as `etcd` or `etcd-3.7`.
fn is_called_etcd() -> bool {
    let program = std::env::args_os().next().unwrap_or_default();
    Path::new(&program).file_name().is_some_and(|name| name.as_bytes().starts_with(b"etcd"))
}

/// The environment variables. `HOSTNAME` is replaced by the kernel's host name, which in a container is that of the container.
fn variables() -> impl Iterator<Item = (OsString, OsString)> {
    let host_name = OsStr::from_bytes(rustix::system::uname().nodename().to_bytes()).to_owned();
    let others = std::env::vars_os().filter(|(variable, _)| variable != "HOSTNAME");
    others.chain([("HOSTNAME".into(), host_name)])
}

fn exit_with(error: &ConfigError) -> ExitCode {
    let printed = if error.is_for_stdout() {
        write!(terminal::stdout(), "{error}")
    } else {
        write!(terminal::stderr(), "{error}")
    };
    if printed.is_err() && error.exit_code() == 0 {
        return ExitCode::FAILURE;
    }
    ExitCode::from(error.exit_code())
}

/// Reads a configuration or password file and decodes its text. If the file can't be read, the error has the form of Go's
/// errors, as in etcd.
fn read_file(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| format!("open {}: {}", path.display(), messages::why(&error)))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("{}: is larger than {FILE_BYTES_MAX} bytes: check the path", path.display()));
    }
    ringd_input::decode(&bytes).map(Cow::into_owned).map_err(|error| format!("{} {error}", path.display()))
}
