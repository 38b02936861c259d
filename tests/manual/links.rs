//! Checks the links of the README and the manual, and which of their commands aren't run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use regex::Regex;

use super::pages::{HOSTS, PageStep, ROOT, pages, parse_page};
use crate::tools::common::read;

/// Reasons to skip blocks, with the number of blocks.
const NOT_RUN: &[(&str, usize)] = &[
    ("builds ringd from a repository", 2),
    ("installs packages", 1),
    ("needs Docker; tests/package/container.py runs the image", 4),
    ("needs Kubernetes; tests/package/kubernetes.sh runs the pods", 3),
    ("needs S3; tests/soak_parts/s3.rs runs it", 2),
    ("needs systemd", 1),
    ("needs systemd; tests/package/runbook.py runs it", 5),
    ("needs systemd; tests/package/systemd.sh runs it, line by line", 1),
    ("runs the tests", 1),
];

#[test]
fn only_blocks_with_a_permitted_reason_are_skipped() {
    let mut skipped = BTreeMap::new();
    for reason in pages().iter().flat_map(|page| parse_page(&read(page)).1) {
        *skipped.entry(reason).or_insert(0) += 1;
    }
    let expected = NOT_RUN.iter().map(|(reason, count)| ((*reason).to_owned(), *count));
    assert_eq!(skipped, expected.collect());
}

/// The anchors of a page's headings.
fn anchors(page: &Path) -> Vec<String> {
    let text = read(page);
    let titles = text.lines().filter(|line| line.starts_with('#'));
    let plain = |title: &str| {
        let text = title.trim_start_matches('#').trim().to_lowercase();
        let text = text.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        text.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    titles.map(plain).collect()
}

#[test]
fn all_links_have_a_target() {
    let summary = read(&Path::new(ROOT).join("tools/manual/src/SUMMARY.md"));
    for page in pages() {
        let name = page.file_name().and_then(|name| name.to_str()).expect("a name");
        assert!(name == "SUMMARY.md" || summary.contains(&format!("({name})")), "{name} is not in SUMMARY.md");
        for link in read(&page).split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            if file.starts_with("https://") {
                continue;
            }
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            assert!(target.exists(), "{}: {link} does not exist", page.display());
            assert!(
                anchor.is_empty() || anchors(&target).iter().any(|found| found == anchor),
                "{}: {link} has no such section",
                page.display()
            );
        }
    }
}

#[test]
fn packages_contain_all_files_to_which_the_manual_links() {
    let script = "set -euo pipefail; source <(sed -n '/^documents() {$/,/^}$/p' tools/packaging/build.sh); documents";
    let output = Command::new("bash").args(["-c", script]).current_dir(ROOT).output().expect("bash runs");
    assert!(output.status.success(), "{output:?}");
    let documents = String::from_utf8(output.stdout).expect("UTF-8");
    let packed: Vec<PathBuf> = documents.lines().map(|file| Path::new(ROOT).join(file)).collect();
    for page in pages() {
        assert!(packed.contains(&page), "{}", page.display());
        for link in read(&page).split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next()) {
            if link.is_empty() || link.starts_with("https:") {
                continue;
            }
            let target = page.with_file_name(link).canonicalize().expect("a file");
            assert!(packed.iter().any(|file| file.starts_with(&target)), "{}: {link} isn't packed", page.display());
        }
    }
}

#[test]
fn pages_are_split_into_steps() {
    let text = "## A\n<!-- not run: no -->\n```sh\nx\n```\n<!-- run before:\na\nb\n-->\n<!-- run on: x y -->\n\
                ```sh\nc $ip\n```\n```text\nhi\n```\n```yaml\n## d\n```\n<!-- run before: stop -->\n```sh\ne\n```\n";
    let run = |commands: &str, hosts: &[&str]| PageStep::Run {
        commands: commands.to_owned(),
        hosts: hosts.iter().map(|&host| host.to_owned()).collect(),
    };
    let expected = vec![
        PageStep::Section,
        run("a\nb", &[]),
        run("c $ip\n", &["x", "y"]),
        PageStep::Output("hi\n".to_owned()),
        PageStep::Stop,
        run("e\n", &[]),
    ];
    assert_eq!(parse_page(text), (expected, vec!["no".to_owned()]));
}

/// Otherwise a page could work only because of a variable that its readers don't have.
#[test]
fn hidden_commands_export_no_variables() {
    for page in pages() {
        for comment in read(&page).split("<!-- run before:").skip(1) {
            let (commands, _) = comment.split_once("-->").expect("a comment ends");
            assert!(!commands.contains("export "), "{}: {commands}", page.display());
        }
    }
}

#[test]
fn examples_use_the_same_hosts() {
    let address = Regex::new(r"\b10(\.\d+){3}\b").expect("a pattern");
    for page in pages() {
        for found in address.find_iter(&read(&page)) {
            assert!(HOSTS.iter().any(|(_, ip)| *ip == found.as_str()), "{}: {}", page.display(), found.as_str());
        }
    }
}
