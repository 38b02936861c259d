//! `ringbench report`: compares results, as a table and as a page with charts.

mod charts;
mod page;
mod results;
mod table;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::cli::ReportOptions;
use crate::output;
use table::Table;

#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    #[error("cannot {action} {}: {source}", file.display())]
    Io { action: &'static str, file: PathBuf, source: io::Error },
    #[error("{} is not the output of ringbench with --json: {problem}", file.display())]
    NoResult { file: PathBuf, problem: String },
    #[error("{} has results, which the page would overwrite: give --html another file", .0.display())]
    WouldOverwrite(PathBuf),
}

pub fn run(options: &ReportOptions) -> Result<(), ReportError> {
    if let Some(file) = options.html.as_deref().filter(|file| file.is_file() && results::read(file).is_ok()) {
        return Err(ReportError::WouldOverwrite(file.to_owned()));
    }

    let sections = results::read_sections(&options.files)?;
    let tables: Vec<String> = sections.iter().map(|section| Table::new(section).text()).collect();
    output::print(&tables.join("\n"));

    let write = |file: &Path| {
        fs::write(file, page::html(&sections)).map_err(|source| ReportError::Io {
            action: "write",
            file: file.into(),
            source,
        })
    };
    options.html.as_deref().map_or(Ok(()), write)
}
