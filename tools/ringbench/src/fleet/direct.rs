//! Calls that block and aren't repeated, for the check before a run and the deletion after it.

use std::io;
use std::time::{Duration, Instant};

use mio::{Events, Poll};
use prost::Message;
use ringbench::grpc::CallError;
use ringd_messages::v3::{
    AuthenticateResponse, DeleteRangeRequest, DeleteRangeResponse, Method, RangeRequest, RangeResponse,
};

use super::context::Plan;
use super::error::FleetError;
use crate::channel::{Channel, Ended, Response};
use crate::stream::CONNECT_TIMEOUT;
use crate::target::Target;

const IS_DOWN: &str = "start the server, or remove it from --target";
const IS_MISMATCHED: &str = "check http or https in --target, and --cacert, --cert and --key";
const IS_UNHEALTHY: &str = "check that the member is a healthy voter, and that its cluster has a leader";

struct Direct<'a> {
    target: &'a Target,
    poll: Poll,
    channel: Channel,
    token: Option<String>,
}

/// Fails unless all targets belong to one cluster, and let the user read and write the keys. A fleet would instead repeat its attempts
/// until the time limit.
pub fn check(plan: &Plan) -> Result<(), FleetError> {
    let mut first_cluster = None;
    for target in &plan.targets {
        let (mut direct, (key, range_end)) = (Direct::open(target, plan)?, plan.keys.range());
        let response: RangeResponse =
            direct.call(Method::Range, &RangeRequest { key, range_end, ..Default::default() })?;

        let cluster = response.header.map(|header| header.cluster_id);
        if *first_cluster.get_or_insert(cluster) != cluster {
            let problem = format!("it belongs to another cluster than {}", plan.targets[0].authority);
            return Err(unusable(target, problem, "list the members of one cluster in --target"));
        }

        // There are no keys yet, so this needs the permission to write, but changes nothing.
        direct.delete_keys(plan)?;
    }
    Ok(())
}

/// Deletes all keys of the run at the first member that can.
pub fn delete_keys(plan: &Plan) -> bool {
    plan.targets.iter().any(|target| Direct::open(target, plan).and_then(|mut direct| direct.delete_keys(plan)).is_ok())
}

fn unusable(target: &Target, problem: String, remedy: &'static str) -> FleetError {
    FleetError::Unusable { target: target.authority.clone(), problem, remedy }
}

fn explain_end(target: &Target, ended: Ended) -> FleetError {
    match ended {
        Ended::Unreachable(cause) => unusable(target, cause, IS_DOWN),
        Ended::Refused(cause) => unusable(target, cause, IS_MISMATCHED),
        Ended::Interrupted(cause) => unusable(target, cause, IS_UNHEALTHY),
    }
}

fn explain_error(target: &Target, method: Method, CallError { code, message }: CallError) -> FleetError {
    let remedy = match (method, code) {
        (Method::Authenticate, "InvalidArgument") => "check the name and the password of --user",
        (Method::Authenticate, "FailedPrecondition") => "leave out --user",
        (_, "InvalidArgument" | "Unauthenticated") => "log in with --user",
        (_, "PermissionDenied") => "choose a --user who may read and write below --prefix",
        _ => IS_UNHEALTHY,
    };
    unusable(target, format!("{} has failed with {code}: {message}", method.names().1), remedy)
}

impl<'a> Direct<'a> {
    fn open(target: &'a Target, plan: &Plan) -> Result<Self, FleetError> {
        let poll = Poll::new().map_err(FleetError::io("wait for sockets"))?;
        let channel = Channel::dial(target, poll.registry(), 0).map_err(|ended| explain_end(target, ended))?;
        let mut direct = Self { target, poll, channel, token: None };
        direct.wait(IS_DOWN, |channel, _| channel.is_open().then_some(()))?;

        if let Some(login) = &plan.login {
            direct.token = Some(direct.call::<AuthenticateResponse>(Method::Authenticate, login)?.token);
        }
        Ok(direct)
    }

    fn delete_keys(&mut self, plan: &Plan) -> Result<DeleteRangeResponse, FleetError> {
        let (key, range_end) = plan.keys.range();
        self.call(Method::DeleteRange, &DeleteRangeRequest { key, range_end, prev_kv: false })
    }

    fn call<R: Message + Default>(&mut self, method: Method, request: &impl Message) -> Result<R, FleetError> {
        let stream = self.channel.begin(method, self.target, self.token.as_deref());
        self.channel.send(method, stream, request);

        let response = self.wait(IS_UNHEALTHY, |_, responses| responses.into_iter().find(|it| it.stream == stream))?;
        let message = response.result.map_err(|error| explain_error(self.target, method, error))?;
        R::decode(&*message)
            .map_err(|error| unusable(self.target, error.to_string(), "choose a server with etcd's v3 API"))
    }

    /// Handles the socket until `take` returns a value. `remedy` is that for a timeout.
    fn wait<T>(
        &mut self,
        remedy: &'static str,
        mut take: impl FnMut(&mut Channel, Vec<Response>) -> Option<T>,
    ) -> Result<T, FleetError> {
        let (end, mut events, mut buffer) = (Instant::now() + CONNECT_TIMEOUT, Events::with_capacity(1), [0; 4096]);
        loop {
            self.channel.flush().map_err(|ended| explain_end(self.target, ended))?;

            let left = end.saturating_duration_since(Instant::now());
            if left == Duration::ZERO {
                return Err(unusable(self.target, format!("no answer in {} s", CONNECT_TIMEOUT.as_secs()), remedy));
            }
            match self.poll.poll(&mut events, Some(left)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                result => result.map_err(FleetError::io("wait for sockets"))?,
            }

            for event in &events {
                let (responses, result) = self.channel.receive(event, self.target, &mut buffer);
                if let Some(value) = take(&mut self.channel, responses) {
                    return Ok(value);
                }
                result.map_err(|ended| explain_end(self.target, ended))?;
            }
        }
    }
}
