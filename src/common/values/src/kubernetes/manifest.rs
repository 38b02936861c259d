//! Turns a stored object into YAML for `kubectl apply`. Kubernetes gives the new object another UID and no status, so the manifest
//! says in other ways what those have said.

use serde_json::{Value, json};

use super::declared::{declared, remove};
use super::object::uid;
use super::work::is_finished;
use super::{Part, read, text};
use crate::yaml;

pub struct Manifest {
    pub text: String,
    pub is_secret: bool,
    /// What the manifest has that the object hadn't.
    pub note: Option<&'static str>,
    /// For a bound claim: the name of its volume, and the UID for which that volume is reserved.
    pub binding: Option<(String, String)>,
}

impl Manifest {
    /// `None` if the value is encrypted, or isn't an object.
    #[must_use]
    pub fn of(value: &[u8]) -> Option<Self> {
        let stored = read(value, Part::Whole)?;
        let (mut object, mut note, mut binding) = (declared(&stored), None, None);
        match (text(&stored["apiVersion"]), text(&stored["kind"])) {
            ("batch/v1", "Job") if is_finished(&stored) => {
                set_spec(&mut object, "suspend", true.into());
                note = Some("it had finished, so it is suspended");
            }
            ("v1", "Pod") if is_finished(&stored) => {
                remove(&mut object, "/spec", &["nodeName"]);
                set_spec(&mut object, "schedulingGates", json!([{"name": "finished"}]));
                note = Some("it had finished, so a scheduling gate holds it");
            }
            ("v1", "PersistentVolumeClaim") if let Some(volume) = stored["spec"]["volumeName"].as_str() => {
                set_spec(&mut object, "volumeName", volume.into());
                binding = Some((volume.to_owned(), uid(&stored).to_owned()));
            }
            ("v1", "PersistentVolume") => remove(&mut object, "/spec/claimRef", &["uid", "resourceVersion"]),
            _ => {}
        }
        Some(Self { text: yaml::write(&object)?, is_secret: stored["kind"] == "Secret", note, binding })
    }
}

fn set_spec(object: &mut Value, name: &str, value: Value) {
    if let Some(Value::Object(spec)) = object.get_mut("spec") {
        spec.insert(name.to_owned(), value);
    }
}
