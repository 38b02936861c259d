//! Finds the members of a new cluster in a key space of the v3 API (`--discovery-endpoints`), as etcd 3.6 and later
//! versions do.
//!
//! The key `/_etcd/registry/TOKEN/_config/size` contains the number of members. Each member creates the key
//! `/_etcd/registry/TOKEN/members/ID` with `NAME=URL,…` as its value. The members whose keys were created first
//! form the cluster. Requests use JSON, and are repeated until the service responds.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use glommio::timer::Timer;
use ringd_storage::ids::MemberId;
use serde_json::{Value, json};

use super::discovery::parse_registrations;
use crate::api::v2::discovery::DiscoveryError;
use crate::config::joining::V3Discovery;
use crate::config::url::Url;
use crate::shell::net::http_client::{self, HttpResponse};
use crate::shell::net::tls::files::{TlsContext, TlsPurpose};
use crate::shell::net::tls::worker::HandshakeWorker;
use crate::shell::net::{dial, transfer};

/// Interval at which the list of members is read until all have registered.
const LIST_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after all endpoints have failed.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Registers a member (`own` is the ID and `NAME=URL,…`), and waits until all members are known. A proxy has no `own`
/// and doesn't register. Returns the names and peer URLs.
///
/// # Errors
/// See [`DiscoveryError`].
pub async fn run(
    settings: &V3Discovery,
    own: Option<(MemberId, &str)>,
) -> Result<BTreeMap<String, Vec<Url>>, DiscoveryError> {
    let worker = Rc::new(HandshakeWorker::default());
    let tls = TlsContext::open(&settings.tls, Vec::new(), TlsPurpose::Proxied, worker);
    let mut service = DiscoveryService { settings, tls: tls.map_err(DiscoveryError::Refused)?, token: None };

    let directory = format!("/_etcd/registry/{}", settings.token.trim_matches('/'));
    let size = service.range(&format!("{directory}/_config/size"), "").await?;
    let size = size.first().ok_or_else(|| DiscoveryError::Refused("discovery: size key not found".to_owned()))?;
    let size = size.value.trim().parse().ok().filter(|size| *size > 0).ok_or(DiscoveryError::BadSize)?;

    let own = own.map(|(id, contents)| (format!("{directory}/members/{id}"), contents));
    let (mut is_registered, mut known) = (false, None);

    loop {
        // `0` follows `/` in ASCII, so that the range has all keys of the directory.
        let mut members = service.range(&format!("{directory}/members/"), &format!("{directory}/members0")).await?;
        members.sort_by_key(|member| member.created);

        if let Some((key, contents)) = &own {
            if members.len() >= size && !members[..size].iter().any(|member| member.key == *key) {
                return Err(DiscoveryError::Full);
            }
            if !is_registered {
                service.call("/v3/kv/put", &json!({"key": encode(key), "value": encode(contents)})).await?;
                is_registered = true;
                continue;
            }
        }

        members.truncate(size);
        if known != Some(members.len()) {
            tracing::info!("discovery: {} of {size} members have registered", members.len());
            known = Some(members.len());
        }
        if members.len() == size {
            return parse_registrations(&members.into_iter().map(|member| member.value).collect::<Vec<_>>());
        }

        Timer::new(LIST_INTERVAL).await;
    }
}

/// A key of the service with its value.
struct RegistryEntry {
    key: String,
    value: String,
    /// The create revision.
    created: u64,
}

struct DiscoveryService<'s> {
    settings: &'s V3Discovery,
    tls: TlsContext,
    /// The authentication token from the last login.
    token: Option<String>,
}

impl DiscoveryService<'_> {
    /// The keys from `key` to before `end`, or one key if `end` is empty.
    async fn range(&mut self, key: &str, end: &str) -> Result<Vec<RegistryEntry>, DiscoveryError> {
        let found = self.call("/v3/kv/range", &json!({"key": encode(key), "range_end": encode(end)})).await?;
        let entries = found["kvs"].as_array().map_or(&[][..], Vec::as_slice).iter().map(|entry| {
            // A missing field has the default value.
            let text =
                |name: &str| String::from_utf8(STANDARD.decode(entry[name].as_str().unwrap_or_default()).ok()?).ok();
            let created = entry["create_revision"].as_str()?.parse().ok()?;
            Some(RegistryEntry { key: text("key")?, value: text("value")?, created })
        });
        entries.collect::<Option<Vec<_>>>().ok_or(DiscoveryError::BadEndpoint)
    }

    /// Calls a method. Tries the endpoints in turn, without a limit, after network errors, a status of 500 or above, or
    /// an expired token.
    async fn call(&mut self, path: &str, request: &Value) -> Result<Value, DiscoveryError> {
        loop {
            for endpoint in &self.settings.endpoints {
                let failure = match self.call_at(endpoint, path, request).await {
                    Ok(response) if response.head.status == 200 => {
                        return serde_json::from_slice(&response.body).map_err(|_| DiscoveryError::BadEndpoint);
                    }
                    Ok(response) => {
                        let error: Value = serde_json::from_slice(&response.body).unwrap_or_default();
                        let status = response.head.status;
                        let error = error["message"].as_str().map_or_else(|| format!("status {status}"), str::to_owned);
                        // Status 401 for a request with a token is taken as its expiry. The next attempt logs in again.
                        let has_expired = status == 401 && self.token.take().is_some();
                        if status < 500 && !has_expired {
                            return Err(DiscoveryError::Refused(error));
                        }
                        error
                    }
                    Err(error) => error.to_string(),
                };
                tracing::warn!("discovery: {endpoint}: {failure}; trying again");
            }
            Timer::new(RETRY_PAUSE).await;
        }
    }

    async fn call_at(&mut self, endpoint: &Url, path: &str, request: &Value) -> io::Result<HttpResponse> {
        if let (Some((name, password)), None) = (&self.settings.login, &self.token) {
            let login = json!({"name": name, "password": password});
            let response = self.send(endpoint, "/v3/auth/authenticate", &login).await?;
            let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            match json["token"].as_str() {
                Some(token) => self.token = Some(token.to_owned()),
                None => return Ok(response),
            }
        }
        self.send(endpoint, path, request).await
    }

    async fn send(&self, endpoint: &Url, path: &str, request: &Value) -> io::Result<HttpResponse> {
        let V3Discovery { dial_timeout, request_timeout, .. } = *self.settings;
        let (host, body) = (endpoint.host_port(), request.to_string());
        let login = self.token.as_ref().map_or_else(String::new, |token| format!("Authorization: {token}\r\n"));
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Type: application/json\r\n{login}\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = transfer::limited(dial_timeout, dial::reach_within(&self.tls, endpoint, dial_timeout)).await?;
        transfer::limited(request_timeout, http_client::exchange(&mut stream, request.as_bytes())).await
    }
}

fn encode(text: &str) -> String {
    STANDARD.encode(text)
}
