//! Requests that change etcd's v2 store. It has the members below `/0`, the keys below `/1`, and users and roles below `/2`.
//!
//! Each change takes an index, which clients see in their keys.

use ringd_storage::ids::{EtcdIndex, MemberId, UnixNanos};
use ringd_storage::payload::origin::{EtcdVersion, OriginRecord};
use ringd_storage::payload::{KeyWrite, ProposalId, WriteMethod};
use serde_json::Value;

use super::Progress;
use crate::cluster::membership::Membership;
use crate::effects::{Effects, Notice};
use crate::etcd::request::{Request, decode};
use crate::outcome::{ProposalFailure, ProposalOutcome};
use crate::state::machine::Machine;
use crate::v2::auth::V2Auth;
use crate::v2::{Fired, PATH_BYTES_MAX, Store, StoreErrorCode};

/// The parts of the state that etcd has in its v2 store.
pub(super) struct V2State<'a> {
    pub(super) store: &'a mut Store,
    pub(super) auth: &'a mut V2Auth,
    pub(super) members: &'a mut Membership,
    pub(super) origin: &'a mut OriginRecord,
    pub(super) fired: &'a mut Vec<Fired>,
    pub(super) notices: &'a mut Vec<Notice>,
}

impl Machine {
    pub(super) fn apply_etcd_v2(
        &mut self,
        request: &Request<'_>,
        (id, at): (ProposalId, UnixNanos),
        effects: &mut Effects,
    ) -> Progress {
        let write = if let Request::V2(write) = request { key_write(write) } else { None };
        let Ok(found) = write.map_or(Ok(None), |write| self.compared_version(&write)) else { return Progress::Again };

        let before = self.store.index();
        let Self { store, auth, members, origin, fired, .. } = self;
        let (origin, notices) = (origin.get_or_insert_default(), &mut effects.notices);
        let value = found.as_ref().map(|found| found.node_parts().2);
        let result = V2State { store, auth, members, origin, fired, notices }.apply(request, value, at);
        match result {
            Ok(_) if matches!(request, Request::Sync(_)) => Progress::Expired,
            Ok(None) if let Some(at) = self.etcd.v2_auth_responses.iter().position(|(last, _)| *last == id) => {
                // A write fails if a concurrent change has added or removed its node.
                let (_, response) = self.etcd.v2_auth_responses.remove(at);
                let failed = ProposalOutcome::Failed(ProposalFailure::NotProposed);
                Progress::Done(Some(if self.store.index() > before {
                    ProposalOutcome::Auth(Ok(response))
                } else {
                    failed
                }))
            }
            Ok(outcome) => Progress::Done(outcome),
            Err(reason) => {
                self.etcd.differs = Some(reason);
                Progress::Done(None)
            }
        }
    }
}

impl V2State<'_> {
    /// Ignores requests of the v3 API. `found` is as in [`Store::apply_with`]. Fails if ringd can't store what etcd has stored.
    pub(super) fn apply(
        &mut self,
        request: &Request<'_>,
        found: Option<&[u8]>,
        at: UnixNanos,
    ) -> Result<Option<ProposalOutcome>, String> {
        match request {
            Request::V2(write) if let Some(member) = attributes_owner(write) => {
                let json: Value = serde_json::from_slice(write.value).unwrap_or_default();
                let urls: Vec<_> =
                    json["clientURLs"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
                self.publish(member, json["name"].as_str().unwrap_or_default(), &urls, at);
            }
            Request::V2(write) if let Some(write) = key_write(write) => {
                let result = self.store.apply_from_etcd(&write, found, self.origin.version, at, self.fired);
                if result.as_ref().is_err_and(|error| error.code == StoreErrorCode::InvalidPath) {
                    return Err(format!(
                        "etcd has stored a key of the v2 API with more than {PATH_BYTES_MAX} bytes, which is ringd's limit; \
                         delete it in etcd, and let etcd write a snapshot"
                    ));
                }
                self.origin.had_v2_keys |= result.is_ok();
                return Ok(Some(ProposalOutcome::V2(result)));
            }
            Request::V2(write) if write.path == b"/0/version" => {
                self.set_version(&String::from_utf8_lossy(write.value), at)?;
            }
            Request::V2(write) => {
                if self.auth.apply_from_etcd(write)? {
                    self.store.bump(at);
                }
                self.origin.had_auth |= self.auth.is_enabled();
            }
            Request::Sync(time) => {
                self.store.expire(*time, u32::MAX, self.fired);
            }
            Request::ClusterVersion(version) => self.set_version(version, at)?,
            Request::Attributes { member, name, client_urls } => self.publish(*member, name, client_urls, at),
            _ => {}
        }
        Ok(None)
    }

    fn publish(&mut self, member: MemberId, name: &str, client_urls: &[&str], at: UnixNanos) {
        if self.members.get(member).is_some() {
            self.members.publish(member, name, client_urls);
            self.store.bump(at);
            self.notices.push(Notice::MembershipChanged);
        }
    }

    fn set_version(&mut self, text: &str, at: UnixNanos) -> Result<(), String> {
        self.store.bump(at);
        let version = EtcdVersion::parse(text).filter(|version| *version <= EtcdVersion::V3_8);
        let version =
            version.ok_or_else(|| format!("the cluster has the version {text:?}, which this ringd doesn't know"))?;

        // After a restore, etcd up to 3.5 sets 3.0 until all members have reported their versions. This member reports the one
        // from the backup.
        if version >= EtcdVersion::V3_4 || self.origin.version < EtcdVersion::V3_4 {
            self.origin.version = version;
        }
        Ok(())
    }
}

/// The write with the path that clients see, if it concerns a key.
fn key_write<'a>(write: &KeyWrite<'a>) -> Option<KeyWrite<'a>> {
    let path: &[u8] = match write.path.strip_prefix(b"/1")? {
        [] => b"/",
        path @ [b'/', ..] => path,
        _ => return None,
    };
    Some(KeyWrite { path, ..write.clone() })
}

/// The member whose attributes a write sets. etcd also finds this pattern at the end of a key.
fn attributes_owner(write: &KeyWrite<'_>) -> Option<MemberId> {
    let directory = std::str::from_utf8(write.path.strip_suffix(b"/attributes")?).ok()?;
    let (_, id) = directory.rsplit_once("/0/members/")?;
    let has_condition = write.prev_exist.is_some() || write.prev_value.is_some() || write.prev_index != EtcdIndex::ZERO;
    let is_id = id.len() <= 16 && !id.starts_with('+');
    u64::from_str_radix(id, 16)
        .ok()
        .filter(|_| is_id && write.method == WriteMethod::Put && !has_condition)
        .map(MemberId::new)
}

/// The `prevValue` of a request of etcd.
pub(crate) fn compared_value(data: &[u8]) -> Option<&[u8]> {
    if let Ok((_, Request::V2(write))) = decode(data) { write.prev_value } else { None }
}
