//! `ringbench`: measures servers with the v2 and v3 APIs of etcd, and disks that hold a write-ahead log.
//!
//! Results go to standard output, errors and the progress bar to standard error.

use ringd_cli::arguments;
mod cli;
mod fleet;
mod kubernetes;
use ringd_cli::man;
mod channel;
mod connection;
mod format;
mod load;
mod output;
mod process;
mod progress;
mod results;
mod rng;
mod schedule;
mod stream;
mod target;
mod tls;
mod wal;

use std::net::SocketAddr;
use std::process::ExitCode;

use clap::CommandFactory;
use ringd_input::terminal;

use cli::{Cli, Command, LoadOptions, V3Options};
use format::LoadReport;
use load::http::{RequestOptions, RequestTemplate, V2Operation};
use load::{v2, v3};
use results::{BenchError, Measurement};
use stream::TlsTarget;
use tls::tls_target;
use v2::{StopCondition, V2Plan};
use v3::V3Plan;

fn main() -> ExitCode {
    let result = match arguments::parse::<Cli>().command {
        Command::Put(options) => run_v2(V2Operation::Put, &options).map_err(|e| e.to_string()),
        Command::Get(options) => run_v2(V2Operation::Get, &options).map_err(|e| e.to_string()),
        Command::V3(options) => run_v3(&options).map_err(|e| e.to_string()),
        Command::Kubernetes(options) => kubernetes::run(&options).map_err(|e| e.to_string()),
        Command::Fleet(options) => fleet::run(&options).map_err(|e| e.to_string()),
        Command::Wal(options) => wal::run(&options).map_err(|e| e.to_string()),
        Command::Man => {
            output::print(&man::page(&Cli::command()));
            Ok(())
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            terminal::report(&format!("ringbench: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn run_v2(operation: V2Operation, options: &LoadOptions) -> Result<(), BenchError> {
    let address = options.target.address()?;
    let tls = tls_target(&options.target, &options.tls)?;
    if operation == V2Operation::Get && !options.no_fill {
        fill(options, address, tls.clone())?;
    }
    let plan = V2Plan {
        template: request_template(operation, options),
        address,
        tls,
        new_connections: options.new_connections,
        rate: options.rate,
        clients: options.clients,
        seed: options.seed,
        stop: StopCondition::Time { warmup: options.warmup, duration: options.duration },
        spin: options.spin,
        server_pid: options.server_pid,
        label: operation.name(),
    };
    let measurement = v2::run(&plan)?;
    if operation == V2Operation::Put {
        check_v2_is_on(&measurement)?;
    }
    print_results(operation.name(), None, options, &measurement)
}

/// Writes of the v2 API have no other reason for the status 404.
fn check_v2_is_on(writes: &Measurement) -> Result<(), BenchError> {
    if writes.completed == 0 && writes.errors.by_status.contains_key(&404) { Err(BenchError::V2IsOff) } else { Ok(()) }
}

fn run_v3(options: &V3Options) -> Result<(), BenchError> {
    let V3Options { operation, streams, writers, load } = options;
    if *writers > 1 && *operation != v3::V3Operation::Prefixes || *writers > load.clients * streams {
        return Err(BenchError::Unsupported(
            "--writers only works with `prefixes`, and needs a stream for each writer",
        ));
    }
    if load.new_connections || load.rate.is_some() {
        return Err(BenchError::Unsupported("--new-connections and --rate only work with `put` and `get`"));
    }
    let measurement = v3::run(&V3Plan {
        operation: *operation,
        address: load.target.address()?,
        authority: &load.target.host_port(),
        tls: tls_target(&load.target, &load.tls)?.map(|tls| tls.for_http2()),
        clients: load.clients,
        streams: *streams,
        writers: *writers,
        prefix: &load.prefix,
        key_space: load.key_space,
        value_size: load.value_size,
        seed: load.seed,
        warmup: load.warmup,
        duration: load.duration,
        fill: !load.no_fill,
        spin: load.spin,
        server_pid: load.server_pid,
        user: load.user.as_deref(),
    })?;
    print_results(operation.name(), Some(*streams), load, &measurement)
}

fn print_results(
    name: &'static str,
    streams: Option<usize>,
    options: &LoadOptions,
    measurement: &Measurement,
) -> Result<(), BenchError> {
    let report = LoadReport { name, streams, options, measurement };
    if options.json {
        output::print(&format!("{}\n", report.json()));
    } else {
        output::print(&report.text());
    }
    if measurement.completed == 0 {
        return Err(BenchError::NothingCompleted { errors: measurement.errors.summary() });
    }
    Ok(())
}

/// Writes each key once.
fn fill(options: &LoadOptions, address: SocketAddr, tls: Option<TlsTarget>) -> Result<(), BenchError> {
    let plan = V2Plan {
        template: request_template(V2Operation::Put, options),
        address,
        tls,
        new_connections: false,
        rate: None,
        clients: options.clients,
        seed: options.seed,
        stop: StopCondition::EachKeyOnce,
        spin: false,
        server_pid: None,
        label: "fill",
    };
    let measurement = v2::run(&plan)?;
    check_v2_is_on(&measurement)?;
    let errors = measurement.errors;
    if errors.total() == 0 { Ok(()) } else { Err(BenchError::FillFailed { errors: errors.summary() }) }
}

fn request_template(operation: V2Operation, options: &LoadOptions) -> RequestTemplate {
    RequestTemplate::new(&RequestOptions {
        operation,
        host: &options.target.host_port(),
        user: options.user.as_deref(),
        prefix: &options.prefix,
        key_space: options.key_space,
        value_size: options.value_size,
        seed: options.seed,
    })
}
