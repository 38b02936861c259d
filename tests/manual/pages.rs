//! Reads the README and the pages of the manual.

use std::path::{Path, PathBuf};
use std::{fs, panic};

pub const ROOT: &str = env!("CARGO_MANIFEST_DIR");

#[derive(Debug, PartialEq)]
pub enum PageStep {
    Section,
    Run {
        commands: String,
        /// The variables of `run with`.
        variables: Vec<String>,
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
    let (mut variables, mut reason) = (Vec::new(), None);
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
                ("run with", values) => variables = values.split_whitespace().map(str::to_owned).collect(),
                ("run before", " stop") => steps.push(PageStep::Stop),
                ("run before", " interrupt") => steps.push(PageStep::Interrupt),
                ("run before", commands) => {
                    let variables = std::mem::take(&mut variables);
                    steps.push(PageStep::Run { commands: commands.trim().to_owned(), variables });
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
                    let variables = std::mem::take(&mut variables);
                    steps.push(PageStep::Run { commands: block.to_owned(), variables });
                }
                ("```text", _) => steps.push(PageStep::Output(block.to_owned())),
                _ => {}
            }
        }
    }
    (steps, skipped)
}
