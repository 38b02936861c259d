//! Finds the objects that would harm the cluster. Each message ends with the remedy.
//!
//! One object that the kube-apiserver can't read fails all lists and watches of its kind. The configuration of the kube-apiserver
//! isn't in the store, so the current objects serve as evidence of what it can read.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{DEFINITIONS, NAMESPACES, Rules, SERVICES, Scope, VOLUMES, uid};
use crate::kubernetes::declared::is_terminating;
use crate::kubernetes::keys::ObjectKey;
use crate::kubernetes::{Encryption, Part, items, read, text};

pub(super) const OTHER_UID: &str =
    "an object with another UID has this name now. To give it the earlier settings, use --yaml and kubectl apply";
pub(super) const UNKNOWN_UID: &str = "it exists, and can't be read here, so it may be another object with this name. To get the \
                                      earlier one, delete it with kubectl first, or use --exact";

/// What the current objects say about a form of storage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    None,
    InUse,
    /// There are objects in other forms only.
    Retired,
}

/// The cluster IPs and node ports that are taken, with the keys of their Services.
pub(super) type Addresses = BTreeMap<String, Vec<u8>>;

impl Rules<'_> {
    /// `object` is missing if `value` can't be decoded.
    pub(super) fn obstacle(&self, key: &ObjectKey<'_>, value: &[u8], object: Option<&Value>) -> Option<String> {
        self.retired_encryption(key, value)
            .or_else(|| self.removed_custom_version(key, object))
            .or_else(|| self.retired_version(key, object?))
            .or_else(|| self.taken_address(key, object?))
            .or_else(|| self.deleted_storage(key, object?))
            .or_else(|| self.terminating_namespace(key))
    }

    /// `is_same` says whether a value has the form in question, or `None` if it is no evidence.
    fn evidence(&self, prefix: &[u8], form: &[u8], is_same: impl Fn(&[u8]) -> Option<bool>) -> Evidence {
        *self.answers.borrow_mut().entry([prefix, b"\0", form].concat()).or_insert_with(|| {
            let mut evidence = Evidence::None;
            self.now.visit(prefix, &mut |_, value| {
                evidence =
                    is_same(value).map_or(evidence, |same| if same { Evidence::InUse } else { Evidence::Retired });
                evidence != Evidence::InUse
            });
            evidence
        })
    }

    fn retired_encryption(&self, key: &ObjectKey<'_>, value: &[u8]) -> Option<String> {
        fn prefix(value: &[u8]) -> Option<&[u8]> {
            Some(Encryption::of(value)?.prefix)
        }

        let own = prefix(value);
        let is_same = |other: &[u8]| (!other.is_empty()).then(|| prefix(other) == own);
        let evidence = match (self.evidence(&key.other(key.resource, ""), own.unwrap_or(b"plain"), is_same), own) {
            (Evidence::None, Some(own)) => self.evidence(key.root.as_bytes(), own, |other| Some(prefix(other)? == own)),
            (evidence, _) => evidence,
        };

        (evidence == Evidence::Retired).then(|| match Encryption::of(value) {
            Some(Encryption { provider, key, .. }) => format!(
                "it is encrypted with the {provider} key {key}, which no object of its kind uses now. Make sure that the \
                 EncryptionConfiguration of each kube-apiserver has this key, and use --exact"
            ),
            None => "it isn't encrypted, but all objects of its kind are now. Use --yaml and kubectl apply".to_owned(),
        })
    }

    fn removed_custom_version(&self, key: &ObjectKey<'_>, object: Option<&Value>) -> Option<String> {
        let (group, plural) = key.resource.split_once('/')?;
        let name = format!("{plural}.{group}");
        let definition = key.other(DEFINITIONS, &name);

        let earlier = self.past_object(&definition);
        let current = match self.now.get(&definition) {
            Some(current) => read(&current, Part::Whole)?,
            None if earlier.is_none() || self.past.is_selected(&definition) => return None,
            None => Value::Null,
        };
        if current.is_null() || is_terminating(&current) {
            return Some(format!("its CustomResourceDefinition {name} was deleted. Install or restore that first"));
        }

        // The version of an encrypted object can be any that was stored at the moment.
        let possible = match object {
            Some(object) => vec![text(&object["apiVersion"]).rsplit('/').next()?],
            None => stored_versions(earlier.as_ref()?),
        };
        let stored = stored_versions(&current);
        let removed = possible.iter().find(|version| !stored.is_empty() && !stored.contains(version))?;
        Some(format!(
            "the version {removed} of {name} is no longer stored. Print it with --yaml, convert it, and use kubectl apply"
        ))
    }

    /// Kubernetes removes only the alpha and beta versions of its own kinds.
    fn retired_version(&self, key: &ObjectKey<'_>, object: &Value) -> Option<String> {
        let version = text(&object["apiVersion"]);
        if key.resource.contains('/') || !(version.contains("alpha") || version.contains("beta")) {
            return None;
        }

        let is_same = |other: &[u8]| Some(read(other, Part::Metadata)?["apiVersion"] == version);
        (self.evidence(&key.other(key.resource, ""), version.as_bytes(), is_same) == Evidence::Retired).then(|| {
            format!(
                "the version {version} is no longer stored. Print it with --yaml, convert it, and use kubectl apply"
            )
        })
    }

    /// The message doesn't name the other Service, because the user may not be allowed to read it.
    fn taken_address(&self, key: &ObjectKey<'_>, object: &Value) -> Option<String> {
        if key.resource != SERVICES {
            return None;
        }

        let mut by_root = self.addresses.borrow_mut();
        let taken = by_root.entry(key.root.to_owned()).or_insert_with(|| {
            let mut taken = Addresses::new();
            self.now.visit(&key.other(SERVICES, ""), &mut |key, value| {
                let service = read(value, Part::Whole).unwrap_or_default();
                taken.extend(addresses(&service).map(|address| (address, key.to_vec())));
                true
            });
            taken
        });

        let own = key.other(SERVICES, &key.path());
        let address = addresses(object).find(|address| taken.get(address).is_some_and(|holder| *holder != own))?;
        Some(format!(
            "another Service has the {address} now. To let Kubernetes choose a new one, use --yaml and kubectl apply"
        ))
    }

    fn deleted_storage(&self, key: &ObjectKey<'_>, object: &Value) -> Option<String> {
        let is_gone = || self.now.get(&key.other(VOLUMES, key.name)).is_none();
        (key.resource == VOLUMES && deletes_storage(object) && is_gone()).then(|| {
            "its policy was Delete, so its storage is probably gone. If it isn't, print the volume with --yaml, set the policy \
             Retain, and use kubectl apply"
                .to_owned()
        })
    }

    fn terminating_namespace(&self, key: &ObjectKey<'_>) -> Option<String> {
        let name = key.namespace?;
        let namespace = key.other(NAMESPACES, name);
        let current = self.current_object(&namespace).filter(is_terminating)?;

        let returns = self.scope != Scope::Missing
            && self.past_object(&namespace).is_some_and(|past| uid(&past) == uid(&current));
        (!returns || !self.past.is_selected(&namespace)).then(|| {
            format!("the namespace {name} is being deleted, with all that is in it. Run `ringctl restore --namespace {name}`")
        })
    }

    /// Whether the object is a claim that can have its earlier volume.
    pub(super) fn has_volume(&self, key: &ObjectKey<'_>, claim: &Value) -> bool {
        let Some(name) = claim["spec"]["volumeName"].as_str().filter(|_| key.resource == "persistentvolumeclaims")
        else {
            return false;
        };

        let volume = key.other(VOLUMES, name);
        let Some(current) = self.now.get(&volume) else {
            // The claim may name a volume that has yet to be created.
            let Some(past) = self.past_object(&volume) else { return self.past.get(&volume).is_none() };
            return self.past.is_selected(&volume) && !deletes_storage(&past);
        };

        let holder = &read(&current, Part::Whole).unwrap_or_default()["spec"]["claimRef"];
        match text(&holder["uid"]) {
            "" => holder.is_null() || holder["name"] == key.name && holder["namespace"].as_str() == key.namespace,
            holder => holder == uid(claim),
        }
    }
}

/// A new definition has no status yet.
fn stored_versions(definition: &Value) -> Vec<&str> {
    let stored = Vec::from_iter(items(&definition["status"]["storedVersions"]).map(text));
    if stored.is_empty() {
        items(&definition["spec"]["versions"]).map(|version| text(&version["name"])).collect()
    } else {
        stored
    }
}

fn addresses(service: &Value) -> impl Iterator<Item = String> {
    let spec = &service["spec"];
    let ips = items(&spec["clusterIPs"]).chain([&spec["clusterIP"]]).map(text).filter(|ip| !matches!(*ip, "" | "None"));
    let ports = items(&spec["ports"]).map(|port| &port["nodePort"]).chain([&spec["healthCheckNodePort"]]);
    let ports = ports.filter_map(Value::as_u64).filter(|port| *port > 0);
    ips.map(|ip| format!("cluster IP {ip}")).chain(ports.map(|port| format!("node port {port}")))
}

fn deletes_storage(volume: &Value) -> bool {
    volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
}
