//! Runs the steps of cases that use gRPC or the JSON gateway.

use std::collections::{BTreeMap, HashMap};
use std::io::Write as _;
use std::path::Path;
use std::thread;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use ringd_messages::v3::Method;
use ringd_testkit::grpc::{CallProgress, GrpcCall, GrpcClient, GrpcStatus};
use ringd_testkit::scratch;
use serde_json::{Value, json};

use super::context::{Context, Target};
use super::gateway::{self, GatewayStream};
use super::matching::{CheckResult, Mismatch, check, check_header, differ, short};
use super::proto::{self, decode_response, encode_request};
use super::steps::{compare, in_parallel, members, run_steps, run_v3_commands, save, seconds, text};

const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The default time limit for messages of a stream, in seconds.
const STREAM_TIMEOUT: f64 = 6.0;
/// How long a stream or call that must not receive anything is observed by default, in seconds.
const QUIET: f64 = 0.4;
/// The header that names the compression of requests.
const ENCODING: &str = "grpc-encoding";
/// The password of the user root in the cases.
const ROOT_PASSWORD: &str = "rootpw";

/// A call or stream in the background.
struct OpenCall {
    call: GrpcCall,
    method: Method,
    /// The number of messages that steps have received.
    received: usize,
}

struct GrpcCaseRun {
    ctx: Context,
    client: GrpcClient,
    /// By the names that the steps give them.
    calls: HashMap<String, OpenCall>,
    gateway_streams: HashMap<String, GatewayStream>,
}

/// The status of a call, and its response if it succeeded.
type CallResult = (GrpcStatus, Option<Value>);

fn call_failed(error: std::io::Error) -> Mismatch {
    Mismatch(format!("the call failed: {error}"))
}

fn metadata(ctx: &Context, step: &Value) -> Vec<(String, String)> {
    let given =
        members(&step["metadata"]).map(|(name, value)| (name.clone(), ctx.expand(value.as_str().unwrap_or(""))));
    let encoding = step["compression"].as_str().map(|name| (ENCODING.to_owned(), name.to_lowercase()));
    given.chain(encoding).collect()
}

/// Sends the only message of a call, compressed if the metadata says so.
fn send_only_message(call: &GrpcCall, message: &[u8], metadata: &[(String, String)]) -> std::io::Result<()> {
    if !metadata.iter().any(|(name, value)| (name.as_str(), value.as_str()) == (ENCODING, "gzip")) {
        return call.send(message, true);
    }
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(message)?;
    let packed = encoder.finish()?;
    call.send_part(&[&[1][..], &(packed.len() as u32).to_be_bytes(), &packed].concat())?;
    call.finish()
}

fn call(
    client: &GrpcClient,
    ctx: &Context,
    (service, name): (&str, &str),
    request: &Value,
    metadata: &[(String, String)],
) -> Result<CallResult, Mismatch> {
    if service.contains('.') {
        // Cases name the package only if the service or the method doesn't exist.
        let call = client.begin(&format!("/{service}/{name}"), metadata).map_err(call_failed)?;
        call.send(&[], true).map_err(call_failed)?;
        let status = call.wait(CALL_TIMEOUT, |_| false, |progress| progress.ended.clone());
        return status.map(|status| (status, None)).ok_or_else(|| Mismatch("no response".to_owned()));
    }
    let method = proto::method(service, name)?;
    let call = client.begin(method.path(), metadata).map_err(call_failed)?;
    send_only_message(&call, &encode_request(method, ctx, request)?, metadata).map_err(call_failed)?;
    result_of(&call, method)
}

/// Waits until a call with at most one response ends.
fn result_of(call: &GrpcCall, method: Method) -> Result<CallResult, Mismatch> {
    let ended = |progress: &CallProgress| (progress.ended.clone(), progress.responses.first().cloned());
    let (status, response) = call.wait(CALL_TIMEOUT, |_| false, ended);
    let status = status.ok_or_else(|| Mismatch(format!("no response within {CALL_TIMEOUT:?}")))?;
    let response = response.filter(|_| status.code == "OK").map(|bytes| decode_response(method, &bytes)).transpose()?;
    Ok((status, response))
}

/// Runs a case of `v3_grpc` or `v3_gateway`. The error describes the failure.
pub fn run_case(target: &Target, case: &Value) -> Result<(), String> {
    let mut run = GrpcCaseRun::begin(target, &std::env::temp_dir())?;
    let leases = run.leases();
    let result = run_steps(&mut run, case, GrpcCaseRun::step, GrpcCaseRun::describe);
    run.clean_up(case, &leases);
    result
}

/// Runs a case of `v3_ctl`. The error describes the failure.
pub fn run_ctl_case(target: &Target, case: &Value) -> Result<(), String> {
    let tmp = scratch();
    let mut run = GrpcCaseRun::begin(target, tmp.path())?;
    let leases = run.leases();
    let result = run_v3_commands(run.ctx.clone(), case);
    run.clean_up(case, &leases);
    result
}

impl GrpcCaseRun {
    /// Reads the server's ids and revision.
    fn begin(target: &Target, tmp: &Path) -> Result<Self, String> {
        let client = GrpcClient::open(&target.host_port).map_err(|e| format!("  cannot reach the server: {e}"))?;
        let mut ctx = Context::new(target, tmp, "3");
        let header = match call(&client, &ctx, ("KV", "Range"), &json!({"key": "{P}", "count_only": true}), &[]) {
            Ok((_, Some(response))) => response["header"].clone(),
            failure => return Err(format!("  cannot read the revision: {failure:?}")),
        };
        ctx.base = header["revision"].as_i64().unwrap_or(0);
        ctx.server = (header["cluster_id"].as_u64().unwrap_or(0), header["member_id"].as_u64().unwrap_or(0));
        Ok(Self { ctx, client, calls: HashMap::new(), gateway_streams: HashMap::new() })
    }

    fn call(&self, service: &str, method: &str, request: &Value) -> Result<CallResult, Mismatch> {
        call(&self.client, &self.ctx, (service, method), request, &[])
    }

    fn list(&self, service: &str, method: &str, member: &str) -> Vec<Value> {
        let response = self.call(service, method, &json!({})).ok().and_then(|(_, response)| response);
        response.and_then(|response| response[member].as_array().cloned()).unwrap_or_default()
    }

    fn leases(&self) -> Vec<Value> {
        self.list("Lease", "LeaseLeases", "leases")
    }

    /// Removes what the case has created. Calls may fail, because a failed case may not have created everything.
    fn clean_up(&mut self, case: &Value, leases_before: &[Value]) {
        self.calls.clear();
        self.gateway_streams.clear();
        for step in case["finally"].as_array().into_iter().flatten() {
            self.step(step).ok();
        }
        if case["auth"] == true {
            let login = self.call("Auth", "Authenticate", &json!({"name": "root", "password": ROOT_PASSWORD}));
            if let Ok((_, Some(response))) = login {
                let token = [("token".to_owned(), response["token"].as_str().unwrap_or("").to_owned())];
                call(&self.client, &self.ctx, ("Auth", "AuthDisable"), &json!({}), &token).ok();
            }
        }
        for user in self.list("Auth", "UserList", "users") {
            self.call("Auth", "UserDelete", &json!({ "name": user })).ok();
        }
        for role in self.list("Auth", "RoleList", "roles") {
            self.call("Auth", "RoleDelete", &json!({ "role": role })).ok();
        }
        for lease in self.leases().iter().filter(|lease| !leases_before.contains(lease)) {
            self.call("Lease", "LeaseRevoke", lease).ok();
        }
        self.call("KV", "DeleteRange", &json!({"key": "{P}", "range_end": "{P}\u{7f}"})).ok();
    }

    fn step(&mut self, step: &Value) -> CheckResult {
        let method = || (text(step, "service"), text(step, "method"));
        match text(step, "do") {
            "http" => gateway::call(&mut self.ctx, step),
            "http_open" => {
                let stream = GatewayStream::open(&self.ctx, step)?;
                self.gateway_streams.insert(text(step, "as").to_owned(), stream);
                Ok(())
            }
            "recv" | "quiet" if let Some(stream) = self.gateway_streams.get_mut(text(step, "as")) => {
                stream.check(&self.ctx, step)
            }
            "grpc" if step.get("timeout").is_some() => self.call_with_deadline(step),
            "grpc" => {
                let send = || call(&self.client, &self.ctx, method(), &step["request"], &metadata(&self.ctx, step));
                for _ in 1..step["times"].as_u64().unwrap_or(1) {
                    send()?;
                }
                let result = send()?;
                self.check_result(step, result)
            }
            "range_stream" => self.range_stream(step),
            "parallel" => self.parallel(step),
            "open" | "start" => {
                let (service, method) = method();
                let method = proto::method(service, method)?;
                let call = self.client.begin(method.path(), &metadata(&self.ctx, step)).map_err(call_failed)?;
                // An `open` step without `server_only` leaves the requests to later `send` steps.
                if text(step, "do") == "start" || step["server_only"] == true {
                    call.send(&encode_request(method, &self.ctx, &step["request"])?, true).map_err(call_failed)?;
                }
                self.calls.insert(text(step, "as").to_owned(), OpenCall { call, method, received: 0 });
                Ok(())
            }
            "join" if step["pending"] == true => {
                let limit = seconds(step, "seconds", QUIET);
                let ended = self.open_call(step)?.call.wait(limit, |_| false, |progress| progress.ended.clone());
                ended.map_or(Ok(()), |ended| differ("call", "still waiting", format!("{ended:?}")))
            }
            "join" => {
                let open = self.open_call(step)?;
                let result = result_of(&open.call, open.method)?;
                self.calls.remove(text(step, "as"));
                self.check_result(step, result)
            }
            "compare" => compare(&self.ctx, step),
            "sleep" => {
                thread::sleep(seconds(step, "seconds", 0.0));
                Ok(())
            }
            "send" => {
                let open = self.open_call(step)?;
                open.call.send(&encode_request(open.method, &self.ctx, &step["request"])?, false).map_err(call_failed)
            }
            "half_close" => self.open_call(step)?.call.finish().map_err(call_failed),
            "close" => {
                self.calls.remove(text(step, "as"));
                Ok(())
            }
            "recv" if step.get("events").is_some() => self.receive_events(step),
            "recv" => {
                let count = step["count"].as_u64().unwrap_or(1) as usize;
                let (messages, ended) = self.receive(step, |messages| messages.len() >= count, count)?;
                if messages.len() < count {
                    return Err(Mismatch(format!("expected {count} messages, got {messages:?}; ended: {ended:?}")));
                }
                self.save(step, &messages[0])?;
                check(&self.ctx, &step["expect"]["messages"], &json!(messages), "messages")
            }
            "quiet" => {
                let open = self.open_call(step)?;
                let next = |progress: &CallProgress| progress.responses.get(open.received).cloned();
                let state = |progress: &CallProgress| (next(progress), progress.ended.clone());
                match open.call.wait(seconds(step, "seconds", QUIET), |progress| next(progress).is_some(), state) {
                    (None, None) => Ok(()),
                    (Some(message), _) => {
                        differ("stream", "nothing more", decode_response(open.method, &message)?.to_string())
                    }
                    (None, ended) => differ("stream", "nothing more", format!("{ended:?}")),
                }
            }
            "end" => {
                let (messages, ended) = self.receive(step, |_| false, usize::MAX)?;
                let Some(status) = ended else {
                    return Err(Mismatch(format!("the stream did not end; got {messages:?}")));
                };
                self.check_result(step, (status, None))?;
                let wanted = step["expect"].get("messages");
                wanted.map_or(Ok(()), |wanted| check(&self.ctx, wanted, &json!(messages), "messages"))
            }
            other => Err(Mismatch(format!("unknown step {other:?}"))),
        }
    }

    /// Calls `RangeStream`, joins the parts, and compares the result like a response of `Range`.
    fn range_stream(&mut self, step: &Value) -> CheckResult {
        let (method, metadata) = (Method::RangeStream, metadata(&self.ctx, step));
        let stream = self.client.begin(method.path(), &metadata).map_err(call_failed)?;
        stream.send(&encode_request(method, &self.ctx, &step["request"])?, true).map_err(call_failed)?;
        let ended = |progress: &CallProgress| (progress.ended.clone(), progress.responses.clone());
        let (status, parts) = stream.wait(CALL_TIMEOUT, |_| false, ended);
        let status = status.ok_or_else(|| Mismatch("the stream did not end".to_owned()))?;
        let Some((last, others)) = parts.split_last().filter(|_| status.code == "OK") else {
            return self.check_result(step, (status, None));
        };
        let decode = |part: &Vec<u8>| decode_response(method, part).map(|mut part| part["range_response"].take());
        let mut kvs = Vec::new();
        for part in others {
            let part = decode(part)?;
            match part["kvs"].as_array() {
                Some(found) if members(&part).count() == 1 => kvs.extend_from_slice(found),
                _ => return differ("part", "only keys", short(&part.to_string())),
            }
        }
        let mut joined = decode(last)?;
        kvs.extend(joined["kvs"].as_array().into_iter().flatten().cloned());
        if !kvs.is_empty() {
            joined["kvs"] = json!(kvs);
        }
        if step["like_range"] == true {
            let (_, range) = call(&self.client, &self.ctx, ("KV", "Range"), &step["request"], &metadata)?;
            if range.as_ref() != Some(&joined) {
                return differ("joined parts", short(&format!("{range:?}")), short(&joined.to_string()));
            }
        }
        if let Some(wanted) = step.get("parts") {
            check(&self.ctx, wanted, &json!(parts.len()), "number of parts")?;
        }
        let largest = parts.iter().map(Vec::len).max().unwrap_or(0);
        if step["part_max"].as_u64().is_some_and(|most| largest as u64 > most) {
            return differ("largest part", step["part_max"].to_string(), largest.to_string());
        }
        self.check_result(step, (status, Some(joined)))
    }

    /// Makes a call that the client cancels at its deadline.
    fn call_with_deadline(&mut self, step: &Value) -> CheckResult {
        let method = proto::method(text(step, "service"), text(step, "method"))?;
        let limit = seconds(step, "timeout", 0.0);
        let deadline = ("grpc-timeout".to_owned(), format!("{}m", limit.as_millis()));
        let call = self.client.begin(method.path(), &[deadline]).map_err(call_failed)?;
        call.send(&encode_request(method, &self.ctx, &step["request"])?, true).map_err(call_failed)?;
        let exceeded = || GrpcStatus { code: "DEADLINE_EXCEEDED".to_owned(), message: String::new() };
        let status = call.wait(limit, |_| false, |progress| progress.ended.clone()).unwrap_or_else(exceeded);
        self.check_result(step, (status, None))
    }

    fn open_call(&self, step: &Value) -> Result<&OpenCall, Mismatch> {
        let name = text(step, "as");
        self.calls.get(name).ok_or_else(|| Mismatch(format!("nothing was started as {name:?}")))
    }

    /// Waits until `enough` accepts the new messages of a stream, and returns up to `count` of them. Also returns the status if
    /// the stream has ended.
    fn receive(
        &mut self,
        step: &Value,
        enough: impl Fn(&[Value]) -> bool,
        count: usize,
    ) -> Result<(Vec<Value>, Option<GrpcStatus>), Mismatch> {
        let open = self.open_call(step)?;
        let decoded = |progress: &CallProgress| -> Result<Vec<Value>, Mismatch> {
            progress.responses[open.received..].iter().map(|bytes| decode_response(open.method, bytes)).collect()
        };
        let is_enough = |progress: &CallProgress| decoded(progress).map_or(true, |messages| enough(&messages));
        let limit = seconds(step, "timeout", STREAM_TIMEOUT);
        let (messages, ended) =
            open.call.wait(limit, is_enough, |progress| (decoded(progress), progress.ended.clone()));
        let mut messages = messages?;
        messages.truncate(count);
        self.calls.get_mut(text(step, "as")).expect("the stream was found").received += messages.len();
        Ok((messages, ended))
    }

    /// Receives messages until they contain a number of events. The events of each watch are compared as one list, because the
    /// server may split them into messages in different ways.
    fn receive_events(&mut self, step: &Value) -> CheckResult {
        let wanted = step["events"].as_u64().unwrap_or(0) as usize;
        let (mut count, mut message_count) = (0, 0);
        let mut by_watch: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        while count < wanted {
            let (messages, ended) = self.receive(step, |messages| !messages.is_empty(), 1)?;
            let Some(message) = messages.into_iter().next() else {
                return Err(Mismatch(format!(
                    "expected {wanted} events, got {count}; ended: {ended:?}; {}",
                    json!(by_watch)
                )));
            };
            let is_unexpected = |name: &&String| !["header", "watch_id", "events", "fragment"].contains(&name.as_str());
            if let Some(name) = members(&message).map(|(name, _)| name).find(is_unexpected) {
                return Err(Mismatch(format!("unexpected {name} in {}", short(&message.to_string()))));
            }
            check_header(&self.ctx, &json!("any"), &message["header"], "header")?;
            let events = message["events"].as_array().map_or(&[][..], Vec::as_slice);
            if events.iter().any(|event| event["kv"]["mod_revision"].as_i64() > message["header"]["revision"].as_i64())
            {
                return Err(Mismatch(format!("an event is newer than its header: {}", short(&message.to_string()))));
            }
            count += events.len();
            message_count += 1;
            let watch = by_watch.entry(message["watch_id"].as_i64().unwrap_or(0).to_string()).or_default();
            watch.extend_from_slice(events);
        }
        check(&self.ctx, &step["expect"]["events"], &json!(by_watch), "events")?;
        let least = step["messages_at_least"].as_u64().unwrap_or(0);
        if message_count >= least {
            return Ok(());
        }
        differ("messages", format!("at least {least}"), message_count.to_string())
    }

    fn check_result(&mut self, step: &Value, (status, response): CallResult) -> CheckResult {
        let expect = &step["expect"];
        let is_expected = match &expect["code"] {
            Value::Null => status.code == "OK",
            Value::Array(codes) => codes.contains(&json!(status.code)),
            code => *code == status.code,
        };
        if !is_expected {
            return differ("status", format!("{} {}", expect["code"], expect["message"]), format!("{status:?}"));
        }
        if let Some(message) = expect.get("message") {
            check(&self.ctx, message, &json!(status.message), "status message")?;
        }
        let Some(response) = response else { return Ok(()) };
        self.save(step, &response)?;
        expect.get("response").map_or(Ok(()), |wanted| check(&self.ctx, wanted, &response, "response"))
    }

    fn save(&mut self, step: &Value, message: &Value) -> CheckResult {
        if step.get("save").is_none() {
            return Ok(()); // Large messages aren't converted to text.
        }
        save(&mut self.ctx, step, &message.to_string())
    }

    /// Makes a call many times at once. `{N}` numbers the calls.
    fn parallel(&self, step: &Value) -> CheckResult {
        let method = (text(step, "service"), text(step, "method"));
        let results = in_parallel(&self.ctx, step, |ctx| {
            call(&self.client, ctx, method, &step["request"], &metadata(ctx, step))
        })?;
        let expect = &step["expect"];
        let mut codes: BTreeMap<&str, u64> = BTreeMap::new();
        results.iter().for_each(|(status, _)| *codes.entry(&status.code).or_default() += 1);
        check(&self.ctx, &expect["codes"], &json!(codes), "responses by code")?;
        let responses = || results.iter().filter_map(|(_, response)| response.as_ref());
        if let Some(wanted) = expect.get("succeeded") {
            let succeeded = responses().filter(|response| response["succeeded"] == true).count();
            check(&self.ctx, wanted, &json!(succeeded), "transactions that succeeded")?;
        }
        if let Some(wanted) = expect["revisions"].as_array() {
            let mut found: Vec<i64> = responses().filter_map(|r| r["header"]["revision"].as_i64()).collect();
            found.sort_unstable();
            let wanted: Vec<Value> = wanted.iter().map(|difference| json!({"$rev": difference})).collect();
            check(&self.ctx, &json!(wanted), &json!(found), "revisions of the responses")?;
        }
        Ok(())
    }

    fn describe(&self, step: &Value) -> String {
        let shown = members(step).filter(|(name, _)| *name != "expect");
        let shown: Vec<String> =
            shown.map(|(name, value)| format!("{name} {}", self.ctx.expand_value(value))).collect();
        short(&shown.join(", "))
    }
}
