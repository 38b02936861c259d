//! `top`, `alarm`, `defrag` and `move-leader`.

use ringd_messages::v3::{
    AlarmAction, AlarmRequest, AlarmResponse, AlarmType, HeadOnly, Method, MoveLeaderRequest, StatusResponse, schema,
};

use super::endpoint::{each_endpoint, published_endpoints};
use super::error::{V3Error, V3Exit, V3Result};
use super::offline;
use super::rpc::RpcClient;
use crate::command::AsyncInvocation;
use crate::go::parse_id;
use crate::hints::v3_hint;
use crate::terminal::stderr_is_terminal;
use crate::{output, top};

/// Queries the members at the given endpoints, not at the URLs that they publish.
pub async fn top(call: &AsyncInvocation) -> V3Result {
    call.no_arguments("top command accepts no arguments")?;
    let settings = call.settings()?;
    let shown = top::show(&call.flags, true, || Ok(settings.http_client()));
    shown.map_err(|_| V3Error::printed(V3Exit::Error))
}

fn print_alarms(call: &AsyncInvocation, response: &AlarmResponse) -> V3Result {
    let name = |kind: i32| match AlarmType::try_from(kind) {
        Ok(AlarmType::None) => "NONE".to_owned(),
        Ok(AlarmType::NoSpace) => "NOSPACE".to_owned(),
        Ok(AlarmType::Corrupt) => "CORRUPT".to_owned(),
        Err(_) => kind.to_string(),
    };
    call.printer.print(
        response,
        &schema::AlarmResponse,
        |out| {
            for alarm in &response.alarms {
                out.line(format!("memberID:{} alarm:{} ", alarm.member_id, name(alarm.alarm)));
            }
        },
        |out| {
            out.header(&response.header);
            for alarm in &response.alarms {
                out.field("MemberID", alarm.member_id);
                out.field("AlarmType", name(alarm.alarm));
                out.line("");
            }
        },
    )
}

async fn alarms(client: &RpcClient, action: AlarmAction, member_id: u64, alarm: i32) -> Result<AlarmResponse, V3Error> {
    let request = AlarmRequest { action: action.into(), member_id, alarm };
    Ok(client.call_repeatable(Method::Alarm, &request).await?)
}

pub async fn alarm_list(call: &AsyncInvocation) -> V3Result {
    call.no_arguments("alarm list command accepts no arguments")?;
    let response = alarms(&call.client().await?, AlarmAction::Get, 0, AlarmType::None.into()).await?;
    print_alarms(call, &response)
}

pub async fn alarm_disarm(call: &AsyncInvocation) -> V3Result {
    call.no_arguments("alarm disarm command accepts no arguments")?;
    let client = call.client().await?;
    let active = alarms(&client, AlarmAction::Get, 0, AlarmType::None.into()).await?;
    let mut response = AlarmResponse { alarms: Vec::new(), ..active.clone() };
    for alarm in active.alarms {
        let disarmed = alarms(&client, AlarmAction::Deactivate, alarm.member_id, alarm.alarm).await?;
        response.alarms.extend(disarmed.alarms);
    }
    print_alarms(call, &response)
}

pub async fn defrag(call: &AsyncInvocation) -> V3Result {
    if let Some(data_dir) = call.flags.text("data-dir") {
        return offline::defrag(data_dir);
    }
    let mut failures = Vec::new();
    for (endpoint, client) in each_endpoint(call).await? {
        match client.call::<HeadOnly>(Method::Defragment, &()).await {
            Ok(_) => output::println(&format!("Finished defragmenting etcd member[{}]", endpoint.name)),
            Err(error) => {
                output::eprintln(&format!("Failed to defragment etcd member[{}] ({error})", endpoint.name));
                failures.push(error.to_string());
            }
        }
    }
    if let Some(hint) = v3_hint("", &failures).filter(|_| stderr_is_terminal()) {
        output::eprintln(hint);
    }
    if failures.is_empty() { Ok(()) } else { Err(V3Error::printed(V3Exit::Error)) }
}

/// The client of the leader among `clients`, and the leader's ID.
async fn leader(clients: Vec<RpcClient>) -> Result<Option<(RpcClient, u64)>, V3Error> {
    let (mut has_response, mut last) = (false, None);
    for client in clients {
        match client.call::<StatusResponse>(Method::Status, &()).await {
            Ok(status) if status.header.as_ref().is_some_and(|header| header.member_id == status.leader) => {
                return Ok(Some((client, status.leader)));
            }
            Ok(_) => has_response = true,
            Err(error) => last = Some(error),
        }
    }
    last.filter(|_| !has_response).map_or(Ok(None), |error| Err(error.into()))
}

pub async fn move_leader(call: &AsyncInvocation) -> V3Result {
    let target_id =
        parse_id(call.only_argument("move-leader command needs 1 argument")?).map_err(V3Error::arguments)?;
    let client = call.client().await?;
    let given =
        client.settings().endpoints.iter().map(|endpoint| client.with_endpoints(vec![endpoint.clone()])).collect();
    let found = match leader(given).await? {
        Some(found) => Some(found),
        None => {
            let published = published_endpoints(&client).await?;
            let all = published.into_iter().map(|endpoint| client.at_published(endpoint)).collect();
            leader(all).await?
        }
    };
    let (client, leader) = found.ok_or_else(|| V3Error::arguments("no endpoint of the leader is known"))?;
    let response: HeadOnly = client.call(Method::MoveLeader, &MoveLeaderRequest { target_id }).await?;
    call.printer.print(
        &response,
        &schema::CompactionResponse,
        |out| out.line(format!("Leadership transferred from {leader:x} to {target_id:x}")),
        |out| out.header(&response.header),
    )
}
