//! Checks rules that the compiler doesn't know: which modules may use each other, where `unsafe` is permitted, and whether the
//! files that the documentation names exist. Also tests which failed tests `.ci/run` repeats.
//!
//! A small lexer removes comments and literals, and expands `use` trees. The tables below define the rules.
//! `violations_are_reported` has examples.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

/// Each layer with the prefix of its files, and the paths of this project that it may use besides its own. The first
/// matching prefix counts. The entry of a nested layer, such as `shell::net`, only restricts the use of paths in
/// `ringd::shell`. For all other paths, the entry of `shell` applies.
const LAYERS: &[(&str, &str, &[&str])] = &[
    ("shell::host", "src/shell/host/", &[]),
    (
        "shell::memory",
        "src/shell/memory/",
        &["ringd::shell::host", "ringd::shell::net", "ringd::shell::member::driver"],
    ),
    ("shell::net", "src/shell/net/", &["ringd::shell::host", "ringd::shell::memory::bodies"]),
    ("shell::boot", "src/shell/boot/", &["ringd::shell::host", "ringd::shell::net", "ringd::shell::memory"]),
    (
        "shell::proxy",
        "src/shell/proxy/",
        &["ringd::shell::host", "ringd::shell::net", "ringd::shell::memory", "ringd::shell::boot"],
    ),
    ("shell::member", "src/shell/member/", &["ringd::shell::host", "ringd::shell::net", "ringd::shell::memory"]),
    ("shell::auth", "src/shell/auth/", &["ringd::shell::host", "ringd::shell::net", "ringd::shell::memory"]),
    ("shell::searches", "src/shell/searches.rs", &["ringd::shell::host"]),
    (
        "shell::clients",
        "src/shell/clients/",
        &[
            "ringd::shell::auth",
            "ringd::shell::host",
            "ringd::shell::member",
            "ringd::shell::net",
            "ringd::shell::memory",
            "ringd::shell::searches",
        ],
    ),
    (
        "shell::peers",
        "src/shell/peers/",
        &[
            "ringd::shell::host",
            "ringd::shell::net",
            "ringd::shell::memory",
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
        ],
    ),
    (
        "wire",
        "src/wire/",
        &[
            "ringd::core",
            "ringd::api::route::strip_authority",
            "ringd::api::v3::status",
            "ringd_storage::ids",
            "ringd_storage::payload",
            "ringd_trust",
        ],
    ),
    ("core", "src/core/", &["ringd_storage"]),
    ("history", "src/core/history/", &["ringd::core", "ringd_storage"]),
    ("config", "src/config", &["ringd::wire::http_request", "ringd_input"]),
    ("metrics", "src/metrics", &["ringd_messages"]),
    // The root files of the programs combine the layers.
    ("", "src/", &["ringd", "ringd_input", "ringd_storage"]),
    ("ringd_storage", "storage/", &[]),
    ("ringd_trust", "src/common/trust/", &[]),
    ("ringd_dns", "src/common/dns/", &["ringd_input"]),
    ("ringd_failover", "src/common/failover/", &[]),
    ("ringd_input", "src/common/input/", &[]),
    ("ringd_messages", "src/common/messages/", &[]),
    ("ringd_client", "tools/client/", &["ringd_failover", "ringd_input", "ringd_trust"]),
    (
        "",
        "tools/",
        &[
            "ringd::core",
            "ringd::history",
            "ringd_storage",
            "ringd_client",
            "ringd_dns",
            "ringd_failover",
            "ringd_input",
            "ringd_messages",
        ],
    ),
    ("", "benches/", &["ringd", "ringd_storage", "ringd_client", "ringd_messages"]),
    ("", "tests/", &["ringd", "ringd_storage", "ringd_client", "ringd_messages", "ringd_trust"]),
];

/// Crates that only some files may use, and the reasons.
const CRATES: &[(&str, &[&str], &str)] = &[
    ("glommio", &["src/shell/", "tests/", "benches/"], "only the shell has asynchronous code"),
    ("tokio", &["tools/ringctl/src/v3/"], "the server uses another executor"),
    ("h2", &["tools/ringctl/src/v3/rpc/"], "the server has its own HTTP/2 code"),
    (
        "raft",
        &[
            "src/core/entries.rs",
            "src/core/message.rs",
            "src/core/raft_log.rs",
            "src/core/replica.rs",
            "src/core/replica/blocked.rs",
        ],
        "raft-rs must be easy to replace",
    ),
    ("protobuf", &["src/core/entries.rs", "src/wire/peer_frame.rs"], "only checked bytes reach protobuf"),
    ("prost", &["src/api/v3/", "tools/", "tests/", "benches/"], "v3 messages are parsed in one place"),
    ("httparse", &["src/wire/", "tests/", "benches/", "tools/"], "HTTP is parsed in wire"),
    ("webpki", &["src/common/trust/"], "certificates are checked in one place"),
    ("simple_dns", &["src/common/dns/"], "DNS requests are sent in one place"),
    ("prometheus", &["src/metrics"], "metrics must not depend on their output format"),
    ("tracing_subscriber", &["src/logging"], "only the program configures the log"),
    ("tracing_appender", &["src/logging"], "only the program configures the log"),
    ("serde_saphyr", &["src/config/file.rs"], "configuration files are parsed in one place"),
    ("clap", &["src/config", "benches/", "tools/", "tests/sim/src/main.rs"], "flags are parsed in config"),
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
        ],
        "only profiles, metrics, old log files and requests are compressed",
    ),
    ("sd_notify", &["src/shell/host/supervisor.rs"], "systemd is notified in one place"),
    ("jsonwebtoken", &["src/shell/auth/tokens.rs"], "tokens are signed in one place"),
    ("bincode", &["storage/src/codec.rs"], "bincode must be easy to replace"),
];

/// Code with deterministic results. Except in tests, it may not use the paths in [`IMPURE`].
const PURE: &[&str] = &["src/core/", "src/api/", "src/wire/", "src/config"];
const IMPURE: &[(&str, &str)] = &[
    ("std::time::Instant", "time comes in as an argument"),
    ("std::time::SystemTime", "time comes in as an argument"),
    ("Instant::now", "time comes in as an argument"),
    ("SystemTime::now", "time comes in as an argument"),
    ("std::collections::HashMap", "its order is random; use hashbrown with a fixed seed"),
    ("std::collections::HashSet", "its order is random; use hashbrown with a fixed seed"),
    ("std::collections::hash_map", "its order is random; use hashbrown with a fixed seed"),
    ("std::hash::RandomState", "randomness comes in as an argument"),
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
    "storage/src/region.rs",
    "src/shell/host/raw.rs",
    "src/shell/host/ring/seam.rs",
    "src/shell/host/ring/calls.rs",
    "src/shell/host/ring/kernel.rs",
    "src/shell/host/ring/queues.rs",
    "src/shell/host/ring/tests.rs",
];
/// The permitted top-level folders. git ignores the last three.
const FOLDERS: &[&str] = &["src", "storage", "tools", "benches", "tests", "target", "fuzz-artifacts", "local-cluster"];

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

/// The path of a file's module, such as `ringd::core::node`. `None` for files outside of `src` folders.
fn module_of(file: &str) -> Option<Vec<String>> {
    let (folder, inner) = file.split_once("src/")?;
    let krate = match folder {
        "" => "ringd",
        "storage/" => "ringd_storage",
        _ => folder,
    };
    let mut module: Vec<String> = inner.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
    module.pop_if(|last| matches!(last.as_str(), "mod" | "lib" | "main"));
    module.insert(0, krate.to_owned());
    Some(module)
}

/// Replaces `crate`, `super` and `self` at the start of a path.
fn absolute(file: &str, segments: &[String]) -> Vec<String> {
    let module = module_of(file).unwrap_or_else(|| vec![String::new()]);
    let supers = segments.iter().take_while(|s| *s == "super").count();
    match segments[0].as_str() {
        "crate" => [&module[..1], &segments[1..]].concat(),
        "super" => [&module[..module.len().saturating_sub(supers).max(1)], &segments[supers..]].concat(),
        "self" => [&module, &segments[1..]].concat(),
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
        let pure = PURE.iter().any(|prefix| file.starts_with(prefix)) || file.starts_with("storage/src/");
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
            let own = path[0] == *name || starts_with(&path, &format!("ringd::{name}"));
            // Items in the crate's root belong to no layer.
            let known =
                path[0] != "ringd" || LAYERS.iter().any(|(layer, ..)| path.get(1).is_some_and(|first| first == layer));
            if ours && known && !own && !allowed.iter().any(|prefix| starts_with(&path, prefix)) {
                report(line, format!("{} may not use {shown}", if name.is_empty() { file } else { name }));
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
    let is_program = ["src/", "storage/src/", "tools/"].iter().any(|prefix| file.starts_with(prefix));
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

/// Removes `#[cfg(test)]` modules, and the scopes of `pub(...)`, whose paths aren't imports.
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
            if is_sequence(at - 1, &["pub", "("]) {
                at += tokens[at..].iter().take_while(|token| token.1 != Token::Mark(')')).count() + 1;
            }
        }
    }
    out
}

/// A path that a file uses.
struct UsedPath {
    path: Vec<String>,
    /// Whether the path is in a `use` item, so that other files can import it from this file.
    is_import: bool,
    /// Whether the path is in a `pub use` item, and possibly not needed by the file itself.
    is_reexport: bool,
}

/// All paths in the code of a file, including modules within the file.
fn used_paths(file: &str, code: &[(usize, Token)]) -> Vec<UsedPath> {
    let is = |at: usize, word: &str| matches!(&code[at].1, Token::Word(known) if known == word);
    // `inline` has the depth in braces of each module `mod NAME { … }` that contains the current token.
    let (mut at, mut depth, mut inline, mut out) = (0, 0, Vec::new(), Vec::new());
    while at < code.len() {
        match &code[at].1 {
            Token::Mark('{') => depth += 1,
            Token::Mark('}') => {
                inline.pop_if(|opened| *opened == depth);
                depth -= 1;
            }
            Token::Word(word) if word == "mod" && matches!(code.get(at + 2), Some((_, Token::Mark('{')))) => {
                inline.push(depth + 1);
                at += 1;
            }
            Token::Word(word) => {
                // In `impl Trait + use<'a>`, no path follows.
                let is_import = word == "use" && matches!(code.get(at + 1), Some((_, Token::Word(_))));
                let mut found = Vec::new();
                let is_reexport = is_import && at > 0 && is(at - 1, "pub");
                at = read_path(code, at + usize::from(is_import), &[], &mut found);
                out.extend(found.into_iter().map(|(_, mut segments)| {
                    // Only a `super` beyond those that leave inline modules refers to another file.
                    let left = segments.iter().take(inline.len()).take_while(|segment| *segment == "super").count();
                    if left > 0 {
                        segments.drain(..left - 1);
                        if segments.get(1).is_none_or(|next| next != "super") {
                            "self".clone_into(&mut segments[0]);
                        } else {
                            segments.remove(0);
                        }
                    }
                    UsedPath { path: absolute(file, &segments), is_import, is_reexport }
                }));
                continue;
            }
            _ => {}
        }
        at += 1;
    }
    out
}

/// The files that each file imports. A re-exported item counts for the file that defines it.
fn imports<'f>(files: &[(&'f str, &str)]) -> BTreeMap<&'f str, BTreeSet<&'f str>> {
    let files = files.iter().filter(|(file, _)| !is_test(file));
    let mut modules = BTreeMap::new();
    let mut code = Vec::new();
    for (file, text) in files {
        let Some(module) = module_of(file) else { continue };
        code.push((*file, module.clone(), without_tests(&lex(text))));
        modules.insert(module, *file);
    }
    let mut all_used = Vec::new();
    let mut reexports: BTreeMap<(Vec<String>, String), Vec<String>> = BTreeMap::new();
    for (file, module, tokens) in &code {
        for mut used in used_paths(file, tokens) {
            let child = [module.as_slice(), &used.path[..1]].concat();
            if used.path.len() > 1 && modules.contains_key(&child) {
                used.path.splice(..0, module.iter().cloned());
            } else if let Some(folder) =
                reexports.get(&(module.clone(), used.path[0].clone())).filter(|_| !used.is_import)
            {
                used.path.splice(..1, folder.iter().cloned());
            }
            let last = used.path.last().expect("a path has segments").clone();
            let is_last = |token: &&(usize, Token)| matches!(&token.1, Token::Word(word) if *word == last);
            let is_used = || tokens.iter().filter(is_last).count() > 1;
            if !used.is_reexport || is_used() {
                all_used.push((*file, used.path.clone()));
            }
            if used.is_import {
                reexports.insert((module.clone(), last), used.path);
            }
        }
    }
    let defined_in = |mut path: Vec<String>| {
        // Follows a chain of re-exports. No item is re-exported nearly this often.
        for _ in 0..8 {
            let len = (1..=path.len()).rev().find(|&len| modules.contains_key(&path[..len]))?;
            let next = path.get(len).and_then(|name| reexports.get(&(path[..len].to_vec(), name.clone())));
            match next {
                Some(next) if *next != path[..=len] => path = [next.as_slice(), &path[len + 1..]].concat(),
                _ => return Some(modules[&path[..len]]),
            }
        }
        None
    };
    let mut imports: BTreeMap<&str, BTreeSet<&str>> = code.iter().map(|(file, ..)| (*file, BTreeSet::new())).collect();
    for (file, path) in all_used {
        if let Some(other) = defined_in(path).filter(|other| *other != file) {
            imports.get_mut(file).expect("an entry for each file").insert(other);
        }
    }
    imports
}

/// Files of which each imports the next, and the last one the first, if there are any.
fn import_cycle<'f>(mut imports: BTreeMap<&'f str, BTreeSet<&'f str>>) -> Option<Vec<&'f str>> {
    // A file without remaining imports isn't part of a cycle.
    while let Some(file) = imports.iter().find(|(_, others)| others.is_empty()).map(|(file, _)| *file) {
        imports.remove(file);
        for others in imports.values_mut() {
            others.remove(file);
        }
    }
    let mut chain = vec![*imports.keys().next()?];
    loop {
        let next = *imports[chain.last()?].first()?;
        if let Some(begin) = chain.iter().position(|file| *file == next) {
            return Some(chain.split_off(begin));
        }
        chain.push(next);
    }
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
    for folder in ["src", "storage", "tools", "benches", "tests"] {
        if root().join(folder).is_dir() {
            walk(&root().join(folder), &mut out);
        }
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

/// `cargo test --benches` runs the benchmarks, too. `bench::run` only measures if `cargo bench` started the program.
#[test]
fn benchmarks_measure_nothing_in_tests() {
    let sources = rust_files().into_iter().filter(|file| file.starts_with("benches/"));
    let sources = sources.map(|file| (fs::read_to_string(root().join(&file)).unwrap(), file));
    let programs: Vec<(String, String)> = sources.filter(|(text, _)| text.contains("\nfn main()")).collect();
    assert!(!programs.is_empty());
    for (text, file) in programs {
        assert!(text.contains(" bench::run("), "{file} must call bench::run");
    }
}

#[test]
fn there_are_no_import_cycles() {
    let texts: Vec<(String, String)> = rust_files()
        .into_iter()
        .filter(|file| !file.starts_with("tests/"))
        .map(|file| (file.clone(), fs::read_to_string(root().join(file)).unwrap()))
        .collect();
    let files: Vec<(&str, &str)> = texts.iter().map(|(file, text)| (file.as_str(), text.as_str())).collect();
    assert_eq!(
        import_cycle(imports(&files)),
        None,
        "each file imports the next one: move the shared code to another file"
    );
}

#[test]
fn import_cycles_are_found() {
    let node = ("src/core/node.rs", "use super::{event::Input, store::{self, Store}}; mod parts;");
    let event = |code| ("src/core/event.rs", code);
    let store = ("src/core/v2/mod.rs", "mod tree; pub use tree::Tree; pub(super) use crate::core::node::Unused;");
    let parts = ("src/core/node/parts.rs", "mod inner { use super::super::Node; fn f(x: super::X) {} }");
    for (code, found) in [
        ("use crate::core::node::Node;", Some(vec!["src/core/event.rs", "src/core/node.rs"])),
        ("fn f(x: &super::node::Node) {}", Some(vec!["src/core/event.rs", "src/core/node.rs"])),
        ("use super::store::Unused;", Some(vec!["src/core/event.rs", "src/core/node.rs"])),
        ("use crate::core; fn f() { core::node::g() }", Some(vec!["src/core/event.rs", "src/core/node.rs"])),
        ("use super::store::Tree; pub(super) fn f() {}", None),
        ("#[cfg(test)] mod tests { use crate::core::node::Node; } // use super::node::Node;", None),
    ] {
        let tree = ("src/core/v2/tree.rs", "//! `super::super::node`");
        assert_eq!(import_cycle(imports(&[node, event(code), store, tree, parts])), found, "{code}");
    }
    let shell = [
        ("src/shell/member/driver.rs", "use super::client_outbox::ClientOutbox; pub struct Member;"),
        ("src/shell/member/client_outbox.rs", "use crate::shell::member::driver::Member;"),
    ];
    assert_eq!(import_cycle(imports(&shell)), Some(vec![shell[1].0, shell[0].0]));
    let parent = ("src/core/node.rs", "mod parts; fn f() { parts::g() }");
    assert_eq!(import_cycle(imports(&[parent, parts])), Some(vec!["src/core/node.rs", "src/core/node/parts.rs"]));
}

#[test]
fn there_are_no_unexpected_top_level_folders() {
    let extra: Vec<String> = fs::read_dir(root())
        .unwrap()
        .map(|entry| entry.unwrap())
        .filter(|entry| entry.file_type().unwrap().is_dir())
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| !name.starts_with('.') && !name.ends_with(".etcd") && !FOLDERS.contains(&name.as_str()))
        .collect();
    assert!(extra.is_empty(), "unexpected folders: {extra:?}");
}

#[test]
fn the_architecture_page_names_existing_files() {
    let page = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let is_file = |name: &&str| name.contains('/') && !name.contains(char::is_whitespace);
    let named: Vec<&str> = page.split('`').skip(1).step_by(2).filter(is_file).collect();
    assert!(named.len() > 30, "{named:?}");
    for file in named {
        assert!(root().join(file).exists(), "ARCHITECTURE.md names {file}");
    }
}

/// The pages list tests as `` `FILE`: `TEST`, `TEST` ``.
#[test]
fn documented_tests_exist() {
    let pages = ["tests/README.md", "tools/manual/src/compatibility.md"];
    let page = pages.map(|page| fs::read_to_string(root().join(page)).unwrap()).concat();
    let (mut source, mut tests) = (None, 0);
    for part in page.split('`').collect::<Vec<_>>().chunks_exact(2) {
        let (before, name) = (part[0], part[1]);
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

#[test]
fn dependencies_have_a_comment() {
    let tools = fs::read_dir(root().join("tools")).unwrap().map(|entry| entry.unwrap().path());
    let packages = [root().to_owned(), root().join("storage"), root().join("tests/sim")].into_iter().chain(tools);
    let (mut count, mut without_comment) = (0, Vec::new());
    for manifest in packages.map(|package| package.join("Cargo.toml")).filter(|manifest| manifest.exists()) {
        let text = fs::read_to_string(&manifest).unwrap();
        let (mut are_dependencies, mut before) = (false, "");
        for line in text.lines() {
            if line.starts_with('[') {
                are_dependencies = line.ends_with("dependencies]");
            } else if are_dependencies && line.contains(" = \"") {
                count += 1;
                if !line.contains(" # ") && !before.starts_with('#') && !line.contains("path = ") {
                    without_comment.push(format!("{}: {line}", manifest.display()));
                }
            }
            before = line;
        }
    }
    assert!(
        count > 50 && without_comment.is_empty(),
        "explain in a comment why these are needed: {without_comment:#?}"
    );
}

#[test]
fn the_rules_name_files_of_layers() {
    for file in UNSAFE {
        assert!(file.ends_with(".rs") && LAYERS.iter().any(|(_, prefix, _)| file.starts_with(prefix)), "{file}");
    }
    for (_, files, _) in CRATES {
        for file in *files {
            assert!(LAYERS.iter().any(|(_, prefix, _)| file.starts_with(prefix)), "{file}");
        }
    }
}

#[test]
fn violations_are_reported() {
    for (file, code, why) in [
        ("src/core/node.rs", "use crate::wire::http_response;", "core may not use ringd::wire::http_response"),
        ("src/core/v2/tree.rs", "use super::super::super::api::keys;", "core may not use ringd::api::v2::keys"),
        ("src/core/lib.rs", "fn f() { super::shell::run() }", "core may not use ringd::shell::run"),
        ("src/api/v2/keys.rs", "use crate::{core::store, wire::x};", "api may not use ringd::wire::x"),
        ("src/api/v2/keys.rs", "use ringd_storage::{ids::Term, wal::Wal};", "api may not use ringd_storage::wal::Wal"),
        ("src/wire/peer_frame.rs", "fn f(x: crate::api::keys::Y) {}", "wire may not use ringd::api::v2::keys::Y"),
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
            "use crate::shell::clients::connections::Conn;",
            "shell::member may not use ringd::shell::clients::connection::table::Conn",
        ),
        (
            "src/shell/member/quorum.rs",
            "fn f() { crate::shell::peers::book::g() }",
            "shell::member may not use ringd::shell::peers::book::g",
        ),
        (
            "src/shell/clients/connection/engine.rs",
            "use super::super::peers::accept;",
            "shell::clients may not use ringd::shell::peers::accept",
        ),
        ("src/config.rs", "use crate::shell::host::executor;", "config may not use ringd::shell::host::executor"),
        ("storage/src/wal.rs", "use ringd::core;", "ringd_storage may not use ringd::core"),
        ("tools/ringwal/src/main.rs", "use ringd::shell::member::log;", "may not use ringd::shell::member::log"),
        ("tools/client/src/lib.rs", "use ringd_storage::ids;", "ringd_client may not use ringd_storage::ids"),
        ("src/core/node.rs", "use glommio::Task;", "only the shell has asynchronous code"),
        ("src/core/node.rs", "async fn f() {}", "only the shell has asynchronous code"),
        ("storage/src/wal.rs", "fn f() { x.await }", "only the shell has asynchronous code"),
        ("src/shell/member/driver.rs", "use raft::RawNode;", "raft-rs must be easy to replace"),
        ("src/core/event.rs", "use protobuf::Message;", "only checked bytes"),
        ("src/shell/member/driver.rs", "fn f() { httparse::parse() }", "HTTP is parsed in wire"),
        ("src/shell/boot/srv.rs", "use simple_dns::Packet;", "in one place"),
        ("src/core/command.rs", "fn f() { bincode::decode() }", "bincode must be easy to replace"),
        ("src/core/node.rs", "use std::collections::{BTreeMap, HashMap};", "order is random"),
        ("src/core/node.rs", "use std::time::{Duration, Instant};", "time comes in"),
        ("src/api/v2/keys.rs", "fn f() { Instant::now() }", "time comes in"),
        ("src/core/node.rs", "fn f() { rand::random::<u8>() }", "randomness comes in"),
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
        ("src/core/node.rs", "// use crate::wire::x; unsafe\n/* glommio::Task /* nested */ unsafe */"),
        ("src/core/node.rs", "const A: &str = \"unsafe crate::wire::x\"; const B: &str = r#\"unsafe \" todo!()\"#;"),
        ("src/core/replica.rs", "fn f<'a>(x: &'a u8) { g('\\'', '\"', b'u') } use raft::RawNode;"),
        ("src/core/node.rs", "use ringd_storage::wal::Wal; use super::store::Store; use crate::core::event;"),
        ("src/core/v2/tests.rs", "use std::collections::HashMap;"),
        ("src/core/node.rs", "use hashbrown::HashMap; use std::time::Duration; fn f(now: Instant) {}"),
        (
            "src/shell/member/driver.rs",
            "use crate::{api, core::node, wire}; use ringd_storage::wal; use glommio::Task;",
        ),
        ("src/api/v2/keys.rs", "use crate::core::store; use ringd_storage::ids::EtcdIndex; use super::error::E;"),
        (
            "src/wire/peer_frame.rs",
            "use crate::api::route::strip_authority; use crate::core::event; use protobuf::Message as _;",
        ),
        ("src/main.rs", "use ringd::shell; fn main() { ringd::config::x() }"),
        ("storage/src/region.rs", "fn f() { unsafe { g() } }"),
        ("tools/ringwal/src/main.rs", "use ringd_storage::scan; use std::time::Instant; use clap::Parser;"),
        ("tests/crash/main.rs", "use ringd::config::Config; use std::fs;"),
    ] {
        assert_eq!(violations(file, &format!("//! Header.\n{code}\n")), [] as [String; 0], "{file}: {code}");
    }
}

/// If the features differed, cargo would compile a dependency once for `cargo run`, and again for the other programs.
/// If another package needs a feature, add it to the dependencies of the workspace or of ringd.
#[test]
fn dependencies_have_the_same_features_in_all_programs() {
    let features = |selection: &[&str]| {
        let mut tree = Command::new(env!("CARGO"));
        tree.args(["tree", "--offline", "--locked", "--no-dedupe", "--edges", "normal,build", "--prefix", "none"]);
        tree.args(["--format", "{p} {f}"]).args(selection).current_dir(env!("CARGO_MANIFEST_DIR"));
        let output = tree.output().expect("cargo runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8(output.stdout).expect("UTF-8");
        text.lines().map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let (server, all) = (features(&["--package", "ringd"]), features(&["--workspace"]));
    assert!(server.len() > 100, "{server:?}");
    let only_here: Vec<&String> = server.difference(&all).collect();
    assert!(only_here.is_empty(), "these have other features in the workspace: {only_here:#?}");
}

/// Runs `with_retry` of `.ci/run` for a script that fails this often. Returns whether it succeeded, and the number of attempts.
fn ci_attempts(script: &str, failures: usize) -> (bool, usize) {
    let commands = r#"
        set -euo pipefail
        logs=$(mktemp -d)
        trap 'rm -r "$logs"' EXIT
        attempt() { echo attempt && ((FAILURES-- <= 0)); }
        source <(sed -n '/^with_retry() {$/,/^}$/p' .ci/run)
        with_retry attempt "$0""#;
    let mut bash = Command::new("bash");
    bash.args(["-c", commands, script]).env("FAILURES", failures.to_string()).current_dir(root());
    let output = bash.output().expect("bash runs");
    (output.status.success(), String::from_utf8_lossy(&output.stdout).lines().filter(|line| *line == "attempt").count())
}

#[test]
fn ci_repeats_only_listed_tests_and_only_once() {
    let list = fs::read_to_string(root().join(".ci/retries")).unwrap();
    for line in list.lines().filter(|line| !line.starts_with('#')) {
        let (script, _cause) = line.split_once(' ').expect("a path and a cause");
        assert!(root().join(script).exists(), ".ci/retries names {script}");
        assert_eq!([0, 1, 2].map(|failures| ci_attempts(script, failures)), [(true, 1), (true, 2), (false, 2)]);
    }
    assert_eq!(ci_attempts("tests/memory/control_groups.py", 0), (false, 0));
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
