//! Finds the objects that would harm the cluster. No message names an option, because the user would add it to a
//! command that selects more than this object. Clients make a command for one key from the [`Remedy`].
//!
//! One object that the kube-apiserver can't read fails all lists and watches of its kind. The configuration of the kube-apiserver
//! isn't in the store, so the current objects serve as evidence of what it can read.

use serde_json::Value;

use super::Rules;
use crate::kubernetes::declared::is_terminating;
use crate::kubernetes::keys::{CLAIMS, DEFINITIONS, NODES, ObjectKey, SERVICES, VOLUMES};
use crate::kubernetes::object::Object;
use crate::kubernetes::{Encryption, Part, items, read, text};

/// Why an object isn't written.
#[derive(Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// The cause, and possibly a second sentence with what the operator has to do first.
    pub text: String,
    pub remedy: Option<Remedy>,
    /// The data of a volume is gone.
    pub is_lost: bool,
}

/// How a restore of only one key brings its object back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    Key,
    /// With the earlier bytes.
    Exact,
    /// As a manifest for kubectl.
    Apply,
    /// As a manifest that the operator changes first.
    Edit,
}

impl Remedy {
    const ALL: [Self; 4] = [Self::Key, Self::Exact, Self::Apply, Self::Edit];

    /// The name in a plan.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Exact => "exact",
            Self::Apply => "apply",
            Self::Edit => "edit",
        }
    }

    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|remedy| remedy.name() == name)
    }
}

impl Obstacle {
    pub(super) fn new(text: impl Into<String>, remedy: Option<Remedy>) -> Self {
        Self { text: text.into(), remedy, is_lost: false }
    }
}

pub(super) fn other_uid(key: &ObjectKey<'_>) -> Obstacle {
    // The UID is what matters about these, and kubectl can't change it.
    let needs_uid = matches!(key.resource, CLAIMS | VOLUMES) || key.other(key.resource, key.name) == key.cluster_key();
    let remedy = if needs_uid { Remedy::Exact } else { Remedy::Apply };
    Obstacle::new("an object with another UID has this name now", Some(remedy))
}

pub(super) fn unknown_uid() -> Obstacle {
    let text = "it exists, and can't be read here, so it may be another object with this name, or being deleted. Look at it with \
                kubectl first";
    Obstacle::new(text, Some(Remedy::Exact))
}

impl Rules<'_> {
    /// `past` is the whole object. `exists` says that its deletion hasn't ended.
    pub(super) fn obstacle(&self, object: &Object<'_>, past: &Value, exists: bool) -> Option<Obstacle> {
        let key = &object.key;
        Some(match key.resource {
            _ if past.is_null() && Encryption::of(object.bytes).is_none() => Obstacle::new(
                "it can't be decoded, so it may have been marked for deletion. Choose a moment before its deletion began",
                Some(Remedy::Exact),
            ),
            "pods" if exists => {
                Obstacle::new("its containers are being stopped. Repeat the restore when it is gone", None)
            }
            VOLUMES if !exists && deletes_storage(past) => {
                let text = "its policy was Delete, so its storage is probably gone. If it isn't, set the policy Retain in its \
                            manifest";
                Obstacle { is_lost: true, ..Obstacle::new(text, Some(Remedy::Edit)) }
            }
            CLAIMS if self.missing_volume(key, past).is_some_and(|volume| !deletes_storage(&volume)) => Obstacle::new(
                "its volume was deleted, but the storage was retained. Restore the PersistentVolume first",
                None,
            ),
            _ => {
                return (self.deleted_container(key).map(|text| Obstacle::new(text, None)))
                    .or_else(|| self.retired_encryption(key, object.bytes))
                    .or_else(|| self.retired_version(key, past))
                    .or_else(|| self.taken_address(key, past));
            }
        })
    }

    fn deleted_container(&self, key: &ObjectKey<'_>) -> Option<String> {
        let is_ending = |key: &[u8]| self.current_object(key).is_some_and(|live| is_terminating(&live));
        if key.is_container() {
            return None;
        }
        if let Some((name, namespace)) = key.namespace.zip(key.namespace_key())
            && !self.returns(&namespace)
            && is_ending(&namespace)
        {
            return Some(format!(
                "the namespace {name} is being deleted, with all that is in it. Restore that namespace first"
            ));
        }

        let name = key.definition()?;
        let definition = key.other(DEFINITIONS, &name);
        (self.stays_deleted(&definition) || !self.returns(&definition) && is_ending(&definition))
            .then(|| format!("its CustomResourceDefinition {name} was deleted. Install or restore that first"))
    }

    pub(super) fn stays_deleted(&self, key: &[u8]) -> bool {
        !self.returns(key) && self.now.get(key).is_none() && self.past.get(key).is_some()
    }

    /// The earlier volume of a claim, if it doesn't return.
    pub(super) fn missing_volume(&self, key: &ObjectKey<'_>, claim: &Value) -> Option<Value> {
        let volume = key.other(
            VOLUMES,
            claim["spec"]["volumeName"].as_str().filter(|name| key.resource == CLAIMS && !name.contains('/'))?,
        );
        self.stays_deleted(&volume).then(|| self.past_object(&volume).unwrap_or_default())
    }

    /// A claim can return too late to stop the deletion of its volume.
    pub(super) fn lost_volume(&self, key: &ObjectKey<'_>, claim: &Value) -> Option<Obstacle> {
        let text = "it exists, but its volume was deleted. Check whether the storage still exists";
        self.missing_volume(key, claim)
            .map(|volume| Obstacle { is_lost: deletes_storage(&volume), ..Obstacle::new(text, None) })
    }

    /// Whether the restore writes the claim of a volume.
    pub(super) fn claim_returns(&self, volume: &Object<'_>) -> bool {
        let claim = &volume.whole()["spec"]["claimRef"];
        volume.key.resource == VOLUMES
            && self
                .returns(&volume.key.other(CLAIMS, &format!("{}/{}", text(&claim["namespace"]), text(&claim["name"]))))
    }

    /// Whether a live object has a form of storage. `None`, also from `is_same`, means that there is no evidence.
    fn is_in_use(&self, prefix: &[u8], form: &[u8], is_same: impl Fn(&[u8]) -> Option<bool>) -> Option<bool> {
        self.evidence.get(&[prefix, b"\0", form].concat(), || {
            let mut is_in_use = None;
            self.now.visit(prefix, &mut |_, value| {
                is_in_use = is_same(value).or(is_in_use);
                is_in_use != Some(true)
            });
            is_in_use
        })
    }

    fn retired_encryption(&self, key: &ObjectKey<'_>, value: &[u8]) -> Option<Obstacle> {
        fn prefix(value: &[u8]) -> Option<&[u8]> {
            Some(Encryption::of(value)?.prefix)
        }

        let own = prefix(value);
        let is_same = |other: &[u8]| (!other.is_empty()).then(|| prefix(other) == own);
        let in_other_kinds = || self.is_in_use(key.root.as_bytes(), own?, |other| Some(prefix(other)? == own?));
        let is_in_use =
            self.is_in_use(&key.other(key.resource, ""), own.unwrap_or(b"plain"), is_same).or_else(in_other_kinds)?;

        (!is_in_use).then(|| match Encryption::of(value) {
            Some(Encryption { provider, key, .. }) => {
                let text = format!(
                    "it is encrypted with the {provider} key {key}, which no object of its kind uses now. First make sure that \
                     the EncryptionConfiguration of each kube-apiserver has this key"
                );
                Obstacle::new(text, Some(Remedy::Exact))
            }
            None => Obstacle::new("it isn't encrypted, but all objects of its kind are now", Some(Remedy::Apply)),
        })
    }

    fn retired_version(&self, key: &ObjectKey<'_>, object: &Value) -> Option<Obstacle> {
        let version = text(&object["apiVersion"]);
        let retired = match key.definition() {
            Some(name) => {
                let definition = key.other(DEFINITIONS, &name);
                let stored = stored_versions(&self.current_object(&definition)?);

                // The version of an encrypted object can be any that was stored at the moment.
                let possible = match version.rsplit_once('/') {
                    Some((_, version)) => vec![version.to_owned()],
                    None => stored_versions(&self.past_object(&definition)?),
                };
                format!(
                    "{} of {name}",
                    possible.iter().find(|version| !stored.is_empty() && !stored.contains(version))?
                )
            }
            // Kubernetes removes only the alpha and beta versions of its own kinds.
            None if version.contains("alpha") || version.contains("beta") => {
                let is_same = |other: &[u8]| Some(read(other, Part::Metadata)?["apiVersion"] == version);
                (!self.is_in_use(&key.other(key.resource, ""), version.as_bytes(), is_same)?)
                    .then(|| version.to_owned())?
            }
            None => return None,
        };
        Some(Obstacle::new(
            format!("the version {retired} is no longer stored. Convert its manifest"),
            Some(Remedy::Edit),
        ))
    }

    /// The message doesn't name the other object, because the user may not be allowed to read it.
    fn taken_address(&self, key: &ObjectKey<'_>, object: &Value) -> Option<Obstacle> {
        let (advice, remedy) = match key.resource {
            SERVICES => ("Kubernetes can choose a new one", Some(Remedy::Apply)),
            NODES => ("Restart its kubelet, which then registers a new Node", None),
            _ => return None,
        };

        let (all, own) = (key.other(key.resource, ""), key.sibling(key.resource, key.name));
        let is_taken = |address: &String| self.holder(&all, address, addresses).is_some_and(|holder| holder != own);
        let address = addresses(object).into_iter().find(is_taken)?;
        Some(Obstacle::new(format!("another {} has the {address} now. {advice}", text(&object["kind"])), remedy))
    }
}

/// A new definition has no status yet.
fn stored_versions(definition: &Value) -> Vec<String> {
    let stored = Vec::from_iter(items(&definition["status"]["storedVersions"]).map(|name| text(name).to_owned()));
    let declared = items(&definition["spec"]["versions"]).map(|version| text(&version["name"]).to_owned());
    if stored.is_empty() { declared.collect() } else { stored }
}

fn addresses(object: &Value) -> Vec<String> {
    let mut all = Vec::new();
    for (what, one, list) in [("cluster IP", "clusterIP", "clusterIPs"), ("Pod CIDR", "podCIDR", "podCIDRs")] {
        let found = items(&object["spec"][list]).chain([&object["spec"][one]]).map(text);
        all.extend(found.filter(|address| !matches!(*address, "" | "None")).map(|address| format!("{what} {address}")));
    }
    all.extend(node_ports(object).map(|port| format!("node port {port}")));
    all
}

pub(super) fn node_ports(service: &Value) -> impl Iterator<Item = u16> {
    let ports = items(&service["spec"]["ports"]).map(|port| &port["nodePort"]);
    ports
        .chain([&service["spec"]["healthCheckNodePort"]])
        .filter_map(|port| port.as_u64().filter(|port| *port > 0)?.try_into().ok())
}

pub(super) fn deletes_storage(volume: &Value) -> bool {
    volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
}
