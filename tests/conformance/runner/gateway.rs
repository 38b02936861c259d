//! The steps that use the JSON gateway of the v3 API.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::context::Context;
use super::http::BackgroundRequest;
use super::matching::{CheckResult, Mismatch, check, differ};
use super::steps::{check_response, request, seconds, send, text};

/// The time limit for the headers of a stream.
const STREAM_START: Duration = Duration::from_secs(5);

/// Replaces `{"$b64": TEXT}` and `{"$b64repeat": [TEXT, TIMES]}` in the step's JSON by the text in base64, and sets the default
/// method.
fn prepared(ctx: &Context, step: &Value) -> Value {
    fn encoded(ctx: &Context, value: &Value) -> Value {
        if let Some(text) = value["$b64"].as_str() {
            return STANDARD.encode(ctx.expand(text)).into();
        }
        if let [text, times] = value["$b64repeat"].as_array().map_or(&[] as &[Value], Vec::as_slice) {
            let times = times.as_u64().unwrap_or(0) as usize;
            return STANDARD.encode(text.as_str().unwrap_or("").repeat(times)).into();
        }
        match value {
            Value::Array(items) => items.iter().map(|item| encoded(ctx, item)).collect(),
            Value::Object(members) => members.iter().map(|(name, value)| (name.clone(), encoded(ctx, value))).collect(),
            other => other.clone(),
        }
    }
    let mut prepared = step.clone();
    if let Some(json) = step.get("json") {
        prepared["json"] = encoded(ctx, json);
    }
    prepared["method"] = step.get("method").cloned().unwrap_or_else(|| "POST".into());
    prepared
}

/// Sends a request and checks the response.
pub fn call(ctx: &mut Context, step: &Value) -> CheckResult {
    let response = send(ctx, &prepared(ctx, step))?;
    if let Some(wanted) = step["expect"].get("content_type") {
        check(ctx, wanted, &json!(response.header("Content-Type")), "content type")?;
    }
    check_response(ctx, step, &response)
}

/// A response with one message in each line.
pub struct GatewayStream {
    request: BackgroundRequest,
    /// The number of lines that steps have received.
    received: usize,
}

impl GatewayStream {
    pub fn open(ctx: &Context, step: &Value) -> Result<Self, Mismatch> {
        let request = BackgroundRequest::start(&ctx.target.host_port, request(ctx, &prepared(ctx, step)), STREAM_START);
        Ok(Self { request: request.map_err(|error| Mismatch(format!("the request failed: {error}")))?, received: 0 })
    }

    /// Runs a `recv` or `quiet` step.
    pub fn check(&mut self, ctx: &Context, step: &Value) -> CheckResult {
        let is_quiet = text(step, "do") == "quiet";
        let count = if is_quiet { 1 } else { step["count"].as_u64().unwrap_or(1) as usize };
        let limit = seconds(step, if is_quiet { "seconds" } else { "timeout" }, 6.0);
        let wanted = self.received + count;
        let lines = self.request.wait(limit, |progress| progress.lines().len() >= wanted).lines();
        let new = &lines[self.received..];
        if is_quiet {
            return if new.is_empty() { Ok(()) } else { differ("stream", "nothing more", new.join("\n")) };
        }
        if new.len() < count {
            return Err(Mismatch(format!("expected {count} lines, got {new:?}")));
        }
        self.received = wanted;
        let messages: Result<Value, _> = new[..count].iter().map(|line| serde_json::from_str::<Value>(line)).collect();
        let messages = messages.map_err(|error| Mismatch(format!("a line isn't JSON: {error}: {new:?}")))?;
        check(ctx, &step["expect"]["messages"], &messages, "messages")
    }
}
