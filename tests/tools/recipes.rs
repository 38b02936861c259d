//! The scripts in `tests/recipes`, including some of the limits that the manual mentions.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use ringd_testkit::wait_until;
use rustix::process::{Pid, Signal, kill_process};

use super::common::{PATIENT_RINGCTL, ProcessGroup, ToolTest, read, text};

#[test]
fn discovery_lists_only_backends_with_a_heartbeat() {
    let test = ToolTest::new();
    let (file, list) = (test.path("backends.cfg"), test.path("used.cfg"));
    let null = test.path("null");
    // The reload command fails the first time that it sees a list, so a list reaches `used.cfg` only after a retry.
    let reload = "cmp -s backends.cfg seen.cfg || { cp backends.cfg seen.cfg; exit 1; }; cp seen.cfg used.cfg";
    let follow = ["follow", "web", file.to_str().expect("a plain path"), "sh", "-c", reload];
    let _follower = test.start_recipe("discovery.sh", &follow, &[], &null);
    let register = |name: &str, host: u8| {
        let address = format!("10.0.0.{host}:80");
        test.start_recipe("discovery.sh", &["register", "web", name, &address], &[("TTL", "3")], &null)
    };
    let (one, two) = (register("one", 1), register("two", 2));
    let line = |name: &str, host: u8| format!("    server {name} 10.0.0.{host}:80 check\n");
    let (first, second) = (line("one", 1), line("two", 2));
    wait_until("both backends", || read(&list) == format!("backend web\n{first}{second}"));
    // A heartbeat extends the TTL of the key, but doesn't create it again.
    let state = || {
        let json: serde_json::Value =
            serde_json::from_slice(&test.ringctl(&["-o", "json", "get", "/services/web/one"]).stdout).ok()?;
        let node = &json["node"];
        Some((node["createdIndex"].as_u64()?, node["expiration"].as_str()?.to_owned()))
    };
    wait_until("a heartbeat", || {
        let before = state();
        thread::sleep(Duration::from_secs(2)); // Longer than the interval of heartbeats.
        before.zip(state()).is_some_and(|(before, after)| before.0 == after.0 && before.1 < after.1)
    });
    // The entry of the old process still exists when the new one starts.
    one.signal(Signal::KILL);
    let one = register("one", 3);
    wait_until("the new address", || read(&list) == format!("backend web\n{}{second}", line("one", 3)));
    one.signal(Signal::KILL);
    wait_until("the end of the killed backend", || read(&list) == format!("backend web\n{second}"));
    two.terminate();
    wait_until("the end of the stopped backend", || read(&list) == "backend web\n");
}

#[test]
fn discovery_prints_no_incomplete_list() {
    const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tools/files/one-command-fails.sh");
    let test = ToolTest::new();
    let out = test.path("out");
    assert!(test.ringctl(&["set", "/services/web/one", "10.0.0.1:80"]).status.success());
    let list = |failing: &str| {
        let env = [("RINGCTL", PROGRAM), ("FAILING", failing)];
        test.start_recipe("discovery.sh", &["backends", "web"], &env, &out).wait()
    };
    assert!(list("none").success());
    assert_eq!(read(&out), "backend web\n    server one 10.0.0.1:80 check\n");
    for failing in ["ls", "get"] {
        assert!(!list(failing).success(), "{failing}");
    }
}

#[test]
fn readers_of_the_output_only_wait_for_the_script() {
    let test = ToolTest::new();
    // The scripts sleep for a third of this time.
    let ttl = [("TTL", "6000")];
    let start = |script: &str, args: &[&str]| {
        let path = format!("{}/tests/recipes/{script}", env!("CARGO_MANIFEST_DIR"));
        let line = "(sh \"$0\" \"$@\" & echo $! >pid; wait $!) | cat";
        ProcessGroup::spawn(&mut test.command("sh", &[&["-c", line, &path], args].concat(), &ttl))
    };
    assert!(start("lock.sh", &["l", "true"]).wait().success());
    let backend = start("discovery.sh", &["register", "web", "one", "10.0.0.1:80"]);
    wait_until("the backend", || test.ringctl(&["get", "/services/web/one"]).status.success());
    let pid = read(&test.path("pid")).trim().parse().ok().and_then(Pid::from_raw);
    kill_process(pid.expect("a process"), Signal::TERM).expect("the script runs");
    assert!(backend.wait().success());
}

#[test]
fn subscribers_receive_all_messages_in_order() {
    let test = ToolTest::new();
    let start = test.run_recipe("pubsub.sh", &["position", "news"], &[]);
    for message in ["first", "a  b\\c $d", "-x"] {
        test.run_recipe("pubsub.sh", &["publish", "news", message], &[]);
    }
    let (old, new) = (test.path("old"), test.path("new"));
    let _old = test.start_recipe("pubsub.sh", &["subscribe", "news", start.trim()], &[], &old);
    let _new = test.start_recipe("pubsub.sh", &["subscribe", "news"], &[], &new);
    wait_until("the old messages", || read(&old) == "first\na  b\\c $d\n-x\n");
    // The second subscriber receives only new messages, and may need a moment to start.
    wait_until("the second subscriber", || {
        test.run_recipe("pubsub.sh", &["publish", "news", "hello"], &[]);
        read(&new).contains("hello")
    });
    test.run_recipe("pubsub.sh", &["publish", "news", "last"], &[]);
    wait_until("the last message", || [&old, &new].iter().all(|file| read(file).ends_with("hello\nlast\n")));
    assert!(!read(&new).contains("first"));
}

/// Starts a server that answers each request with `name`, and announces a body with `length` bytes. Returns its port
/// and a function that stops the server.
fn start_backend(name: &'static str, length: usize) -> (u16, impl FnOnce()) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let thread = thread::spawn(move || {
        for stream in listener.incoming() {
            if stopped.try_recv().is_ok() {
                return;
            }
            let mut stream = stream.expect("a connection");
            let mut request = [0; 1024];
            assert!(stream.read(&mut request).expect("a request") > 0);
            let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{name}");
            stream.write_all(response.as_bytes()).expect("the client reads");
        }
    });
    (port, move || {
        stop.send(()).expect("the backend listens");
        // The backend reads the channel after it has accepted a connection.
        std::net::TcpStream::connect(("127.0.0.1", port)).expect("the backend listens");
        thread.join().expect("the backend ends");
    })
}

#[test]
fn balance_uses_backends_in_turn_and_skips_dead_ones() {
    let test = ToolTest::new();
    let turn = test.path("turn");
    let env = [("TURN", turn.to_str().expect("a plain path")), ("PATIENCE", "60")];
    let request = || test.run_recipe("balance.sh", &["web", "/"], &env);
    let register = |name: &str, port: u16| {
        let address = format!("127.0.0.1:{port}");
        assert!(test.ringctl(&["set", &format!("/services/web/{name}"), &address]).status.success());
    };
    let ((one, stop_one), (two, stop_two)) = (start_backend("one", 3), start_backend("two", 3));
    register("a", one);
    register("b", two);
    assert_eq!([request(), request(), request(), request()], ["one", "two", "one", "two"]);
    let (incomplete, stop_incomplete) = start_backend("three", 100);
    register("c", incomplete);
    assert_eq!([request(), request()], ["two", "one"], "the third backend sends only a part of its body");
    assert!(test.ringctl(&["rm", "/services/web/c"]).status.success());
    stop_incomplete();
    stop_one();
    assert_eq!([request(), request()], ["two", "two"], "the stopped backend is still registered");
    stop_two();
    let out = test.path("out");
    assert!(!test.start_recipe("balance.sh", &["web", "/"], &env, &out).wait().success());
}

#[test]
fn coordination_runs_a_command_after_changes_and_has_a_barrier() {
    let test = ToolTest::new();
    let (out, seen) = (test.path("out"), test.path("seen"));
    let reaction = "echo \"$VALUE\" >>seen";
    let _worker = test.start_recipe("coordination.sh", &["on-change", "/config/app", "sh", "-c", reaction], &[], &out);
    for value in ["one", "two"] {
        assert!(test.ringctl(&["set", "/config/app", value]).status.success());
        wait_until("the command", || read(&seen).ends_with(&format!("{value}\n")));
    }
    let arrive = |worker: &str| test.start_recipe("coordination.sh", &["barrier", "b", "3", worker], &[], &out);
    let (mut first, mut second) = (arrive("one"), arrive("two"));
    wait_until("two workers at the barrier", || {
        text(&test.ringctl(&["ls", "/barriers/b/arrived"]).stdout).lines().count() == 2
    });
    assert!(!first.has_exited() && !second.has_exited(), "they wait for the third worker");
    for worker in [arrive("three"), first, second] {
        assert!(worker.wait().success());
    }
}

#[test]
fn recipes_continue_after_events_that_the_history_has_lost() {
    let test = ToolTest::with_flags(&["--ringd-history-events=1"]);
    let (out, seen) = (test.path("out"), test.path("seen"));
    let write = |key: &str, value: &str| assert!(test.ringctl(&["set", key, value]).status.success());
    let lose_events = || ["1", "2", "3"].into_iter().for_each(|value| write("/other", value));
    let wait_for_watchers = |count: f64| {
        wait_until("the watch", || test.instance.metric("etcd_debugging_store_watchers") == count);
    };

    let arrive = |worker: &str| test.start_recipe("coordination.sh", &["barrier", "b", "3", worker], &[], &out);
    let first = arrive("one");
    wait_for_watchers(1.0);
    lose_events();
    let second = arrive("two");
    wait_for_watchers(2.0);
    for worker in [arrive("three"), first, second] {
        assert!(worker.wait().success());
    }

    // The events are lost while the command runs.
    write("/config", "one");
    let reaction = "echo \"$VALUE\" >>seen; while [ ! -e go ]; do sleep 0.1; done";
    let _worker = test.start_recipe("coordination.sh", &["on-change", "/config", "sh", "-c", reaction], &[], &out);
    wait_until("the command", || read(&seen) == "one\n");
    lose_events();
    std::fs::write(test.path("go"), "").expect("a scratch file");
    wait_for_watchers(1.0);
    write("/config", "two");
    wait_until("the command", || read(&seen) == "one\ntwo\n");
}

/// Runs a command of the v3 API, and returns what it prints.
fn ringctl_v3(test: &ToolTest, args: &[&str]) -> String {
    let output = test.command(PATIENT_RINGCTL, args, &[("ETCDCTL_API", "3")]).output();
    text(&output.expect("ringctl runs").stdout)
}

#[test]
fn a_lock_has_one_holder_at_a_time() {
    check_that_a_lock_has_one_holder("lock.sh");
}

#[test]
fn a_v3_lock_has_one_holder_at_a_time() {
    check_that_a_lock_has_one_holder("v3_lock.sh");
}

fn check_that_a_lock_has_one_holder(lock: &str) {
    let test = ToolTest::new();
    let (out, counter) = (test.path("out"), test.path("counter"));
    std::fs::write(&counter, "0\n").expect("a scratch file");
    // Without the lock, concurrent increments would be lost.
    let increment = "n=$(cat counter); sleep 0.1; echo $((n + 1)) >counter";
    let holders: Vec<_> = (0..4).map(|_| test.start_recipe(lock, &["l", "sh", "-c", increment], &[], &out)).collect();
    for holder in holders {
        assert!(holder.wait().success());
    }
    assert_eq!(read(&counter), "4\n");
    let failed = test.start_recipe(lock, &["l", "sh", "-c", "exit 7"], &[], &out).wait();
    assert_eq!(failed.code(), Some(7), "the exit code is that of the command");
    assert!(!test.ringctl(&["get", "/locks/l"]).status.success(), "the lock is free again");
    assert_eq!(ringctl_v3(&test, &["get", "--prefix", "locks/"]), "");
}

#[test]
fn a_lock_whose_script_was_killed_is_free_after_its_ttl() {
    let test = ToolTest::new();
    let (out, ttl) = (test.path("out"), [("TTL", "3")]);
    let mut first = test.start_recipe("lock.sh", &["l", "sh", "-c", "touch working; exec sleep 1000"], &ttl, &out);
    wait_until("the first holder", || test.path("working").exists());
    // The other processes of the script continue.
    first.0.kill().and_then(|()| first.0.wait()).expect("a child");
    assert!(test.start_recipe("lock.sh", &["l", "true"], &ttl, &out).wait().success());
}

#[test]
fn a_stopped_lock_has_the_exit_code_of_its_command() {
    let test = ToolTest::new();
    let out = test.path("out");
    let work = "trap 'exit 7' TERM; touch working; while :; do sleep 0.1; done";
    let holder = test.start_recipe("lock.sh", &["l", "sh", "-c", work], &[], &out);
    wait_until("the holder", || test.path("working").exists());
    // A service manager stops all processes at the same time.
    holder.signal(Signal::TERM);
    assert_eq!(holder.wait().code(), Some(7));
}

#[test]
fn a_failed_renewal_does_not_end_the_command() {
    const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tools/files/first-renewal-fails.sh");
    let test = ToolTest::new();
    let env = |mark| [("RINGCTL", PROGRAM), ("MARK", mark), ("TTL", "6")];
    let out = test.path("out");
    let lead = ["e", "one", "sh", "-c", "echo begun >>led; exec sleep 1000"];
    let leader = test.start_recipe("leader.sh", &lead, &env("leader"), &out);
    let hold = ["l", "sh", "-c", "while [ ! -e lock.renewed ]; do sleep 0.1; done"];
    assert!(test.start_recipe("lock.sh", &hold, &env("lock"), &out).wait().success());
    wait_until("the leader to renew its key", || test.path("leader.renewed").exists());
    assert_eq!(read(&test.path("led")), "begun\n");
    leader.terminate();
    assert!(leader.wait().success());
}

#[test]
fn a_fencing_token_prevents_late_writes() {
    check_fencing_token("lock.sh");
}

#[test]
fn a_fencing_token_of_a_v3_lock_prevents_late_writes() {
    check_fencing_token("v3_lock.sh");
}

fn check_fencing_token(lock: &str) {
    let test = ToolTest::new();
    let (out, data) = (test.path("out"), test.path("data"));
    let write = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/recipes/fenced_write.sh");
    let ttl = [("TTL", "3")];
    // The first holder is paused during its work.
    let work = format!(
        "sh {write} data early; touch working; while [ ! -e go ]; do sleep 0.1; done; sh {write} data late; echo $? >result"
    );
    let first = test.start_recipe(lock, &["l", "sh", "-c", &work], &ttl, &out);
    wait_until("the first holder", || test.path("working").exists());
    first.signal(Signal::STOP);
    // The lock of the first holder expires.
    let second = test.start_recipe(lock, &["l", "sh", write, "data", "second"], &ttl, &out);
    assert!(second.wait().success());
    std::fs::write(test.path("go"), "").expect("a scratch file");
    first.signal(Signal::CONT);
    first.wait();
    // Either the recipe stopped the first holder before its write, or the write was refused.
    assert!(["", "1\n"].contains(&read(&test.path("result")).as_str()));
    assert_eq!(read(&data), "early\nsecond\n");
}

#[test]
fn a_fenced_put_fails_without_the_v3_lock() {
    let test = ToolTest::new();
    let out = test.path("out");
    let put = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/recipes/v3_fenced_put.sh");
    let (ttl, value) = ([("TTL", "3")], "with \"quotes\" and \\");
    let work = format!("sh {put} data early; touch working; while [ ! -e go ]; do sleep 0.1; done; sh {put} data late");
    let first = test.start_recipe("v3_lock.sh", &["l", "sh", "-c", &work], &ttl, &out);
    wait_until("the first holder", || test.path("working").exists());
    let read = || ringctl_v3(&test, &["get", "data", "--print-value-only"]);
    assert_eq!(read(), "early\n");
    first.signal(Signal::STOP);
    assert!(test.start_recipe("v3_lock.sh", &["l", "sh", put, "data", value], &ttl, &out).wait().success());
    std::fs::write(test.path("go"), "").expect("a scratch file");
    first.signal(Signal::CONT);
    assert!(!first.wait().success());
    assert_eq!(read(), format!("{value}\n"));
}

#[test]
fn each_item_of_a_queue_has_one_consumer() {
    const ITEMS: usize = 12;
    let test = ToolTest::new();
    let early: Vec<_> =
        ["e0", "e1"].iter().map(|out| test.start_recipe("queue.sh", &["pop", "q"], &[], &test.path(out))).collect();
    for item in 0..ITEMS {
        test.run_recipe("queue.sh", &["push", "q", &format!("item {item}")], &[]);
    }
    for consumer in early {
        assert!(consumer.wait().success());
    }
    let next = test.run_recipe("queue.sh", &["pop", "q"], &[]);
    assert_eq!(next, "item 2\n", "first in, first out");
    let outs: Vec<_> = (0..ITEMS - 3).map(|n| test.path(&format!("c{n}"))).collect();
    let rest: Vec<_> = outs.iter().map(|out| test.start_recipe("queue.sh", &["pop", "q"], &[], out)).collect();
    for consumer in rest {
        assert!(consumer.wait().success());
    }
    let mut got: Vec<String> = outs.iter().map(|out| read(out)).collect();
    got.extend(["e0", "e1"].map(|out| read(&test.path(out))));
    got.push(next);
    got.sort();
    let mut wanted: Vec<String> = (0..ITEMS).map(|item| format!("item {item}\n")).collect();
    wanted.sort();
    assert_eq!(got, wanted);
}

#[test]
fn a_stopped_or_killed_leader_is_replaced() {
    check_leaders("leader.sh", |test| text(&test.ringctl(&["get", "/elections/e"]).stdout).trim().to_owned());
}

#[test]
fn a_stopped_or_killed_v3_leader_is_replaced() {
    check_leaders("v3_leader.sh", |test| {
        let oldest = ["get", "--prefix", "elections/e/", "--sort-by", "create", "--limit", "1", "--print-value-only"];
        ringctl_v3(test, &oldest).trim().to_owned()
    });
}

#[test]
fn a_candidate_can_be_stopped_at_any_moment() {
    let test = ToolTest::new();
    let out = test.path("out");
    for script in ["leader.sh", "v3_leader.sh"] {
        let stopped: Vec<ProcessGroup> = (0..20)
            .map(|number| {
                let election = number.to_string();
                let candidate =
                    test.start_recipe(script, &[&election, "one", "sleep", "1000"], &[("TTL", "600")], &out);
                thread::sleep(Duration::from_micros(500 * number));
                candidate.terminate();
                candidate
            })
            .collect();
        for candidate in stopped {
            candidate.wait();
        }
    }
}

fn check_leaders(script: &str, leader: impl Fn(&ToolTest) -> String) {
    let test = ToolTest::new();
    let out = test.path("out");
    let campaign = |name: &str, ttl: &str| {
        let work = format!("echo {name} $LEADER_TERM >>led; exec sleep 1000");
        test.start_recipe(script, &["e", name, "sh", "-c", &work], &[("TTL", ttl)], &out)
    };
    let leader = || leader(&test);
    let one = campaign("one", "600");
    // A leader that is stopped before its command has started would leave no line in the file `led`.
    let has_worked = |name: &str| read(&test.path("led")).contains(name);
    wait_until("the first leader", || leader() == "one" && has_worked("one"));
    let two = campaign("two", "3");
    one.terminate();
    assert!(one.wait().success());
    // The key of the first leader would expire only after ten minutes.
    wait_until("the second leader", || leader() == "two" && has_worked("two"));
    let _three = campaign("three", "3");
    two.signal(Signal::KILL);
    wait_until("the third leader", || leader() == "three" && has_worked("three"));
    let led = read(&test.path("led"));
    let terms: Vec<u64> =
        led.lines().map(|line| line.split(' ').nth(1).and_then(|t| t.parse().ok()).expect(line)).collect();
    assert!(terms.is_sorted_by(|a, b| a < b), "terms grow: {led}");
    let (first, since) = (led.lines().next().unwrap_or(""), terms[0]);
    assert!(first.starts_with("one ") && since > 0, "{led}");
}
