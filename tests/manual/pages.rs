//! Reads the README and the pages of the manual.

use std::path::{Path, PathBuf};
use std::{fs, panic};

pub const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// The hosts in the examples, with their addresses.
pub const HOSTS: &[(&str, &str)] = &[
    ("infra1", "10.0.1.10"),
    ("infra2", "10.0.1.11"),
    ("infra3", "10.0.1.12"),
    ("infra4", "10.0.1.13"),
    ("standby", "10.0.2.10"),
];

#[derive(Debug, PartialEq)]
pub enum PageStep {
    Section,
    Run {
        commands: String,
        /// The hosts of `run on`.
        hosts: Vec<String>,
    },
    /// The expected output of the last commands.
    Output(String),
    Stop,
    Interrupt,
}

/// The README and every page of the manual.
pub fn pages() -> Vec<PathBuf> {
    let manual = fs::read_dir(Path::new(ROOT).join("tools/manual/src")).expect("the manual");
    let mut pages: Vec<PathBuf> = manual.map(|entry| entry.expect("a page").path()).collect();
    pages.retain(|page| page.extension().is_some_and(|extension| extension == "md"));
    pages.push(Path::new(ROOT).join("README.md"));
    pages.sort();
    pages
}

/// The steps of a page, and the reasons for skipped blocks.
pub fn parse_page(text: &str) -> (Vec<PageStep>, Vec<String>) {
    let (mut steps, mut skipped) = (Vec::new(), Vec::new());
    let (mut hosts, mut reason) = (Vec::new(), None);
    let mut rest = text;
    while !rest.is_empty() {
        let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
        rest = after;
        if let Some(comment) = line.strip_prefix("<!-- ") {
            let text = format!("{comment}\n{after}");
            let (comment, after) = text.split_once("-->").expect("a comment ends");
            rest = &rest[rest.len() - after.strip_prefix('\n').unwrap_or(after).len()..];
            match comment.trim().split_once(':').expect("a comment with a colon") {
                ("not run", why) => reason = Some(why.trim().to_owned()),
                ("run on", values) => hosts = values.split_whitespace().map(str::to_owned).collect(),
                ("run before", " stop") => steps.push(PageStep::Stop),
                ("run before", " interrupt") => steps.push(PageStep::Interrupt),
                ("run before", commands) => {
                    let hosts = std::mem::take(&mut hosts);
                    steps.push(PageStep::Run { commands: commands.trim().to_owned(), hosts });
                }
                other => panic!("an unknown comment: {other:?}"),
            }
        } else if line.starts_with("## ") {
            steps.push(PageStep::Section);
        } else if line.trim_start().starts_with("```") {
            let (block, after) = after.split_once("```\n").expect("a block ends");
            rest = after;
            match (line.trim_start(), reason.take()) {
                ("```sh", Some(why)) => skipped.push(why),
                ("```sh", None) => {
                    let hosts = std::mem::take(&mut hosts);
                    steps.push(PageStep::Run { commands: block.to_owned(), hosts });
                }
                ("```text", _) => steps.push(PageStep::Output(block.to_owned())),
                _ => {}
            }
        }
    }
    (steps, skipped)
}
