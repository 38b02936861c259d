//! Generates the manual page of a program from its clap commands.

use clap_mangen::roff::{Roff, bold, roman};

/// The page in roff: the program, then each command that can be run, with its own flags.
pub fn page(program: &clap::Command) -> String {
    let mut page = Vec::new();
    let written = (|| {
        let man = clap_mangen::Man::new(program.clone());
        man.render_title(&mut page)?;
        man.render_name_section(&mut page)?;
        man.render_synopsis_section(&mut page)?;
        man.render_description_section(&mut page)?;
        man.render_options_section(&mut page)?;
        commands(program, "", &mut page)
    })();
    written.expect("writing to memory cannot fail");
    String::from_utf8_lossy(&page).into_owned()
}

/// Writes a section for each command that can be run.
fn commands(parent: &clap::Command, path: &str, page: &mut Vec<u8>) -> std::io::Result<()> {
    for command in parent.get_subcommands().filter(|command| command.get_name() != "help") {
        let path = format!("{path}{} ", command.get_name());
        if command.has_subcommands() {
            commands(command, &path, page)?;
            continue;
        }

        let arguments: Vec<String> = command.get_positionals().map(name).collect();
        let mut roff = Roff::new();
        roff.control("SH", [format!("{path}{}", arguments.join(" ")).trim_end()]);

        let about = command.get_long_about().map(ToString::to_string).unwrap_or_default();
        let summary = command.get_about().map(ToString::to_string).unwrap_or_default();
        // clap's derive repeats the summary at the beginning of the long text.
        let more = about.strip_prefix(&summary).unwrap_or(&about);
        roff.text([roman(summary)]);
        for line in more.lines().filter(|line| !line.is_empty()) {
            roff.control("br", []);
            roff.text([roman(line.trim_start())]);
        }

        for argument in command.get_positionals().filter(|argument| argument.get_help().is_some()) {
            item(&mut roff, name(argument), argument);
        }
        let is_own = |flag: &&clap::Arg| !flag.is_positional() && !flag.is_global_set() && flag.get_id() != "help";
        for flag in command.get_arguments().filter(is_own) {
            let mut names: Vec<String> =
                flag.get_long_and_visible_aliases().into_iter().flatten().map(|name| format!("--{name}")).collect();
            names.extend(flag.get_short_and_visible_aliases().into_iter().flatten().map(|name| format!("-{name}")));
            item(&mut roff, names.join(", "), flag);
        }

        roff.to_writer(page)?;
    }
    Ok(())
}

/// The name of a positional argument in the usage line.
fn name(argument: &clap::Arg) -> String {
    let names = argument.get_value_names().unwrap_or_default();
    names.first().map_or_else(|| argument.get_id().to_string(), ToString::to_string)
}

/// Writes the help text of an argument with its default and its possible values, as `--help` does.
fn item(roff: &mut Roff, name: String, argument: &clap::Arg) {
    let mut help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    let mut values = Vec::new();
    if argument.get_action().takes_values() {
        let defaults: Vec<_> = argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
        if !defaults.is_empty() && !argument.is_hide_default_value_set() {
            help.push_str(&format!(" [default: {}]", defaults.join(" ")));
        }
        if !argument.is_hide_possible_values_set() {
            values = argument.get_possible_values();
        }
    }
    roff.control("TP", []);
    roff.text([bold(name)]);
    roff.text([roman(help)]);
    for value in values.iter().filter(|value| !value.is_hide_set()) {
        let help = value.get_help().map(|help| format!(": {help}")).unwrap_or_default();
        roff.control("br", []);
        roff.text([bold(value.get_name()), roman(help)]);
    }
}
