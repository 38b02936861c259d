//! Prints what a plan would do. The risks come last, where the user reads them before the question.

use ringd_values::undo::Remedy;
use serde_json::json;

use super::{Plan, Step, keys};
use crate::output::{eprintln, eprintln_highlighted, list_names, println};

impl Plan {
    pub(super) fn print(&self, is_json: bool, shows_managed_fields: bool) {
        let count = |action| self.steps.iter().filter(|step| step.action() == action).count();
        let (create, replace, request) = (count("create"), count("replace"), &self.request);
        if is_json {
            self.steps.iter().for_each(Step::print_json);
            let mut end = json!({"at": request.moment, "create": create, "replace": replace, "state": self.position});
            if request.since.is_some() {
                (end["since"], end["until"]) = (json!(request.since), json!(request.until));
            }
            println(&end.to_string());
        } else {
            let (risks, others): (Vec<_>, Vec<_>) = self.steps.iter().partition(|step| step.needs_attention());
            let listed = others.into_iter().filter(|step| step.reason.is_none() || step.key == request.key);
            listed.chain(risks).for_each(|step| step.print(shows_managed_fields));

            let skipped = self.steps.iter().filter(|step| step.reason.is_some()).count();
            let more =
                [(skipped, "skipped"), (count("blocked"), "blocked")].into_iter().filter(|(count, _)| *count > 0);
            let more = String::from_iter(more.map(|(count, word)| format!(", {count} {word}")));
            println(&format!(
                "Preview for {}: {create} to create, {replace} to replace{more}. All other keys stay.",
                request.moments()
            ));
        }

        self.warn("had a lease or a TTL, and will be restored only with --leased", |step| step.is_skipped);
        self.warn("had a lease or a TTL, but will never expire", |step| {
            step.is_written() && step.was_leased && step.lease == 0
        });
        self.warn("had a deletionTimestamp, so other objects may have been gone by then. Without --at, the state before the deletion returns", |step| {
            step.is_written() && step.was_terminating
        });
        self.print_losses();
    }

    pub(super) fn print_losses(&self) {
        self.steps.iter().filter_map(Step::loss).for_each(|line| eprintln_highlighted(&line));
    }

    fn warn(&self, text: &str, applies: impl Fn(&Step) -> bool) {
        let names: Vec<String> = self.steps.iter().filter(|step| applies(step)).map(Step::name).collect();
        if !names.is_empty() {
            eprintln(&format!("warning: {} {text}: {}", keys(names.len()), list_names(names.iter())));
        }
    }

    /// The error if the user has asked for one key, which isn't written. `why` is its reason or its obstacle.
    pub(super) fn refusal(&self, step: &Step, why: &str) -> String {
        let (name, risks) = (step.name(), String::from_iter(step.notes.iter().map(|note| format!("; {note}"))));
        let command =
            step.command.clone().or_else(|| step.reason.as_ref().map(|_| self.request.command(step, Remedy::Exact)));
        match command {
            Some(command) if step.differs => {
                format!("{name} is a live Kubernetes object, and was not changed{risks}. To roll it back: {command}")
            }
            Some(command) => format!("{name} was not restored: {why}{risks}. To restore it anyway: {command}"),
            None => format!("{name} was not restored: {why}"),
        }
    }
}
