//! Reads all pages of a plan.

use ringd_client::ClientError;
use ringd_values::objects::Object;
use serde_json::Value;

use super::request::only_root;
use super::{PlanRequest, Source, Step};
use crate::flags::FlagValues;
use crate::key_history::{ANY_ROOT, DEFAULT_ROOT, HistoryFailure, HistoryKey};
use crate::moment;
use crate::output::eprintln;

const UNCHECKED: &str = "this member runs an older version of ringd, which doesn't restore Kubernetes objects safely. Upgrade \
                         it, or ask another member";

const OLD_RULES: &str = "warning: this member runs an older version of ringd, whose plan may have objects that do harm, such as \
                         webhooks, or live claims with --exact. Read the preview, or ask another member";

const OUTDATED: &str =
    "warning: these files lack the deletion, so their state may be outdated: later changes don't return";

const FROM_REQUESTS: &str = "warning: the files have only requests for this moment. Each key gets the value of its last request that \
                             isn't known to have failed, and keys that the log never names may be missing";

/// The keys that differ from an earlier moment.
pub struct Plan {
    pub request: PlanRequest,
    /// In the order of their keys.
    pub steps: Vec<Step>,
    /// The workloads to write again afterwards, so that their controllers create the missing Pods.
    pub touched: Vec<String>,
    /// The moment in all notations.
    pub(super) position: Value,
    /// The number of keys that existed at the moment, or were deleted in the range.
    compared: u64,
    /// Whether keys were deleted after the end of the source. `None` if the member doesn't know hazards.
    is_outdated: Option<bool>,
}

impl Plan {
    /// The first plan of a command. Also prints how old the earlier state is.
    pub fn read(mut source: Source<'_>, key: &HistoryKey<'_>, flags: &FlagValues) -> Result<Self, HistoryFailure> {
        source.check_damage(flags)?;
        let request = PlanRequest::new(&mut source, key, flags)?;
        let mut plan = match &request.options.namespace {
            Some(name) => Self::of_namespace(&mut source, &request, name)?,
            None => Self::of(&mut source, request.clone())?,
        };
        if plan.compared == 0 {
            return Err(source.explain_missing_key(&request).unwrap_or_else(|| plan.nothing_found(&request.moment)));
        }

        if request.has_manifests && !request.options.is_exact {
            plan.add_manifests(&mut source)?;
        }

        let is_outdated = request.lacks_deletion || plan.is_outdated == Some(true);
        if is_outdated {
            eprintln(OUTDATED);
        }
        let reason = match request.since {
            Some(_) => ", before the range",
            None if request.options.undoes_deletion && !is_outdated => ", before the last deletion",
            None => "",
        };
        eprintln(&format!("State at {}{reason}", moment::describe(&plan.position, key.api)));
        if key.api == "3" && moment::is_from_requests(&plan.position) {
            eprintln(FROM_REQUESTS);
        }
        if plan.is_outdated.is_none() && plan.steps.iter().any(is_object) {
            eprintln(OLD_RULES);
        }
        source.warn_if_it_ends_before(
            request.since.as_ref().map_or(&request.moment, |_| request.until.as_deref().unwrap_or("now")),
        );
        Ok(plan)
    }

    /// Adds the objects for which a manifest is the remedy: live ones that differ, and the one whose key the user has given.
    fn add_manifests(&mut self, source: &mut Source<'_>) -> Result<(), HistoryFailure> {
        let key = &self.request.key;
        let lacks_named =
            !self.request.is_prefix && !self.steps.iter().any(|step| step.key == *key && step.is_written());
        if !lacks_named && !self.steps.iter().any(|step| step.differs) {
            return Ok(());
        }

        for exact in Self::of(source, self.request.for_exact_values())?.steps.into_iter().filter(Step::is_written) {
            let is_named = lacks_named && exact.key == *key;
            match self.steps.binary_search_by(|step| step.key.cmp(&exact.key)) {
                Ok(at) if is_named || self.steps[at].differs => self.steps[at] = exact,
                Err(at) if is_named => self.steps.insert(at, exact),
                _ => {}
            }
        }
        Ok(())
    }

    fn of_namespace(source: &mut Source<'_>, request: &PlanRequest, name: &str) -> Result<Self, HistoryFailure> {
        let mut below = |key: &[u8]| Self::of(source, PlanRequest { key: key.to_vec(), ..request.clone() });
        let mut plan = below(if request.key.is_empty() { DEFAULT_ROOT } else { &request.key })?;
        if request.key.is_empty() && plan.compared == 0 {
            // The user may be allowed to read only the default root.
            plan = below(ANY_ROOT).ok().filter(|plan| plan.compared > 0).unwrap_or(plan);
        }

        let roots = plan.steps.iter().filter_map(|step| Some(step.root.as_ref()?.as_bytes()));
        if request.key != ANY_ROOT
            && let Some(root) = only_root(roots, name)?.filter(|root| root.starts_with(&plan.request.key))
        {
            plan.request.key = root.to_vec();
        }
        Ok(plan)
    }

    pub fn of(source: &mut Source<'_>, mut request: PlanRequest) -> Result<Self, HistoryFailure> {
        let invalid = || ClientError::Refused("the server has sent an invalid plan".to_owned());
        let (mut steps, mut touched, mut compared, mut next) = (Vec::new(), Vec::new(), 0, None);
        let mut is_outdated = None;
        loop {
            let (lines, mut end) = source.page(&request, next.as_deref())?;
            let list = |name: &str| end[name].as_array().into_iter().flatten();
            for line in lines.iter().chain(list("skipped")) {
                steps.push(Step::new(line, request.skips_leased).ok_or_else(invalid)?);
            }
            if !end["touch"].is_array()
                && request.api == "3"
                && !request.options.is_exact
                && steps.iter().any(is_object)
            {
                return Err(ClientError::Refused(UNCHECKED.to_owned()).into());
            }
            touched.extend(list("touch").filter_map(Value::as_str).map(str::to_owned));
            compared += end["compared"].as_u64().ok_or_else(invalid)?;
            is_outdated = is_outdated.max(end["outdated"].as_bool());

            let text = |name: &str| end[name].as_str().map(str::to_owned);
            request.moment = text("moment").ok_or_else(invalid)?;
            (request.since, request.until, next) = (text("since"), text("until"), text("next"));
            if next.is_none() {
                steps.sort_by(|one, other| one.key.cmp(&other.key));
                for step in &mut steps {
                    step.command = step.remedy.map(|remedy| request.command(step, remedy));
                }
                return Ok(Self { request, steps, touched, position: end["at"].take(), compared, is_outdated });
            }
        }
    }

    /// The steps to write, in their order.
    pub fn writes(&self) -> Vec<&Step> {
        let mut steps = Vec::from_iter(self.steps.iter().filter(|step| step.is_written()));
        steps.sort_by_key(|step| step.order);
        steps
    }

    /// Whether the user has asked for only this key.
    pub(super) fn is_named(&self, step: &Step) -> bool {
        !self.request.is_prefix && step.key == self.request.key
    }

    fn nothing_found(&self, at: &str) -> HistoryFailure {
        let request = &self.request;
        let (name, api) = (request.history_key().name(), request.api);
        let missing = match &request.options.namespace {
            _ if request.since.is_some() => format!("no selected key of API {api} was deleted in this range"),
            Some(namespace) => format!("{name} had no objects of the namespace {namespace} at {at}"),
            None if request.is_prefix => format!("API {api} had no keys with the prefix {name} at {at}"),
            None => format!("API {api} had no key {name} at {at}"),
        };
        let hint = if api == "2" { ". For keys of API 3, set ETCDCTL_API=3" } else { "" };
        HistoryFailure::Plain(format!("{missing}: `{}` shows when keys existed{hint}", request.log_command))
    }
}

fn is_object(step: &Step) -> bool {
    step.reason.is_some() || step.value.as_ref().is_some_and(|value| Object::read(&step.key, value).is_some())
}
