//! Commands on members, and the health of the cluster. Missing arguments are reported before the cluster is called.

use std::thread;
use std::time::{Duration, Instant};

use ringd_client::{BadEndpoint, Client, Endpoint, Member};
use ringd_input::terminal::Color;

use super::connect::split_endpoints;
use crate::command::Invocation;
use crate::flags::Arg;
use crate::output::{self, V2Exit, V2Result};
use crate::{endpoints, terminal, top};

/// Pause between two checks of `cluster-health --forever`.
const HEALTH_PAUSE: Duration = Duration::from_secs(10);

/// etcdctl prints this link if it gets a name instead of an ID.
const REMOVAL_PAGE: &str =
    "https://github.com/etcd-io/etcd/blob/master/Documentation/runtime-configuration.md#remove-a-member";

pub fn list(call: &Invocation) -> V2Result {
    call.no_arguments()?;
    let mut client = call.client()?;
    let members = client.members().map_err(|e| output::plain_call_error(&e))?;
    let leader =
        client.leader().map_err(|e| output::plain_call_error_as(&format!("Failed to get leader:  {e}"), &e))?;
    members.iter().for_each(|member| output::println(&format_member(member, &leader)));
    Ok(())
}

fn format_member(member: &Member, leader: &Member) -> String {
    let (id, name) = (&member.id, &member.name);
    let (peers, clients) = (member.peer_urls.join(","), member.client_urls.join(","));
    if name.is_empty() {
        format!("{id}[unstarted]: peerURLs={peers}")
    } else {
        let leads = *id == leader.id;
        format!("{id}: name={name} peerURLs={peers} clientURLs={clients} isLeader={leads}")
    }
}

pub fn add(call: &Invocation) -> V2Result {
    let [name, url] = call.args.as_slice() else {
        return Err(output::plain_error("Provide a name and a single member peerURL"));
    };
    let mut client = call.client()?;
    endpoints::check_peer_url(url).map_err(|why| output::plain_error(&why))?;
    let added = client.add_member(url.trim()).map_err(|e| output::plain_call_error(&e))?;
    output::println(&format!("Added member named {name} with ID {} to cluster", added.id));
    let members = client.members().map_err(|e| output::plain_call_error(&e))?;
    let mut cluster = Vec::new();
    for member in &members {
        let shown: &str = if member.id == added.id { name } else { &member.name };
        cluster.extend(member.peer_urls.iter().map(|url| format!("{shown}={url}")));
    }
    let cluster = cluster.join(",");
    output::print(&format!(
        "\nETCD_NAME={name:?}\nETCD_INITIAL_CLUSTER={cluster:?}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
    ));
    Ok(())
}

pub fn remove(call: &Invocation) -> V2Result {
    let [id] = call.args.as_slice() else {
        return Err(output::plain_error("Provide a single member ID"));
    };
    let id: &str = id;
    let mut client = call.client()?;
    let members = client.members().map_err(|e| {
        output::plain_call_error_as(&format!("Error while verifying ID against known members: {e}"), &e)
    })?;
    for namesake in members.iter().filter(|member| member.name == id) {
        let (name, id) = (&namesake.name, &namesake.id);
        output::eprintln(&format!("Found a member named {name}; if this is correct, please use its ID, eg:"));
        output::eprint_lines(&format!("\tringctl member remove {id}"));
        output::eprint_lines(&format!("For more details, read the documentation at {REMOVAL_PAGE}\n"));
    }
    if !members.iter().any(|member| member.id == id) {
        return Err(output::plain_error(&format!("Couldn't find a member in the cluster with an ID of {id}.")));
    }
    let removed = client.remove_member(id);
    removed.map_err(|e| {
        let text = format!("Received an error trying to remove member {id}: {e}");
        output::plain_call_error_as(text.trim_end(), &e)
    })?;
    output::println(&format!("Removed member {id} from cluster"));
    Ok(())
}

pub fn update(call: &Invocation) -> V2Result {
    let [id, urls] = call.args.as_slice() else {
        return Err(output::plain_error(
            "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)",
        ));
    };
    let mut client = call.client()?;
    let urls = endpoints::peer_urls(urls).map_err(|why| output::plain_error(&why))?;
    client.update_member(id, &urls).map_err(|e| output::plain_call_error(&e))?;
    output::println(&format!("Updated member with ID {id} in cluster"));
    Ok(())
}

pub fn health(call: &Invocation) -> V2Result {
    let forever = call.flags.is_set("forever");
    if forever {
        call.exit_on_interrupt()?;
    }
    let mut client = call.unsynced_client()?;
    call.debug_endpoints(&client);
    let members = client.members_of_either_api().map_err(|e| {
        output::print("cluster may be unhealthy: failed to list members\n");
        output::call_error(&e, V2Exit::Server)
    })?;
    loop {
        let healthy = members.iter().filter(|member| check_health(&mut client, member)).count();
        let (verdict, color) = match healthy {
            n if n == members.len() => ("cluster is healthy", Color::Good),
            0 => ("cluster is unavailable", Color::Bad),
            _ => ("cluster is degraded", Color::Bad),
        };
        output::print_highlighted(verdict, color);
        if !forever {
            return if healthy == members.len() { Ok(()) } else { Err(V2Exit::NotHealthy) };
        }
        output::print("\nnext check after 10 second...\n\n");
        thread::sleep(HEALTH_PAUSE);
    }
}

/// Checks a member at its client URLs until one answers, and prints the result.
fn check_health(client: &mut Client, member: &Member) -> bool {
    let id = &member.id;
    if member.client_urls.is_empty() {
        let text = format!("member {id} is unreachable: no available published client urls");
        output::print_highlighted(&text, Color::Bad);
        return false;
    }

    for url in &member.client_urls {
        let print_failure = |why: &dyn std::fmt::Display| {
            output::println(&format!("failed to check the health of member {id} on {url}: {why}"));
        };
        let endpoint: Endpoint = match url.parse() {
            Ok(endpoint) => endpoint,
            Err(error) => {
                print_failure(&error);
                continue;
            }
        };
        match client.health(&endpoint) {
            Ok(true) => {
                let text = format!("member {id} is healthy: got healthy result from {url}");
                output::print_highlighted(&text, Color::Good);
                return true;
            }
            Ok(false) => {
                let text = format!("member {id} is unhealthy: got unhealthy result from {url}");
                output::print_highlighted(&text, Color::Bad);
                if terminal::stderr_is_terminal() {
                    health_problems(client, &endpoint).iter().for_each(output::eprintln);
                }
                return false;
            }
            Err(error) => print_failure(&format!("Get {:?}: {error}", format!("{url}/health"))),
        }
    }

    let text = format!("member {id} is unreachable: [{}] are all unreachable", member.client_urls.join(" "));
    output::print_highlighted(&text, Color::Bad);
    false
}

/// The reasons that an unhealthy member gives.
fn health_problems(client: &mut Client, endpoint: &Endpoint) -> Vec<String> {
    let mut fetch = |path| client.fetch(endpoint, path).map(|(_, body)| String::from_utf8_lossy(&body).into_owned());
    let ready = fetch("/readyz").unwrap_or_default();
    let mut found: Vec<String> =
        ready.lines().filter_map(|line| line.strip_prefix("[-]")).map(|reason| format!("  {reason}")).collect();
    if fetch("/health?exclude=NOSPACE").is_ok_and(|body| body.contains("true")) {
        found.push("  The member is out of space: the keys have reached the quota, or its disk is full".to_owned());
    }
    found
}

/// The default endpoint of the v3 API.
const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// Whether the arguments contain `endpoint health`.
pub fn is_endpoint_health(args: &[Arg]) -> bool {
    args.windows(2).any(|two| &*two[0] == "endpoint" && &*two[1] == "health")
}

/// `endpoint health` as in the v3 API, because health checks of containers call it regardless of `ETCDCTL_API`. Checks the
/// given endpoints instead of the URLs that the members publish, and needs no password.
pub fn endpoint_health(call: &Invocation) -> V2Result {
    let mut client = call.anonymous_client()?;
    let names = match call.flags.text("endpoints") {
        Some(list) => split_endpoints(list)?,
        None => call.endpoint_names(DEFAULT_ENDPOINT)?,
    };
    let mut all_healthy = true;
    for name in &names {
        // The v3 API accepts endpoints without a scheme.
        let url = if name.contains("://") { name.clone() } else { format!("http://{name}") };
        let endpoint: Endpoint = url.parse().map_err(|error: BadEndpoint| output::plain_error(&error))?;
        let begin = Instant::now();
        let why = match client.health(&endpoint) {
            Ok(true) => {
                let took = begin.elapsed();
                output::eprintln(&format!("{name} is healthy: successfully committed proposal: took = {took:?}"));
                continue;
            }
            Ok(false) => "the member has no quorum, or an alarm".to_owned(),
            Err(error) => error.to_string(),
        };
        output::eprintln(&format!("{name} is unhealthy: failed to commit proposal: {why}"));
        all_healthy = false;
    }
    if all_healthy {
        return Ok(());
    }
    output::eprintln("Error: unhealthy cluster");
    Err(V2Exit::BadArguments)
}

pub fn top(call: &Invocation) -> V2Result {
    call.no_arguments()?;
    top::show(&call.flags, call.globals.is_set("no-sync"), || call.client())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_members_have_no_name_and_no_client_urls() {
        let leader = Member { id: "a".into(), name: "n".into(), ..Member::default() };
        let fresh = Member { id: "b".into(), peer_urls: vec!["http://h:1".into()], ..Member::default() };
        assert_eq!(format_member(&fresh, &leader), "b[unstarted]: peerURLs=http://h:1");
        assert_eq!(format_member(&leader, &leader), "a: name=n peerURLs= clientURLs= isLeader=true");
    }
}
