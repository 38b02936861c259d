//! `endpoint`: checks each endpoint by itself. An endpoint that doesn't answer is reported, and the others are still checked.

use std::time::{Duration, Instant};

use ringd_messages::v3::{
    HashKVRequest, HashKVResponse, MemberListResponse, Method, RangeRequest, RangeResponse, StatusResponse, schema,
};
use serde_json::{Value, json};
use tokio::task::spawn_local;

use super::connect::parse_endpoint;
use super::error::{V3Error, V3Exit, V3Result};
use super::json::object;
use super::rpc::{GrpcEndpoint, RpcClient, RpcError};
use crate::command::AsyncInvocation;
use crate::go::{format_size, quoted};
use crate::output;

/// The key that the health check reads. The read is linearizable, so it needs a quorum even if the key doesn't exist.
const HEALTH_KEY: &[u8] = b"health";

/// A client for each endpoint, or with `--cluster` for each published URL of all members.
pub async fn each_endpoint(call: &AsyncInvocation) -> Result<Vec<(GrpcEndpoint, RpcClient)>, V3Error> {
    let client = call.client().await?;
    if call.flags.is_set("cluster") {
        let published = published_endpoints(&client).await?;
        return Ok(published.into_iter().map(|endpoint| (endpoint.clone(), client.at_published(endpoint))).collect());
    }
    let given = client.settings().endpoints.iter().cloned();
    Ok(given.map(|endpoint| (endpoint.clone(), client.with_endpoints(vec![endpoint]))).collect())
}

/// The client URLs that the members publish.
pub async fn published_endpoints(client: &RpcClient) -> Result<Vec<GrpcEndpoint>, V3Error> {
    let members: Result<MemberListResponse, RpcError> = client.call(Method::MemberList, &()).await;
    let members = members.map_err(|error| {
        V3Error::from(error).map_text(|text| format!("failed to fetch endpoints from etcd cluster member list: {text}"))
    })?;
    members.members.iter().flat_map(|member| &member.client_urls).map(|url| parse_endpoint(url, false)).collect()
}

/// Calls each endpoint, and returns the answers and the last error. Each failure prints "Failed to get the `information`".
async fn call_each<A: prost::Message + Default>(
    call: &AsyncInvocation,
    method: Method,
    request: &impl prost::Message,
    information: &str,
) -> Result<(Vec<(String, A)>, Option<RpcError>), V3Error> {
    let (mut responses, mut last) = (Vec::new(), None);
    for (endpoint, client) in each_endpoint(call).await? {
        match client.call(method, request).await {
            Ok(response) => responses.push((endpoint.name, response)),
            Err(error) => {
                output::eprintln(&format!("Failed to get the {information} of endpoint {} ({error})", endpoint.name));
                last = Some(error);
            }
        }
    }
    Ok((responses, last))
}

pub async fn status(call: &AsyncInvocation) -> V3Result {
    let mut names = vec![
        "endpoint",
        "ID",
        "version",
        "db size",
        "is leader",
        "is learner",
        "raft term",
        "raft index",
        "raft applied index",
        "errors",
    ];

    let (found, error) = call_each::<StatusResponse>(call, Method::Status, &(), "status").await?;
    let member = |status: &StatusResponse| status.header.as_ref().map_or(0, |header| header.member_id);

    // Other clusters get exactly the output of etcdctl.
    let has_stages = found.iter().any(|(_, status)| !status.ringd_stage.is_empty());
    let has_archives = found.iter().any(|(_, status)| !status.ringd_archive.is_empty());
    names.extend(has_stages.then_some("stage").into_iter().chain(has_archives.then_some("archive")));

    let row = |(name, status): &(String, StatusResponse)| {
        let mut row = vec![
            name.clone(),
            format!("{:x}", member(status)),
            status.version.clone(),
            format_size(status.db_size),
            (status.leader == member(status)).to_string(),
            status.is_learner.to_string(),
            status.raft_term.to_string(),
            status.raft_index.to_string(),
            status.raft_applied_index.to_string(),
            status.errors.join(", "),
        ];
        row.extend(has_stages.then(|| status.ringd_stage.clone()));
        row.extend(has_archives.then(|| status.ringd_archive.clone()));
        row
    };
    let rows: Vec<Vec<String>> = found.iter().map(row).collect();
    let json = || {
        let each = found.iter().map(|(name, status)| {
            let mut status = object(&schema::StatusResponse, status);
            let archive = status.shift_remove("ringdArchive");
            let mut fields = json!({ "Endpoint": name, "Status": status });
            if let Some(archive) = archive {
                fields["Archive"] = archive;
            }
            fields
        });
        Value::Array(each.collect())
    };

    call.printer.print_rows(&names, &rows, &(), json, |out| {
        for (name, status) in &found {
            out.header(&status.header);
            out.field("Version", quoted(status.version.as_bytes()));
            out.field("DBSize", status.db_size);
            out.field("Leader", status.leader);
            out.field("IsLearner", status.is_learner);
            out.field("RaftIndex", status.raft_index);
            out.field("RaftTerm", status.raft_term);
            out.field("RaftAppliedIndex", status.raft_applied_index);
            out.field("Errors", format!("[{}]", status.errors.join(" ")));
            if has_stages {
                out.field("Stage", quoted(status.ringd_stage.as_bytes()));
            }
            if has_archives {
                out.field("Archive", quoted(status.ringd_archive.as_bytes()));
            }
            out.field("Endpoint", quoted(name.as_bytes()));
            out.line("");
        }
    })?;
    error.map_or(Ok(()), |_| Err(V3Error::printed(V3Exit::Error)))
}

pub async fn hash_kv(call: &AsyncInvocation) -> V3Result {
    let request = HashKVRequest { revision: call.flags.int("rev") };
    let (found, error) = call_each::<HashKVResponse>(call, Method::HashKv, &request, "hash").await?;
    let rows: Vec<Vec<String>> = found.iter().map(|(name, hash)| vec![name.clone(), hash.hash.to_string()]).collect();
    let json = || {
        let each = found
            .iter()
            .map(|(name, hash)| json!({ "Endpoint": name, "HashKV": object(&schema::HashKVResponse, hash) }));
        Value::Array(each.collect())
    };
    call.printer.print_rows(&["endpoint", "hash"], &rows, &(), json, |out| {
        for (name, hash) in &found {
            out.header(&hash.header);
            out.field("Endpoint", quoted(name.as_bytes()));
            out.field("Hash", hash.hash);
            out.line("");
        }
    })?;
    error.map_or(Ok(()), |error| Err(error.into()))
}

/// The health of an endpoint, and how long the check took.
struct EndpointHealth {
    endpoint: String,
    took: Duration,
    error: Option<String>,
}

async fn check_health(endpoint: GrpcEndpoint, client: RpcClient) -> EndpointHealth {
    let begin = Instant::now();
    let request = RangeRequest { key: HEALTH_KEY.to_vec(), ..RangeRequest::default() };
    let error = match client.call::<RangeResponse>(Method::Range, &request).await {
        Ok(_) => None,
        // The endpoint has answered, although the user may not read the key.
        Err(error) if error.has_message("permission denied") => None,
        Err(error) if error.has_message("user name is empty") => health_without_login(&endpoint, &client),
        Err(error) => Some(error.to_string()),
    };
    EndpointHealth { endpoint: endpoint.name, took: begin.elapsed(), error }
}

/// Asks `/health`, which needs no login, so that probes without a password work. Returns `None` if the endpoint is healthy.
fn health_without_login(endpoint: &GrpcEndpoint, client: &RpcClient) -> Option<String> {
    let tls = client.settings().certificates.clone();
    let options = ringd_client::Options { tls, ..ringd_client::Options::default() };
    let mut client = ringd_client::Client::new(vec![endpoint.url.clone()], options);
    match client.health(&endpoint.url) {
        Ok(true) => None,
        Ok(false) => Some("the member has no quorum, or an alarm".to_owned()),
        Err(error) => Some(error.to_string()),
    }
}

pub async fn health(call: &AsyncInvocation) -> V3Result {
    let checks: Vec<_> = each_endpoint(call)
        .await?
        .into_iter()
        .map(|(endpoint, client)| spawn_local(check_health(endpoint, client)))
        .collect();
    let mut found = Vec::new();
    for health in checks {
        found.push(health.await.map_err(V3Error::general)?);
    }
    let is_healthy = found.iter().all(|health| health.error.is_none());
    if call.printer.is_simple() {
        for EndpointHealth { endpoint, took, error } in &found {
            output::eprintln(&match error {
                None => format!("{endpoint} is healthy: successfully committed proposal: took = {took:?}"),
                Some(error) => format!("{endpoint} is unhealthy: failed to commit proposal: {error}"),
            });
        }
    } else {
        print_health(call, &found)?;
    }
    if is_healthy { Ok(()) } else { Err(V3Error::general("unhealthy cluster")) }
}

fn print_health(call: &AsyncInvocation, found: &[EndpointHealth]) -> V3Result {
    let row = |EndpointHealth { endpoint, took, error }: &EndpointHealth| {
        let (health, error) = (error.is_none().to_string(), error.clone().unwrap_or_default());
        vec![endpoint.clone(), health, format!("{took:?}"), error]
    };
    let rows: Vec<Vec<String>> = found.iter().map(row).collect();
    let json = || {
        let each = found.iter().map(|EndpointHealth { endpoint, took, error }| {
            let mut health = json!({ "endpoint": endpoint, "health": error.is_none(), "took": format!("{took:?}") });
            if let Some(error) = error {
                health["error"] = json!(error);
            }
            health
        });
        Value::Array(each.collect())
    };
    call.printer.print_rows(&["endpoint", "health", "took", "error"], &rows, &(), json, |out| {
        for row in &rows {
            out.field("Endpoint", quoted(row[0].as_bytes()));
            out.field("Health", &row[1]);
            out.field("Took", &row[2]);
            out.field("Error", &row[3]);
            out.line("");
        }
    })
}
