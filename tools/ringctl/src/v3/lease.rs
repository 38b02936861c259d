//! `lease`: grants, revokes, shows and renews leases.

use std::time::Duration;

use ringd_messages::v3::{
    HeadOnly, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, Method, schema,
};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::error::{V3Error, V3Exit, V3Result};
use super::json::beside_head;
use super::print::{ResponseText, go_list};
use super::rpc::{RpcError, renew};
use crate::command::AsyncInvocation;
use crate::go::{parse_int, quoted};
use crate::output;

/// Parses a lease ID.
fn parse_lease_id(text: &str) -> Result<i64, V3Error> {
    parse_int(text, 16).map_err(|why| V3Error::arguments(format!("bad lease ID arg ({why}), expecting ID in Hex")))
}

/// A failure with the exit code that etcdctl uses for reading and renewing leases.
fn connection_error(error: RpcError) -> V3Error {
    V3Error::from(error).with_exit(V3Exit::BadConnection)
}

pub async fn grant(call: &AsyncInvocation) -> V3Result {
    let ttl = call.only_argument("lease grant command needs TTL argument")?;
    let ttl = parse_int(ttl, 10).map_err(|why| V3Error::arguments(format!("bad TTL ({why})")))?;
    let granted = call.client().await?.call(Method::LeaseGrant, &LeaseGrantRequest { ttl, id: 0 }).await;
    let response: LeaseGrantResponse =
        granted.map_err(|error| V3Error::from(error).map_text(|text| format!("failed to grant lease ({text})")))?;
    let LeaseGrantResponse { header, id, ttl, error } = &response;
    call.printer.print_as(
        &response,
        || beside_head(header.as_ref(), json!({ "ID": id, "TTL": ttl, "Error": error })),
        |out| out.line(format!("lease {id:016x} granted with TTL({ttl}s)")),
        |out| {
            out.header(header);
            out.field("ID", id);
            out.field("TTL", ttl);
        },
    )
}

pub async fn revoke(call: &AsyncInvocation) -> V3Result {
    let id = parse_lease_id(call.only_argument("lease revoke command needs 1 argument")?)?;
    let revoked = call.client().await?.call(Method::LeaseRevoke, &LeaseRevokeRequest { id }).await;
    let response: HeadOnly =
        revoked.map_err(|error| V3Error::from(error).map_text(|text| format!("failed to revoke lease ({text})")))?;
    let simple = |out: &mut ResponseText| out.line(format!("lease {id:016x} revoked"));
    call.printer.print(&response, &schema::LeaseRevokeResponse, simple, |out| out.header(&response.header))
}

pub async fn time_to_live(call: &AsyncInvocation) -> V3Result {
    let id = parse_lease_id(call.only_argument("lease timetolive command needs lease ID as argument")?)?;
    let with_keys = call.flags.is_set("keys");
    let request = LeaseTimeToLiveRequest { id, keys: with_keys };
    let response: LeaseTimeToLiveResponse =
        call.client().await?.call(Method::LeaseTimeToLive, &request).await.map_err(connection_error)?;
    let LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys } = &response;
    call.printer.print_as(
        &response,
        || {
            use base64::Engine as _;
            let keys: Vec<String> =
                keys.iter().map(|key| base64::engine::general_purpose::STANDARD.encode(key)).collect();
            let keys = if keys.is_empty() { Value::Null } else { json!(keys) };
            beside_head(header.as_ref(), json!({ "id": id, "ttl": ttl, "granted-ttl": granted_ttl, "keys": keys }))
        },
        |out| {
            if *granted_ttl == 0 && *ttl == -1 {
                return out.line(format!("lease {id:016x} already expired"));
            }
            let mut line = format!("lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)").into_bytes();
            if with_keys {
                line = [line, b", attached keys(".to_vec(), go_list(keys), b")".to_vec()].concat();
            }
            out.line(line);
        },
        |out| {
            out.header(header);
            out.field("ID", id);
            out.field("TTL", ttl);
            out.field("GrantedTTL", granted_ttl);
            keys.iter().for_each(|key| out.field("Key", quoted(key)));
        },
    )
}

pub async fn list(call: &AsyncInvocation) -> V3Result {
    let response: LeaseLeasesResponse =
        call.client().await?.call(Method::LeaseLeases, &()).await.map_err(connection_error)?;
    let LeaseLeasesResponse { header, leases } = &response;
    let ids = || leases.iter().map(|lease| lease.id);
    call.printer.print_as(
        &response,
        || beside_head(header.as_ref(), json!({ "leases": ids().map(|id| json!({ "id": id })).collect::<Vec<_>>() })),
        |out| {
            out.line(format!("found {} leases", leases.len()));
            ids().for_each(|id| out.line(format!("{id:016x}")));
        },
        |out| {
            out.header(header);
            ids().for_each(|id| out.field("ID", id));
        },
    )
}

pub async fn keep_alive(call: &AsyncInvocation) -> V3Result {
    let id = parse_lease_id(call.only_argument("lease keep-alive command needs lease ID as argument")?)?;
    let client = call.client().await?;
    if call.flags.is_set("once") {
        // `renew` has no time limit of its own, but a single renewal must end within `--command-timeout`.
        let renewed = timeout(client.settings().call_timeout, renew(&client, id)).await;
        let failed = |text: &str| V3Error::new(V3Exit::BadConnection, text);
        let response = renewed.map_err(|_| failed("context deadline exceeded"))?.map_err(connection_error)?;
        if response.ttl <= 0 {
            return Err(failed("etcdserver: requested lease not found"));
        }
        return print_renewal(call, &response);
    }
    call.exit_on_interrupt()?;
    loop {
        let response = renew(&client, id).await.map_err(connection_error)?;
        if response.ttl <= 0 {
            if call.printer.is_simple() {
                output::println(&format!("lease {id:016x} expired or revoked."));
            }
            return Ok(());
        }
        print_renewal(call, &response)?;
        sleep(Duration::from_secs(response.ttl.unsigned_abs()) / 3).await;
    }
}

fn print_renewal(call: &AsyncInvocation, response: &LeaseKeepAliveResponse) -> V3Result {
    let LeaseKeepAliveResponse { header, id, ttl } = response;
    call.printer.print_as(
        response,
        || beside_head(header.as_ref(), json!({ "ID": id, "TTL": ttl })),
        |out| out.line(format!("lease {id:016x} keepalived with TTL({ttl})")),
        |out| {
            out.header(header);
            out.field("ID", id);
            out.field("TTL", ttl);
        },
    )
}
