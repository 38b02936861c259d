//! Checks rules that Cargo and Clippy don't know: which modules of a crate may use each other, where `unsafe` is permitted, how
//! programs print, whether the files and errors that the documentation names exist, and whether its ratios are correct.
//!
//! A small lexer removes comments and literals, and expands `use` trees. The tables below define the rules.
//! `violations_are_reported` has examples.

mod folders;
mod released;
mod swarm;
mod tiers;

use std::fs;
use std::path::Path;

/// Each layer of the crate `ringd` with the prefix of its files, and the paths of this project that it may use besides its own. The first
/// matching prefix counts. The entry of a nested layer, such as `shell::net`, only restricts the use of paths in
/// `ringd::shell`. For all other paths, the entry of `shell` applies.
const LAYERS: &[(&str, &str, &[&str])] = &[
    ("shell::host", "src/shell/host/", &[]),
    (
        "shell::memory",
        "src/shell/memory/",
        &["ringd::shell::host", "ringd::shell::net", "ringd::shell::member::driver"],
    ),
    ("shell::net", "src/shell/net/", &["ringd::shell::host", "ringd::shell::memory"]),
    ("shell::boot", "src/shell/boot/", &["ringd::shell::host", "ringd::shell::memory", "ringd::shell::net"]),
    (
        "shell::proxy",
        "src/shell/proxy/",
        &["ringd::shell::host", "ringd::shell::memory", "ringd::shell::net", "ringd::shell::boot"],
    ),
    ("shell::member", "src/shell/member/", &["ringd::shell::host", "ringd::shell::memory", "ringd::shell::net"]),
    ("shell::auth", "src/shell/auth/", &["ringd::shell::host", "ringd::shell::net"]),
    ("shell::searches", "src/shell/searches", &["ringd::shell::host"]),
    (
        "shell::clients",
        "src/shell/clients/",
        &[
            "ringd::shell::auth",
            "ringd::shell::host",
            "ringd::shell::member",
            "ringd::shell::memory",
            "ringd::shell::net",
            "ringd::shell::searches",
        ],
    ),
    (
        "shell::peers",
        "src/shell/peers/",
        &[
            "ringd::shell::host",
            "ringd::shell::net",
            "ringd::shell::boot::identity",
            "ringd::shell::member",
            "ringd::shell::clients",
        ],
    ),
    (
        "shell",
        "src/shell/",
        &[
            "ringd::api",
            "ringd::wire",
            "ringd::core",
            "ringd::history",
            "ringd::config",
            "ringd::metrics",
            "ringd_dns",
            "ringd_failover",
            "ringd_input",
            "ringd_storage",
            "ringd_trust",
            "ringd_values",
        ],
    ),
    (
        "api",
        "src/api/",
        &[
            "ringd::core",
            "ringd::history",
            "ringd::metrics",
            "ringd_messages",
            "ringd_storage::ids",
            "ringd_storage::payload",
            "ringd_values",
        ],
    ),
    (
        "wire",
        "src/wire/",
        &[
            "ringd::core",
            "ringd::api::router::strip_authority",
            "ringd::api::v3::status",
            "ringd_storage::ids",
            "ringd_storage::payload",
            "ringd_trust",
        ],
    ),
    ("config", "src/config", &["ringd::wire::http_request", "ringd_input"]),
    ("metrics", "src/metrics", &["ringd_messages"]),
];

/// Crates that only some files may use, and the reasons.
const CRATES: &[(&str, &[&str], &str)] = &[
    ("glommio", &["src/shell/"], "only the shell has asynchronous code"),
    ("tokio", &["tools/ringctl/src/v3/"], "the server uses another executor"),
    ("h2", &["tools/ringctl/src/v3/rpc/"], "the server has its own HTTP/2 code"),
    (
        "raft",
        &[
            "src/core/compat.rs",
            "src/core/raft/entries.rs",
            "src/core/raft/message.rs",
            "src/core/raft/raft_log.rs",
            "src/core/raft/replica.rs",
            "src/core/raft/replica/backlog.rs",
            "src/core/raft/replica/blocked.rs",
            "src/core/raft/replica/elections.rs",
            "src/core/raft/replica/followers.rs",
            "src/core/raft/replica/handover.rs",
            "tests/sim/src/etcd/",
        ],
        "raft-rs must be easy to replace",
    ),
    ("protobuf", &["src/core/raft/entries.rs", "src/wire/peer_frame.rs"], "only checked bytes reach protobuf"),
    ("prost", &["src/api/v3/", "tools/", "tests/", "benches/"], "v3 messages are parsed in one place"),
    ("httparse", &["src/wire/", "tests/", "benches/", "tools/"], "HTTP is parsed in wire"),
    ("prometheus", &["src/metrics"], "metrics must not depend on their output format"),
    // The tests of `log.rs` check its levels with the real filter.
    ("tracing_subscriber", &["src/logging", "src/config/log.rs"], "only the program configures the log"),
    ("tracing_appender", &["src/logging"], "only the program configures the log"),
    (
        "serde_saphyr",
        &["src/config/file.rs", "src/common/values/tests/", "tests/"],
        "configuration files are parsed in one place",
    ),
    ("clap", &["src/config", "benches/", "tools/", "tests/sim/src/main.rs"], "flags are parsed in config"),
    ("plotters", &["tools/ringbench/src/report/"], "the server draws no charts"),
    ("pprof", &["src/shell/host/profiler.rs"], "profiles are recorded in one place"),
    (
        "flate2",
        &[
            "src/logging/rotation.rs",
            "src/shell/host/profiler.rs",
            "src/shell/net/gzip.rs",
            "src/wire/grpc.rs",
            "src/wire/grpc_tests.rs",
            "tests/",
            "tools/ringwal/src/unpack.rs",
        ],
        "only profiles, metrics, old log files, requests and the backups of users are compressed",
    ),
    ("sd_notify", &["src/shell/host/supervisor.rs"], "systemd is notified in one place"),
    ("jsonwebtoken", &["src/shell/auth/tokens.rs"], "tokens are signed in one place"),
    ("bincode", &["storage/src/payload/codec.rs"], "bincode must be easy to replace"),
];

/// Code with deterministic results. Except in tests, it may not use the paths in [`IMPURE`]. For the core, Clippy
/// checks this with `src/core/clippy.toml`.
const PURE: &[&str] = &["src/api/", "src/wire/", "src/config"];
const IMPURE: &[(&str, &str)] = &[
    ("std::time::Instant", "time comes in as an argument"),
    ("std::time::SystemTime", "time comes in as an argument"),
    ("std::collections::hash_map", "its order is random; use hashbrown with a fixed seed"),
    ("rand", "randomness comes in as an argument"),
    ("std::fs", "only the shell and storage access files"),
    ("std::net::TcpStream", "only the shell uses sockets"),
    ("std::net::TcpListener", "only the shell uses sockets"),
    ("std::thread", "a node has one thread"),
    ("std::env", "the environment comes in as an argument"),
    ("std::process", "only main exits"),
];

/// The files that may contain `unsafe`.
const UNSAFE: &[&str] = &[
    "storage/src/io/region.rs",
    "storage/src/io/sys.rs",
    "src/shell/host/raw.rs",
    "src/shell/host/ring/seam.rs",
    "src/shell/host/ring/calls.rs",
    "src/shell/host/ring/kernel.rs",
    "src/shell/host/ring/queues.rs",
    "src/shell/host/ring/batch.rs",
    "src/shell/host/ring/tests.rs",
    "src/shell/host/ring/write.rs",
];
/// The folders with Rust files.
const FOLDERS: [&str; 5] = ["src", "storage", "tools", "benches", "tests"];

#[derive(Clone, Debug, PartialEq)]
enum Token {
    Word(String),
    Sep,
    Mark(char),
}

/// Splits code into words, `::` and other characters, each with its line. Omits comments, strings and character
/// literals.
fn lex(text: &str) -> Vec<(usize, Token)> {
    let chars: Vec<char> = text.chars().collect();
    let (mut at, mut line, mut out) = (0, 1, Vec::new());
    let starts = |at: usize, what: &str| what.chars().enumerate().all(|(i, c)| chars.get(at + i) == Some(&c));
    let skip_to = |from: usize, to: usize, line: &mut usize| {
        *line += chars[from..to.min(chars.len())].iter().filter(|&&c| c == '\n').count();
        to
    };
    while at < chars.len() {
        let c = chars[at];
        if starts(at, "//") {
            let end = chars[at..].iter().position(|&c| c == '\n').map_or(chars.len(), |n| at + n);
            at = skip_to(at, end, &mut line);
        } else if starts(at, "/*") {
            let (mut depth, mut end) = (1, at + 2);
            while depth > 0 && end < chars.len() {
                if starts(end, "/*") {
                    depth += 1;
                    end += 2;
                } else if starts(end, "*/") {
                    depth -= 1;
                    end += 2;
                } else {
                    end += 1;
                }
            }
            at = skip_to(at, end, &mut line);
        } else if let Some(end) = raw_string_end(&chars, at) {
            at = skip_to(at, end, &mut line);
        } else if c == '"' {
            let mut end = at + 1;
            while end < chars.len() && chars[end] != '"' {
                end += if chars[end] == '\\' { 2 } else { 1 };
            }
            at = skip_to(at, end + 1, &mut line);
        } else if c == '\'' && chars.get(at + 1) == Some(&'\\') {
            let end = chars[at + 3..].iter().position(|&c| c == '\'').map_or(chars.len(), |n| at + 3 + n + 1);
            at = skip_to(at, end, &mut line);
        } else if c == '\'' && chars.get(at + 2) == Some(&'\'') {
            at += 3;
        } else if c.is_alphabetic() || c == '_' {
            let end =
                chars[at..].iter().position(|c| !c.is_alphanumeric() && *c != '_').map_or(chars.len(), |n| at + n);
            out.push((line, Token::Word(chars[at..end].iter().collect())));
            at = end;
        } else if starts(at, "::") {
            out.push((line, Token::Sep));
            at += 2;
        } else {
            if c == '\n' {
                line += 1;
            } else if !c.is_whitespace() {
                out.push((line, Token::Mark(c)));
            }
            at += 1;
        }
    }
    out
}

/// The end of the raw string that starts at `at`, if there is one.
fn raw_string_end(chars: &[char], at: usize) -> Option<usize> {
    let mut open = at;
    if chars.get(open) == Some(&'b') {
        open += 1;
    }
    if chars.get(open) != Some(&'r') || (at > 0 && (chars[at - 1].is_alphanumeric() || chars[at - 1] == '_')) {
        return None;
    }
    let hashes = chars[open + 1..].iter().take_while(|&&c| c == '#').count();
    let body = open + 1 + hashes;
    if chars.get(body) != Some(&'"') {
        return None;
    }
    let closes =
        |end: usize| chars[end] == '"' && chars[end + 1..].iter().take(hashes).filter(|&&c| c == '#').count() == hashes;
    (body + 1..chars.len()).find(|&end| closes(end)).map(|end| end + 1 + hashes)
}

/// All paths in the code with their lines. `use a::{b, c::d}` contains `a::b` and `a::c::d`.
fn paths(tokens: &[(usize, Token)]) -> Vec<(usize, Vec<String>)> {
    let mut out = Vec::new();
    let mut at = 0;
    while at < tokens.len() {
        match &tokens[at].1 {
            Token::Word(_) => at = read_path(tokens, at, &[], &mut out),
            _ => at += 1,
        }
    }
    out
}

/// Reads the path at `at`, which continues `prefix`, and returns its end.
fn read_path(
    tokens: &[(usize, Token)],
    mut at: usize,
    prefix: &[String],
    out: &mut Vec<(usize, Vec<String>)>,
) -> usize {
    let line = tokens[at].0;
    let mut segments = prefix.to_vec();
    while let Some((_, Token::Word(word))) = tokens.get(at) {
        segments.push(word.clone());
        at += 1;
        match (tokens.get(at).map(|t| &t.1), tokens.get(at + 1).map(|t| &t.1)) {
            (Some(Token::Sep), Some(Token::Word(_))) => at += 1,
            (Some(Token::Sep), Some(Token::Mark('{'))) => {
                at += 2;
                while let Some((_, token)) = tokens.get(at) {
                    match token {
                        Token::Word(_) => at = read_path(tokens, at, &segments, out),
                        Token::Mark('}') => return at + 1,
                        _ => at += 1,
                    }
                }
                return at;
            }
            _ => break,
        }
    }
    out.push((line, segments));
    at
}

/// The path of a file's module, such as `ringd::api::route`. `None` for files of other crates than `ringd`.
fn module_of(file: &str) -> Option<Vec<String>> {
    let inner =
        file.strip_prefix("src/").filter(|inner| !inner.starts_with("core/") && !inner.starts_with("common/"))?;
    let mut module: Vec<String> = inner.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
    module.pop_if(|last| matches!(last.as_str(), "mod" | "lib" | "main"));
    module.insert(0, "ringd".to_owned());
    Some(module)
}

/// Replaces `crate`, `super` and `self` at the start of a path, and `ringd_core` by its re-export.
fn absolute(file: &str, segments: &[String]) -> Vec<String> {
    let Some(module) = module_of(file) else { return segments.to_vec() };
    let supers = segments.iter().take_while(|s| *s == "super").count();
    match segments[0].as_str() {
        "crate" => [&module[..1], &segments[1..]].concat(),
        "super" => [&module[..module.len().saturating_sub(supers).max(1)], &segments[supers..]].concat(),
        "self" => [&module, &segments[1..]].concat(),
        "ringd_core" => [&module[..1], &["core".to_owned()], &segments[1..]].concat(),
        _ => segments.to_vec(),
    }
}

fn starts_with(path: &[String], prefix: &str) -> bool {
    let prefix: Vec<&str> = prefix.split("::").collect();
    path.len() >= prefix.len() && path.iter().zip(&prefix).all(|(a, b)| a == b)
}

/// Returns the violations in a file as `path:line: description`.
fn violations(file: &str, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut report = |line: usize, what: String| found.push(format!("{file}:{line}: {what}"));
    if !text.starts_with("//!") {
        report(1, "a file must begin with a //! header".to_owned());
    }
    let tokens = lex(text);
    for (line, token) in &tokens {
        if matches!(token, Token::Word(word) if word == "unsafe") && !UNSAFE.contains(&file) {
            report(*line, format!("unsafe outside {UNSAFE:?}"));
        }
        let pure = PURE.iter().chain(&["src/core/", "storage/src/"]).any(|prefix| file.starts_with(prefix));
        if pure && matches!(token, Token::Word(word) if word == "async" || word == "await") {
            report(*line, "only the shell has asynchronous code".to_owned());
        }
    }
    for window in tokens.windows(2) {
        if let [(line, Token::Word(word)), (_, Token::Mark('!'))] = window
            && matches!(word.as_str(), "todo" | "unimplemented" | "dbg")
        {
            report(*line, format!("{word}!"));
        }
    }
    for line in direct_prints(file, &tokens) {
        report(line, "print with ringd_input::terminal, which escapes text for terminals".to_owned());
    }
    for (line, segments) in paths(&tokens) {
        let path = absolute(file, &segments);
        let shown = path.join("::");
        let applies = |name: &str| {
            name.split_once("::")
                .is_none_or(|(outer, _)| path.len() > 2 && starts_with(&path, &format!("ringd::{outer}")))
        };
        let layer = LAYERS.iter().find(|(name, prefix, _)| file.starts_with(prefix) && applies(name));
        if let Some((name, _, allowed)) = layer {
            let ours = (path[0] == "ringd" || path[0].starts_with("ringd_")) && path.len() > 1;
            let own = starts_with(&path, &format!("ringd::{name}"));
            // Items in the crate's root belong to no layer.
            let is_layer = |first: &String| {
                first == "core" || first == "history" || LAYERS.iter().any(|(layer, ..)| first == layer)
            };
            let known = path[0] != "ringd" || path.get(1).is_some_and(is_layer);
            if ours && known && !own && !allowed.iter().any(|prefix| starts_with(&path, prefix)) {
                report(line, format!("{name} may not use {shown}"));
            }
        }
        for (krate, files, why) in CRATES {
            if path[0] == *krate && path.len() > 1 && !files.iter().any(|prefix| file.starts_with(prefix)) {
                report(line, format!("{shown}: {why}"));
            }
        }
        if PURE.iter().any(|prefix| file.starts_with(prefix)) && !is_test(file) {
            for (banned, why) in IMPURE {
                if path.len() > 1 && starts_with(&path, banned) {
                    report(line, format!("{shown}: {why}"));
                }
            }
        }
    }
    found
}

/// The lines in which the code of a program prints without `ringd_input::terminal`.
fn direct_prints(file: &str, tokens: &[(usize, Token)]) -> Vec<usize> {
    let is_program =
        ["src/", "storage/src/", "tools/"].iter().any(|prefix| file.starts_with(prefix)) && !is_example(file);
    if !is_program || is_test(file) || file.ends_with("/build.rs") || file == "src/common/input/src/terminal.rs" {
        return Vec::new();
    }
    let code = without_tests(tokens);
    let macros = code.windows(2).filter_map(|window| match window {
        [(line, Token::Word(word)), (_, Token::Mark('!'))] => {
            matches!(word.as_str(), "print" | "println" | "eprint" | "eprintln").then_some(*line)
        }
        _ => None,
    });
    let is_stream =
        |path: &[String]| matches!(path, [.., io, name] if io == "io" && ["stdout", "stderr"].contains(&name.as_str()));
    macros.chain(paths(&code).into_iter().filter(|(_, path)| is_stream(path)).map(|(line, _)| line)).collect()
}

/// Whether a file contains only tests.
fn is_test(file: &str) -> bool {
    file.ends_with("tests.rs") || file.contains("/tests/") || file.contains("_tests/")
}

/// An example stands for a program of a user, so it has only the documented paths of its library.
fn is_example(file: &str) -> bool {
    file.contains("/examples/")
}

/// Removes `#[cfg(test)]` modules.
fn without_tests(tokens: &[(usize, Token)]) -> Vec<(usize, Token)> {
    let is = |at: usize, text: &str| match tokens.get(at).map(|token| &token.1) {
        Some(Token::Word(word)) => word == text,
        Some(Token::Mark(mark)) => text.chars().eq([*mark]),
        _ => false,
    };
    let is_sequence = |at: usize, texts: &[&str]| texts.iter().enumerate().all(|(i, text)| is(at + i, text));
    let (mut at, mut out) = (0, Vec::new());
    while at < tokens.len() {
        if is_sequence(at, &["#", "[", "cfg", "(", "test", ")", "]", "mod"]) && is(at + 9, "{") {
            let mut depth = 0;
            at += 9;
            loop {
                depth += i32::from(is(at, "{")) - i32::from(is(at, "}"));
                at += 1;
                if depth == 0 || at >= tokens.len() {
                    break;
                }
            }
        } else {
            out.push(tokens[at].clone());
            at += 1;
        }
    }
    out
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// All Rust files of the workspace, sorted, with paths relative to its root.
fn rust_files() -> Vec<String> {
    fn walk(folder: &Path, out: &mut Vec<String>) {
        for entry in fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display())) {
            let path = entry.unwrap().path();
            if path.is_dir() {
                walk(&path, out);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                out.push(path.strip_prefix(root()).unwrap().to_string_lossy().into_owned());
            }
        }
    }
    let mut out = Vec::new();
    for folder in FOLDERS {
        walk(&root().join(folder), &mut out);
    }
    out.sort();
    assert!(out.iter().any(|file| file == "src/lib.rs"), "no files were found");
    out
}

#[test]
fn the_workspace_has_no_violations() {
    let wrong: Vec<String> = rust_files()
        .iter()
        .flat_map(|file| violations(file, &fs::read_to_string(root().join(file)).unwrap()))
        .collect();
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

/// Checks the links and the paths in backticks of the pages in the root folder. The changelog may name files that no longer exist.
#[test]
fn pages_name_existing_files() {
    let names = fs::read_dir(root()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let is_path = |text: &&str| {
        text.split_once('/')
            .is_some_and(|(folder, _)| FOLDERS.contains(&folder) || folder == ".ci" || text.ends_with(".rs"))
            && !text.contains([' ', '\n', '*', '{'])
    };

    let (mut count, mut missing) = (0, Vec::new());
    for name in names.filter(|name| name.ends_with(".md") && name != "CHANGELOG.md") {
        let page = fs::read_to_string(root().join(&name)).unwrap();
        let paths = page.split('`').skip(1).step_by(2).filter(is_path);
        let links = page.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
        for file in paths.chain(links.filter(|link| !link.contains("://"))) {
            count += 1;
            if !root().join(file).exists() {
                missing.push(format!("{name} names {file}"));
            }
        }
    }

    assert!(count > 100, "{count}");
    assert!(missing.is_empty(), "{missing:#?}");
}

/// The pages list tests as `` `FILE`: `TEST`, `TEST` ``.
#[test]
fn documented_tests_exist() {
    let pages = ["tests/README.md", "SECURITY.md"];
    let page = pages.map(|page| fs::read_to_string(root().join(page)).unwrap()).concat();
    let (mut source, mut tests) = (None, 0);
    for &[before, name] in page.split('`').collect::<Vec<_>>().as_chunks().0 {
        if !matches!(before, ": " | ", ") {
            source = None;
        }
        if name.contains('/') && name.ends_with(".rs") {
            source = Some(fs::read_to_string(root().join(name)).unwrap_or_else(|_| panic!("{name} doesn't exist")));
        } else if let Some(source) = &source {
            assert!(source.contains(&format!("fn {name}(")), "the test {name} doesn't exist in the named file");
            tests += 1;
        }
    }
    assert!(tests > 100, "{tests}");
}

/// Operators search for the texts in the headings, so a changed message must change its heading.
#[test]
fn documented_errors_exist() {
    let is_program = |file: &String| !is_test(file) && !file.starts_with("tests/") && !file.starts_with("benches/");
    let sources =
        rust_files().into_iter().filter(is_program).map(|file| fs::read_to_string(root().join(file)).unwrap());
    let sources: String = sources.collect();
    let code: String = sources.lines().filter(|line| !line.trim_start().starts_with("//")).collect();

    let page = fs::read_to_string(root().join("tools/manual/src/troubleshooting.md")).unwrap();
    let headings = page.lines().filter(|line| line.starts_with("### "));
    let mut texts: Vec<&str> = headings.flat_map(|heading| heading.split('`').skip(1).step_by(2)).collect();
    assert!(texts.len() > 50, "{texts:?}");

    texts.retain(|text| !code.contains(text));
    assert!(texts.is_empty(), "no program prints {texts:?}");
}

/// A cell such as `4.4×` is the quotient of the two cells before it, rounded to the digits that it shows.
#[test]
fn ratios_follow_from_their_rows() {
    for name in ["benches/RESULTS.md", "README.md"] {
        let mut count = 0;
        for row in fs::read_to_string(root().join(name)).unwrap().lines() {
            let number = |cell: &str| cell.replace(',', "").parse::<f64>().unwrap_or_else(|_| panic!("{name}: {row}"));

            for cells in row.split('|').map(str::trim).collect::<Vec<_>>().windows(3) {
                let Some(ratio) = cells[2].strip_suffix('×') else { continue };
                let digits = ratio.split_once('.').map_or(0, |(_, fraction)| fraction.len());
                assert_eq!(format!("{:.digits$}", number(cells[0]) / number(cells[1])), ratio, "{name}: {row}");
                count += 1;
            }
        }
        assert!(count > 0, "{name} has no ratios");
    }
}

#[test]
fn the_rules_name_existing_files() {
    let files = rust_files();
    let layers = LAYERS.iter().map(|(_, prefix, _)| prefix);
    for prefix in layers.chain(CRATES.iter().flat_map(|(_, files, _)| *files)).chain(PURE).chain(UNSAFE) {
        assert!(files.iter().any(|file| file.starts_with(prefix)), "{prefix}");
    }
}

#[test]
fn violations_are_reported() {
    for (file, code, why) in [
        ("src/api/v2/keys.rs", "use crate::{core::store, wire::x};", "api may not use ringd::wire::x"),
        ("src/api/v2/keys.rs", "use super::super::super::shell::run;", "api may not use ringd::shell::run"),
        ("src/config.rs", "use ringd_core::node;", "config may not use ringd::core::node"),
        (
            "src/api/v2/keys.rs",
            "use ringd_storage::{ids::Term, log::wal::Wal};",
            "api may not use ringd_storage::log::wal::Wal",
        ),
        ("src/wire/peer_frame.rs", "fn f(x: crate::api::v2::keys::Y) {}", "wire may not use ringd::api::v2::keys::Y"),
        ("src/shell/net/dial.rs", "use crate::shell::boot::role;", "shell::net may not use ringd::shell::boot::role"),
        (
            "src/shell/host/clock.rs",
            "fn f() { super::super::net::g() }",
            "shell::host may not use ringd::shell::net::g",
        ),
        (
            "src/shell/proxy/mod.rs",
            "use crate::shell::{host, member};",
            "shell::proxy may not use ringd::shell::member",
        ),
        (
            "src/shell/member/driver.rs",
            "use crate::shell::clients::connection::table::ConnectionHandle;",
            "shell::member may not use ringd::shell::clients::connection::table::ConnectionHandle",
        ),
        (
            "src/shell/member/quorum.rs",
            "fn f() { crate::shell::peers::book::g() }",
            "shell::member may not use ringd::shell::peers::book::g",
        ),
        (
            "src/shell/clients/connection/engine.rs",
            "use super::super::super::peers::accept;",
            "shell::clients may not use ringd::shell::peers::accept",
        ),
        ("src/config.rs", "use crate::shell::host::executor;", "config may not use ringd::shell::host::executor"),
        ("src/core/node/mod.rs", "use glommio::Task;", "only the shell has asynchronous code"),
        ("src/core/node/mod.rs", "async fn f() {}", "only the shell has asynchronous code"),
        ("storage/src/log/wal.rs", "fn f() { x.await }", "only the shell has asynchronous code"),
        ("src/shell/member/driver.rs", "use raft::RawNode;", "raft-rs must be easy to replace"),
        ("src/core/event.rs", "use protobuf::Message;", "only checked bytes"),
        ("src/shell/member/driver.rs", "fn f() { httparse::parse() }", "HTTP is parsed in wire"),
        ("src/core/command.rs", "fn f() { bincode::decode() }", "bincode must be easy to replace"),
        ("src/api/router.rs", "use std::collections::{BTreeMap, hash_map};", "order is random"),
        ("src/api/router.rs", "use std::time::{Duration, Instant};", "time comes in"),
        ("src/api/router.rs", "fn f() { rand::random::<u8>() }", "randomness comes in"),
        ("src/wire/x.rs", "use std::fs;\nfn f() { fs::read() }", "access files"),
        ("src/shell/member/driver.rs", "fn f() { unsafe { g() } }", "unsafe outside"),
        ("tools/ringwal/src/main.rs", "unsafe impl Send for X {}", "unsafe outside"),
        ("src/api/v2/keys.rs", "fn f() { todo!() }", "todo!"),
        ("tools/ringwal/src/keys.rs", "fn f() { println!() }", "escapes text for terminals"),
        ("src/main.rs", "fn f() { std::io::stderr() }", "escapes text for terminals"),
    ] {
        let wrong = violations(file, &format!("//! Header.\n{code}\n"));
        assert!(wrong.iter().any(|text| text.contains(why)), "{file}: {code}: {wrong:?}");
    }
    assert!(violations("src/api/v2/keys.rs", "fn f() {}\n")[0].contains("header"));
}

#[test]
fn valid_code_has_no_violations() {
    for (file, code) in [
        ("src/api/router.rs", "// use crate::wire::x; unsafe\n/* glommio::Task /* nested */ unsafe */"),
        ("src/api/router.rs", "const A: &str = \"unsafe crate::wire::x\"; const B: &str = r#\"unsafe \" todo!()\"#;"),
        ("src/core/raft/replica.rs", "fn f<'a>(x: &'a u8) { g('\\'', '\"', b'u') } use raft::RawNode;"),
        ("src/core/node/mod.rs", "use ringd_storage::log::wal::Wal; use super::store::Store; use crate::core::event;"),
        ("src/api/v2/tests.rs", "use std::fs;"),
        ("src/api/router.rs", "use hashbrown::HashMap; use std::time::Duration; fn f(now: Instant) {}"),
        (
            "src/shell/member/driver.rs",
            "use crate::{api, core::node, wire}; use ringd_storage::log::wal; use glommio::Task;",
        ),
        ("src/api/v2/keys.rs", "use crate::core::store; use ringd_storage::ids::EtcdIndex; use super::error::E;"),
        (
            "src/wire/peer_frame.rs",
            "use crate::api::router::strip_authority; use crate::core::event; use protobuf::Message as _;",
        ),
        ("src/main.rs", "use ringd::shell; fn main() { ringd::config::x() }"),
        ("storage/src/io/sys.rs", "fn f() { unsafe { g() } }"),
        ("tools/ringwal/src/main.rs", "use ringd_storage::log::scan; use std::time::Instant; use clap::Parser;"),
        ("tests/crash/kills.rs", "use ringd::config::Config; use std::fs;"),
    ] {
        assert_eq!(violations(file, &format!("//! Header.\n{code}\n")), [] as [String; 0], "{file}: {code}");
    }
}

#[test]
fn line_numbers_are_correct_after_literals() {
    let wrong = violations(
        "src/api/v2/keys.rs",
        "//! x\nconst A: &str = \"a\nb\";\n/*\n*/\nconst B: &str = r\"\n\";\nunsafe fn f() {}\n",
    );
    assert_eq!(wrong.len(), 1);
    assert!(wrong[0].starts_with("src/api/v2/keys.rs:8: unsafe"), "{wrong:?}");
}
