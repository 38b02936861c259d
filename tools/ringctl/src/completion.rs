//! Generates shell completions and the manual page from the tables of both APIs. The tables are converted to clap
//! commands, which clap's generators need. clap doesn't parse the command line.

use clap::{Arg, ArgAction, ValueHint};
use clap_complete::Shell;

use crate::command::{ApiSpec, Apis, CommandAction, CommandSpec, Invocation};
use crate::flags::{FlagKind, FlagSpec};
use crate::output::{self, V2Result};
use crate::{help, man};

pub const DESCRIPTION: &str = "\
The script completes the commands of both APIs.

bash: source <(ringctl completion bash)
zsh:  ringctl completion zsh > \"${fpath[1]}/_ringctl\"
fish: ringctl completion fish > ~/.config/fish/completions/ringctl.fish
PowerShell: ringctl completion powershell | Out-String | Invoke-Expression";

const SHELLS: [&str; 4] = ["bash", "zsh", "fish", "powershell"];

pub fn print_script(call: &Invocation) -> V2Result {
    let shell = match call.args.iter().map(|arg| &**arg).collect::<Vec<_>>()[..] {
        ["bash"] => Shell::Bash,
        ["zsh"] => Shell::Zsh,
        ["fish"] => Shell::Fish,
        ["powershell"] => Shell::PowerShell,
        _ => return Err(output::plain_error(&format!("Provide one of {}", SHELLS.join(", ")))),
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program(call.apis), help::NAME, &mut script);
    output::print(&String::from_utf8_lossy(&script));
    Ok(())
}

pub fn print_manual(call: &Invocation) -> V2Result {
    call.no_arguments()?;
    output::print(&man::page(&program(call.apis)));
    Ok(())
}

fn program(apis: &Apis) -> clap::Command {
    merge(api_program(&apis.v2), &api_program(&apis.v3), apis.v3.number)
}

fn api_program(api: &ApiSpec) -> clap::Command {
    clap::Command::new(help::NAME)
        .version(env!("CARGO_PKG_VERSION"))
        .about(help::ABOUT)
        .disable_help_subcommand(true)
        .disable_help_flag(true)
        .disable_version_flag(true)
        .args(api.globals.iter().map(argument))
        .subcommands(api.commands.iter().map(subcommand))
}

/// Adds the commands and flags that only `more` has to `known`. Their help texts get a note with the `number` of the API.
fn merge(mut known: clap::Command, more: &clap::Command, number: &str) -> clap::Command {
    let marked =
        |text: Option<&clap::builder::StyledStr>| format!("{} [API {number}]", text.cloned().unwrap_or_default());
    let has_positional = known.get_positionals().next().is_some();
    let longs = |arg: &Arg| arg.get_long_and_visible_aliases().unwrap_or_default().join(" ");
    let shorts = |arg: &Arg| arg.get_short_and_visible_aliases().unwrap_or_default();
    for arg in more.get_arguments().filter(|arg| !(arg.is_positional() && has_positional)) {
        let is_same = |known: &Arg| arg.get_long().is_some_and(|long| longs(known).split(' ').any(|name| name == long));
        if known.get_arguments().any(is_same) {
            continue;
        }
        let is_taken = |short| known.get_arguments().any(|known| shorts(known).contains(&short));
        let arg = if arg.get_short().is_some_and(is_taken) { arg.clone().short(None) } else { arg.clone() };
        let help = marked(arg.get_help());
        known = known.arg(arg.help(help));
    }
    for command in more.get_subcommands() {
        known = match known.find_subcommand(command.get_name()).cloned() {
            Some(same) => {
                let both = merge(same, command, number);
                known.mut_subcommand(command.get_name(), |_| both)
            }
            None => known.subcommand(command.clone().about(marked(command.get_about()))),
        };
    }
    known
}

fn subcommand(command: &'static CommandSpec) -> clap::Command {
    let converted = clap::Command::new(command.name).about(command.summary).disable_help_flag(true);
    let converted = if command.description.is_empty() { converted } else { converted.long_about(command.description) };
    match command.action {
        CommandAction::Group(inner) => {
            converted.disable_help_subcommand(true).subcommands(inner.iter().map(subcommand))
        }
        CommandAction::Blocking(_) | CommandAction::Async(_) => {
            let converted = converted.args(command.flags.iter().map(argument));
            if command.name == "completion" {
                return converted.arg(Arg::new("shell").value_parser(SHELLS));
            }
            if command.arguments.is_empty() {
                converted
            } else {
                converted.arg(Arg::new(command.arguments).num_args(0..))
            }
        }
    }
}

fn argument(flag: &'static FlagSpec) -> Arg {
    let mut arg = Arg::new(flag.names[0]);
    for name in flag.names {
        let short = name.chars().next().filter(|_| name.chars().count() == 1);
        arg = match (short, arg.get_long(), arg.get_short()) {
            (Some(letter), _, None) => arg.short(letter),
            (Some(letter), _, Some(_)) => arg.visible_short_alias(letter),
            (None, None, _) => arg.long(*name),
            (None, Some(_), _) => arg.visible_alias(*name),
        };
    }

    let mut text = flag.help.to_owned();
    if !flag.default.is_empty() {
        text.push_str(&format!(" (default: {})", flag.default));
    }
    if !flag.variable.is_empty() {
        text.push_str(&format!(" [env: {}]", flag.variable));
    }

    let arg = arg.help(text);
    match flag.kind {
        FlagKind::Bool => arg.action(ArgAction::SetTrue),
        FlagKind::List => arg.action(ArgAction::Append),
        _ if flag.names[0] == "output" => arg.action(ArgAction::Set).value_parser(["simple", "extended", "json"]),
        _ if flag.names[0] == "write-out" => {
            arg.action(ArgAction::Set).value_parser(["simple", "json", "fields", "table", "protobuf"])
        }
        _ if flag.names[0].ends_with("-file") || flag.names[0] == "snap" => {
            arg.action(ArgAction::Set).value_hint(ValueHint::FilePath)
        }
        _ if flag.names[0].ends_with("-dir") => arg.action(ArgAction::Set).value_hint(ValueHint::DirPath),
        _ => arg.action(ArgAction::Set),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::APIS;

    fn each(commands: &'static [CommandSpec], visit: &mut dyn FnMut(&'static CommandSpec)) {
        for command in commands {
            visit(command);
            if let CommandAction::Group(inner) = command.action {
                each(inner, visit);
            }
        }
    }

    #[test]
    fn the_clap_command_is_valid() {
        program(&APIS).debug_assert();
    }

    #[test]
    fn scripts_and_the_manual_page_contain_all_commands_and_flags() {
        let mut texts = vec![man::page(&program(&APIS)).replace("\\-", "-")];
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut program(&APIS), help::NAME, &mut script);
            texts.push(String::from_utf8(script).expect("a script is text"));
        }
        for text in &texts {
            let has = |word: &str| assert!(text.contains(word), "{word} is missing in {}", &text[..60]);
            for api in [&APIS.v2, &APIS.v3] {
                api.globals.iter().for_each(|flag| has(flag.names[0]));
                each(api.commands, &mut |command| {
                    has(command.name);
                    command.flags.iter().for_each(|flag| has(flag.names[0]));
                });
            }
        }
    }
}
