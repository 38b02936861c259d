//! The common parts of the benchmark programs: their `main` function, server processes, the load, tables and plots.
#![allow(dead_code, reason = "each benchmark uses a part of it")]

pub mod cluster;
pub mod plot;
pub mod ringbench;
pub mod servers;
pub mod table;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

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
        println!("{name}: nothing to do; it measures when run by `cargo bench --bench {name}`");
        return ExitCode::SUCCESS;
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

/// Builds a tool, such as `ringbench`, in the release profile, unless `PROGRAMS_ARE_BUILT` is set. Returns its path.
pub fn build_tool(name: &str) -> Result<PathBuf, Error> {
    let ringd = Path::new(env!("CARGO_BIN_EXE_ringd"));
    let target_dir = ringd.parent().and_then(Path::parent).ok_or("cargo's layout is TARGET_DIR/PROFILE/ringd")?;
    let path = target_dir.join("release").join(name);
    if std::env::var_os("PROGRAMS_ARE_BUILT").is_some() {
        return Ok(path);
    }
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--release", "--quiet", "--package", name, "--target-dir"]).arg(target_dir);
    let status = cargo.current_dir(env!("CARGO_MANIFEST_DIR")).status()?;
    if !status.success() {
        return Err(format!("building {name} failed: {status}").into());
    }
    Ok(path)
}
