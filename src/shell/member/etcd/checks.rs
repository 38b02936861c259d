//! Runs the checks of a trial on request, and logs those that fail.

use std::time::Duration;

use bytes::Bytes;
use glommio::timer::Timer;

use crate::core::etcd::checks::{Check, Checks, Weight};
use crate::core::input::Input;
use crate::core::node::takeover::RoundResult;
use crate::shell::host::clock;
use crate::shell::member::driver::LocalMember;

/// Interval for looking at the progress of a round.
const POLL: Duration = Duration::from_millis(20);
/// Interval for looking at the checks. A failure is logged if it is found twice, because members need a moment to connect.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Waits for a round that begins after this call. With a `request`, the operator asks for the takeover, and overrides these
/// checks. Returns `None` if no round begins in time, or the trial ends.
pub async fn run_round(member: &LocalMember, request: Option<Checks>, client: Bytes) -> Option<RoundResult> {
    let (mut after, mut waits_since) = (member.node.borrow().applied(), clock::monotonic());
    while member.node.borrow().is_in_trial() {
        let (result, is_checking) = (member.node.borrow().check_result(), member.node.borrow().is_checking());
        if let Some(result) = result.filter(|result| result.index > after) {
            if request.is_none() || result.request == request {
                return Some(result);
            }
            after = result.index;
        }

        if is_checking {
            waits_since = clock::monotonic();
        } else if waits_since.elapsed() > member.request_timeout() {
            break;
        }
        member.input(Input::RunChecks { request, client: client.clone() });
        Timer::new(POLL).await;
    }
    None
}

/// Logs the notes about a member that has come from etcd, and then each change of the other checks until the trial ends. `has_v2`
/// is `--enable-v2`.
pub async fn log(member: &LocalMember, has_v2: Option<bool>) {
    let Some(origin) = member.node.borrow().origin().copied() else { return };
    if origin.is_taken_over && origin.had_v2_keys && has_v2.is_none() {
        tracing::warn!(
            "the v2 API is on, because etcd had v2 keys when ringd 0.3.0 took over: set --enable-v2 to true or false"
        );
    }
    let findings = member.node.borrow().facts().findings();
    findings.iter().filter(|finding| finding.check.weight() == Weight::Note).for_each(|note| tracing::warn!("{note}"));

    let (mut before, mut logged) = (Checks::default(), Checks::default());
    loop {
        let mut findings = member.node.borrow().findings();
        if !member.node.borrow().is_in_trial() {
            return;
        }
        findings.retain(|finding| finding.check.weight() == Weight::Forceable);
        let failed: Checks = findings.iter().map(|finding| finding.check).collect();

        for finding in
            findings.iter().filter(|finding| before.contains(finding.check) && !logged.contains(finding.check))
        {
            tracing::warn!("ringd can't take over: {finding}");
        }
        for check in logged.iter().filter(|check| !failed.contains(*check)).map(Check::name) {
            tracing::info!("the check {check} passes again");
        }
        (logged, before) = (failed.iter().filter(|check| before.contains(*check)).collect(), failed);
        Timer::new(LOG_INTERVAL).await;
    }
}
