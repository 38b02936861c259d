//! Prints what a plan would do. The risks come last, where the user reads them before the question.

use ringd_cli::shell_word;
use serde_json::json;

use super::{Plan, Step, keys};
use crate::output::{eprintln, list_names, println};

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
        if let Some(step) = self.steps.iter().find(|step| step.differs) {
            eprintln(&format!(
                "note: live objects that differ stay as they are. To roll one back: {}",
                self.rollback_command(step)
            ));
        }
    }

    fn warn(&self, text: &str, applies: impl Fn(&Step) -> bool) {
        let names: Vec<String> = self.steps.iter().filter(|step| applies(step)).map(Step::name).collect();
        if !names.is_empty() {
            eprintln(&format!("warning: {} {text}: {}", keys(names.len()), list_names(names.iter())));
        }
    }

    /// The error if the user has asked for one object, which is live.
    pub(super) fn rollback_advice(&self, step: &Step) -> String {
        format!(
            "{} is a live Kubernetes object, and was not changed. To roll it back: {}",
            step.name(),
            self.rollback_command(step)
        )
    }

    fn rollback_command(&self, step: &Step) -> String {
        let option = match &step.object {
            Some(_) if step.is_kind("Secret") => "--yaml --show-secrets | kubectl apply -f -",
            Some(_) => "--yaml | kubectl apply -f -",
            None => "--exact",
        };
        format!(
            "ringctl restore {} --at {}{} {option}",
            shell_word(&step.key),
            self.request.moment,
            self.request.source_options
        )
    }
}
