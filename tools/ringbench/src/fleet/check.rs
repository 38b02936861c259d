//! The check before a run, and the deletion after it.

use ringd_messages::v3::{DeleteRangeRequest, DeleteRangeResponse, Method, RangeRequest, RangeResponse};

use super::context::Plan;
use crate::direct::Direct;
use crate::error::BenchError;

/// Fails unless all targets belong to one cluster, and let the user read and write the keys. A fleet would instead repeat its attempts
/// until the time limit.
pub fn check(plan: &Plan) -> Result<(), BenchError> {
    let mut first_cluster = None;
    for target in &plan.targets {
        let (mut direct, (key, range_end)) = (Direct::open(target, plan.login.as_ref())?, plan.keys.range());
        let response: RangeResponse =
            direct.call(Method::Range, &RangeRequest { key, range_end, ..Default::default() })?;

        let cluster = response.header.map(|header| header.cluster_id);
        if *first_cluster.get_or_insert(cluster) != cluster {
            let problem = format!("it belongs to another cluster than {}", plan.targets[0].authority);
            return Err(target.unusable(problem, "list the members of one cluster in --target"));
        }

        // There are no keys yet, so this needs the permission to write, but changes nothing.
        delete_keys_at(direct, plan)?;
    }
    Ok(())
}

/// Deletes all keys of the run at the first member that can.
pub fn delete_keys(plan: &Plan) -> bool {
    let delete = |target| delete_keys_at(Direct::open(target, plan.login.as_ref())?, plan);
    plan.targets.iter().any(|target| delete(target).is_ok())
}

fn delete_keys_at(mut direct: Direct<'_>, plan: &Plan) -> Result<DeleteRangeResponse, BenchError> {
    let (key, range_end) = plan.keys.range();
    direct.call(Method::DeleteRange, &DeleteRangeRequest { key, range_end, prev_kv: false })
}
