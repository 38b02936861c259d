//! `migrate`: repeats each revision of a source cluster in a target cluster. At first, the target is the new cluster, which
//! began with a snapshot of the old one. After clients have switched over, the old cluster can be the target, as a way back.
//!
//! The target's revision shows how far the migration has come, so an interrupted run can continue.
//!
//! 1. Each revision is repeated once, as one transaction. If it gets another number, another client has written to the target,
//!    or a lease has expired there, and the run ends.
//! 2. The clusters are only reported as equal if they have the same hash of all keys and their history.
//! 3. Reading, copying, comparing and renewing leases run side by side, so that none of them waits for a pause of the writers.

mod cluster;
mod compare;
mod copy;
mod leases;
mod save;

use std::path::Path;

use ringd_messages::v3::{
    AlarmAction, AlarmRequest, AlarmResponse, AlarmType, AuthRoleListResponse, AuthUserListResponse, HashKVRequest,
    HashKVResponse, LeaseLeasesResponse, MemberListResponse, Method, RangeRequest, RangeResponse,
};

use self::cluster::{ALL_KEYS, Cluster, Progress};
use self::compare::Comparison;
use self::copy::Copier;
use self::leases::Leases;
use super::error::{V3Error, V3Result};
use super::rpc::{RpcClient, RpcSettings, revision_of};
use super::{offline, snapshot};
use crate::command::AsyncInvocation;
use crate::input::list_items;
use crate::output;

pub async fn migrate(call: &AsyncInvocation) -> V3Result {
    if call.flags.is_set("dry-run") {
        return print_survey(call).await;
    }
    if call.flags.has("target-version") {
        return offline::migrate(call).await;
    }
    match (call.flags.text("data-dir"), call.flags.text("save")) {
        (Some(_), Some(_)) => {
            Err(V3Error::arguments("--data-dir and --save cannot be set at the same time, choose one"))
        }
        (Some(data_dir), None) => {
            call.no_arguments("migrate --data-dir creates a data directory, and takes no endpoint")?;
            create_data_dir(call, data_dir).await
        }
        (None, Some(file)) => {
            call.no_arguments("migrate --save creates a file, and takes no endpoint")?;
            save::save_to(&call.client().await?, Path::new(file)).await?;
            output::eprintln(&format!(
                "Start each member with ringd --ringd-restore-from {file}, then copy later changes: ringctl migrate <their \
                 endpoints>"
            ));
            Ok(())
        }
        (None, None) => {
            let once = call.flags.is_set("once");
            let (old, new) = connect(call, !once).await?;
            if call.flags.is_set("reverse") { follow(&new, &old, once).await } else { follow(&old, &new, once).await }
        }
    }
}

/// Logs in to the old and the new cluster. With `is_patient`, waits until the new one has started.
async fn connect(call: &AsyncInvocation, is_patient: bool) -> Result<(Cluster, Cluster), V3Error> {
    let mut names = Vec::new();
    for list in &call.args {
        names.extend(list_items(list).map_err(V3Error::arguments)?);
    }
    if names.is_empty() {
        return Err(V3Error::arguments("migrate needs the endpoint of the new cluster"));
    }
    call.exit_on_interrupt()?;

    let old = Cluster { client: call.client().await?, name: "old", is_patient: false };
    let mut client = call.destination(&old.client, &names)?;
    if client.settings().login.is_none() {
        // The snapshot contains the users, so the login is the same.
        let RpcSettings { login, token, .. } = old.client.settings().clone();
        client = RpcClient::new(RpcSettings { login, token, ..client.settings().clone() });
    }
    let new = Cluster { client, name: "new", is_patient };

    // The old cluster must already run, so its first error ends the command.
    old.newest().await?;
    new.persist(async || new.client.log_in().await).await?;
    Ok((Cluster { is_patient, ..old }, new))
}

/// Keeps the target equal to the source. With `once`, returns when they are equal.
async fn follow(source: &Cluster, target: &Cluster, once: bool) -> V3Result {
    let leases = Leases::begin(source, target).await?;
    let revision = target.newest().await?;
    let progress = Progress { applied: revision.into(), sent: revision.into() };

    let (sender, mut changes) = tokio::sync::mpsc::unbounded_channel();
    let (mut copier, mut comparison) =
        (Copier::new(target, &leases, &progress), Comparison::new(source, target, &progress));
    let write = async {
        comparison.verify_start().await?;
        tokio::select! {
            result = copier.follow(&mut changes) => result,
            result = comparison.follow(&leases, once) => result,
            result = leases.follow(&progress) => result,
        }
    };
    tokio::select! {
        result = copy::read(source, revision, sender) => result,
        result = write => result,
    }
}

/// Prints which data of the source a new cluster would get, and which not.
async fn print_survey(call: &AsyncInvocation) -> V3Result {
    let client = call.client().await?;

    let (key, range_end) = (ALL_KEYS.to_vec(), ALL_KEYS.to_vec());
    let all = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let keys: RangeResponse = client.call(Method::Range, &all).await?;
    let hash: HashKVResponse = client.call(Method::HashKv, &HashKVRequest { revision: 0 }).await?;
    let leases: LeaseLeasesResponse = client.call(Method::LeaseLeases, &()).await?;
    let users: AuthUserListResponse = client.call(Method::UserList, &()).await?;
    let roles: AuthRoleListResponse = client.call(Method::RoleList, &()).await?;
    let members: MemberListResponse = client.call(Method::MemberList, &()).await?;
    let request = AlarmRequest { action: AlarmAction::Get.into(), member_id: 0, alarm: AlarmType::None.into() };
    let alarms: AlarmResponse = client.call_repeatable(Method::Alarm, &request).await?;

    let revision = revision_of(&keys.header);
    output::print(&format!(
        "What would be copied: {} keys at revision {revision}, {} leases, {} users, {} roles.\n\nWhat would not:\n",
        keys.count,
        leases.leases.len(),
        users.users.len(),
        roles.roles.len()
    ));

    let mut left = Vec::new();
    if hash.compact_revision > 0 {
        left.push(format!("the history up to revision {}: it is compacted", hash.compact_revision));
    }
    if !leases.leases.is_empty() {
        left.push("the elapsed time of leases: each starts again with its full TTL".to_owned());
    }
    left.push(format!("{} members: a new cluster has its own", members.members.len()));
    if !alarms.alarms.is_empty() {
        left.push(format!("{} alarms: they belong to members of the old cluster", alarms.alarms.len()));
    }
    if !users.users.is_empty() {
        left.push(
            "changes of users and roles after the snapshot: watches do not report them. Tokens: users must log in again"
                .to_owned(),
        );
    }
    match nodes_of_api_2(&client) {
        Ok(0) | Err(None) => {}
        Ok(nodes) => {
            left.push(format!("the keys of API 2, {nodes} at the top: ETCDCTL_API=2 ringctl migrate copies them"))
        }
        Err(Some(why)) => left.push(format!("keys of API 2, if there are any: they cannot be read ({why})")),
    }

    left.iter().for_each(|line| output::println(&format!("- {line}")));
    Ok(())
}

/// The number of nodes in the root directory of the v2 API. The error is `None` if the server doesn't support this API.
fn nodes_of_api_2(client: &RpcClient) -> Result<usize, Option<String>> {
    let mut client = client.settings().http_client();
    match client.get("/", ringd_client::GetOptions::default()) {
        Ok(response) => Ok(response.node.map_or(0, |root| root.nodes.len())),
        Err(error) if error.is_connection_error() || error.is_about_login() => Err(Some(error.to_string())),
        // This is etcd without `--enable-v2`.
        Err(_) => Err(None),
    }
}

/// Creates the data directory of a new cluster from a snapshot of the old one.
async fn create_data_dir(call: &AsyncInvocation, data_dir: &str) -> V3Result {
    let restore = snapshot::Restore::begin(call, "exists")?;
    let file = restore.download_path();
    save::save_to(&call.client().await?, &file).await?;
    restore.finish(&file, false)?;
    output::eprintln(&format!(
        "Start ringd --data-dir {data_dir}, then copy later changes: ringctl migrate <its endpoint>"
    ));
    Ok(())
}
