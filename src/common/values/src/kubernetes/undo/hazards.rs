//! Finds the objects that return only by their own key, because nothing in the store shows whether they would do harm.

use serde_json::Value;

use super::Rules;
use crate::kubernetes::declared::is_terminating;
use crate::kubernetes::keys::{CLAIMS, NODES, ObjectKey, VOLUMES};
use crate::kubernetes::object::{Object, uid};
use crate::kubernetes::work::{Work, deletes_claims};
use crate::kubernetes::{Encryption, Part, items, read, text};

const FOREIGN: &str = "it is encrypted, and the UID of kube-system doesn't show that it is from this cluster. If kube-apiserver \
                       lacks its key, all lists of its kind fail";
const IDENTITY: &str =
    "its UID identifies the cluster, so the next restore would also write the encrypted objects of that state";
const LIVE_STORAGE: &str = "it is live, and another version of it can make Kubernetes delete the data of its volume";
const OWNS_CLAIMS: &str =
    "the live object with this name owns claims, which Kubernetes deletes if another UID replaces it";
const WEBHOOK: &str = "a webhook can reject all requests, also for the Pods of its own server, until that server runs";
const EPHEMERAL: &str =
    "it is the claim of an ephemeral volume, and would keep the next Pod with this name from starting";

impl Rules<'_> {
    /// The harm that a write of the earlier object may do, whether it is repaired or exact.
    pub fn hazard(&self, key: &[u8], current: Option<&[u8]>) -> Option<&'static str> {
        let earlier = self.past.get(key)?;
        let object = Object::read(key, &earlier.value)?;
        let live = current.map(|value| read(value, Part::Metadata).unwrap_or_default());
        let is_same = |live: &Value| !live.is_null() && !object.is_opaque() && uid(live) == uid(&object.head);
        let is_replaced = live.as_ref().is_some_and(|live| !is_same(live));

        Some(match object.key.resource {
            _ if Encryption::of(object.bytes).is_some() && !self.is_same_cluster(&object.key) => FOREIGN,
            NODES => "a kubelet registers its Node itself",
            "mutatingwebhookconfigurations" | "validatingwebhookconfigurations" => WEBHOOK,
            CLAIMS if is_ephemeral(&object) => EPHEMERAL,
            // To stop the deletion of a claim saves its volume.
            CLAIMS | VOLUMES if is_replaced || live.as_ref().is_some_and(|live| !is_terminating(live)) => LIVE_STORAGE,
            _ if is_replaced && live.is_some_and(|live| self.owns_claims(&object.key, uid(&live))) => OWNS_CLAIMS,
            _ if is_replaced && key == object.key.cluster_key() => IDENTITY,
            _ => {
                let work = Work::of(key, || earlier.value.clone())?;
                let is_outdated = match current {
                    Some(current) => is_replaced || work.is_outdated_by(&Work::of(key, || current.to_vec())?),
                    None => earlier.is_outdated,
                };
                work.hazard().filter(|_| is_outdated)?
            }
        })
    }

    /// The names of encryption keys repeat between clusters. A store without Kubernetes has no keys to compare with.
    fn is_same_cluster(&self, key: &ObjectKey<'_>) -> bool {
        let identity = |value: Vec<u8>| read(&value, Part::Metadata).map_or(value, |object| uid(&object).into());
        let key = key.cluster_key();
        self.evidence.get(&key, || {
            let earlier = self.past.get(&key).map(|earlier| identity(earlier.value));
            self.now.get(&key).map(|current| Some(identity(current)) == earlier)
        }) != Some(false)
    }

    /// Whether the garbage collector deletes claims when the live object with this UID vanishes.
    fn owns_claims(&self, key: &ObjectKey<'_>, owner: &str) -> bool {
        let owners_of_deleting_set = |set: &Value| if deletes_claims(set) { owner_uids(set) } else { Vec::new() };
        !owner.is_empty()
            && (self.holder(&key.sibling(CLAIMS, ""), owner, owner_uids).is_some()
                || self.holder(&key.sibling("statefulsets", ""), owner, owners_of_deleting_set).is_some())
    }
}

fn owner_uids(object: &Value) -> Vec<String> {
    items(&object["metadata"]["ownerReferences"]).map(|owner| text(&owner["uid"]).to_owned()).collect()
}

/// Such a claim is called `POD-VOLUME`. A Pod also owns the claim `VOLUME-POD` of a StatefulSet that is being scaled down.
fn is_ephemeral(claim: &Object<'_>) -> bool {
    claim
        .owners()
        .any(|owner| owner["kind"] == "Pod" && claim.key.name.starts_with(&format!("{}-", text(&owner["name"]))))
}
