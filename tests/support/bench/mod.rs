//! The common parts of the benchmark programs: their `main` function, server processes, the load, tables and plots.

pub mod cluster;
pub mod control_group;
pub mod fleet;
pub mod plot;
pub mod ringbench;
pub mod secure;
pub mod servers;
pub mod table;

use std::path::Path;
use std::process::ExitCode;

pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// Runs a benchmark and prints its result, also to the file `out`. Does nothing if `is_bench` is `false`, because
/// `cargo test --benches` also runs these programs.
pub fn run(
    name: &str,
    is_bench: bool,
    out: Option<&Path>,
    measure: impl FnOnce() -> Result<String, Error>,
) -> ExitCode {
    if !is_bench {
        println!("{name}: nothing to do; it measures when run by `cargo bench --profile dist --bench {name}`");
        return ExitCode::SUCCESS;
    }
    if !crate::ringd_program().ends_with("dist/ringd") && std::env::var_os("RINGD_BIN").is_none() {
        eprintln!(
            "{name}: the packages have a faster build; measure it with `cargo bench --profile dist --bench {name}`"
        );
    }

    let result = measure().and_then(|text| {
        print!("{text}");
        out.map_or(Ok(()), |path| Ok(std::fs::write(path, &text)?))
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{name}: {error}");
            ExitCode::FAILURE
        }
    }
}
