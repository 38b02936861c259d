//! The commands that use ringd's own HTTP routes, with the login of the v3 API.

use ringd_client::{Client, Options};
use ringd_messages::v3::{
    CompareResult, Method, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, RequestOpKind,
    ResponseOpKind, TxnRequest, TxnResponse, schema,
};

use super::cluster::with_cluster;
use super::error::{V3Error, V3Exit, V3Result};
use super::keys::{put_fields, put_simple};
use super::revisions::compare_revision;
use super::rpc::{RpcClient, RpcError};
use crate::command::AsyncInvocation;
use crate::flags::Arg;
use crate::key_history::{self, HistoryFailure, HistoryKey};
use crate::output::lines_of;
use crate::undo::{self, Plan, Source, Step};
use crate::v2::connect::keep_alive;
use crate::{erase_history, takeover};

impl From<HistoryFailure> for V3Error {
    fn from(failure: HistoryFailure) -> Self {
        match failure {
            HistoryFailure::Call(error) => {
                // The failures of several endpoints have a line each.
                let text = error.to_string();
                let mut lines = lines_of(&text, &error).into_iter();
                let mut failed = V3Error::general(lines.next().unwrap_or_default());
                failed.details.extend(lines.map(str::to_owned));
                failed.details.extend(error.said().into_iter().map(ToString::to_string));
                failed
            }
            HistoryFailure::Plain(text) => V3Error::arguments(text),
        }
    }
}

/// A client for HTTP requests with the same login. These requests block the runtime, which has nothing else to do.
pub(super) fn http_client(client: &RpcClient) -> Client {
    let settings = client.settings();
    let endpoints = settings.endpoints.iter().map(|endpoint| endpoint.url.clone()).collect();
    let options =
        Options { request_timeout: settings.dial_timeout, tls: settings.certificates.clone(), ..Options::default() };
    let mut http = Client::new(endpoints, options);
    http.set_token(client.token());
    http.prepare_sockets(keep_alive);
    http
}

fn key_of(call: &AsyncInvocation) -> Result<&Arg, V3Error> {
    call.only_argument("this command needs one argument as key")
}

/// Whether the output is JSON.
fn is_json(call: &AsyncInvocation) -> Result<bool, V3Error> {
    match call.flags.given("write-out") {
        Some("json") => Ok(true),
        None | Some("simple") => Ok(false),
        Some(other) => Err(V3Error::new(V3Exit::BadFeature, format!("{other} not supported as output format"))),
    }
}

pub async fn log(call: &AsyncInvocation) -> V3Result {
    let key: &[u8] = match call.args.is_empty() {
        true if call.flags.has("namespace") => b"/registry/",
        true if call.flags.is_set("feed") => b"",
        _ => key_of(call)?.as_ref(),
    };
    let is_json = is_json(call)?;

    let mut http = http_client(&call.client().await?);
    let key = HistoryKey { api: "3", key };
    if call.flags.is_set("follow") {
        call.exit_on_interrupt()?;
    }
    Ok(key_history::log(&mut http, &key, &call.flags, is_json)?)
}

pub async fn show(call: &AsyncInvocation) -> V3Result {
    let (key, is_json) = (key_of(call)?, is_json(call)?);
    let mut http = http_client(&call.client().await?);
    let key = HistoryKey { api: "3", key: key.as_ref() };
    Ok(key_history::show(&mut http, &key, &call.flags, is_json)?)
}

pub async fn restore(call: &AsyncInvocation) -> V3Result {
    let is_whole_namespace = call.flags.has("namespace") && call.args.is_empty();
    let key: &[u8] = if is_whole_namespace { b"/registry/" } else { key_of(call)?.as_ref() };
    let (key, flags) = (HistoryKey { api: "3", key }, &call.flags);
    if !undo::has_preview(flags) {
        return restore_at_once(call, &key).await;
    }

    let (is_json, client) = (is_json(call)?, call.client().await?);
    let plan = match flags.given("data-dir") {
        Some(archive) => with_cluster(&client, |cluster| Plan::read(Source::archive(archive, cluster)?, &key, flags))?,
        None => Plan::read(Source::Member(&mut http_client(&client)), &key, flags),
    }?;

    // Kubernetes expects a revision for each object, so each key has its own transaction.
    let Some((steps, mut report)) = undo::prepare(plan, flags, is_json)? else { return Ok(()) };
    for step in &steps {
        report.record(step, write_step(&client, step).await)?;
    }
    report.finish().map_err(V3Error::general)
}

async fn restore_at_once(call: &AsyncInvocation, key: &HistoryKey<'_>) -> V3Result {
    let client = call.client().await?;
    let request = RangeRequest { key: key.key.to_vec(), ..RangeRequest::default() };
    let kv = client.call::<RangeResponse>(Method::Range, &request).await?.kvs.pop().unwrap_or_default();
    let seen = Step::unchanged(key.key, kv.value, kv.mod_revision.cast_unsigned(), kv.lease);

    let plan = Plan::read(Source::Member(&mut http_client(&client)), key, &call.flags)?;
    let step = undo::single_step(plan, key, seen).map_err(V3Error::general)?;
    let response = put_if_unchanged(&client, &step).await?;
    if !response.succeeded {
        return Err(V3Error::general(key_history::conflict(key)));
    }
    undo::print_notes(&step, key.api);

    let put = response.responses.into_iter().find_map(|op| match op.response {
        Some(ResponseOpKind::ResponsePut(put)) => Some(put),
        _ => None,
    });
    let response = PutResponse { header: response.header, ..put.unwrap_or_default() };
    call.printer.print(
        &response,
        &schema::PutResponse,
        |out| put_simple(out, call.printer, &response),
        |out| put_fields(out, &response),
    )
}

/// Returns false if the key has changed since the preview, or its lease has ended.
async fn write_step(client: &RpcClient, step: &Step) -> Result<bool, RpcError> {
    match put_if_unchanged(client, step).await {
        Err(error) if error.has_message("lease not found") => Ok(false),
        response => Ok(response?.succeeded),
    }
}

/// Writes a key if it is still as the plan has seen it.
async fn put_if_unchanged(client: &RpcClient, step: &Step) -> Result<TxnResponse, RpcError> {
    let (key, value) = (step.key.clone(), step.value.clone().unwrap_or_default());
    let put = PutRequest { key, value, lease: step.lease, ..PutRequest::default() };
    let txn = TxnRequest {
        compare: vec![compare_revision(&put.key, CompareResult::Equal, step.current.cast_signed())],
        success: vec![RequestOp { request: Some(RequestOpKind::RequestPut(put)) }],
        failure: Vec::new(),
    };
    client.call(Method::Txn, &txn).await
}

pub async fn take_over(call: &AsyncInvocation) -> V3Result {
    let is_json = is_json(call)?;
    let failure = takeover::run(&mut http_client(&call.client().await?), &call.flags, &call.args, is_json)?;
    failure.map_or(Ok(()), |why| Err(V3Error::general(why)))
}

pub async fn erase(call: &AsyncInvocation) -> V3Result {
    let (before, is_json) = (erase_history::moment(&call.flags, !call.args.is_empty())?, is_json(call)?);
    let unfinished = erase_history::run(&mut http_client(&call.client().await?), before, &call.flags, is_json)?;
    unfinished.map_or(Ok(()), |why| Err(V3Error::general(why)))
}
