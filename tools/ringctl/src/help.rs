//! Help texts from the tables of commands, with the layout of etcdctl.

use std::fmt::Write;

use crate::command::{API_VARIABLE, ApiSpec, CommandAction, CommandSpec, Invocation};
use crate::flags::{FlagKind, FlagSpec, HELP};
use crate::output::{self, V2Result};

pub const NAME: &str = "ringctl";
pub const ABOUT: &str = "A simple command line client for ringd and etcd.";

/// The version of etcdctl whose commands of the v3 API have the same output.
const ETCDCTL_LEVEL: &str = "3.4.31";

pub fn version() -> String {
    format!("{NAME} version: {}\nAPI version: 2\n", env!("CARGO_PKG_VERSION"))
}

/// `version` of the v3 API. Scripts expect that the output begins like that of etcdctl.
pub fn print_version(_: &Invocation) -> V2Result {
    let own = env!("CARGO_PKG_VERSION");
    output::print(&format!("etcdctl version: {ETCDCTL_LEVEL} ({NAME} {own})\nAPI version: 3.4\n"));
    Ok(())
}

/// `version` of etcdutl. 3.7.1 is the newest version of etcdutl that has the same commands and output as this program.
pub fn print_etcdutl_version(_: &Invocation) -> V2Result {
    output::print("etcdutl version: 3.7.1\nAPI version: 3.7\n");
    Ok(())
}

/// `options`: all flags that can be passed to any command of the v3 API.
pub fn print_options(call: &Invocation) -> V2Result {
    let mut out = "The following options can be passed to any command:\n\n".to_owned();
    columns(&mut out, &call.apis.v3.globals.iter().map(row).collect::<Vec<_>>());
    output::print(&out);
    Ok(())
}

fn is_v2(api: &ApiSpec) -> bool {
    api.number == "2"
}

/// The help of the program.
pub fn program(api: &ApiSpec) -> String {
    let name = api.program;
    let mut out = format!(
        "NAME:\n   {name} - {ABOUT}\n\n\
         USAGE:\n   {name} [global options] command [command options] [arguments...]\n\n\
         VERSION:\n   {}\n\nCOMMANDS:\n",
        env!("CARGO_PKG_VERSION")
    );
    let mut rows: Vec<(String, String)> = api.commands.iter().map(|c| (c.name.into(), c.summary.into())).collect();
    rows.push(("help, h".into(), "Shows a list of commands or help for one command".into()));
    columns(&mut out, &rows);
    out.push_str("\nGLOBAL OPTIONS:\n");
    columns(&mut out, &api.globals.iter().map(row).collect::<Vec<_>>());
    if name == NAME {
        let other = if is_v2(api) { "3" } else { "2" };
        out.push_str(&format!("\nThese are the commands of API {}. ", api.number));
        out.push_str(&format!("Those of API {other}: {API_VARIABLE}={other} {NAME} help\n"));
    }
    out
}

/// The help of `command`, which is below the commands `parents`.
pub fn command(api: &ApiSpec, parents: &[&str], command: &CommandSpec) -> String {
    let path = [api.program].iter().chain(parents).chain([&command.name]).copied().collect::<Vec<_>>().join(" ");
    let mut out = format!("NAME:\n   {path} - {}\n\nUSAGE:\n   {path}", command.summary);
    if let CommandAction::Group(inner) = &command.action {
        out.push_str(" command [command options] [arguments...]\n\nCOMMANDS:\n");
        columns(&mut out, &inner.iter().map(|c| (c.name.into(), c.summary.into())).collect::<Vec<_>>());
        out.push_str("\nOPTIONS:\n");
        columns(&mut out, &[row(&HELP)]);
        return out;
    }
    if !command.flags.is_empty() {
        out.push_str(" [command options]");
    }
    if !command.arguments.is_empty() {
        out.push_str(&format!(" {}", command.arguments));
    }
    out.push('\n');

    if !command.description.is_empty() {
        out.push_str("\nDESCRIPTION:\n");
        command.description.lines().for_each(|line| out.push_str(&format!("{}\n", format!("   {line}").trim_end())));
    }
    if !command.flags.is_empty() {
        out.push_str("\nOPTIONS:\n");
        columns(&mut out, &command.flags.iter().map(row).collect::<Vec<_>>());
    }

    // In the v2 API, global flags precede the command.
    if !is_v2(api) {
        out.push_str("\nGLOBAL OPTIONS:\n");
        columns(&mut out, &api.globals.iter().map(row).collect::<Vec<_>>());
    }
    out
}

/// `--name value, -n value` and the description.
fn row(flag: &FlagSpec) -> (String, String) {
    let one = |name: &&str| {
        let dashes = if name.len() == 1 { "-" } else { "--" };
        let value = if flag.kind == FlagKind::Bool { String::new() } else { format!(" {}", flag.placeholder) };
        format!("{dashes}{name}{value}")
    };
    let names = flag.names.iter().map(one).collect::<Vec<_>>().join(", ");
    let default = if flag.default.is_empty() { String::new() } else { format!(" (default: {})", flag.default) };
    (names, format!("{}{default}", flag.help))
}

fn columns(out: &mut String, rows: &[(String, String)]) {
    let width = rows.iter().map(|(left, _)| left.chars().count()).max().unwrap_or(0);
    for (left, right) in rows {
        writeln!(out, "   {left:width$}  {right}").expect("writing to a String cannot fail");
    }
}
