//! `restore --yaml`: prints the objects of a plan for `kubectl apply`, so that the kube-apiserver checks them.

use std::cmp::Reverse;

use ringd_cli::shell_word;
use ringd_values::objects::{Manifest, Object};
use serde_json::json;

use super::{Plan, Step, keys};
use crate::key_history::HistoryFailure;
use crate::output::{eprintln, list_names, print};

/// Fails after the output if objects of the plan are missing in it.
pub(super) fn print_all(plan: &Plan, shows_secrets: bool) -> Result<(), HistoryFailure> {
    // The kube-apiserver reserves node ports itself.
    let mut steps = plan.writes();
    steps.retain(|step| object(step).is_none_or(|object| object.key.resource != "ranges"));
    steps.sort_by_cached_key(|step| order(step));

    let (mut printed, mut secrets, mut unreadable) = (Vec::new(), Vec::new(), Vec::new());
    for step in &steps {
        match Manifest::of(step.value.as_deref().unwrap_or_default()) {
            Some(Manifest { is_secret: true, .. }) if !shows_secrets => secrets.push(step.name()),
            Some(manifest) => {
                print(&format!("---\n{}", manifest.text));
                printed.push((step, manifest));
            }
            None => unreadable.push(step.name()),
        }
    }

    printed.iter().for_each(|(step, manifest)| print_notes(step, manifest, &steps));
    let is_listed = |step: &&Step| {
        step.needs_attention() || step.is_blocked() || step.key == plan.request.key && !step.is_written()
    };
    for step in plan.steps.iter().filter(is_listed) {
        step.lines(if step.is_written() { "print" } else { step.action() }).for_each(|line| eprintln(&line));
    }
    if plan.steps.is_empty() {
        eprintln("No object differs from that state.");
    }
    plan.print_losses();

    let missing =
        [(secrets, "Secrets need --show-secrets"), (unreadable, "encrypted values and other keys have no YAML")];
    let missing = missing.iter().filter(|(names, _)| !names.is_empty());
    let reasons = missing
        .map(|(names, why)| format!("{} left out, because {why}: {}", keys(names.len()), list_names(names.iter())));
    let message = reasons.collect::<Vec<_>>().join(". ");
    if message.is_empty() { Ok(()) } else { Err(HistoryFailure::Plain(message)) }
}

fn object(step: &Step) -> Option<Object<'_>> {
    Object::read(&step.key, step.value.as_deref()?)
}

/// kubectl creates the objects one by one, and without owners. It fails if a controller creates one at the same time, and an operator
/// would make new passwords. So dependents precede their owners, and what Kubernetes puts into a new namespace comes last.
fn order(step: &Step) -> impl Ord + use<> {
    let is_default = object(step).is_some_and(|object| object.is_default());
    (!step.is_kind("Namespace"), is_default, step.family, Reverse(step.order.0))
}

/// Says where kubectl can't do what a restore does.
fn print_notes(step: &Step, manifest: &Manifest, printed: &[&Step]) {
    let name = step.object.clone().unwrap_or_else(|| step.name());
    if let Some(note) = manifest.note {
        eprintln(&format!("note: {name}: {note}"));
    }
    if step.stops_deletion {
        eprintln(&format!(
            "warning: {name} is being deleted, and kubectl can't stop that. Apply its manifest when it is gone"
        ));
    }

    let is_printed =
        |volume: &str| printed.iter().any(|step| step.object == Some(format!("PersistentVolume {volume}")));
    if let Some((volume, uid)) =
        manifest.binding.as_ref().filter(|(volume, _)| step.current == 0 && !is_printed(volume))
    {
        let path = "/spec/claimRef/uid";
        let patch = json!([{"op": "test", "path": path, "value": uid}, {"op": "remove", "path": path}]).to_string();
        eprintln(&format!("warning: {name} gets a new UID, and stays Pending until you free its volume:"));
        eprintln(&format!(
            "         kubectl patch persistentvolume {} --type json --patch {}",
            shell_word(volume.as_bytes()),
            shell_word(patch.as_bytes())
        ));
    }
}
