//! The checks of a trial, and the takeover from etcd.

use serde_json::Value;

use crate::client::{ApiCall, Client};
use crate::encode::encode_form;
use crate::error::ClientError;
use crate::history::read_objects;

impl Client {
    /// Runs the checks on all members, and returns the report of the server. Unless `is_dry_run` is set, ringd takes over if all
    /// checks pass that aren't `forced`. There is no time limit, because each member reads its whole state.
    ///
    /// # Errors
    /// [`ClientError::Refused`] contains the message of the server.
    #[doc(hidden)]
    pub fn take_over(&mut self, forced: &[&str], is_dry_run: bool) -> Result<Value, ClientError> {
        let query: Vec<_> = forced.iter().map(|name| ("force", name.as_bytes().to_vec())).collect();
        let (target, method) = (format!("/takeover?{}", encode_form(&query)), if is_dry_run { "GET" } else { "PUT" });

        let response = self.call_long(ApiCall { method, repeatable: is_dry_run, ..ApiCall::get(&target) })?;
        let refused = |why: &str| Err(ClientError::Refused(why.to_owned()));
        let mut objects = match response.status {
            401 | 403 => refused("the takeover and its checks need root: log in as this user"),
            404 => refused(
                "this member runs etcd or an older version of ringd: give the endpoint of a member that runs this version",
            ),
            _ => read_objects(&response),
        }?;
        let report = objects.pop().filter(|report| report["stage"].is_string());
        report.ok_or_else(|| ClientError::UnexpectedStatus((&response).into()))
    }
}
