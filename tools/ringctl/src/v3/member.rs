//! `member`: lists, adds, updates, promotes and removes members.

use ringd_messages::v3::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
    Method, ResponseHeader, schema,
};
use serde_json::Value;

use super::error::{V3Error, V3Result};
use super::json;
use super::keys::is_serializable;
use super::print::{ResponseText, wide_id};
use crate::command::AsyncInvocation;
use crate::endpoints;
use crate::flags::Arg;
use crate::go::{parse_id, quoted};

const NAMES: &[&str] = &["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];

pub async fn list(call: &AsyncInvocation) -> V3Result {
    // Without the flag, the list also appears if the cluster has lost its quorum.
    let linearizable = !is_serializable(&call.flags)? && call.flags.has("consistency");
    let request = MemberListRequest { linearizable };
    let response: MemberListResponse = call.client().await?.call(Method::MemberList, &request).await?;
    let row = |member: &Member| {
        vec![
            format!("{:x}", member.id),
            if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
            member.name.clone(),
            member.peer_urls.join(","),
            member.client_urls.join(","),
            member.is_learner.to_string(),
        ]
    };
    let rows: Vec<Vec<String>> = response.members.iter().map(row).collect();
    call.printer.print_rows(
        NAMES,
        &rows,
        &response,
        || Value::Object(json::object(&schema::MemberListResponse, &response)),
        |out| {
            out.header(&response.header);
            for member in &response.members {
                member_fields(out, member);
            }
        },
    )
}

fn member_fields(out: &mut ResponseText, member: &Member) {
    out.field("ID", member.id);
    out.field("Name", quoted(member.name.as_bytes()));
    member.peer_urls.iter().for_each(|url| out.field("PeerURL", quoted(url.as_bytes())));
    member.client_urls.iter().for_each(|url| out.field("ClientURL", quoted(url.as_bytes())));
    out.field("IsLearner", member.is_learner);
    out.line("");
}

fn peer_urls(call: &AsyncInvocation) -> Result<Vec<String>, V3Error> {
    let urls = call.flags.text("peer-urls").ok_or_else(|| V3Error::arguments("member peer urls not provided"))?;
    endpoints::peer_urls(urls).map_err(V3Error::general)
}

fn member_id(call: &AsyncInvocation) -> Result<u64, V3Error> {
    let text: &Arg = call.only_argument("member ID is not provided")?;
    parse_id(text).map_err(|why| V3Error::arguments(format!("bad member ID arg ({why}), expecting ID in Hex")))
}

fn cluster(header: &Option<ResponseHeader>) -> String {
    wide_id(header.as_ref().map_or(0, |header| header.cluster_id))
}

pub async fn add(call: &AsyncInvocation) -> V3Result {
    let name = match call.args.as_slice() {
        [] => return Err(V3Error::arguments("member name not provided")),
        [name] => name,
        all => {
            let urls = all.iter().filter(|word| word.to_lowercase().starts_with("http"));
            let meant: String = urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
            return Err(V3Error::arguments(format!("too many arguments{meant}")));
        }
    };

    let peer_urls = peer_urls(call)?;
    let request = MemberAddRequest { peer_urls: peer_urls.clone(), is_learner: call.flags.is_set("learner") };
    let response: MemberAddResponse = call.client().await?.call(Method::MemberAdd, &request).await?;

    let added = response.member.clone().unwrap_or_default();
    let simple = |out: &mut ResponseText| {
        out.line(format!("Member {} added to cluster {}", wide_id(added.id), cluster(&response.header)));
        let mut members = Vec::new();
        for member in &response.members {
            let shown: &str = if member.id == added.id { name } else { &member.name };
            members.extend(member.peer_urls.iter().map(|url| format!("{shown}={url}")));
        }
        let shown = |text: &str| quoted(text.as_bytes());
        out.line("");
        out.line(format!("ETCD_NAME={}", shown(name)));
        out.line(format!("ETCD_INITIAL_CLUSTER={}", shown(&members.join(","))));
        out.line(format!("ETCD_INITIAL_ADVERTISE_PEER_URLS={}", shown(&peer_urls.join(","))));
        out.line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    };
    call.printer.print(&response, &schema::MemberAddResponse, simple, |out| {
        out.header(&response.header);
        member_fields(out, &added);
    })
}

/// Prints which member was changed, or in other formats than `simple`, the new list of members.
macro_rules! show_change {
    ($call:ident, $response:ident, $id:ident, $what:literal) => {
        $call.printer.print(
            &$response,
            &schema::MemberListResponse,
            |out| {
                out.line(format!(concat!("Member {} ", $what, " cluster {}"), wide_id($id), cluster(&$response.header)))
            },
            |out| {
                out.header(&$response.header);
                $response.members.iter().for_each(|member| member_fields(out, member));
            },
        )
    };
}

pub async fn remove(call: &AsyncInvocation) -> V3Result {
    let id = member_id(call)?;
    let response: MemberRemoveResponse =
        call.client().await?.call(Method::MemberRemove, &MemberRemoveRequest { id }).await?;
    show_change!(call, response, id, "removed from")
}

pub async fn update(call: &AsyncInvocation) -> V3Result {
    let request = MemberUpdateRequest { id: member_id(call)?, peer_urls: peer_urls(call)? };
    let (id, client) = (request.id, call.client().await?);
    let response: MemberUpdateResponse = client.call(Method::MemberUpdate, &request).await?;
    show_change!(call, response, id, "updated in")
}

pub async fn promote(call: &AsyncInvocation) -> V3Result {
    let id = member_id(call)?;
    let response: MemberPromoteResponse =
        call.client().await?.call(Method::MemberPromote, &MemberPromoteRequest { id }).await?;
    show_change!(call, response, id, "promoted in")
}
