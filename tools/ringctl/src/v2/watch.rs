//! `watch` and `exec-watch`.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use ringd_client::Response;
use rustix::fs::{MemfdFlags, memfd_create};

use super::keys::print_response;
use crate::command::Invocation;
use crate::flags::Arg;
use crate::output::{self, V2Exit, V2Result};

/// Maximum number of running programs, so that a burst of events can't overload the machine.
const RUNNING_MAX: usize = 64;
/// How often to check for programs that have ended, while the maximum is running.
const POLL: Duration = Duration::from_millis(10);

pub fn watch(call: &Invocation) -> V2Result {
    call.exit_on_interrupt()?;
    let mut client = call.client()?;
    let recursive = call.flags.is_set("recursive");
    let mut watch = client.watch(call.key()?, call.flags.uint("after-index"), recursive);
    loop {
        let response = watch.next_event().map_err(|e| output::call_error(&e, V2Exit::Server))?;
        let Some(node) = response.node.as_ref().filter(|n| !n.dir) else { continue };
        if recursive {
            output::println(&format!("[{}] {}", response.action, node.key));
        }
        print_response(&response, call.format());
        if !call.flags.is_set("forever") {
            return Ok(());
        }
    }
}

/// Starts a program for every event, except those of directories. Like in etcdctl, the programs are started in the
/// order of the events, without waiting for earlier ones, unless [`RUNNING_MAX`] are running. Their exit codes don't
/// matter. The watch ends if a program can't be started.
pub fn exec_watch(call: &Invocation) -> V2Result {
    call.exit_on_interrupt()?;
    let mut client = call.client()?;
    let [key, program, arguments @ ..] = call.args.as_slice() else {
        return Err(output::usage_error("key and command to exec required"));
    };
    let mut watch = client.watch(key, call.flags.uint("after-index"), call.flags.is_set("recursive"));
    let mut running: Vec<Child> = Vec::new();
    loop {
        let response = watch.next_event().map_err(|e| output::call_error(&e, V2Exit::Server))?;
        let Some(node) = &response.node else { continue };
        if node.dir {
            output::eprintln(&format!("Ignored dir {} change", node.key));
            continue;
        }
        reap(&mut running);
        while running.len() >= RUNNING_MAX {
            thread::sleep(POLL);
            reap(&mut running);
        }
        match start(program, arguments, &response) {
            Ok(child) => running.push(child),
            Err(e) => return Err(output::plain_error(&format!("ringctl: cannot run {program}: {e}"))),
        }
    }
}

/// Removes programs that have ended. A program whose state is unknown counts as ended.
fn reap(running: &mut Vec<Child>) {
    running.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
}

const VALUE: &str = "ETCD_WATCH_VALUE";

/// Starts the program for one event. A value of 128 KiB or more, or with a NUL byte, doesn't fit into the environment.
/// The program gets such a value on standard input, which is empty otherwise. If the key has a NUL byte, the key's
/// variable isn't set, and the value is on standard input, too.
fn start(program: &Arg, arguments: &[Arg], response: &Response) -> io::Result<Child> {
    let command = |environment: &[(&str, String)]| {
        let mut command = Command::new(program);
        command.args(arguments).envs(environment.iter().map(|(name, value)| (name, value))).stdin(Stdio::null());
        command
    };
    let environment = environment(response);
    match command(&environment).spawn() {
        Err(e) if matches!(e.kind(), io::ErrorKind::ArgumentListTooLong | io::ErrorKind::InvalidInput) => {
            let [.., (_, key), (_, value)] = &environment;
            output::eprintln(&format!("the value of {key} does not fit into {VALUE}: it is on the standard input"));
            let mut fitting = environment.to_vec();
            fitting.retain(|(name, value)| *name != VALUE && !value.contains('\0'));
            command(&fitting).env_remove(VALUE).stdin(unnamed_file(value)?).spawn()
        }
        result => result,
    }
}

/// A file in memory, positioned at its beginning.
fn unnamed_file(content: &str) -> io::Result<File> {
    let mut file = File::from(memfd_create("value", MemfdFlags::CLOEXEC)?);
    file.write_all(content.as_bytes())?;
    file.rewind()?;
    Ok(file)
}

fn environment(response: &Response) -> [(&'static str, String); 4] {
    let node = response.node.clone().unwrap_or_default();
    [
        ("ETCD_WATCH_ACTION", response.action.clone()),
        ("ETCD_WATCH_MODIFIED_INDEX", node.modified_index.to_string()),
        ("ETCD_WATCH_KEY", node.key),
        (VALUE, node.value),
    ]
}
