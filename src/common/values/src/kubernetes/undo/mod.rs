//! Decides how a deleted Kubernetes object returns.
//!
//! A restore writes behind the kube-apiserver's back, so nothing checks the object, and controllers act on whatever it says. So
//! these rules only undo deletions. `obstacles` finds the objects that would do harm, and `hazards` those that may. `repairs`
//! removes the state that has become untrue, and `owners` puts each object after its owners.

mod hazards;
mod obstacles;
mod owners;
mod repairs;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::Value;

pub use obstacles::{Obstacle, Remedy};
pub use owners::Rank;

use super::declared::{declared, is_terminating};
use super::keys::{CLAIMS, ENDPOINTS, SERVICES};
use super::object::{NODE_PORTS, Object, uid};
use super::work::has_expired;
use super::{Part, read};

/// The keys as they are now. A value that can't be read is empty.
pub trait CurrentKeys {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>>;

    /// Calls `visit` with the keys that begin with `prefix` and their values, until it returns false.
    fn visit(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool);
}

/// The earlier objects of a restore, with their containers and the keys that they need.
pub trait PastKeys {
    fn get(&self, key: &[u8]) -> Option<Earlier>;

    /// The keys whose role isn't [`Role::Context`].
    fn selected(&self) -> Vec<&[u8]>;
}

pub struct Earlier {
    pub value: Vec<u8>,
    pub role: Role,
    pub created: u64,
    pub modified: u64,
    /// The source doesn't show that the object was in this state when it was deleted.
    pub is_outdated: bool,
}

/// Why a restore knows an earlier object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The rules only read it.
    Context,
    /// Another object needs it.
    Needed,
    Selected,
    /// The operator has given its key.
    Named,
}

/// What a restore does with an object.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is nothing to do or to report.
    Same,
    /// The live object declares something else.
    Differs,
    /// Nothing is missing without the object. Has the reason.
    Skip(&'static str),
    /// The operator may miss the object, which returns by its own key. Has the reason.
    LeaveOut(&'static str),
    /// The object would do harm.
    Block(Obstacle),
    /// `risks` say where the result differs from what the operator may expect. `is_lost` says that a volume's data doesn't return.
    Write { value: Vec<u8>, note: Option<String>, risks: Vec<String>, is_lost: bool },
}

/// The objects that a restore is about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    All,
    /// Those whose deletion has begun after the moment.
    Deletion,
    /// Those whose key doesn't exist.
    Missing,
}

/// The rules for one restore.
pub struct Rules<'a> {
    past: &'a dyn PastKeys,
    now: &'a dyn CurrentKeys,
    scope: Scope,
    /// The current Unix time in seconds.
    time: i64,
    owners: owners::Owners<'a>,
    returning: Answers<bool>,
    evidence: Answers<Option<bool>>,
    /// For a prefix, the addresses or UIDs of its live objects, with their keys.
    holders: Answers<Rc<BTreeMap<String, Vec<u8>>>>,
}

/// Results that many objects share, by the question.
#[derive(Default)]
struct Answers<T>(RefCell<BTreeMap<Vec<u8>, T>>);

impl<T: Clone> Answers<T> {
    fn get(&self, question: &[u8], find: impl FnOnce() -> T) -> T {
        let known = self.0.borrow().get(question).cloned();
        let answer = known.unwrap_or_else(find);
        self.0.borrow_mut().insert(question.to_vec(), answer.clone());
        answer
    }
}

impl<'a> Rules<'a> {
    pub fn new(past: &'a dyn PastKeys, now: &'a dyn CurrentKeys, scope: Scope, time: i64) -> Self {
        let (returning, evidence, holders) = Default::default();
        Self { past, now, scope, time, owners: owners::Owners::new(past), returning, evidence, holders }
    }

    /// `None` if neither the earlier nor the current value is an object. The caller also has to ask for a [hazard](Self::hazard).
    pub fn judge(&self, key: &[u8], current: Option<&[u8]>) -> Option<Verdict> {
        let earlier = self.past.get(key)?;
        let Some(object) = Object::read(key, &earlier.value) else {
            return Object::read(key, current?).map(|live| Verdict::Block(obstacles::other_uid(&live.key)));
        };
        if (object.key.resource, object.key.name) == ("ranges", NODE_PORTS) {
            return Some(self.reserve_ports(&object.key, current).unwrap_or(Verdict::Same));
        }

        Some(match self.refusal(&object, earlier.role, current) {
            // The line of the object that needs this one has the consequence.
            Some(_) if earlier.role == Role::Needed => Verdict::Same,
            // The claim reports the loss of its volume.
            Some(Verdict::Block(obstacle)) if obstacle.is_lost && self.claim_returns(&object) => {
                Verdict::Block(Obstacle { is_lost: false, ..obstacle })
            }
            Some(verdict) => verdict,
            None => self.repair(&object, current),
        })
    }

    /// Whether the restore writes this key.
    fn returns(&self, key: &[u8]) -> bool {
        self.returning.get(key, || {
            self.past.get(key).filter(|earlier| earlier.role != Role::Context).is_some_and(|earlier| {
                let current = self.now.get(key);
                let is_accepted = |object| self.refusal(&object, earlier.role, current.as_deref()).is_none();
                Object::read(key, &earlier.value).is_some_and(is_accepted)
                    && (earlier.role == Role::Named || self.hazard(key, current.as_deref()).is_none())
            })
        })
    }

    /// The verdict for an object that isn't written.
    fn refusal(&self, object: &Object<'_>, role: Role, current: Option<&[u8]>) -> Option<Verdict> {
        let (past, live) = (object.whole(), current.map(|value| read(value, Part::Whole).unwrap_or_default()));
        let is_transient = object.is_transient() || self.follows_pods(object);
        let is_equal = |live| declared(live) == declared(&past);

        Some(match &live {
            Some(_) if self.scope == Scope::Missing || past.is_null() && current == Some(object.bytes) => Verdict::Same,
            Some(_) if is_transient && role != Role::Named => Verdict::Same,
            _ if is_transient => Verdict::Skip("it only describes what was running"),
            Some(live) if live.is_null() || past.is_null() => Verdict::Block(obstacles::unknown_uid()),
            Some(live) if uid(live) == uid(&past) && !is_terminating(live) => match self.scope {
                Scope::All if !is_equal(live) => Verdict::Differs,
                _ => self.lost_volume(&object.key, live).map_or(Verdict::Same, Verdict::Block),
            },
            _ if object.key.resource == "jobs" && has_expired(&past, self.time) => {
                Verdict::Skip("it has finished, and its TTL has passed")
            }
            _ if is_terminating(&past) && self.scope == Scope::Deletion && role == Role::Selected => {
                Verdict::LeaveOut("its deletion had begun earlier")
            }
            Some(live) if uid(live) != uid(&past) => match object.is_generated() && object.key.resource != CLAIMS {
                true if is_equal(live) => Verdict::Skip("a controller has created an equal one"),
                _ => Verdict::Block(obstacles::other_uid(&object.key)),
            },
            _ => Verdict::Block(self.obstacle(object, &past, live.is_some())?),
        })
    }

    /// Whether the object is a list of endpoints, except for a Service without a selector: people write those.
    fn follows_pods(&self, Object { key, head, .. }: &Object<'_>) -> bool {
        let name = head["metadata"]["labels"]["kubernetes.io/service-name"].as_str().unwrap_or(key.name);
        let service = key.sibling(SERVICES, name);
        let service = || self.past_object(&service).or_else(|| self.current_object(&service));
        matches!(key.resource, ENDPOINTS | "endpointslices")
            && service().is_none_or(|service| service["spec"]["selector"].is_object())
    }

    /// The key of the live object below `prefix` for which `list` has `item`. A prefix always has the same `list`.
    fn holder(&self, prefix: &[u8], item: &str, list: fn(&Value) -> Vec<String>) -> Option<Vec<u8>> {
        let holders = self.holders.get(prefix, || {
            let mut holders = BTreeMap::new();
            self.now.visit(prefix, &mut |key, value| {
                holders.extend(read(value, Part::Whole).iter().flat_map(list).map(|item| (item, key.to_vec())));
                true
            });
            holders.into()
        });
        holders.get(item).cloned()
    }

    fn current_object(&self, key: &[u8]) -> Option<Value> {
        read(&self.now.get(key)?, Part::Whole)
    }

    fn past_object(&self, key: &[u8]) -> Option<Value> {
        read(&self.past.get(key)?.value, Part::Whole)
    }
}
