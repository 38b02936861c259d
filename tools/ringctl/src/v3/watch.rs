//! `watch`: prints events, and runs a program for each event if the arguments contain a program. The programs run one after the
//! other. If a program fails, the watch ends.

use std::ffi::OsString;
use std::io::BufRead;
use std::os::unix::ffi::OsStringExt;
use std::process::{ExitStatus, Stdio};
use std::rc::Rc;

use ringd_messages::v3::{Event, EventType, WatchCreateRequest, WatchResponse, schema};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;

use super::connect::{WATCH_KEY, WATCH_RANGE_END};
use super::error::{V3Error, V3Exit, V3Result};
use super::json::object;
use super::keys::key_range;
use super::line::CommandLine;
use super::print::ResponseText;
use super::rpc::{RpcClient, WatchStream, revision_of};
use crate::command::AsyncInvocation;
use crate::flags::{Arg, FlagValues};
use crate::go::{quoted, split_words};
use crate::output;

/// The watch ID of answers that don't belong to a single watch.
const NO_WATCH: i64 = -1;
const BAD_COUNT: &str = "bad number of arguments";

/// The keys to watch, and the program that runs for each event.
struct WatchCommand {
    request: WatchCreateRequest,
    /// Whether to print the revision that the server sends regularly while there are no events.
    prints_progress: bool,
    program: Vec<Arg>,
}

/// The key and the end of the range in environment variables.
fn environment_args() -> Result<Vec<Arg>, V3Error> {
    let set = |name| std::env::var_os(name).filter(|text: &OsString| !text.is_empty());
    match (set(WATCH_KEY), set(WATCH_RANGE_END)) {
        (None, Some(end)) => Err(V3Error::arguments(format!("{WATCH_KEY} is empty but got {WATCH_RANGE_END}={end:?}"))),
        (key, end) => Ok(key.into_iter().chain(end).map(Arg::from).collect()),
    }
}

impl WatchCommand {
    fn parse(
        flags: &FlagValues,
        args: &[Arg],
        before_dashes: Option<usize>,
        from_environment: Vec<Arg>,
    ) -> Result<WatchCommand, String> {
        let (keys, program) = args.split_at(before_dashes.unwrap_or(args.len()));
        let keys = match (keys.is_empty(), from_environment.is_empty()) {
            (true, _) => from_environment,
            (false, true) => keys.to_vec(),
            (false, false) => return Err(format!("{BAD_COUNT} (found conflicting environment key)")),
        };
        if before_dashes.is_some() && program.is_empty() {
            return Err(format!("{BAD_COUNT} (found separator --, but no commands)"));
        }
        if !(1..=2).contains(&keys.len()) {
            return Err(BAD_COUNT.to_owned());
        }
        if keys.len() == 2 && flags.is_set("prefix") {
            return Err("`range_end` and `--prefix` are mutually exclusive".to_owned());
        }
        let (key, range_end) = key_range(flags, &keys).map_err(|failure| failure.text.unwrap_or_default())?;
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision: flags.int("rev"),
            prev_kv: flags.is_set("prev-kv"),
            ..WatchCreateRequest::default()
        };
        Ok(WatchCommand { request, prints_progress: flags.is_set("progress-notify"), program: program.to_vec() })
    }
}

pub async fn watch(call: &AsyncInvocation) -> V3Result {
    let from_environment = environment_args()?;
    call.exit_on_interrupt()?;
    if call.flags.is_set("interactive") {
        return interactive(call, from_environment).await;
    }
    let command = WatchCommand::parse(&call.flags, &call.args, call.before_dashes, from_environment)
        .map_err(V3Error::arguments)?;
    let client = call.client().await?;
    follow(call, &client, command, watch::channel(()).1).await
}

/// Prints events until the watch ends, which is always an error.
async fn follow(
    call: &AsyncInvocation,
    client: &RpcClient,
    command: WatchCommand,
    progress: watch::Receiver<()>,
) -> V3Result {
    let mut watch = WatchStream::new(client, command.request, progress);
    loop {
        let response = watch.next().await?;
        if response.canceled {
            let why = if response.compact_revision != 0 {
                "etcdserver: mvcc: required revision has been compacted"
            } else {
                &response.cancel_reason
            };
            output::eprintln(&format!("watch was canceled ({why})"));
            return Err(V3Error::new(V3Exit::Interrupted, "watch is canceled by the server"));
        }
        let revision = revision_of(&response.header);
        if response.watch_id == NO_WATCH || command.prints_progress && response.events.is_empty() {
            output::println(&format!("progress notify: {revision}"));
        }
        if response.events.is_empty() {
            continue;
        }
        print_events(call, &response)?;
        if let Some((program, arguments)) = command.program.split_first() {
            for event in &response.events {
                run_program(program, arguments, event, revision).await?;
            }
        }
    }
}

fn kind(event: &Event) -> &'static str {
    if event.kind == i32::from(EventType::Delete) { "DELETE" } else { "PUT" }
}

fn print_events(call: &AsyncInvocation, response: &WatchResponse) -> V3Result {
    let json = || {
        let header = response.header.as_ref().map(|header| object(&schema::ResponseHeader, header)).unwrap_or_default();
        let events: Vec<Value> =
            response.events.iter().map(|event| Value::Object(object(&schema::Event, event))).collect();
        json!({
            "Header": header,
            "Events": events,
            "CompactRevision": response.compact_revision,
            "Canceled": response.canceled,
            "Created": response.created,
        })
    };
    let simple = |out: &mut ResponseText| {
        for event in &response.events {
            out.line(kind(event));
            event.prev_kv.iter().chain(&event.kv).for_each(|kv| call.printer.add_key_value(out, kv));
        }
    };
    let fields = |out: &mut ResponseText| {
        out.header(&response.header);
        for event in &response.events {
            out.field("Type", kind(event));
            if let Some(kv) = &event.prev_kv {
                out.key_fields("Prev", kv);
            }
            if let Some(kv) = &event.kv {
                out.key_fields("", kv);
            }
        }
    };
    call.printer.print_as(response, json, simple, fields)
}

/// Runs a program for one event.
async fn run_program(program: &Arg, arguments: &[Arg], event: &Event, revision: i64) -> V3Result {
    let kv = event.kv.clone().unwrap_or_default();
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    command.env("ETCD_WATCH_REVISION", revision.to_string());
    command.env("ETCD_WATCH_EVENT_TYPE", quoted(kind(event).as_bytes()));
    command.env("ETCD_WATCH_KEY", quoted(&kv.key)).env("ETCD_WATCH_VALUE", quoted(&kv.value));
    let why = match command.status().await {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => describe_exit(status),
        Err(error) => describe_start_error(program, &error),
    };
    let words: Vec<String> = [program].into_iter().chain(arguments).map(|word| quoted(word.as_ref())).collect();
    output::eprintln(&format!("command [{}] error ({why})", words.join(" ")));
    Err(V3Error::printed(V3Exit::Error))
}

/// How a program ended, in Go's words, but with the number of a signal instead of its description.
pub fn describe_exit(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exit status {code}"),
        None => format!("signal: {}", std::os::unix::process::ExitStatusExt::signal(&status).unwrap_or(0)),
    }
}

/// Why a program cannot be started, in Go's words.
pub fn describe_start_error(program: &Arg, error: &std::io::Error) -> String {
    let why = match error.kind() {
        std::io::ErrorKind::NotFound => "executable file not found in $PATH".to_owned(),
        _ => ringd_client::plain(error),
    };
    format!("exec: {:?}: {why}", &**program)
}

/// Begins a watch for each `watch` line of standard input. All watches run at the same time.
async fn interactive(call: &AsyncInvocation, from_environment: Vec<Arg>) -> V3Result {
    let client = call.client().await?;
    let (more, mut lines) = mpsc::unbounded_channel();
    // Reading blocks and can't be cancelled.
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().split(b'\n') {
            let Ok(line) = line else { break };
            if more.send(line).is_err() {
                break;
            }
        }
    });

    let (ask_progress, progress) = watch::channel(());
    let (failed, mut failures) = mpsc::unbounded_channel();
    let call = Rc::new(call.clone());

    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(failure) = failures.recv() => return Err(failure),
        };
        let Some(line) = line else {
            return Err(V3Error::new(V3Exit::InvalidInput, "Error reading watch request line: EOF"));
        };

        let line = String::from_utf8_lossy(&line).trim_start_matches('\u{feff}').to_owned();
        let invalid = |why: &str| output::eprintln(&format!("Invalid command {line} ({why})"));
        let words = split_words(&line).unwrap_or_default();
        let words: Vec<Arg> = words.into_iter().map(|word| Arg::from(OsString::from_vec(word))).collect();

        match words.first().map(|word| &**word) {
            Some("watch") if words.len() < 2 && from_environment.is_empty() => {
                invalid("command type or key is not provided")
            }
            Some("watch") => {
                let mut line = CommandLine::default();
                let parsed = line.parse(call.apis.v3.commands, &[], "watch", &words).map_err(|error| error.to_string());
                let keys = from_environment.clone();
                let command =
                    parsed.and_then(|()| WatchCommand::parse(&line.flags, &line.args, line.before_dashes, keys));
                match command {
                    Ok(command) => {
                        let (call, client, progress) = (call.clone(), client.clone(), progress.clone());
                        let failed = failed.clone();
                        spawn_local(async move {
                            if let Err(failure) = follow(&call, &client, command, progress).await {
                                // The receiver ends the command with this error.
                                failed.send(failure).ok();
                            }
                        });
                    }
                    Err(why) => invalid(&why),
                }
            }
            Some("progress") => drop(ask_progress.send(())),
            _ => invalid("only support watch"),
        }
    }
}
