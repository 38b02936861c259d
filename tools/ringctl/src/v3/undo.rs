//! `restore` for the v3 API.

mod objects;

use ringd_messages::v3::{
    CompareResult, Method, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, RequestOpKind,
    ResponseOpKind, TxnRequest, TxnResponse, schema,
};

use super::cluster::with_cluster;
use super::error::{V3Error, V3Result};
use super::history::{http_client, is_json, key_of};
use super::keys::{put_fields, put_simple};
use super::revisions::compare_revision;
use super::rpc::{RpcClient, RpcError};
use crate::command::AsyncInvocation;
use crate::flags::FlagValues;
use crate::key_history::{self, DEFAULT_ROOT, HistoryFailure, HistoryKey};
use crate::output::eprintln;
use crate::undo::{self, Plan, Report, Source, Step};

const WITHOUT_CLUSTER: &str =
    "so all selected objects count as deleted. Unlike kubectl apply, kubectl create doesn't change those that exist";

pub async fn restore(call: &AsyncInvocation) -> V3Result {
    let key: &[u8] =
        if call.args.is_empty() && undo::is_key_optional(&call.flags) { b"" } else { key_of(call)?.as_ref() };
    let (key, flags) = (HistoryKey { api: "3", key }, &call.flags);
    if !undo::has_preview(flags) {
        return restore_at_once(call, &key).await;
    }

    let is_json = is_json(call)?;
    let client = match flags.given("data-dir").filter(|_| flags.is_set("yaml")) {
        None => call.client().await?,
        Some(files) => match client_that_reads(call, &key).await {
            Ok(client) => client,
            Err(error) => {
                let plan = Plan::read(Source::files(files, flags, None)?, &key, flags)?;
                let cause = error.text.unwrap_or_default();
                eprintln(&format!("warning: the cluster can't be read ({cause}), {WITHOUT_CLUSTER}"));
                return Ok(undo::prepare(&plan, flags, is_json).map(drop)?);
            }
        },
    };
    let plan = with_source(&client, flags, |source| Plan::read(source, &key, flags))?;
    restore_with_preview(&client, &plan, flags, is_json).await
}

async fn client_that_reads(call: &AsyncInvocation, key: &HistoryKey<'_>) -> Result<RpcClient, V3Error> {
    let (client, key) = (call.client().await?, if key.key.is_empty() { DEFAULT_ROOT } else { key.key });
    client
        .call_once::<RangeResponse>(Method::Range, &RangeRequest { key: key.to_vec(), ..RangeRequest::default() })
        .await?;
    Ok(client)
}

fn with_source(
    client: &RpcClient,
    flags: &FlagValues,
    read: impl FnOnce(Source<'_>) -> Result<Plan, HistoryFailure> + Send,
) -> Result<Plan, V3Error> {
    Ok(match flags.given("data-dir") {
        Some(archive) => with_cluster(client, |cluster| read(Source::files(archive, flags, Some(cluster))?))?,
        None => read(Source::Member(&mut http_client(client))),
    }?)
}

async fn restore_with_preview(client: &RpcClient, plan: &Plan, flags: &FlagValues, is_json: bool) -> V3Result {
    let Some(mut report) = undo::prepare(plan, flags, is_json)? else { return Ok(()) };
    for step in plan.writes().into_iter().filter(|step| step.family.is_none()) {
        report.record(step, put_if_unchanged(client, &[step]).await.map(|response| response.succeeded))?;
    }

    objects::restore(client, plan, flags, &mut report).await?;
    report.finish().map_err(V3Error::general)
}

async fn restore_at_once(call: &AsyncInvocation, key: &HistoryKey<'_>) -> V3Result {
    let client = call.client().await?;
    let request = RangeRequest { key: key.key.to_vec(), ..RangeRequest::default() };
    let kv = client.call::<RangeResponse>(Method::Range, &request).await?.kvs.pop().unwrap_or_default();
    let seen = Step::unchanged(key.key, kv.value, kv.mod_revision.cast_unsigned(), kv.lease);

    // An object that is back can still lack dependents, but somebody may have deleted those on purpose.
    let plan = Plan::read(Source::Member(&mut http_client(&client)), key, &call.flags)?;
    if !plan.steps.is_empty() && plan.steps.iter().all(|step| step.key != key.key) {
        return restore_with_preview(&client, &plan, &call.flags, is_json(call)?).await;
    }

    let step = undo::single_step(&plan, key, seen).map_err(V3Error::general)?;
    let mut report = Report::new(&plan, false);
    let response = if step.family.is_some() {
        for other in
            plan.steps.iter().filter(|other| other.key != key.key && (other.is_written() || other.needs_attention()))
        {
            other
                .lines(if other.is_written() { "note: with" } else { "note: without" })
                .for_each(|line| eprintln(&line));
        }
        objects::restore(&client, &plan, &call.flags, &mut report).await?
    } else {
        put_if_unchanged(&client, &[&step]).await?
    };

    if response.succeeded {
        undo::print_notes(&step, key.api);
    }
    report.result().map_err(V3Error::general)?;
    if !response.succeeded {
        return Err(V3Error::general(key_history::conflict(key)));
    }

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

/// Writes keys in one transaction. It succeeds if they are still as the plan has seen them, and their leases haven't ended.
async fn put_if_unchanged(client: &RpcClient, steps: &[&Step]) -> Result<TxnResponse, RpcError> {
    let mut txn = TxnRequest::default();
    for step in steps {
        let (key, value) = (step.key.clone(), step.value.clone().unwrap_or_default());
        let put = PutRequest { key, value, lease: step.lease, ..PutRequest::default() };
        txn.compare.push(compare_revision(&step.key, CompareResult::Equal, step.current.cast_signed()));
        txn.success.push(RequestOp { request: Some(RequestOpKind::RequestPut(put)) });
    }

    match client.call(Method::Txn, &txn).await {
        Err(error) if error.has_message("lease not found") => Ok(TxnResponse::default()),
        response => response,
    }
}
