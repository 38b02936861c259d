//! Calls of the v3 API that block and aren't repeated, for the steps around a load. Their errors name a remedy.

use mio::Events;
use prost::Message;
use ringbench::grpc::CallError;
use ringd_messages::v3::{AuthenticateRequest, AuthenticateResponse, Method};

use crate::channel::{Channel, Ended, Response};
use crate::error::BenchError;
use crate::poller::Poller;
use crate::stream::CONNECT_TIMEOUT;
use crate::target::{IS_DOWN, IS_MISMATCHED, IS_UNHEALTHY, Target};

pub struct Direct<'a> {
    target: &'a Target,
    poller: Poller,
    pub channel: Channel,
    pub token: Option<String>,
}

/// `user` is `NAME:PASSWORD`.
pub fn login(user: Option<&str>) -> Option<AuthenticateRequest> {
    let (name, password) = user?.split_once(':')?;
    Some(AuthenticateRequest { name: name.into(), password: password.into() })
}

fn explain_end(target: &Target, ended: Ended) -> BenchError {
    match ended {
        Ended::Unreachable(cause) => target.unusable(cause, IS_DOWN),
        Ended::Refused(cause) => target.unusable(cause, IS_MISMATCHED),
        Ended::Interrupted(cause) => target.unusable(cause, IS_UNHEALTHY),
    }
}

impl<'a> Direct<'a> {
    /// Without `login`, the calls have the token of the target, if any.
    pub fn open(target: &'a Target, login: Option<&AuthenticateRequest>) -> Result<Self, BenchError> {
        let poller = Poller::new()?;
        let channel = Channel::dial(target, poller.registry(), 0).map_err(|ended| explain_end(target, ended))?;
        let mut direct = Self { target, poller, channel, token: target.token.clone() };
        direct.wait(IS_DOWN, |channel, _| channel.is_open().then_some(()))?;

        if let Some(login) = login {
            direct.token = Some(direct.call::<AuthenticateResponse>(Method::Authenticate, login)?.token);
        }
        Ok(direct)
    }

    pub fn call<R: Message + Default>(&mut self, method: Method, request: &impl Message) -> Result<R, BenchError> {
        self.try_call(method, request)?.map_err(|error| self.explain(method, error))
    }

    /// Like [`Direct::call`], but returns the error of the server.
    pub fn try_call<R: Message + Default>(
        &mut self,
        method: Method,
        request: &impl Message,
    ) -> Result<Result<R, CallError>, BenchError> {
        let stream = self.channel.begin(method, self.target, self.token.as_deref());
        self.channel.send(method, stream, request);

        let response = self.wait(IS_UNHEALTHY, |_, responses| responses.into_iter().find(|it| it.stream == stream))?;
        match response.result.map(|message| R::decode(&*message)) {
            Ok(Err(error)) => Err(self.target.unusable(error, "choose a server with etcd's v3 API")),
            Ok(Ok(response)) => Ok(Ok(response)),
            Err(error) => Ok(Err(error)),
        }
    }

    pub fn explain(&self, method: Method, CallError { code, message }: CallError) -> BenchError {
        let remedy = match (method, code) {
            (Method::Authenticate, "InvalidArgument") => "check the name and the password of --user",
            (Method::Authenticate, "FailedPrecondition") => "leave out --user",
            (_, "InvalidArgument" | "Unauthenticated") => "log in with --user",
            (_, "PermissionDenied") => "choose a --user who may read and write below --prefix",
            _ => IS_UNHEALTHY,
        };
        self.target.unusable(format!("{} has failed with {code}: {message}", method.names().1), remedy)
    }

    /// Handles the socket until `take` returns a value. `remedy` is that for a timeout.
    fn wait<T>(
        &mut self,
        remedy: &'static str,
        mut take: impl FnMut(&mut Channel, Vec<Response>) -> Option<T>,
    ) -> Result<T, BenchError> {
        let (end, mut events, mut buffer) = (self.poller.now() + CONNECT_TIMEOUT, Events::with_capacity(2), [0; 4096]);
        while self.poller.now() < end {
            self.channel.flush().map_err(|ended| explain_end(self.target, ended))?;

            for event in self.poller.wait(&mut events, end)? {
                let (responses, result) = self.channel.receive(event, self.target, &mut buffer);
                if let Some(value) = take(&mut self.channel, responses) {
                    return Ok(value);
                }
                result.map_err(|ended| explain_end(self.target, ended))?;
            }
        }
        Err(self.target.unusable(format!("no answer in {} s", CONNECT_TIMEOUT.as_secs()), remedy))
    }
}
