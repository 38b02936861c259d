//! `restore --yaml`: prints earlier objects for `kubectl apply`, so that the kube-apiserver checks them.

use ringd_values::objects::{Manifest, Object};

use super::{Plan, keys};
use crate::key_history::HistoryFailure;
use crate::output::{eprintln, list_names, print};

/// Fails after the output if objects are missing in it.
pub(super) fn print_all(plan: &Plan, shows_secrets: bool) -> Result<(), HistoryFailure> {
    let mut steps = plan.writes();
    // The kube-apiserver accepts nothing in a namespace before the Namespace.
    steps.sort_by_key(|step| !step.is_kind("Namespace"));
    if steps.is_empty() {
        eprintln("No object differs from that state.");
    }

    let (mut secrets, mut unreadable) = (Vec::new(), Vec::new());
    for step in steps {
        let value = step.value.as_deref().unwrap_or_default();
        match Manifest::of(value) {
            _ if plan.request.is_prefix
                && Object::read(&step.key, value).is_some_and(|object| object.is_generated()) =>
            {
                eprintln(&format!(
                    "note: {} is left out, because Kubernetes creates it. To print it, give its key",
                    step.name()
                ));
            }
            Some(Manifest { is_secret: true, .. }) if !shows_secrets => secrets.push(step.name()),
            Some(Manifest { text, .. }) => print(&format!("---\n{text}")),
            None => unreadable.push(step.name()),
        }
    }

    let missing =
        [(secrets, "Secrets need --show-secrets"), (unreadable, "encrypted values and other keys have no YAML")];
    let missing = missing.iter().filter(|(names, _)| !names.is_empty());
    let reasons = missing
        .map(|(names, why)| format!("{} left out, because {why}: {}", keys(names.len()), list_names(names.iter())));
    let message = reasons.collect::<Vec<_>>().join(". ");
    if message.is_empty() { Ok(()) } else { Err(HistoryFailure::Plain(message)) }
}
