//! The workloads whose stored state records what is done. From an outdated state, a controller repeats work or deletes data.

use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::keys::ObjectKey;
use super::{Part, items, read, text};

/// The state of a Job, a CronJob or a StatefulSet, as far as it matters.
#[derive(PartialEq)]
pub enum Work {
    UnfinishedJob,
    FinishedJob,
    /// With the time of the last run.
    CronJob(Value),
    /// A StatefulSet that deletes claims, with its replicas and the other settings that select the claims.
    DeletesClaims(i64, Value),
    KeepsClaims,
    /// The value can't be decoded.
    Unknown,
}

impl Work {
    /// `None` for other keys. `value` is only called for a workload.
    pub fn of(key: &[u8], value: impl FnOnce() -> Vec<u8>) -> Option<Self> {
        let key = ObjectKey::guess(key).filter(|key| matches!(key.resource, "jobs" | "cronjobs" | "statefulsets"))?;
        let Some(object) = read(&value(), Part::Whole) else { return Some(Self::Unknown) };
        Some(match key.resource {
            "jobs" if is_finished(&object) => Self::FinishedJob,
            "jobs" => Self::UnfinishedJob,
            "cronjobs" => Self::CronJob(object["status"]["lastScheduleTime"].clone()),
            _ if deletes_claims(&object) => {
                let spec = &object["spec"];
                Self::DeletesClaims(spec["replicas"].as_i64().unwrap_or(1), json!([spec["ordinals"], spec[RETENTION]]))
            }
            _ => Self::KeepsClaims,
        })
    }

    /// Whether a later state has work or data that this one doesn't know.
    #[must_use]
    pub fn is_outdated_by(&self, later: &Self) -> bool {
        match (self, later) {
            (Self::DeletesClaims(replicas, settings), Self::DeletesClaims(later, others)) => {
                later > replicas || others != settings
            }
            _ => self != later,
        }
    }

    /// What a controller may do if this state is outdated.
    #[must_use]
    pub const fn hazard(&self) -> Option<&'static str> {
        match self {
            Self::UnfinishedJob => Some("it may have finished since, and would run again"),
            Self::CronJob(_) => Some("it may have run since, and would repeat its last run"),
            Self::DeletesClaims(..) => {
                Some("it may have grown since, and would delete the claims and volumes of the added replicas")
            }
            Self::Unknown => Some("its state may be outdated, so it may repeat work or delete claims"),
            Self::FinishedJob | Self::KeepsClaims => None,
        }
    }
}

const RETENTION: &str = "persistentVolumeClaimRetentionPolicy";

pub(super) fn deletes_claims(set: &Value) -> bool {
    ["whenDeleted", "whenScaled"].iter().any(|event| set["spec"][RETENTION][event] == "Delete")
}

/// Whether a Job or a Pod has ended.
pub(super) fn is_finished(object: &Value) -> bool {
    match text(&object["kind"]) {
        "Pod" => matches!(text(&object["status"]["phase"]), "Succeeded" | "Failed"),
        _ => final_condition(object).is_some(),
    }
}

/// Whether Kubernetes deletes a Job at once. `now` is a Unix time in seconds.
pub(super) fn has_expired(job: &Value, now: i64) -> bool {
    let Some((end, ttl)) = final_condition(job).zip(job["spec"]["ttlSecondsAfterFinished"].as_i64()) else {
        return false;
    };
    let finished = OffsetDateTime::parse(text(&end["lastTransitionTime"]), &Rfc3339);
    finished.map_or(0, OffsetDateTime::unix_timestamp).saturating_add(ttl) <= now
}

fn final_condition(job: &Value) -> Option<&Value> {
    items(&job["status"]["conditions"])
        .find(|condition| condition["status"] == "True" && matches!(text(&condition["type"]), "Complete" | "Failed"))
}
