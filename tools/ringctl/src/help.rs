//! Help texts from the tables of commands, with the layout of etcdctl.

use std::fmt::Write;

use crate::command::{API_VARIABLE, ApiSpec, Apis, CommandAction, CommandSpec, Invocation, find};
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

/// The help of the program, with the commands of both APIs and the global options of `api`.
pub fn program(apis: &Apis, api: &ApiSpec) -> String {
    let (name, other) = (api.program, if is_v2(api) { &apis.v3 } else { &apis.v2 });
    let mut out = format!(
        "NAME:\n   {name} - {ABOUT}\n\n\
         USAGE:\n   {name} [global options] command [command options] [arguments...]\n\n\
         VERSION:\n   {}\n\nCOMMANDS:\n",
        env!("CARGO_PKG_VERSION")
    );

    // etcdutl has only one set of commands.
    let has_both = !other.commands.is_empty();
    let is_shared = |command: &&CommandSpec| !has_both || find(other.commands, command.name).is_some();
    let mut rows = summaries(api.commands.iter().filter(is_shared));
    rows.push(("help, h".into(), "Prints the commands, or the help of one".into()));
    columns(&mut out, &rows);
    if has_both {
        for (one, without) in [(&apis.v3, &apis.v2), (&apis.v2, &apis.v3)] {
            out.push_str(&format!("\nCOMMANDS OF API {} ONLY:\n", one.number));
            let own = one.commands.iter().filter(|command| find(without.commands, command.name).is_none());
            columns(&mut out, &summaries(own));
        }
    }

    out.push_str("\nGLOBAL OPTIONS:\n");
    columns(&mut out, &api.globals.iter().map(row).collect::<Vec<_>>());
    if has_both {
        let (this, that) = (api.number, other.number);
        out.push_str(&format!(
            "\nEach API has its own keys and users. {API_VARIABLE} selects one. Without it, {NAME} chooses for each command.\n\
             These are the global options of API {this}. Those of API {that}: {API_VARIABLE}={that} {NAME} help\n"
        ));
    }
    out
}

fn summaries<'a>(commands: impl Iterator<Item = &'a CommandSpec>) -> Vec<(String, String)> {
    commands.map(|command| (command.name.into(), command.summary.into())).collect()
}

/// The help of `command`, which is below the commands `parents`.
pub fn command(api: &ApiSpec, parents: &[&str], command: &CommandSpec) -> String {
    let path = [api.program].iter().chain(parents).chain([&command.name]).copied().collect::<Vec<_>>().join(" ");
    let mut out = format!("NAME:\n   {path} - {}\n\nUSAGE:\n   {path}", command.summary);
    if let CommandAction::Group(inner) = &command.action {
        out.push_str(" command [command options] [arguments...]\n\nCOMMANDS:\n");
        columns(&mut out, &summaries(inner.iter()));
        out.push_str("\nOPTIONS:\n");
        columns(&mut out, &command.flags.iter().chain([&HELP]).map(row).collect::<Vec<_>>());
        return out;
    }

    // The flags of a group, such as `--cluster` of `endpoint`, apply to its commands.
    let group = parents.first().and_then(|name| find(api.commands, name));
    let flags: Vec<_> = command.flags.iter().chain(group.map_or(&[][..], |group| group.flags)).map(row).collect();
    if !flags.is_empty() {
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
    if !flags.is_empty() {
        out.push_str("\nOPTIONS:\n");
        columns(&mut out, &flags);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{APIS, ETCDUTL};

    #[test]
    fn the_help_lists_each_command_of_both_apis_once() {
        for api in [&APIS.v2, &APIS.v3] {
            let help = program(&APIS, api);
            for command in APIS.v2.commands.iter().chain(APIS.v3.commands) {
                assert_eq!(help.matches(&format!("\n   {} ", command.name)).count(), 1, "{}: {help}", command.name);
            }

            let place = |text: &str| help.find(text).expect(text);
            let order = ["\n   get ", "OF API 3 ONLY", "\n   put ", "OF API 2 ONLY", "\n   set "].map(place);
            assert!(order.is_sorted(), "{help}");
        }

        let help = program(&ETCDUTL, &ETCDUTL.v3);
        assert!(help.contains("\n   snapshot ") && !help.contains("API"), "{help}");
    }

    #[test]
    fn the_help_of_a_command_lists_the_flags_of_its_group() {
        let endpoint = find(APIS.v3.commands, "endpoint").expect("a command");
        let CommandAction::Group(commands) = endpoint.action else { panic!("`endpoint` is a group") };

        assert!(command(&APIS.v3, &[], endpoint).contains("\n   --cluster "));
        for inner in commands {
            assert!(command(&APIS.v3, &["endpoint"], inner).contains("\n   --cluster "), "{}", inner.name);
        }
    }
}
