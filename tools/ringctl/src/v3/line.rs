//! Parses a command line like cobra, the library of etcdctl: flags can be anywhere, and short flags can be combined.
//! A command's own Boolean flag needs `=true` if it precedes the command's name. Everything after `--` is an argument.

use std::mem;

use crate::command::{CommandAction, CommandSpec, find};
use crate::flags::{Arg, FlagError, FlagKind, FlagSpec, FlagValues, HELP};

#[derive(Default)]
pub struct CommandLine {
    /// The command, after the groups that contain it.
    pub path: Vec<&'static CommandSpec>,
    pub flags: FlagValues,
    pub args: Vec<Arg>,
    /// The number of arguments before `--`. `None` if the command line has no `--`.
    pub before_dashes: Option<usize>,
}

/// Why a command line is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    #[error("unknown command {word:?} for {parent:?}")]
    Command { word: String, parent: String },
    /// The complete message about a flag that doesn't exist.
    #[error("{0}")]
    UnknownFlag(String),
    /// The complete message about an invalid or missing value, or about a malformed flag.
    #[error("{0}")]
    Value(String),
}

impl CommandLine {
    /// Parses `args`. After an error, `self` contains the parts of the command line before the error.
    pub fn parse(
        &mut self,
        commands: &'static [CommandSpec],
        globals: &'static [FlagSpec],
        program: &str,
        args: &[Arg],
    ) -> Result<(), LineError> {
        // Flags that may belong to the command whose name follows, with their values.
        let (mut args, mut early) = (args.iter(), Vec::new());
        while let Some(arg) = args.next() {
            if self.before_dashes.is_some() {
                self.args.push(arg.clone());
            } else if &**arg == "--" {
                self.before_dashes = Some(self.args.len());
            } else if !self.has_command() && self.is_unknown(globals, arg) {
                early.push(arg.clone());
                // Without the command, it isn't known whether the flag has a value.
                if !arg.contains('=') && (arg.starts_with("--") || arg.len() == 2) {
                    early.extend(args.next().cloned());
                }
            } else if let Some(body) = arg.strip_prefix("--") {
                let (name, inline) = body.split_once('=').map_or((body, None), |(name, text)| (name, Some(text)));
                if name.is_empty() || name.starts_with('-') {
                    return Err(LineError::Value(format!("bad flag syntax: {arg}")));
                }
                let flag = self.flag(globals, name);
                let flag = flag.ok_or_else(|| unknown_flag(arg))?;
                self.put(flag, inline, &mut args, || format!("--{name}"))?;
            } else if let Some(letters) = arg.strip_prefix('-').filter(|letters| !letters.is_empty()) {
                self.parse_short_flags(globals, letters, &mut args)?;
            } else {
                match self.parse_word(commands, program, arg) {
                    // The first unknown flag may have taken the command's name as its value.
                    Err(_) if !early.is_empty() => break,
                    parsed => parsed?,
                }
                if self.has_command() && !early.is_empty() {
                    self.parse(commands, globals, program, &mem::take(&mut early))?;
                }
            }
        }
        early.first().map_or(Ok(()), |flag| Err(unknown_flag(flag)))
    }

    /// Whether the command's name is complete.
    fn has_command(&self) -> bool {
        self.path.last().is_some_and(|command| !matches!(command.action, CommandAction::Group(_)))
    }

    /// Whether `arg` is a flag that is neither global nor defined by a command in `path`.
    fn is_unknown(&self, globals: &'static [FlagSpec], arg: &str) -> bool {
        let name = match arg.strip_prefix("--") {
            Some(body) => body.split('=').next(),
            None => arg.strip_prefix('-').and_then(|letters| letters.get(..1)),
        };
        name.is_some_and(|name| name.starts_with(char::is_alphanumeric) && self.flag(globals, name).is_none())
    }

    /// A word that isn't a flag: the next part of the command's name, or an argument.
    fn parse_word(&mut self, commands: &'static [CommandSpec], program: &str, arg: &Arg) -> Result<(), LineError> {
        let inner = match self.path.last().map(|command| &command.action) {
            None => commands,
            Some(CommandAction::Group(inner)) => inner,
            Some(_) => {
                self.args.push(arg.clone());
                return Ok(());
            }
        };
        let unknown = || {
            let parents = self.path.iter().map(|command| command.name);
            let parent = [program].into_iter().chain(parents).collect::<Vec<_>>().join(" ");
            LineError::Command { word: arg.to_string(), parent }
        };
        self.path.push(find_abbreviated(inner, arg).ok_or_else(unknown)?);
        Ok(())
    }

    /// Parses combined flags: `-il`, `-w json`, `-wjson`, `-w=json`. Like in pflag, `-w=` has the value `=`.
    fn parse_short_flags<'a>(
        &mut self,
        globals: &'static [FlagSpec],
        letters: &'a str,
        args: &mut impl Iterator<Item = &'a Arg>,
    ) -> Result<(), LineError> {
        for (at, letter) in letters.char_indices() {
            let name = letter.to_string();
            let flag = self.flag(globals, &name);
            let flag = flag.ok_or_else(|| unknown_flag(&format!("-{}", &letters[at..])))?;
            let rest = &letters[at + letter.len_utf8()..];
            let value = rest.strip_prefix('=').filter(|value| !value.is_empty());
            let inline = value.or_else(|| Some(rest).filter(|rest| !rest.is_empty() && flag.kind != FlagKind::Bool));
            self.put(flag, inline, args, || format!("{letter:?} in -{letters}"))?;
            if inline.is_some() || flag.kind != FlagKind::Bool {
                break;
            }
        }
        Ok(())
    }

    /// The flag `name` of the command, of its groups, or of all commands.
    fn flag(&self, globals: &'static [FlagSpec], name: &str) -> Option<&'static FlagSpec> {
        let own = self.path.iter().rev().flat_map(|command| command.flags);
        own.chain(globals).chain([&HELP]).find(|flag| flag.names.contains(&name))
    }

    fn put<'a>(
        &mut self,
        flag: &'static FlagSpec,
        inline: Option<&'a str>,
        args: &mut impl Iterator<Item = &'a Arg>,
        shown: impl Fn() -> String,
    ) -> Result<(), LineError> {
        let text = match inline {
            Some(text) => text,
            None if flag.kind == FlagKind::Bool => "true",
            None => {
                let next = args.next();
                &**next.ok_or_else(|| LineError::Value(format!("flag needs an argument: {}", shown())))?
            }
        };
        self.flags.put(flag, flag.names[0], text).map_err(|error| LineError::Value(invalid_value(flag, text, &error)))
    }
}

/// The error for the flag in `arg`, or for the first of combined flags.
fn unknown_flag(arg: &str) -> LineError {
    LineError::UnknownFlag(match arg.strip_prefix("--") {
        Some(body) => format!("unknown flag: --{}", body.split('=').next().unwrap_or_default()),
        None => format!("unknown shorthand flag: {:?} in {arg}", arg.chars().nth(1).unwrap_or_default()),
    })
}

/// The command with this name, or the only one whose name begins with it.
fn find_abbreviated(commands: &'static [CommandSpec], word: &str) -> Option<&'static CommandSpec> {
    let mut alike = commands.iter().filter(|command| command.name.starts_with(word));
    find(commands, word).or_else(|| alike.next().filter(|_| alike.next().is_none()))
}

/// Why a flag's value is invalid, in the words of Go's parsers.
fn invalid_value(flag: &FlagSpec, text: &str, error: &FlagError) -> String {
    let why = match (flag.kind, error) {
        (FlagKind::Time, _) => format!("time: invalid duration {text:?}"),
        (FlagKind::Bool, _) => format!("strconv.ParseBool: parsing {text:?}: invalid syntax"),
        (kind, error) => {
            let parser = if kind == FlagKind::Uint { "ParseUint" } else { "ParseInt" };
            let is_too_large = matches!(error, FlagError::Invalid { why, .. } if why.contains("range"));
            let why = if is_too_large { "value out of range" } else { "invalid syntax" };
            format!("strconv.{parser}: parsing {text:?}: {why}")
        }
    };
    let short = flag.names.iter().find(|name| name.len() == 1);
    let shown = short.map_or_else(|| format!("--{}", flag.names[0]), |short| format!("-{short}, --{}", flag.names[0]));
    format!("invalid argument {text:?} for {shown:?} flag: {why}")
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::v3::table::{COMMANDS, GLOBAL_FLAGS};

    fn read(text: &str) -> Result<CommandLine, String> {
        let args: Vec<Arg> = text.split(' ').map(|word| Arg::from(OsString::from(word))).collect();
        let mut line = CommandLine::default();
        line.parse(COMMANDS, GLOBAL_FLAGS, "ringctl", &args).map_err(|error| error.to_string())?;
        Ok(line)
    }

    fn shown(line: &CommandLine) -> String {
        let path = line.path.iter().map(|command| command.name).collect::<Vec<_>>().join(" ");
        let args = line.args.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        format!("{path}: {args}")
    }

    #[test]
    fn flags_can_be_anywhere() {
        for text in ["-w json get a --limit 5 b", "get -wjson --limit=5 a b", "get a b --limit 5 -w=json"] {
            let line = read(text).expect(text);
            assert_eq!(shown(&line), "get: a b", "{text}");
            assert_eq!((line.flags.text("write-out"), line.flags.int("limit")), (Some("json"), 5), "{text}");
        }
        let line = read("endpoint --cluster status").expect("a flag of the group");
        assert!(line.flags.is_set("cluster") && shown(&line) == "endpoint status: ");
        assert!(!read("user add x --interactive=false").expect("valid").flags.switch("interactive", true));
    }

    #[test]
    fn flags_may_precede_their_command() {
        for text in
            ["--limit=5 get a b", "--limit 5 get a b", "-w json --limit=5 get a b", "--prefix=true --limit 5 get a b"]
        {
            let line = read(text).expect(text);
            assert_eq!((shown(&line).as_str(), line.flags.int("limit")), ("get: a b", 5), "{text}");
        }
        let line = read("--peer-urls x member add a").expect("a flag before a group");
        assert_eq!((shown(&line).as_str(), line.flags.text("peer-urls")), ("member add: a", Some("x")));
        assert!(read("-i=true txn").expect("a short flag").flags.is_set("interactive"));
        for (text, wanted) in [
            ("--nope=1 get a", "unknown flag: --nope"),
            // The name of the command is the value of the flag.
            ("--prefix get a", "unknown flag: --prefix"),
            ("--limit 5", "unknown flag: --limit"),
            ("-i txn", "unknown shorthand flag: 'i' in -i"),
        ] {
            assert_eq!(read(text).map(|line| shown(&line)), Err(wanted.to_owned()), "{text}");
        }
    }

    #[test]
    fn unique_abbreviations_are_accepted() {
        for (text, wanted) in [("compact 5", "compaction: 5"), ("mem l", "member list: "), ("get a", "get: a")] {
            assert_eq!(shown(&read(text).expect(text)), wanted);
        }
        assert_eq!(read("e a").err().expect("elect or endpoint"), "unknown command \"e\" for \"ringctl\"");
    }

    #[test]
    fn flags_end_at_two_dashes() {
        let line = read("watch a --rev 3 -- sh -c --rev").expect("valid");
        assert_eq!((shown(&line).as_str(), line.before_dashes), ("watch: a sh -c --rev", Some(1)));
    }

    #[test]
    fn errors_have_the_texts_of_go() {
        for (text, wanted) in [
            ("frob", "unknown command \"frob\" for \"ringctl\""),
            ("member frob", "unknown command \"frob\" for \"ringctl member\""),
            ("put a 1 --nope", "unknown flag: --nope"),
            ("put a 1 -x", "unknown shorthand flag: 'x' in -x"),
            ("put a 1 -wjson -ix", "unknown shorthand flag: 'i' in -ix"),
            ("txn -i=", "unknown shorthand flag: '=' in -="),
            ("get x --limit", "flag needs an argument: --limit"),
            (
                "get x --limit=abc",
                "invalid argument \"abc\" for \"--limit\" flag: strconv.ParseInt: parsing \"abc\": invalid syntax",
            ),
            (
                "--command-timeout=abc get x",
                "invalid argument \"abc\" for \"--command-timeout\" flag: time: invalid duration \"abc\"",
            ),
            ("get ---x", "bad flag syntax: ---x"),
        ] {
            assert_eq!(read(text).map(|line| shown(&line)), Err(wanted.to_owned()), "{text}");
        }
    }
}
