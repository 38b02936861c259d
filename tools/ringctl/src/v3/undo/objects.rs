//! Writes the Kubernetes objects of a plan, and then plans again until they have stayed. Controllers that were deleting them don't
//! notice a restore at once. `src/ui/writer.js` does the same for the console.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringd_messages::v3::{Method, PutRequest, PutResponse, TxnResponse};

use super::{put_if_unchanged, with_source};
use crate::flags::FlagValues;
use crate::key_history::{HistoryKey, author};
use crate::undo::{Plan, Report, Source, Step};
use crate::v3::error::V3Error;
use crate::v3::history::http_client;
use crate::v3::rpc::{RpcClient, RpcError, revision_of};

/// The default of `--settle`.
const SETTLE_TIME: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(500);
/// The namespace controller takes less time than this from one object to the next.
const SWEEP_PAUSE: Duration = Duration::from_secs(2);
/// An object can be deleted once with its namespace, and once with each owner above it.
const ATTEMPTS_MAX: u32 = 5;
/// A transaction of this size is within the default limits of a server.
const FAMILY_KEYS_MAX: usize = 128;
const FAMILY_BYTES_MAX: usize = 1 << 20;

/// The ReplicaSet controller takes a refused Pod for a created one, and ignores all changes while it waits five minutes for it.
const MISSING_PODS: &str = "note: Kubernetes may not replace the Pods that were deleted with the namespace. If some stay missing, \
                            restart kube-controller-manager, or use kubectl rollout restart";

/// An object that the restore is responsible for.
#[derive(Default)]
struct Promise {
    /// The preview has shown a risk.
    is_risk: bool,
    /// The preview has shown that its data is lost.
    is_lost: bool,
    attempts: u32,
    /// The revision of the last write.
    revision: Option<i64>,
}

struct Writer<'a> {
    client: &'a RpcClient,
    flags: &'a FlagValues,
    preview: &'a Plan,
    report: &'a mut Report,
    promises: BTreeMap<Vec<u8>, Promise>,
    /// A deletion that goes on reaches objects that weren't in the preview. Otherwise, new deletions are those of other people.
    takes_more: bool,
    last_response: TxnResponse,
}

/// Returns the response to the last write. `report` gets the objects that haven't stayed.
pub async fn restore(
    client: &RpcClient,
    preview: &Plan,
    flags: &FlagValues,
    report: &mut Report,
) -> Result<TxnResponse, V3Error> {
    let steps = Vec::from_iter(preview.writes().into_iter().filter(|step| step.family.is_some()));
    if steps.is_empty() {
        return Ok(TxnResponse::default());
    }

    let (request, is_exact) = (&preview.request, preview.request.options.is_exact);
    let may_go_on = request.since.is_some() || !request.is_prefix || steps.iter().any(|step| step.stops_deletion);
    let takes_more = may_go_on && !is_exact && !request.options.only_deleted;
    let promise = |step: &Step| Promise { is_risk: step.is_risk, is_lost: step.is_lost, ..Promise::default() };
    let promises = steps.iter().map(|step| (step.key.clone(), promise(step))).collect();
    let mut writer =
        Writer { client, flags, preview, report, promises, takes_more, last_response: TxnResponse::default() };

    let is_complete = if takes_more && steps.iter().any(|step| step.stops_deletion && step.is_kind("Namespace")) {
        let plan = writer.plan_after_sweep().await?;
        writer.write(&plan.writes(), false).await?
    } else {
        writer.write(&steps, is_exact).await?
    };
    writer.settle(is_complete).await?;
    Ok(writer.last_response)
}

impl Writer<'_> {
    fn plan_again(&self) -> Result<Plan, V3Error> {
        let request = self.preview.request.for_check();
        let plan = with_source(self.client, self.flags, |mut source| Plan::of(&mut source, request));
        let mut plan = plan.inspect_err(|_| self.report.interrupt("before it has seen that the objects stay"))?;
        plan.steps.retain(|step| self.promises.contains_key(&step.key) || self.takes_more && step.family.is_some());
        Ok(plan)
    }

    /// The namespace controller ends its pass whatever happens to the Namespace. If that became active meanwhile, operators would
    /// replace what vanishes, with new passwords. Doesn't wait while a finalizer holds an object, which can still be saved.
    async fn plan_after_sweep(&self) -> Result<Plan, V3Error> {
        let (mut count, mut grown_at, mut was_held) = (0, Instant::now(), false);
        loop {
            let has_paused = grown_at.elapsed() >= SWEEP_PAUSE;
            let plan = self.plan_again()?;
            let (stopped, deleted): (Vec<_>, Vec<_>) = plan.writes().into_iter().partition(|step| step.stops_deletion);
            let is_swept = !stopped.is_empty() && deleted.iter().any(|step| !step.is_kind("Pod"));

            // The finalizer of an unused claim holds it only for a moment.
            let is_held = stopped.iter().any(|step| !step.is_kind("Namespace"));
            if !is_swept || std::mem::replace(&mut was_held, is_held) && is_held || has_paused && deleted.len() <= count
            {
                return Ok(plan);
            }

            if count == 0 {
                self.report.note(
                    "Kubernetes has begun to empty the namespace, and can't be interrupted. Waiting until it pauses",
                );
            }
            if deleted.len() > count {
                (count, grown_at) = (deleted.len(), Instant::now());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Writes what is missing until nothing has been for some time. `is_complete` is the result of the first writes.
    async fn settle(&mut self, mut is_complete: bool) -> Result<(), V3Error> {
        let (settle_time, mut written_at) = (self.flags.time("settle", SETTLE_TIME), Instant::now());
        let mut touched = &self.preview.touched[..];
        self.report.note(&format!("Checking that the objects stay for {settle_time:?}"));
        loop {
            if is_complete {
                tokio::time::sleep(PAUSE.min(settle_time)).await;
            }
            let has_lasted = written_at.elapsed() >= settle_time;
            let plan = self.plan_again()?;

            let missing = plan.writes();
            let is_hopeless = missing.iter().any(|step| self.is_hopeless(step));
            if missing.is_empty() || is_hopeless {
                self.touch(std::mem::take(&mut touched)).await?;
            }
            if missing.is_empty() && has_lasted || is_hopeless {
                self.conclude(&plan);
                return Ok(());
            }

            is_complete = self.write(&missing, false).await?;
            if !missing.is_empty() {
                written_at = Instant::now();
            }
        }
    }

    /// Returns false after a conflict: the later steps may depend on the object, so they need a new plan. With `is_exact`, the
    /// conflict is final.
    async fn write(&mut self, steps: &[&Step], is_exact: bool) -> Result<bool, RpcError> {
        for mut family in steps.chunk_by(|one, other| one.family == other.family) {
            let mut bytes = 0;
            let fitting = family.iter().take(FAMILY_KEYS_MAX).take_while(|step| {
                bytes += 2 * step.key.len() + step.value.as_ref().map_or(0, Vec::len);
                bytes <= FAMILY_BYTES_MAX
            });

            // A watcher that reconnects misses the rest of its last revision, so later objects get a revision each.
            let mut count = fitting.count().max(1);
            while !family.is_empty() {
                let (together, rest) = family.split_at(std::mem::replace(&mut count, 1));
                match self.attempt(together).await {
                    Ok(false) if !is_exact => return Ok(false),
                    Ok(false) if together.len() > 1 => continue,
                    Err(error) if together.len() > 1 && exceeds_limit(&error) => continue,
                    Ok(true) => {}
                    failed => self.report.record(together[0], failed)?,
                }
                family = rest;
            }
        }
        Ok(true)
    }

    async fn attempt(&mut self, steps: &[&Step]) -> Result<bool, RpcError> {
        let response = put_if_unchanged(self.client, steps).await?;
        steps.iter().for_each(|step| self.promises.entry(step.key.clone()).or_default().attempts += 1);
        if !response.succeeded {
            return Ok(false);
        }

        for step in steps {
            let promise = self.promises.entry(step.key.clone()).or_default();
            promise.revision = Some(revision_of(&response.header));
            self.report.record::<RpcError>(step, Ok(true))?;
            if step.is_risk && !promise.is_risk || step.is_lost && !promise.is_lost {
                self.report.fail(step, format!("it is back, but not as in the preview: {}", step.remarks()));
            }
        }
        self.last_response = response;
        Ok(true)
    }

    fn is_hopeless(&self, step: &Step) -> bool {
        self.promises.get(&step.key).is_some_and(|promise| promise.attempts >= ATTEMPTS_MAX)
    }

    async fn touch(&self, keys: &[String]) -> Result<(), RpcError> {
        if !keys.is_empty() {
            self.report.note(MISSING_PODS);
        }
        for key in keys {
            let put =
                PutRequest { key: key.clone().into(), ignore_value: true, ignore_lease: true, ..PutRequest::default() };
            match self.client.call::<PutResponse>(Method::Put, &put).await {
                Err(error) if !error.has_message("key not found") => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Reports the steps of the last plan.
    fn conclude(&mut self, plan: &Plan) {
        let mut client = None;
        for step in plan.steps.iter().filter(|step| !step.differs) {
            let written = self.promises.get(&step.key).and_then(|promise| promise.revision);
            let why = match written {
                // A controller has updated the encrypted object that the restore has created.
                Some(_) if step.current_created == written => continue,
                Some(_) if step.is_written() => {
                    let client = client.get_or_insert_with(|| self.deleting_client(step).unwrap_or_default());
                    format!("it keeps being deleted{client}, probably by {}. Stop or pause that program", step.suspect)
                }
                None if step.is_written() => "it wasn't written, because objects keep changing".to_owned(),
                // Nothing is missing without it, as with a Job whose TTL has passed meanwhile.
                _ if !step.needs_attention() => {
                    self.report.forget(step);
                    continue;
                }
                _ => format!("it has changed since the preview: {}", step.remarks()),
            };
            self.report.fail(step, why);
        }
    }

    fn deleting_client(&self, step: &Step) -> Option<String> {
        let deletion =
            Source::Member(&mut http_client(self.client)).last_deletion(&HistoryKey { api: "3", key: &step.key });
        Some(format!(" through {}", author(&deletion.ok()??)?))
    }
}

fn exceeds_limit(error: &RpcError) -> bool {
    ["too many operations", "too large", "larger than max"].iter().any(|words| error.has_message(words))
}
