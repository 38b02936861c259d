//! Runs the steps of cases that use HTTP or the command line client.

use std::collections::{BTreeMap, HashMap};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_testkit::messages::readable;
use ringd_testkit::{Client, HttpResponse, scratch, wait_until};
use serde_json::{Value, json};

use super::context::{Context, Target};
use super::ctl::{self, CtlOutput, CtlProcess};
use super::http::{BackgroundRequest, Request, connect};
use super::matching::{CheckResult, Mismatch, check, differ, short};

/// Default time limits, in seconds.
const REQUEST_TIMEOUT: f64 = 15.0;
const COMMAND_TIMEOUT: f64 = 70.0;
/// The time for a command in the background to connect on an idle machine, in seconds.
const COMMAND_START: f64 = 0.1;
/// See [`wait_until_settled`].
const QUIET_ROUNDS: usize = 5;
/// Pause before a step with `within` is repeated.
const REPEATED_AFTER: Duration = Duration::from_millis(200);
/// How long a step waits for events that the stream must not send.
const EXTRA_EVENT_TIME: Duration = Duration::from_millis(150);

pub fn seconds(step: &Value, member: &str, default: f64) -> Duration {
    Duration::from_secs_f64(step[member].as_f64().unwrap_or(default))
}

pub fn text<'a>(step: &'a Value, member: &str) -> &'a str {
    step[member].as_str().unwrap_or("")
}

pub fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The server's current `X-Etcd-Index`.
pub fn current_index(host_port: &str) -> Result<i64, String> {
    let response = Request::new("GET", "/v2/keys/").send_to(host_port, Duration::from_secs(10));
    let response = response.map_err(|error| error.to_string())?;
    let index = response.header("X-Etcd-Index").and_then(|value| value.parse().ok());
    index.ok_or_else(|| format!("the response to GET /v2/keys/ has status {} and no X-Etcd-Index", response.status))
}

/// The length of the server's member list, if it has one.
pub fn member_count(host_port: &str) -> Option<usize> {
    let response = Request::new("GET", "/v2/members").send_to(host_port, Duration::from_secs(5)).ok()?;
    let list: Value = serde_json::from_slice(&response.body).ok()?;
    list["members"].as_array().map(Vec::len)
}

/// Waits until a command in the background has sent its requests, and the server has handled them. Nothing shows that directly.
/// But a command that still has something to send doesn't sleep while the server answers several later requests.
fn wait_until_settled(command: &CtlProcess, host_port: &str) {
    let mut quiet_rounds = 0;
    wait_until("a command to wait", || {
        let was_waiting = command.is_waiting();
        let response = Request::new("GET", "/v2/keys/?quorum=true").send_to(host_port, Duration::from_secs(10));
        quiet_rounds = if was_waiting && response.is_ok() && command.is_waiting() { quiet_rounds + 1 } else { 0 };
        quiet_rounds == QUIET_ROUNDS
    });
}

/// Runs a case of `v2_http` or `v2_ctl`. The error describes the failure.
pub fn run_case(target: &Target, case: &Value) -> Result<(), String> {
    let base = current_index(&target.host_port).map_err(|error| format!("  cannot read the index: {error}"))?;
    let tmp = scratch();
    let mut run = CaseRun::new(Context { base, ..Context::new(target, tmp.path(), "2") });
    let result = run.run(case);
    if target.always_responds {
        run.remove_keys();
    }
    result
}

/// Runs the steps of a case of `v3_ctl`. The error describes the step that failed.
pub fn run_v3_commands(ctx: Context, case: &Value) -> Result<(), String> {
    CaseRun::new(ctx).run(case)
}

/// Runs the steps of a case up to the first one that fails. A step with `within` is repeated until it succeeds, but only for so
/// many seconds. The error describes the step that failed.
pub fn run_steps<T>(
    runner: &mut T,
    case: &Value,
    run: fn(&mut T, &Value) -> CheckResult,
    describe: fn(&T, &Value) -> String,
) -> Result<(), String> {
    let steps = case["steps"].as_array().map_or(&[] as &[Value], Vec::as_slice);
    steps.iter().enumerate().try_for_each(|(i, step)| {
        let begun = Instant::now();
        let mut result = run(runner, step);
        while result.is_err() && begun.elapsed() < seconds(step, "within", 0.0) {
            thread::sleep(REPEATED_AFTER);
            result = run(runner, step);
        }
        result.map_err(|Mismatch(why)| {
            format!("  step {} of {}: {}\n    {why}", i + 1, steps.len(), describe(runner, step))
        })
    })
}

struct CaseRun {
    ctx: Context,
    /// Requests and commands in the background, by the names that their steps give them.
    requests: HashMap<String, BackgroundRequest>,
    commands: HashMap<String, CtlProcess>,
}

impl CaseRun {
    fn new(ctx: Context) -> Self {
        Self { ctx, requests: HashMap::new(), commands: HashMap::new() }
    }

    fn run(&mut self, case: &Value) -> Result<(), String> {
        let result = run_steps(self, case, Self::step, Self::describe);
        self.requests.clear();
        self.commands.clear();
        // These steps may fail, because a failed case may not have created what they remove.
        for step in case["finally"].as_array().into_iter().flatten() {
            self.step(step).ok();
        }
        result
    }

    fn remove_keys(&mut self) {
        for name in [self.ctx.prefix.clone(), format!("_{}", self.ctx.prefix)] {
            let request = Request::new("DELETE", &format!("/v2/keys/{name}?recursive=true"));
            request.send_to(&self.ctx.target.host_port, Duration::from_secs(10)).ok();
        }
    }

    fn step(&mut self, step: &Value) -> CheckResult {
        match step["do"].as_str().unwrap_or("http") {
            "http" => {
                let response = send(&self.ctx, step)?;
                check_response(&mut self.ctx, step, &response)
            }
            "start" => {
                let limit = seconds(step, "settle", REQUEST_TIMEOUT);
                let request = BackgroundRequest::start(&self.ctx.target.host_port, request(&self.ctx, step), limit);
                self.requests.insert(text(step, "as").to_owned(), request.map_err(request_failed)?);
                Ok(())
            }
            "join" => self.join(step),
            "sleep" => {
                thread::sleep(seconds(step, "seconds", 0.0));
                Ok(())
            }
            "repeat" => self.repeat(step),
            "parallel" => self.parallel(step),
            "ctl" => {
                let output = self.command(step)?.finish(seconds(step, "timeout", COMMAND_TIMEOUT))?;
                self.check_output(step, &output)
            }
            "ctl_start" => {
                let command = self.command(step)?;
                thread::sleep(seconds(step, "settle", COMMAND_START));
                wait_until_settled(&command, &self.ctx.target.host_port);
                self.commands.insert(text(step, "as").to_owned(), command);
                Ok(())
            }
            "ctl_join" => self.join_command(step),
            "file" => {
                let path = self.ctx.expand(text(step, "path"));
                let (wanted, found) = (step["exists"].as_bool().unwrap_or(true), Path::new(&path).exists());
                let size = std::fs::metadata(&path).map_or(0, |file| file.len());
                if wanted != found {
                    return differ(&path, format!("exists: {wanted}"), format!("{found}"));
                }
                let least = step["min_size"].as_u64().unwrap_or(0);
                if size < least {
                    return differ(&path, format!("{least} bytes"), format!("{size}"));
                }
                let mode = std::fs::metadata(&path).map_or(0, |file| file.permissions().mode() & 0o777);
                match step["mode"].as_str() {
                    Some(wanted) if wanted != format!("{mode:o}") => {
                        differ(&path, format!("mode {wanted}"), format!("{mode:o}"))
                    }
                    _ => Ok(()),
                }
            }
            "compare" => compare(&self.ctx, step),
            other => Err(Mismatch(format!("unknown step {other:?}"))),
        }
    }

    /// Checks the response to a request in the background, or that the request is still waiting.
    fn join(&mut self, step: &Value) -> CheckResult {
        let name = text(step, "as");
        let Some(request) = self.requests.get(name) else {
            return Err(Mismatch(format!("no request was started as {name:?}")));
        };
        let limit = seconds(step, "timeout", 5.0);
        let stays_open = step["hold"] == true;
        if step["pending"] == true {
            let progress = request.wait(limit, |_| false);
            if progress.has_ended || (request.is_stream() && !progress.lines().is_empty()) {
                let (response, error) = (progress.response.as_ref().map(summary), &progress.error);
                return Err(Mismatch(format!(
                    "{name} should still be waiting, but it received {response:?} {error:?}"
                )));
            }
            drop(progress);
            if !stays_open {
                request.close();
            }
            return Ok(());
        }
        if !request.is_stream() {
            let progress = request.wait(limit, |_| false);
            if let Some(error) = &progress.error {
                return Err(Mismatch(format!("{name} failed: {error}")));
            }
            let response = progress.response.clone().filter(|_| progress.has_ended);
            drop(progress);
            let Some(response) = response else {
                return Err(Mismatch(format!("{name} ({}) did not end within {limit:?}", request.path)));
            };
            return check_response(&mut self.ctx, step, &response);
        }
        let expect = &step["expect"];
        let expected_events = expect["events"].as_array().map_or(0, Vec::len);
        let count = expected_events.max(step["events"].as_u64().unwrap_or(1) as usize);
        drop(request.wait(limit, |progress| progress.lines().len() >= count));
        thread::sleep(EXTRA_EVENT_TIME);
        let progress = request.wait(Duration::ZERO, |_| true);
        let (response, lines) = (progress.response.clone(), progress.lines());
        drop(progress);
        if !stays_open {
            request.close();
        }
        let Some(response) = response else {
            return Err(Mismatch(format!("{name} received no headers within {limit:?}")));
        };
        if expect.get("status").is_some_and(|status| *status != json!(response.status)) {
            return differ("status", expect["status"].to_string(), response.status.to_string());
        }
        check_headers(&self.ctx, expect, &response)?;
        let events = lines.iter().map(|line| serde_json::from_str(line).unwrap_or_else(|_| json!(line))).collect();
        check(&self.ctx, expect.get("events").unwrap_or(&json!([])), &Value::Array(events), "events")
    }

    /// Sends a request many times on one connection.
    fn repeat(&mut self, step: &Value) -> CheckResult {
        let limit = Duration::from_secs_f64(REQUEST_TIMEOUT);
        let host_port = self.ctx.target.host_port.clone();
        let mut client = connect(&host_port, limit).map_err(request_failed)?;
        let send = |ctx: &Context, client: &mut Client| {
            let request = request(ctx, &step["step"]);
            let response = match request.send_on(client) {
                // The server may have received the request, so it isn't sent again.
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => Err(e),
                // The server may close a connection that is kept open.
                Err(_) => {
                    *client = connect(&host_port, limit).map_err(request_failed)?;
                    request.send_on(client)
                }
                result => result,
            };
            let response = response.map_err(request_failed)?;
            let is_expected =
                step["status"].as_array().is_none_or(|statuses| statuses.contains(&json!(response.status)));
            if is_expected { Ok(()) } else { differ("status", step["status"].to_string(), summary(&response)) }
        };
        let result = (0..step["times"].as_u64().unwrap_or(0)).try_for_each(|round| {
            self.ctx.round = Some(round as usize);
            send(&self.ctx, &mut client).map_err(|Mismatch(why)| Mismatch(format!("round {round}: {why}")))
        });
        self.ctx.round = None;
        result
    }

    /// Sends a request many times at once. `{N}` numbers the requests.
    fn parallel(&self, step: &Value) -> CheckResult {
        let responses = in_parallel(&self.ctx, step, |ctx| send(ctx, step))?;
        let expect = &step["expect"];
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        responses.iter().for_each(|response| *counts.entry(response.status.to_string()).or_default() += 1);
        if let Some(wanted) = expect.get("statuses") {
            check(&self.ctx, wanted, &json!(counts), "responses by status")?;
        }
        let events: Vec<Value> = responses.iter().filter_map(|r| serde_json::from_slice(&r.body).ok()).collect();
        let nodes: Vec<&Value> = events.iter().filter_map(|e| e.get("node")).collect();
        if let Some(wanted) = expect.get("keys") {
            let keys: Vec<&Value> = nodes.iter().map(|n| &n["key"]).collect();
            check(&self.ctx, &json!({"$set": wanted}), &json!(keys), "keys")?;
        }
        if let Some(wanted) = expect["indexes"].as_array() {
            let mut found: Vec<i64> = nodes.iter().filter_map(|n| n["modifiedIndex"].as_i64()).collect();
            found.sort_unstable();
            let wanted: Vec<Value> = wanted.iter().map(|i| json!({"$idx": i})).collect();
            check(&self.ctx, &json!(wanted), &json!(found), "modifiedIndex of the responses")?;
        }
        if expect["key_is_index"] == true {
            for node in nodes {
                let wanted = format!("{:020}", node["createdIndex"].as_u64().unwrap_or(0));
                let last = node["key"].as_str().and_then(|k| k.rsplit('/').next()).unwrap_or("");
                if last != wanted {
                    return differ("node.key", wanted, last);
                }
            }
        }
        Ok(())
    }

    fn arguments(&self, step: &Value) -> Vec<String> {
        let argv: Vec<String> =
            step["argv"].as_array().into_iter().flatten().filter_map(|a| a.as_str().map(str::to_owned)).collect();
        ctl::arguments(&self.ctx, &argv, step["raw"] == true || step.get("tool").is_some())
    }

    fn command(&self, step: &Value) -> Result<CtlProcess, Mismatch> {
        let env: Vec<(String, String)> =
            members(&step["env"]).map(|(k, v)| (k.clone(), v.as_str().unwrap_or("").to_owned())).collect();
        // Background commands of the v3 API expect a terminal, whose input doesn't end.
        let stays_open = self.ctx.api == "3" && text(step, "do") == "ctl_start";
        let stdin = self.ctx.expand(text(step, "stdin"));
        let program = ctl::program(&self.ctx, text(step, "tool"));
        CtlProcess::start(&self.ctx, program, &self.arguments(step), &env, (&stdin, stays_open))
    }

    fn join_command(&mut self, step: &Value) -> CheckResult {
        let name = text(step, "as");
        let Some(mut command) = self.commands.remove(name) else {
            return Err(Mismatch(format!("no command was started as {name:?}")));
        };
        if step.get("interrupt_after").is_some() {
            command.run_for(seconds(step, "interrupt_after", 0.0), step["must_run"] == true)?;
            command.interrupt();
        }
        if step["close_stdin"] == true {
            command.close_input();
        }
        let output = command.finish(seconds(step, "timeout", 8.0))?;
        self.check_output(step, &output)
    }

    fn check_output(&mut self, step: &Value, output: &CtlOutput) -> CheckResult {
        save(&mut self.ctx, step, &output.stdout)?;
        let expect = &step["expect"];
        let check_all = || {
            if let Some(code) = expect.get("code") {
                check(&self.ctx, code, &json!(output.code), "exit code")?;
            }
            if let Some(wanted) = expect.get("stdout") {
                check(&self.ctx, wanted, &json!(output.stdout), "stdout")?;
            }
            if let Some(wanted) = expect.get("stdout_json") {
                match serde_json::from_str(&output.stdout) {
                    Ok(found) => check(&self.ctx, wanted, &found, "stdout")?,
                    Err(_) => differ("stdout", format!("JSON {wanted}"), &output.stdout)?,
                }
            }
            // The client library of etcdctl also writes log lines.
            let is_log = |line: &str| self.ctx.api == "3" && line.starts_with("{\"level\":\"");
            let stderr: String = output.stderr.split_inclusive('\n').filter(|line| !is_log(line)).collect();
            expect.get("stderr").map_or(Ok(()), |wanted| check(&self.ctx, wanted, &json!(stderr), "stderr"))
        };
        check_all().map_err(|Mismatch(why)| {
            let CtlOutput { code, stdout, stderr } = output;
            let (stdout, stderr) = (short(&format!("{stdout:?}")), short(&format!("{stderr:?}")));
            Mismatch(format!("{why}\n      (exit {code}, stdout {stdout}, stderr {stderr})"))
        })
    }

    fn describe(&self, step: &Value) -> String {
        let kind = step["do"].as_str().unwrap_or("http");
        match kind {
            "ctl" | "ctl_start" => format!("{kind}: {}", self.arguments(step).join(" ")),
            "http" | "start" | "parallel" => {
                let body = ["form", "json", "body"].iter().find_map(|m| step.get(m));
                let body = body.map_or_else(String::new, |b| short(&self.ctx.expand_value(b).to_string()));
                let method = step["method"].as_str().unwrap_or("GET");
                format!("{kind}: {method} {} {body}", self.ctx.expand(text(step, "path")))
            }
            "repeat" => format!("repeat {} times: {}", step["times"], self.describe(&step["step"])),
            _ => {
                let shown = members(step).filter(|(k, _)| *k != "expect");
                shown.map(|(k, v)| format!("{k} {v}")).collect::<Vec<_>>().join(", ")
            }
        }
    }
}

/// Checks that two saved values are equal, or that they differ, as the step expects.
pub fn compare(ctx: &Context, step: &Value) -> CheckResult {
    let value = |at: usize| ctx.vars.get(step["vars"][at].as_str().unwrap_or(""));
    match (value(0), value(1)) {
        (Some(one), Some(other)) if (one == other) == (step["equal"] == true) => Ok(()),
        found => differ("values", format!("equal: {}", step["equal"]), format!("{found:?}")),
    }
}

fn request_failed(error: std::io::Error) -> Mismatch {
    Mismatch(format!("the request failed: {error}"))
}

fn summary(response: &HttpResponse) -> String {
    format!("status {}, body {}", response.status, short(&readable(&response.body)))
}

/// Makes the same call many times at once. The number of each call is its `{N}`.
pub fn in_parallel<T: Send>(
    ctx: &Context,
    step: &Value,
    call: impl Fn(&Context) -> Result<T, Mismatch> + Sync,
) -> Result<Vec<T>, Mismatch> {
    let call = &call;
    thread::scope(|scope| {
        let start = |round| {
            let ctx = Context { round: Some(round as usize), ..ctx.clone() };
            scope.spawn(move || call(&ctx))
        };
        let calls: Vec<_> = (0..step["times"].as_u64().unwrap_or(0)).map(start).collect();
        calls.into_iter().map(|call| call.join().expect("the call does not panic")).collect()
    })
}

/// Compares a response with what its step expects, and stores the values that the step saves.
pub fn check_response(ctx: &mut Context, step: &Value, response: &HttpResponse) -> CheckResult {
    let expect = &step["expect"];
    let status = json!(response.status);
    let is_expected = match &expect["status"] {
        Value::Array(statuses) => statuses.contains(&status),
        expected => expected.is_null() || *expected == status,
    };
    if !is_expected {
        return differ("status", expect["status"].to_string(), summary(response));
    }
    let body = readable(&response.body);
    save(ctx, step, &body)?;
    check_headers(ctx, expect, response)?;
    if let Some(wanted) = expect.get("json") {
        let Ok(found) = serde_json::from_slice(&response.body) else {
            return differ("body", format!("JSON {}", ctx.expand_value(wanted)), body);
        };
        check(ctx, wanted, &found, "body")?;
    }
    expect.get("text").map_or(Ok(()), |wanted| check(ctx, wanted, &Value::String(body), "body text"))
}

fn check_headers(ctx: &Context, expect: &Value, response: &HttpResponse) -> CheckResult {
    members(&expect["headers"]).try_for_each(|(name, wanted)| {
        let place = format!("header {name}");
        match (wanted, response.header(name)) {
            (Value::Null, None) => Ok(()),
            (Value::Null, Some(found)) => differ(&place, "(absent)", found),
            (_, None) => differ(&place, ctx.expand_value(wanted).to_string(), "(absent)"),
            (_, Some(found)) => check(ctx, wanted, &json!(found), &place),
        }
    })
}

/// Stores the values that a step saves. Each is given by a path in the JSON response, or by `re:` and a regular expression with
/// one group.
pub fn save(ctx: &mut Context, step: &Value, response: &str) -> CheckResult {
    let missing = |path: &str| Mismatch(format!("cannot find {path} in {}", short(response)));
    for (name, path) in members(&step["save"]) {
        let path = path.as_str().unwrap_or("");
        let found = if let Some(pattern) = path.strip_prefix("re:") {
            let pattern = regex::Regex::new(pattern).map_err(|e| Mismatch(e.to_string()))?;
            pattern.captures(response).map(|c| c[1].to_owned())
        } else {
            let parsed: Value = serde_json::from_str(response).map_err(|_| missing(path))?;
            match parsed.pointer(&format!("/{}", path.replace('.', "/"))) {
                Some(Value::String(s)) => Some(s.clone()),
                other => other.map(Value::to_string),
            }
        };
        ctx.vars.insert(name.clone(), found.ok_or_else(|| missing(path))?);
    }
    Ok(())
}

/// Sends the request that a step describes.
pub fn send(ctx: &Context, step: &Value) -> Result<HttpResponse, Mismatch> {
    let limit = seconds(step, "timeout", REQUEST_TIMEOUT);
    request(ctx, step).send_to(&ctx.target.host_port, limit).map_err(request_failed)
}

/// The request that a step describes.
pub fn request(ctx: &Context, step: &Value) -> Request {
    const FORM: &str = "application/x-www-form-urlencoded";
    let mut headers: Vec<(String, String)> =
        members(&step["headers"]).map(|(k, v)| (k.clone(), ctx.expand(v.as_str().unwrap_or("")))).collect();
    let has_type = headers.iter().any(|(k, _)| k.eq_ignore_ascii_case("content-type"));
    let mut content_type = None;
    let body = if let Some(form) = step.get("form") {
        content_type = Some(FORM);
        Some(encode_form(ctx, form).into_bytes())
    } else if let Some(value) = step.get("json") {
        content_type = Some("application/json");
        Some(ctx.expand_value(value).to_string().into_bytes())
    } else if step.get("body").is_some() {
        Some(ctx.expand(text(step, "body")).into_bytes())
    } else if let Some(repeated) = step.get("body_repeat") {
        content_type = Some(FORM);
        let times = repeated["times"].as_u64().unwrap_or(0) as usize;
        Some((ctx.expand(text(repeated, "prefix")) + &text(repeated, "text").repeat(times)).into_bytes())
    } else {
        None
    };
    if let Some(kind) = content_type.filter(|_| !has_type) {
        headers.push(("Content-Type".into(), kind.into()));
    }
    if let Some(credentials) = step["auth"].as_str() {
        headers.push(("Authorization".into(), format!("Basic {}", STANDARD.encode(ctx.expand(credentials)))));
    }
    let method = step["method"].as_str().unwrap_or("GET").to_owned();
    Request { method, path: ctx.expand(text(step, "path")), headers, body }
}

fn encode_form(ctx: &Context, form: &Value) -> String {
    let pair = |key: &str, value: &Value| {
        format!("{}={}", percent_encoded(&ctx.expand(key)), percent_encoded(&ctx.expand(value.as_str().unwrap_or(""))))
    };
    let pairs: Vec<String> = match form {
        Value::Array(list) => list.iter().map(|p| pair(p[0].as_str().unwrap_or(""), &p[1])).collect(),
        object => members(object).map(|(k, v)| pair(k, v)).collect(),
    };
    pairs.join("&")
}

fn percent_encoded(text: &str) -> String {
    let mut out = String::new();
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'_' | b'.' | b'-' | b'~' => out.push(char::from(byte)),
            b' ' => out.push('+'),
            other => out.push_str(&format!("%{other:02X}")),
        }
    }
    out
}
