//! Starts and stops the process: from the configuration to a node that serves clients, and from a stop signal to the exit.
//!
//! Clients are served only after all writes that were acknowledged before the start have been applied again. A stop waits up
//! to five seconds for the requests in progress.

use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::{or, pending};
use glommio::timer::Timer;
use ringd_storage::dir::datadir::warn_of_access;
use ringd_storage::ids::MemberId;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::Identity;
use ringd_storage::log::recover::clear_tail_cut;

use super::auth::access::AccessControl;
use super::auth::credentials::Credentials;
use super::auth::passwords::Passwords;
use super::auth::tokens::Tokens;
use super::boot::StartError;
use super::boot::etcd::join;
use super::boot::identity::token_hash;
use super::boot::load::LoadProgress;
use super::boot::open::{Opened, Resources, given_peer_urls, open_node};
use super::boot::role::{self, ProcessRole};
use super::boot::{check, directory};
use super::clients::call::deliver;
use super::clients::connection::engine::Engine;
use super::clients::connection::listener::ConnectionLimits;
use super::clients::connection::pre_start::PreStart;
use super::clients::connection::{listener, sweeper};
use super::clients::frontend::{Console, Frontend, FrontendOptions, RequestLimits, Services};
use super::clients::open_api;
use super::host::ending::{self, die};
use super::host::profiler::Profiler;
use super::host::{clock, executor, process, raw, supervisor};
use super::member::archive::{self, Archive, LogOrigin};
use super::member::driver::{self, LocalMember};
use super::member::etcd::{checkpoint, checks};
use super::member::log::Disk;
use super::member::values::ValueFiles;
use super::member::{differing, erasure, install, place, quorum, release, repair, snapshot, sync};
use super::memory::budget::MemoryBudget;
use super::memory::limits::MemoryLimits;
use super::memory::{allocator, guard};
use super::net::callers::Callers;
use super::net::headers::CorsLayer;
use super::net::listen::{Audience, Listener, open_all, spoken_at};
use super::net::tls::files::{TlsContext, TlsPurpose};
use super::net::{peer_secret, tls};
use super::peers::accept;
use super::peers::streams::PeerStreams;
use super::root_password;
use super::searches::HistoryFiles;
use super::{peers, proxy, restart};
use crate::config::Timeouts;
use crate::config::container::{PROXY_HAS_NO_USERS, RootPassword};
use crate::config::server::Config;
use crate::config::tls::TlsSettings;
use crate::config::url::Url;
use crate::config::v3::AutoCompaction;
use crate::core::disk::log_manager::LogManager;
use crate::core::disk::retention::KeepPolicy;
use crate::core::disk::snapshot_files::{descriptors_needed, layers_for};
use crate::core::input::Input;
use crate::core::node::Node;
use crate::core::node::compaction::Retention;
use crate::core::node::takeover::TakeoverPolicy;
use crate::core::state::quota::{PrefixQuota, Quotas};
use crate::metrics::nanos;

/// Time limit for connections to end when the process stops. The remaining ones are closed.
const STOP_PATIENCE: Duration = Duration::from_secs(5);
/// Maximum number of connections to a listener for metrics. Few are needed, and clients may use the wrong port by mistake.
const MONITORS_MAX: usize = 256;
/// How often to log why clients are not served yet, if the reason has changed, and to notify systemd.
const REPORT_WAITING_EVERY: Duration = Duration::from_secs(5);
/// How often to check whether the disk is full while clients are not served yet.
const ROOM_POLL: Duration = Duration::from_millis(200);
/// Time limit for handing over leadership when the process stops. This takes one or two round trips.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(1);
/// Interval between checks whether a stop can continue.
const STOP_STEP: Duration = Duration::from_millis(5);

/// Runs a member or a proxy until a signal arrives or the member is removed from its cluster. After a signal, the
/// process exits.
///
/// # Errors
/// The process can't start.
pub fn run(config: &Config, services: Services) -> Result<(), StartError> {
    let stop = ending::stop_signal()?;
    raw::die_on_sigbus()?;

    let executor = executor::build()?;
    executor.run(async move {
        let stop = async { StopReason::Signal(stop.await) };
        let mut stop = pin!(stop);

        // A start may wait for other members, so a signal must be able to end it.
        let started = or(async { Some(begin(config, services).await) }, async {
            if let StopReason::Signal(signal) = stop.as_mut().await {
                tracing::info!("received signal {signal} before the start was complete");
                ending::end_by(signal);
            }
            None
        });
        let Some(streams) = started.await.expect("a signal ends the process")? else {
            // A proxy has no data to save.
            if let StopReason::Signal(signal) = stop.await {
                tracing::info!("received signal {signal}; the proxy ends");
                supervisor::stopping().await;
                ending::end_by(signal);
            }
            return Ok(());
        };

        let removed = async {
            streams.member.signals.may_leave.wait().await;
            StopReason::Removed { has_successor: restart::has_successor(config, &streams).await }
        };
        match or(stop, removed).await {
            StopReason::Signal(signal) => {
                stop_cleanly(&streams, &format!("received signal {signal}")).await;
                ending::end_by(signal)
            }
            StopReason::Removed { has_successor } => {
                stop_cleanly(&streams, "this member was removed").await;
                if has_successor {
                    restart::as_successor(&streams);
                }
                Ok(())
            }
        }
    })
}

enum StopReason {
    Signal(i32),
    Removed { has_successor: bool },
}

/// Starts a member or a proxy. Returns `None` for a proxy.
async fn begin(config: &Config, services: Services) -> Result<Option<Rc<PeerStreams>>, StartError> {
    role::log_start(config)?;
    let (warnings, errors) = check::flaws(config);
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    if !errors.is_empty() {
        return Err(StartError::Config(errors.join("\n")));
    }
    match role::decide(config).await? {
        ProcessRole::Member(config) => start_member(&config, services).await.map(Some),
        ProcessRole::Proxy if config.root_password.is_some() => Err(StartError::Config(PROXY_HAS_NO_USERS.to_owned())),
        ProcessRole::Proxy => {
            proxy::http::start(config).await?;
            supervisor::ready().await;
            Ok(None)
        }
    }
}

/// Starts a member. Clients are served later, when the cluster is ready.
async fn start_member(config: &Config, services: Services) -> Result<Rc<PeerStreams>, StartError> {
    let begun = clock::monotonic();
    let secret = peer_secret::read_given(config).map_err(StartError::Config)?;

    let client_listeners = open_all(&config.listen_client_addresses, config.reuse_port).await?;
    let peer_listeners = open_all(&config.listen_peer_addresses, config.reuse_port).await?;
    let monitor_listeners = open_all(&config.listen_metrics_addresses, config.reuse_port).await?;

    supervisor::recovering().await;
    let resources = Resources::open(config)?;
    warn_of_access(config.directories().chain(config.archive_dir.as_deref()))
        .for_each(|warning| tracing::warn!("{warning}"));

    let open_tls = |settings, urls: &[Url], purpose| {
        let hosts = urls.iter().map(|url| url.host().to_owned()).collect();
        TlsContext::open(settings, hosts, purpose, Rc::default()).map_err(StartError::Config)
    };
    let client_urls = [&config.listen_client_urls[..], &config.listen_metrics_urls[..]].concat();
    let no_tls = TlsSettings::default();
    let client_tls = match open_tls(&config.client_tls, &client_urls, TlsPurpose::Clients) {
        // As in etcd, files that no listener needs don't prevent the start.
        Err(error) if !client_urls.iter().any(Url::is_secure) => {
            tracing::warn!("ignored the client TLS files, because no client URL uses TLS: {error}");
            open_tls(&no_tls, &client_urls, TlsPurpose::Clients)?
        }
        opened => opened?,
    };
    let peer_tls = open_tls(&config.peer_tls, &config.listen_peer_urls, TlsPurpose::Members)?
        .advertising(&config.initial_advertise_peer_urls);
    let (client_tls, peer_tls) = (Rc::new(client_tls), Rc::new(peer_tls.connecting_from(config.local_peer_address)));

    let memory = resources.as_ref().map_or_else(|| MemoryBudget::size_of(config), |known| known.memory.size);
    let callers = Callers::new(secret.clone(), token_hash(&config.initial_cluster_token));
    let pre_start = Rc::new(PreStart::new(config.etcd_version.clone(), memory.threshold(), callers));
    pre_start.replaces_etcd.set(resources.is_none());

    let listeners = [&client_listeners, &peer_listeners, &monitor_listeners].map(Vec::len);
    let [of_clients, of_peers, of_monitors] = connection_limits(config.connections_max, process::max_fds(), listeners);
    if config.connections_max > of_clients.open as u64 {
        tracing::info!(
            "each client listener accepts at most {} connections, because the process may not open more descriptors \
             (ulimit -n)",
            of_clients.open
        );
    }
    let (peer_addresses, client_addresses) = (&config.listen_peer_addresses, &config.listen_client_addresses);
    let (monitor_addresses, monitor_urls) = (&config.listen_metrics_addresses, &config.listen_metrics_urls);
    for (listeners, addresses, urls, tls, audience) in [
        (peer_listeners, peer_addresses, &config.listen_peer_urls, &peer_tls, Audience::Members),
        (monitor_listeners, monitor_addresses, monitor_urls, &client_tls, Audience::Monitors),
        (client_listeners, client_addresses, &config.listen_client_urls, &client_tls, Audience::Clients),
    ] {
        for (listening, address) in listeners.into_iter().zip(addresses) {
            let protocol = spoken_at(address, urls, tls);
            let limits = match audience {
                Audience::Clients => of_clients.clone(),
                Audience::Members => of_peers.clone(),
                Audience::Monitors => of_monitors.clone(),
            };
            let listener = Listener::new(listening, protocol);
            let idle_limit = config.timeouts.idle_limit();
            let accept = listener::accept(Rc::clone(&pre_start), listener, limits, audience, idle_limit);
            glommio::spawn_local(accept).detach();
        }
    }

    let recovery_begun = clock::monotonic();
    let on_progress = |progress: LoadProgress| pre_start.set_progress((progress.read, progress.total));
    let Opened {
        mut node,
        files,
        wal,
        snapshot,
        identity,
        initial_members,
        has_joined,
        tail_cut_reason,
        trial,
        resources,
    } = open_node(config, &peer_tls, &pre_start.callers, on_progress, resources).await?;
    let Resources { directory, usage, memory, .. } = resources;
    let recovered_in = recovery_begun.elapsed();
    node.set_quotas(Quotas {
        state_bytes: memory.ceilings.quota,
        pending_bytes: memory.ceilings.writes_pending,
        prefixes: config
            .prefix_quotas
            .iter()
            .map(|(prefix, &bytes)| PrefixQuota { prefix: prefix.clone(), bytes })
            .collect(),
    });
    node.set_retention(config.auto_compaction.map(|keep| match keep {
        AutoCompaction::Time(time) => Retention::Time(time),
        AutoCompaction::Revisions(count) => Retention::Revisions(count),
    }));
    node.set_takeover_policy(TakeoverPolicy {
        is_manual: config.is_takeover_manual,
        quota_bytes: memory.ceilings.quota,
        serves_v2: config.access.has_v2 == Some(true),
        is_way_back_open: trial.is_some(),
    });

    // Without a version in the data, the version is logged when the cluster has agreed on one.
    let version = node.cluster_version();
    if !version.is_empty() {
        tracing::info!("set the cluster version to {version} from store");
        tracing::info!("enabled capabilities for version {version}");
    }

    let snapshots = config.max_snapshots.map_or(usize::MAX, |keep| usize::try_from(keep).unwrap_or(usize::MAX));
    let keep = KeepPolicy { snapshots, layers: layers_for(process::max_fds()) };
    let log =
        LogManager::new(wal, (directory.snap().clone(), keep), snapshot, usage).with_history(config.history_retention);
    if let Some(Err(unusable)) = config.archive_dir.as_deref().map(directory::check) {
        tracing::warn!("the archive can't be written: {unusable}");
    }
    let replaces_earlier = config.restore_from.as_ref().is_some_and(|source| source.is_dir()) || node.has_rejoined();
    let origin = LogOrigin { replaces_earlier, has_joined };
    let open_archive = |target| Archive::new(directory.wal(), directory.snap(), target, identity, origin);
    let archive = config.archive_dir.as_deref().map(open_archive).transpose()?;
    let wal_dir = directory.wal().clone();
    let history =
        HistoryFiles { wal: wal_dir.clone(), snap: directory.snap().clone(), archive: config.archive_dir.clone() };
    let values = ValueFiles::new(files);

    let disk = Disk::new(log, directory, archive)?;
    disk.report_method(services.ring);
    if let Some(files) = trial {
        disk.mirror.start(files)?;
    }
    let limits = MemoryLimits::new(memory.ceilings, memory.watches, memory.size);
    let member = LocalMember::new(node, disk, values, limits, config.election_timeout);
    member.index_thread.start(&member.index)?;
    if config.metrics_extensive {
        member.metrics.extend();
    }
    member.metrics.recovery.set(nanos(recovered_in));

    let credentials = Rc::new(Credentials::new()?);
    let options = FrontendOptions {
        passwords: Rc::new(Passwords::new(Rc::clone(&credentials), config.bcrypt_cost)),
        access: AccessControl {
            credentials,
            tokens: Tokens::new(&config.tokens)?,
            settings: config.access,
            has_peer_secret: secret.is_some(),
            is_strict: config.strict_permissions,
        },
        cluster_token: token_hash(&config.initial_cluster_token),
        log_clients: config.log_clients,
        etcd_version: config.etcd_version.clone(),
        limits: RequestLimits { http1: config.limits, v3: config.v3_limits },
        cors: CorsLayer::new(config),
        services,
        profiler: Profiler::new(config.pprof),
        console: config.has_console.then(|| Console::new(Rc::clone(&peer_tls))),
        history,
        tls: [Rc::clone(&client_tls), Rc::clone(&peer_tls)],
    };
    let front = Frontend::new(Rc::clone(&member), options);

    let streams = PeerStreams::new(front, Rc::clone(&peer_tls), secret, config);

    glommio::spawn_local(tls::files::watch(Rc::clone(&client_tls))).detach();
    glommio::spawn_local(tls::files::watch(Rc::clone(&peer_tls))).detach();
    glommio::spawn_local(checkpoint::run(Rc::clone(&member), peer_tls, config.snapshot_count)).detach();
    spawn_member_tasks(&member, identity, &wal_dir);
    glommio::spawn_local(install::run(Rc::clone(&member), !config.force_new_cluster)).detach();
    glommio::spawn_local(archive::run(Rc::clone(&member), config.archive_retention)).detach();
    spawn_client_tasks(front, config.timeouts);
    spawn_peer_tasks(&streams);
    glommio::spawn_local(restart::for_former_peers(config.clone(), Rc::clone(&streams))).detach();
    glommio::spawn_local(restart::follow_directory(config.clone(), Rc::clone(&streams))).detach();

    // The log line describes the state after the replay, unless an entry waits for a value from the disk.
    member.turn();
    while member.node.borrow().has_more_to_do() {
        executor::yield_now().await;
        member.turn();
    }
    log_recovered(&member, config, begun);

    peers::book::update(&streams);
    initial_members.iter().for_each(|member| peers::book::introduce(&streams, member.id, &member.peer_urls));
    glommio::spawn_local(driver::tick(Rc::clone(&member), config.heartbeat_interval)).detach();

    let engine = Engine::new(front, accept::server(&streams));
    glommio::spawn_local(Rc::clone(&engine).run()).detach();
    pre_start.open(engine);
    for url in &config.listen_metrics_urls {
        tracing::info!("listening for metrics on {url}");
    }

    let urls = (config.listen_client_urls.clone(), given_peer_urls(config).to_vec());
    let password = config.root_password.clone();
    glommio::spawn_local(serve_when_ready(front, tail_cut_reason, urls, password, begun)).detach();
    Ok(streams)
}

fn log_recovered(member: &LocalMember, config: &Config, begun: Instant) {
    let node = member.node.borrow();
    tracing::info!(
        member = %node.config().id,
        cluster = %node.config().cluster,
        nodes = node.store().nodes(),
        keys = node.mvcc().keys(),
        revision = %node.mvcc().revision(),
        milliseconds = begun.elapsed().as_millis(),
        "recovered {}",
        config.data_dir.display()
    );
}

fn spawn_member_tasks(member: &Rc<LocalMember>, identity: Identity, wal_dir: &FsMedium) {
    glommio::spawn_local(driver::drive(Rc::clone(member))).detach();
    glommio::spawn_local(sync::sync(Rc::clone(member))).detach();
    glommio::spawn_local(sync::read_entries(Rc::clone(member))).detach();
    glommio::spawn_local(sync::work_on_files(Rc::clone(member))).detach();
    glommio::spawn_local(release::run(Rc::clone(member))).detach();
    glommio::spawn_local(snapshot::run(Rc::clone(member), identity)).detach();
    glommio::spawn_local(snapshot::merge(Rc::clone(member))).detach();
    glommio::spawn_local(guard::run(Rc::clone(member))).detach();
    glommio::spawn_local(allocator::run(Rc::clone(member))).detach();
    glommio::spawn_local(repair::serve_node(Rc::clone(member))).detach();
    glommio::spawn_local(place::place(Rc::clone(member))).detach();
    glommio::spawn_local(repair::serve_members(Rc::clone(member))).detach();
    glommio::spawn_local(repair::check_values(Rc::clone(member))).detach();
    glommio::spawn_local(repair::check_blocks(Rc::clone(member))).detach();
    glommio::spawn_local(differing::run(Rc::clone(member))).detach();
    glommio::spawn_local(erasure::run(Rc::clone(member))).detach();
    glommio::spawn_local(remove_tail_cut_note(Rc::clone(member), wal_dir.clone())).detach();
}

fn spawn_client_tasks(front: &'static Frontend, timeouts: Timeouts) {
    glommio::spawn_local(deliver::run(front)).detach();
    glommio::spawn_local(deliver::fan_out(front)).detach();
    glommio::spawn_local(sweeper::run(front, timeouts)).detach();
    glommio::spawn_local(sweeper::time_progress(front)).detach();
    glommio::spawn_local(front.searches.fill_gaps(|| front.member.node.borrow().memory())).detach();
}

fn spawn_peer_tasks(streams: &Rc<PeerStreams>) {
    glommio::spawn_local(peers::book::keep_book(Rc::clone(streams))).detach();
    glommio::spawn_local(peers::probes::run(Rc::clone(streams))).detach();
    glommio::spawn_local(peers::book::confirm_members(Rc::clone(streams))).detach();
    glommio::spawn_local(peers::snapshots::send_all(Rc::clone(streams))).detach();
}

/// Divides the descriptors that the process may open, except for those of its files, among the listeners for clients,
/// members and metrics. Members and metrics get far more than they need. `setting` is `--ringd-connections-max`.
fn connection_limits(
    setting: u64,
    descriptors: u64,
    [clients, members, monitors]: [usize; 3],
) -> [ConnectionLimits; 3] {
    let for_others = descriptors / 8;
    let for_monitors = if monitors > 0 { (for_others / 2).min((MONITORS_MAX * monitors) as u64) } else { 0 };
    let for_clients = descriptors.saturating_sub(descriptors_needed(layers_for(descriptors)) + for_others);
    let limits = |all, listeners| ConnectionLimits::of(setting, all, listeners);
    [limits(for_clients, clients), limits(for_others - for_monitors, members), limits(for_monitors, monitors)]
}

/// Starts to serve clients as soon as the cluster knows this member and all writes that were acknowledged before the start
/// are applied. `tail_cut_reason` is explained at [`Opened`].
async fn serve_when_ready(
    front: &'static Frontend,
    tail_cut_reason: String,
    (client_urls, peer_urls): (Vec<Url>, Vec<Url>),
    password: Option<RootPassword>,
    begun: Instant,
) {
    let published = async {
        front.member.signals.published.wait().await;
        if let Some(password) = &password {
            root_password::apply(front, password).await;
        }
    };
    let serves_reads_only = async {
        // Clients must not be served before the root password is set.
        if password.is_some() {
            pending::<()>().await;
        }
        wait_for_read_only_service(&front.member).await;
    };
    or(or(published, serves_reads_only), report_waiting(front, &tail_cut_reason, &peer_urls)).await;
    front.begin_service();
    glommio::spawn_local(open_api::warn(front)).detach();
    glommio::spawn_local(checks::log(&front.member, front.access.settings.has_v2)).detach();
    for url in client_urls {
        tracing::info!("serving client requests on {url}");
    }
    front.member.metrics.ready_after.set(nanos(begun.elapsed()));
    tracing::info!(milliseconds = begun.elapsed().as_millis(), "ready to serve client requests");
    supervisor::ready().await;
    quorum::warn_if_moved_alone(&front.member, &peer_urls);
    quorum::watch(&front.member, &peer_urls, || !front.is_stopping()).await;
}

/// Waits until this member can only serve reads: it is the only voter, it has applied all committed entries, and its
/// disk is full, so that it may be unable to publish its name and client URLs.
async fn wait_for_read_only_service(member: &LocalMember) {
    while !(member.disk.is_full() && member.node.borrow().is_current_alone()) {
        Timer::new(ROOM_POLL).await;
    }
}

/// Logs why clients are not served yet, whenever the reason changes. Never ends.
async fn report_waiting(front: &Frontend, tail_cut_reason: &str, peer_urls: &[Url]) {
    let member = &front.member;
    let (mut logged, mut has_logged_note) = (String::new(), false);
    loop {
        Timer::new(REPORT_WAITING_EVERY).await;
        supervisor::waiting().await;

        let (reached, others) = member.peers.reached();
        let (leader, is_gated) = {
            let node = member.node.borrow();
            // While a cluster is being founded, there are no entries that could be missing.
            (node.leader(), node.may_have_forgotten() && !node.is_founding())
        };
        let why = if let Some(why) = explain_other_founder(front).await {
            why
        } else if leader == MemberId::default() {
            quorum::why_nobody_leads(member, peer_urls)
        } else if member.node.borrow().state_differs() {
            format!("the state of this member differs, and leader {leader} has not sent a snapshot yet")
        } else {
            format!("leader {leader} has not sent all entries to this member yet")
        };

        if why != logged {
            tracing::warn!("waiting for the cluster before clients are served: {why}");
            logged = why;
        }

        let misses_members = leader == MemberId::default() && reached < others;
        if is_gated && misses_members && !std::mem::replace(&mut has_logged_note, true) {
            tracing::warn!(
                "this member's log may lack its last entries ({tail_cut_reason}): it votes only after it has reached all \
                 other members. quorum.md in the manual describes what to do if one of them is lost for good"
            );
        }
    }
}

/// Explains the wait of a member that founds a cluster whose other members run etcd.
async fn explain_other_founder(front: &Frontend) -> Option<String> {
    let [_, peer_tls] = &front.tls;
    let is_founding = |node: &Node| node.is_founding() && node.origin().is_none();
    if !is_founding(&front.member.node.borrow()) {
        return None;
    }
    join::explain_other_founder(peer_tls, front.member.peers.all().iter().flat_map(|peer| peer.urls()).collect()).await
}

/// Removes the note that the log may lack entries when the node has caught up.
async fn remove_tail_cut_note(member: Rc<LocalMember>, wal_dir: FsMedium) {
    loop {
        member.signals.note_obsolete.wait().await;
        let medium = wal_dir.clone();
        match glommio::executor().spawn_blocking(move || clear_tail_cut(&medium)).await {
            Ok(()) => {
                if member.node.borrow().has_rejoined() {
                    tracing::info!("this member has caught up, and votes again");
                }
                member.input(Input::TailCutFileRemoved);
            }
            Err(error) => {
                die(&format!("cannot remove the note about lost log entries in {}: {error}", wal_dir.path().display()))
            }
        }
    }
}

/// Hands over leadership, waits for requests in progress, and makes the log durable.
async fn stop_cleanly(streams: &PeerStreams, why: &str) {
    let (member, front) = (&streams.member, streams.front);
    tracing::info!("{why}; stopping");
    supervisor::stopping().await;
    member.signals.not_leading.take();
    member.input(Input::TransferLeadership);
    let timeout = async {
        Timer::new(HAND_OVER_PATIENCE).await;
    };
    or(member.signals.not_leading.wait(), timeout).await;
    front.begin_stop();
    let deadline = clock::monotonic() + STOP_PATIENCE;
    // Streams between members are closed last, because requests in progress may need the other members.
    while front.connections.borrow().len() > streams.incoming.borrow().len() && clock::monotonic() < deadline {
        Timer::new(STOP_STEP).await;
    }
    streams.close_all();
    let rest = member.node.borrow_mut().take_pending_hard_state();
    if let Some(append) = rest
        && let Err(error) = member.disk.append(&append)
    {
        tracing::warn!("the last commit index was not written ({error}); the next start replays some more entries");
    }
    member.disk.request_sync();
    while !member.disk.is_clean() {
        Timer::new(STOP_STEP).await;
    }
    front.report_omitted(true);
    archive::complete(member).await;
    tracing::info!("stopped");
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::sync::mpsc::channel;
    use std::sync::{Arc, Mutex};

    use bytes::Bytes;
    use ringd_storage::payload::command::Command;
    use ringd_storage::payload::v3::{Put, Write};

    use super::*;
    use crate::core::disk::log_manager::{Admission, SizeChange};
    use crate::core::event::ClientToken;

    /// More threads for blocking work than the executor has.
    const THREADS: usize = 20;

    /// Performs `work` while all threads for blocking work are occupied, for example by followers that fetch snapshots.
    async fn while_threads_are_busy(work: impl Future<Output = ()>) {
        let (release, gate) = channel::<()>();
        let gate = Arc::new(Mutex::new(gate));
        let occupy = |_| {
            let gate = Arc::clone(&gate);
            glommio::spawn_local(glommio::executor().spawn_blocking(move || gate.lock().unwrap().recv().is_err()))
        };
        let busy: Vec<_> = (0..THREADS).map(occupy).collect();
        work.await;
        drop(release);
        for thread in busy {
            assert!(thread.await, "the thread was occupied until now");
        }
    }

    #[test]
    fn connections_leave_descriptors_for_files() {
        for descriptors in [1024, 4096, 65_536, 1 << 20] {
            for listeners in [[1, 1, 0], [1, 1, 1], [2, 1, 9], [5, 3, 2]] {
                let limits = connection_limits(u64::MAX, descriptors, listeners);
                let all = limits.iter().zip(listeners).map(|(limits, count)| limits.together + limits.rejected * count);
                let used = all.sum::<usize>() as u64;
                let for_files = descriptors_needed(layers_for(descriptors));
                assert!(
                    for_files >= 128 && used + for_files <= descriptors,
                    "{used} of {descriptors} for {listeners:?}"
                );
                assert!(2 * used > descriptors, "{used} of {descriptors} for {listeners:?}");
            }
        }
        assert_eq!(connection_limits(7, 1024, [1, 1, 1]).map(|limits| limits.open), [7; 3]);
    }

    #[test]
    fn the_log_does_not_wait_for_other_blocking_work() {
        // These values don't fit into the first segment, which is small, so the log must publish a second one.
        const WRITES: u64 = 12;
        const PATIENCE: Duration = Duration::from_secs(60);
        const POLL: Duration = Duration::from_millis(5);
        let scratch = tempfile::tempdir().unwrap();
        let args = [OsString::from("--data-dir"), scratch.path().into()];
        let config = Config::parse(args, [], |_| Err(String::new())).unwrap();
        executor::build().unwrap().run(async {
            let tls = TlsContext::open(&config.peer_tls, Vec::new(), TlsPurpose::Members, Rc::default());
            let resources = Resources::open(&config).unwrap();
            let opened =
                open_node(&config, &Rc::new(tls.unwrap()), &Callers::default(), |_| (), resources).await.unwrap();
            let Resources { directory, usage, memory, .. } = opened.resources;
            let keep = KeepPolicy { snapshots: 1, layers: 1 };
            let log = LogManager::new(opened.wal, (directory.snap().clone(), keep), None, usage);
            let wal_dir = directory.wal().clone();
            let disk = Disk::new(log, directory, None).unwrap();
            let values = ValueFiles::new(opened.files);
            let limits = MemoryLimits::new(memory.ceilings, memory.watches, memory.size);
            let member = LocalMember::new(opened.node, disk, values, limits, config.election_timeout);
            spawn_member_tasks(&member, opened.identity, &wal_dir);
            member.turn();
            while member.node.borrow().has_more_to_do() {
                member.turn();
            }
            let revision = || member.node.borrow().mvcc().revision().get();
            let first = revision();
            let writes = async {
                member.signals.published.wait().await;
                let value = vec![7; 1 << 20];
                for number in 0..WRITES {
                    while member.disk.admit(value.len(), SizeChange::Grows) != Admission::Yes {
                        Timer::new(POLL).await;
                    }
                    let token = ClientToken { slot: 0, generation: 0, seq: 0 };
                    let put = Command::V3(Write::Put(Put::new(b"k", &value)));
                    member.propose(token, put, Bytes::new(), clock::now());
                    while revision() == first + number {
                        Timer::new(POLL).await;
                    }
                }
            };
            let timeout = async {
                Timer::new(PATIENCE).await;
            };
            while_threads_are_busy(or(writes, timeout)).await;
            assert_eq!(revision(), first + WRITES);
        });
    }
}
