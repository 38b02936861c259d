//! Statistics, metrics, variables and the log level.

use super::probes::{self, Probe};
use super::profile;
use crate::api::admin;
use crate::api::router::Route;
use crate::api::v2::params::walk_pairs;
use crate::api::v2::{members, stats};
use crate::api::vars;
use crate::config::LogLevel;
use crate::config::flags::shown_command_line;
use crate::metrics::{self, HotPrefixes, SAMPLE_EVERY};
use crate::shell::auth::credentials::Api;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::frontend::Frontend;
use crate::shell::clients::service::ops::observe;
use crate::shell::host::{clock, process};
use crate::shell::net::gzip;
use crate::wire::http_response::{JSON, ResponseHead, append_response, append_response_bytes};

/// Serves a request with a permitted method. Returns `None` if another module serves the route.
pub fn serve(
    calls: &mut Calls,
    call: &HttpCall<'_>,
    route: &Route<'_>,
    query: &[u8],
    out: &mut Vec<u8>,
) -> Option<Next> {
    let (front, context) = (calls.front, call.context);
    let date = front.responder.date(clock::now());
    let head = front.responder.head(200, context, &date);
    let json = ResponseHead { content_type: JSON, ..head };
    let node = front.member.node.borrow();
    match route {
        Route::StatsSelf => {
            let config = node.config();
            let own = stats::SelfStats {
                name: &config.name,
                id: config.id,
                leads: node.is_leader(),
                started: front.member.clock.begun.1,
                leader: node.leader(),
                leader_since: front.member.leadership.since.get(),
                appends_received: front.member.metrics.appends_received.get(),
                appends_sent: front.member.metrics.appends_sent.get(),
            };
            append_response(out, &json, |out| stats::render_self(out, &own, clock::now()));
        }
        Route::StatsStore => {
            let store = node.store();
            append_response(out, &json, |out| stats::render_store(out, store.stats(), store.watcher_count()));
        }
        Route::StatsLeader if node.is_leader() => {
            let peers = front.member.metrics.peers.borrow();
            let followers = peers.iter().map(|peer| (peer.id.as_str(), *peer.latency.borrow()));
            append_response(out, &json, |out| stats::render_leader(out, node.leader(), followers));
        }
        Route::StatsLeader => {
            let head = ResponseHead { status: 403, ..json };
            append_response(out, &head, |out| members::render_message(out, stats::NOT_LEADER));
        }
        Route::Health => return Some(probes::health(front, call, query, out)),
        Route::Livez(name) => return probes::serve(front, call, Probe::Live, name, query, out),
        Route::Readyz(name) => return probes::serve(front, call, Probe::Ready, name, query, out),
        Route::Pprof(rest) => return profile::serve(calls, call, rest, query, out),
        Route::Metrics => {
            let head = ResponseHead { content_type: metrics::CONTENT_TYPE, ..head };
            let mut text = Vec::new();
            metrics::table::render(&mut text, &front.member.metrics, &observe::scrape(front));
            gzip::append_text(out, &head, gzip::is_accepted(&call.request.head), &text);
        }
        Route::DebugVars => {
            let head = ResponseHead { content_type: vars::CONTENT_TYPE, ..head };
            append_response(out, &head, |out| render_vars(calls, query, out));
        }
        _ => return None,
    }
    Some(Next::Served)
}

/// The decoded value of a parameter of `query`.
pub fn parameter(query: &[u8], wanted: &str) -> Option<Vec<u8>> {
    let (mut decoded, mut found) = (Vec::new(), None);
    walk_pairs(query, &mut decoded, |name, value| {
        if name == wanted.as_bytes() {
            found = Some(value);
        }
    })
    .ok()?;
    Some(found?.text(&decoded).to_vec())
}

/// The query with which a member asks for the variables of another one, for a client that has sent `query`.
pub fn member_query(front: &Frontend, query: &[u8]) -> String {
    let mut asked = format!("cluster={}", front.responder.cluster_id());
    if let Some(parent) = parameter(query, "below") {
        asked.push_str("&below=");
        asked.extend(parent.iter().map(|byte| format!("%{byte:02x}")));
    }
    asked
}

/// Appends the body of `/debug/vars`. A peer URL doesn't show the command line, and shows key prefixes only to callers that
/// could also open the stream of a member. With `below=PREFIX`, the prefixes and samples are those below this prefix.
fn render_vars(calls: &Calls, query: &[u8], out: &mut Vec<u8>) {
    let (front, is_peer) = (calls.front, calls.conn.is_peer());
    let now = process::read(0);
    let process = vars::ProcessVars {
        command_line: if is_peer { Vec::new() } else { shown_command_line(std::env::args_os()) },
        max_fds: now.max_fds,
        resident_bytes: now.resident_bytes,
        virtual_bytes: now.virtual_bytes,
    };

    let node = front.member.node.borrow();
    let is_member = !front.access.has_peer_secret && query == member_query(front, query).as_bytes();
    let parent = parameter(query, "below");
    let mut sampled = 0;
    let mut ranking = |hot: &HotPrefixes, api: Api| {
        // Root of one API may not read the keys of the other.
        let is_hidden = api.has_auth(&node) || is_peer && !is_member;
        let mut ranking = match &parent {
            _ if is_hidden => Vec::new(),
            Some(parent) => hot.ranking_below(parent),
            None => hot.ranking(),
        };
        sampled += if parent.is_some() { ranking.iter().map(|hot| hot.count).sum() } else { hot.samples() };
        ranking.truncate(metrics::SLOTS);
        ranking
    };
    let (v2, v3) = (&front.member.metrics.hot, &front.member.metrics.hot_v3);
    let ranking = metrics::merge_hot(ranking(v2, Api::V2), ranking(v3, Api::V3));
    let hot = vars::HotPrefixVars {
        sampled,
        sample_every: SAMPLE_EVERY,
        prefixes: ranking.iter().map(|hot| (hot.prefix.as_slice(), hot.count)).collect(),
    };
    vars::render(out, &process, &hot, &node.raft_status());
}

/// `PUT /config/local/log`. The permission was checked.
pub fn set_log_level(front: &Frontend, call: &HttpCall<'_>, out: &mut Vec<u8>) -> Next {
    let date = front.responder.date(clock::now());
    let head = front.responder.head(204, call.context, &date);
    match admin::parse_log_level(call.request.body.unwrap_or_default()) {
        Ok(level) => {
            let level = log_level(level);
            (front.services.set_log_level)(level);
            tracing::info!("log level is {level:?}");
            append_response_bytes(out, &head, b"");
        }
        Err(message) => {
            let head = ResponseHead { status: 400, content_type: JSON, ..head };
            append_response(out, &head, |out| members::render_message(out, &message));
        }
    }
    Next::Served
}

/// The nearest of ringd's log levels.
fn log_level(level: admin::LogLevel) -> LogLevel {
    match level {
        admin::LogLevel::Critical | admin::LogLevel::Error => LogLevel::Error,
        admin::LogLevel::Warning | admin::LogLevel::Notice => LogLevel::Warn,
        admin::LogLevel::Info => LogLevel::Info,
        admin::LogLevel::Debug | admin::LogLevel::Trace => LogLevel::Debug,
    }
}
