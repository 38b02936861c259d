//! The log: formats, outputs, levels, warnings with their figures, and pipes whose reader has stopped.

use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringd_testkit::{Instance, PATIENCE, StopOnDrop, form_head, scratch, wait_until};

use super::common::{SIGTERM, add_learner, stop};

const SIGHUP: i32 = 1;
const SIGCONT: i32 = 18;
const SIGSTOP: i32 = 19;
/// How many requests a client sends before it reads the responses.
const PIPELINE: usize = 100;

fn set_level(instance: &Instance, level: &str) -> u16 {
    instance.request("PUT", "/config/local/log", &format!("{{\"Level\":\"{level}\"}}")).status
}

#[test]
fn the_log_level_can_be_changed_while_the_server_runs() {
    let instance = Instance::new();
    let server = instance.start();
    assert_eq!(set_level(&instance, "ERROR"), 204);
    assert_eq!(set_level(&instance, "LOUD"), 400);
    let quiet = stop(server);
    assert!(quiet.contains("ready to serve") && !quiet.contains("stopped"), "{quiet}");

    let server = instance.start();
    assert_eq!(set_level(&instance, "critical"), 204);
    assert_eq!(set_level(&instance, "debug"), 204);
    let loud = stop(server);
    assert!(loud.contains("log level is Debug") && loud.contains("stopped"), "{loud}");
}

#[test]
fn zap_logs_json_with_the_fields_of_etcd_to_all_outputs() {
    let mut instance = Instance::new();
    let scratch = scratch();
    let file = scratch.path().join("ringd.log");
    instance.flags = vec!["--logger=zap".into(), format!("--log-outputs=stderr,{}", file.display())];
    let log = stop(instance.start());
    assert_eq!(std::fs::read_to_string(&file).expect("a log file"), log, "both outputs have the same lines");
    let lines: Vec<serde_json::Value> =
        log.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}"))).collect();
    let format = regex::Regex::new(r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z$").expect("a pattern");
    for line in &lines {
        let keys: Vec<&String> = line.as_object().expect("an object").keys().collect();
        assert_eq!(keys[..4], ["level", "ts", "caller", "msg"], "{line}");
        assert!(format.is_match(line["ts"].as_str().expect("text")), "{line}");
        assert!(["debug", "info", "warn", "error"].contains(&line["level"].as_str().expect("text")), "{line}");
    }
    let ready =
        lines.iter().find(|line| line["msg"] == "ready to serve client requests").expect("the server was ready");
    assert!(ready["milliseconds"].is_number() && ready["level"] == "info", "{ready}");
    let caller = ready["caller"].as_str().expect("text");
    assert!(caller.starts_with("shell/run.rs:"), "{caller}");
}

#[test]
fn capnslog_has_the_format_of_older_etcds() {
    let instance = Instance::with_flags(&["--logger=capnslog"]);
    let log = stop(instance.start());
    let format = regex::Regex::new(r"^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{6} [DIWE] \| [\w/]+: .").expect("a pattern");
    assert!(log.lines().count() > 3 && log.lines().all(|line| format.is_match(line)), "{log}");
    assert!(log.contains(" I | embed: ready to serve client requests milliseconds="), "{log}");
}

#[test]
fn log_package_levels_apply_until_the_level_is_changed() {
    let instance = Instance::with_flags(&["--log-package-levels=*=ERROR,embed=INFO,nope=DEBUG"]);
    let server = instance.start();
    server.wait_for_log("ready to serve");
    assert!(!server.stderr().contains("became leader"), "{}", server.stderr());
    assert_eq!(set_level(&instance, "ERROR"), 204);
    assert!(!stop(server).contains("stopped"));

    let log = stop(Instance::with_flags(&["--log-package-levels=foo"]).start());
    let warning =
        "couldn't parse log level string: oddly structured `pkg=level` option: foo, continuing with default levels";
    assert!(log.contains(warning) && log.contains("became leader"), "{log}");
}

#[test]
fn sighup_reopens_a_log_file_that_was_moved() {
    let mut instance = Instance::new();
    let scratch = scratch();
    let (file, moved) = (scratch.path().join("log"), scratch.path().join("log.1"));
    instance.flags = vec![format!("--log-outputs={}", file.display())];
    let server = instance.start();
    wait_until("the first lines", || std::fs::read_to_string(&file).is_ok_and(|text| text.contains("ready to serve")));
    std::fs::rename(&file, &moved).expect("moved");
    server.signal(SIGHUP);
    // The server processes the signal later.
    wait_until("lines in the new file", || {
        assert_eq!(set_level(&instance, "INFO"), 204);
        std::fs::read_to_string(&file).is_ok_and(|text| text.contains("log level is Info"))
    });
    assert_eq!(stop(server), "", "the log isn't written to stderr");
    let rest = std::fs::read_to_string(&file).expect("the new file");
    assert!(rest.ends_with("stopped\n"), "{rest}");
    assert!(!std::fs::read_to_string(&moved).expect("the old file").contains("stopped"));
}

#[test]
fn full_log_files_are_rotated() {
    let mut instance = Instance::new();
    let scratch = scratch();
    let file = scratch.path().join("ringd.log");
    std::fs::write(&file, vec![b'\n'; (1 << 20) - 10]).expect("a nearly full file");
    instance.flags = vec![
        format!("--log-outputs={}", file.display()),
        "--enable-log-rotation".to_owned(),
        r#"--log-rotation-config-json={"maxsize":1,"maxbackups":1,"compress":true}"#.to_owned(),
    ];
    let server = instance.start();
    let old = || {
        let names =
            std::fs::read_dir(scratch.path()).expect("a directory").map(|entry| entry.expect("an entry").file_name());
        names.filter_map(|name| name.into_string().ok()).filter(|name| name != "ringd.log").collect::<Vec<_>>()
    };
    wait_until("a compressed file", || matches!(&old()[..], [name] if name.ends_with(".log.gz")));
    assert_eq!(stop(server), "", "the log isn't written to stderr");
    let text = std::fs::read_to_string(&file).expect("the new file");
    assert!(text.len() < 100_000 && text.contains("ready to serve"), "{text}");
}

#[test]
fn an_output_that_cannot_be_opened_ends_the_start() {
    let instance = Instance::with_flags(&["--log-outputs=/nowhere/log"]);
    let mut server = instance.spawn();
    assert_eq!(server.wait_for_exit().code(), Some(1));
    assert!(server.stderr().contains("cannot log to /nowhere/log"), "{}", server.stderr());
    if !std::path::Path::new("/run/systemd/journal/socket").exists() {
        let mut server = Instance::with_flags(&["--log-outputs=systemd/journal"]).spawn();
        assert_eq!(server.wait_for_exit().code(), Some(1));
        assert!(server.stderr().contains("cannot log to journald"), "{}", server.stderr());
    }
}

/// A process that is killed when the value is dropped.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a server that logs to a pipe without an active reader. The server logs more lines than the pipe (64 KiB) and
/// the log queue (4096 lines) can hold.
fn start_with_full_pipe(instance: &Instance) -> KillOnDrop {
    const LINES: usize = 8000;
    let child = instance.command().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
    let child = KillOnDrop(child.expect("ringd starts"));
    wait_until("the server", || {
        instance.try_request("GET", "/v2/keys/", "").is_some_and(|response| response.status == 200)
    });
    let body = "{\"Level\":\"DEBUG\"}";
    let request = format!("PUT /config/local/log HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .repeat(PIPELINE);
    let mut client = instance.connect();
    for _ in 0..LINES / PIPELINE {
        client.send(&request);
        for _ in 0..PIPELINE {
            assert_eq!(client.receive().status, 204);
        }
    }
    child
}

#[test]
fn a_server_with_a_full_log_pipe_serves_requests_and_counts_lost_lines() {
    let instance = Instance::new();
    let mut server = start_with_full_pipe(&instance);
    let mut client = instance.connect();
    for round in 0..20 {
        assert!(client.request("PUT", "/v2/keys/a", &format!("value={round}")).status < 300);
    }
    let lost = instance.metric("ringd_log_lines_lost_total");
    assert!(lost > 0.0);
    // When the pipe is read again, it contains the first lines, followed by the number of lost lines.
    let mut pipe = server.0.stderr.take().expect("a pipe");
    let (sender, lines) = std::sync::mpsc::channel();
    let reader = std::thread::spawn(move || {
        let (mut text, mut chunk) = (Vec::new(), [0; 4096]);
        while let Ok(read @ 1..) = pipe.read(&mut chunk) {
            text.extend(&chunk[..read]);
            let _ = sender.send(String::from_utf8_lossy(&text).into_owned());
        }
    });
    let reported = |text: &str| {
        let (before, _) = text.rsplit_once(" log lines were lost in total")?;
        before.rsplit(|c: char| !c.is_ascii_digit()).next()?.parse::<f64>().ok()
    };
    let mut text = String::new();
    wait_until("the number of lost lines", || {
        text = lines.try_iter().last().unwrap_or(std::mem::take(&mut text));
        reported(&text).is_some_and(|reported| reported >= lost)
    });
    assert!(text.contains("ready to serve client requests") || text.contains("became leader"), "the first lines");
    drop(server);
    reader.join().expect("the reader ends with the server");
}

#[test]
fn a_server_with_a_full_log_pipe_can_be_stopped() {
    let instance = Instance::new();
    let mut server = start_with_full_pipe(&instance);
    let signal = rustix::process::Signal::from_named_raw(SIGTERM).expect("a signal");
    rustix::process::kill_process(rustix::process::Pid::from_child(&server.0), signal).expect("kill");
    wait_until("the end", || server.0.try_wait().expect("a child").is_some());
}

/// To a paused process, a sync of the disk, the application of entries, or a heartbeat seems to be slow. Which of them
/// depends on the moment of the pause, so the test repeats the pause.
#[test]
fn warnings_of_slow_operations_have_their_durations() {
    let instance = Instance::with_flags(&["--logger=zap"]).on_disk();
    let server = instance.start();
    // The heartbeats need a recipient.
    add_learner(&instance);
    let expected = [
        ("slow fdatasync", &["took", "expected-duration"][..]),
        ("apply request took too long", &["took", "expected-duration", "entries"]),
        (
            "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk",
            &["heartbeat-interval", "expected-duration", "exceeded-duration"],
        ),
    ];
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for writer in 0..4 {
            let (instance, done) = (&instance, &done);
            scope.spawn(move || {
                let mut client = instance.connect();
                let requests = (form_head("PUT", &format!("/v2/keys/{writer}"), 7) + "value=1").repeat(PIPELINE);
                while !done.load(Ordering::Relaxed) {
                    client.send(&requests);
                    (0..PIPELINE).for_each(|_| drop(client.receive()));
                }
            });
        }
        let _stop_writers = StopOnDrop(&done);
        let begun = Instant::now();
        for round in 1.. {
            let log = server.stderr();
            let lines: Vec<serde_json::Value> =
                log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
            let is_logged = |(message, fields): &(&str, &[&str])| {
                lines.iter().any(|line| line["msg"] == *message && fields.iter().all(|field| !line[*field].is_null()))
            };
            if expected.iter().all(is_logged) {
                break;
            }
            assert!(begun.elapsed() < PATIENCE, "a warning is missing: {log}");
            server.signal(SIGSTOP);
            std::thread::sleep(Duration::from_millis(1100));
            server.signal(SIGCONT);
            std::thread::sleep(Duration::from_millis(50 + round * 17 % 100));
        }
    });
}

#[test]
fn the_only_member_has_no_late_heartbeats() {
    let instance = Instance::new();
    let server = instance.start();

    for _ in 0..2 {
        server.signal(SIGSTOP);
        std::thread::sleep(Duration::from_millis(600));
        server.signal(SIGCONT);

        // The expiry shows that the member has ticked after the pause.
        assert_eq!(instance.request("PUT", "/v2/keys/a", "value=1&ttl=1").status, 201);
        wait_until("the expiry", || instance.request("GET", "/v2/keys/a", "").status == 404);
    }

    assert!(instance.metrics().contains("\netcd_server_heartbeat_send_failures_total 0\n"));
    let log = stop(server);
    assert!(!log.contains("failed to send out heartbeat"), "{log}");
}

/// systemd sets `JOURNAL_STREAM` to the device and inode of the stream. The test uses a file as the stream.
#[test]
fn lines_for_journald_begin_with_their_priority() {
    let instance = Instance::new();
    let scratch = scratch();
    let path = scratch.path().join("stream");
    let stream = std::fs::File::create(&path).expect("a file");
    let metadata = stream.metadata().expect("metadata");
    let mut command = instance.command();
    command.env("JOURNAL_STREAM", format!("{}:{}", metadata.dev(), metadata.ino())).stderr(stream);
    command.arg("--unsafe-no-fsync");
    let _server = KillOnDrop(command.spawn().expect("ringd starts"));
    let log = || std::fs::read_to_string(&path).unwrap_or_default();
    wait_until("the start", || log().contains("ready to serve"));
    assert!(log().lines().all(|line| line.starts_with("<6>") || line.starts_with("<4>")), "{}", log());
    let warning = "--unsafe-no-fsync has no effect";
    assert!(log().lines().any(|line| line.starts_with("<4>") && line.contains(warning)), "{}", log());
}
