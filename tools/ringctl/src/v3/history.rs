//! The commands that use ringd's own HTTP routes, with the login of the v3 API.

use ringd_client::{Client, Options};

use super::error::{V3Error, V3Exit, V3Result};
use super::rpc::RpcClient;
use crate::command::AsyncInvocation;
use crate::flags::Arg;
use crate::key_history::{self, HistoryFailure, HistoryKey};
use crate::output::lines_of;
use crate::v2::connect::keep_alive;
use crate::{erase_history, takeover};

impl From<HistoryFailure> for V3Error {
    fn from(failure: HistoryFailure) -> Self {
        match failure {
            HistoryFailure::Call(error) => {
                // The failures of several endpoints have a line each.
                let text = error.to_string();
                let mut lines = lines_of(&text, &error).into_iter();
                let mut failed = V3Error::general(lines.next().unwrap_or_default());
                failed.details.extend(lines.map(str::to_owned));
                failed.details.extend(error.said().into_iter().map(ToString::to_string));
                failed
            }
            HistoryFailure::Plain(text) => V3Error::arguments(text),
        }
    }
}

/// A client for HTTP requests with the same login. These requests block the runtime, which has nothing else to do.
pub(super) fn http_client(client: &RpcClient) -> Client {
    let settings = client.settings();
    let endpoints = settings.endpoints.iter().map(|endpoint| endpoint.url.clone()).collect();
    let options =
        Options { request_timeout: settings.dial_timeout, tls: settings.certificates.clone(), ..Options::default() };
    let mut http = Client::new(endpoints, options);
    http.set_token(client.token());
    http.prepare_sockets(keep_alive);
    http
}

pub(super) fn key_of(call: &AsyncInvocation) -> Result<&Arg, V3Error> {
    call.only_argument("this command needs one argument as key")
}

/// Whether the output is JSON.
pub(super) fn is_json(call: &AsyncInvocation) -> Result<bool, V3Error> {
    match call.flags.given("write-out") {
        Some("json") => Ok(true),
        None | Some("simple") => Ok(false),
        Some(other) => Err(V3Error::new(V3Exit::BadFeature, format!("{other} not supported as output format"))),
    }
}

pub async fn log(call: &AsyncInvocation) -> V3Result {
    let key: &[u8] = match call.args.is_empty() {
        true if call.flags.has("namespace") || call.flags.is_set("feed") => b"",
        _ => key_of(call)?.as_ref(),
    };
    let is_json = is_json(call)?;

    let mut http = http_client(&call.client().await?);
    let key = HistoryKey { api: "3", key };
    if call.flags.is_set("follow") {
        call.exit_on_interrupt()?;
    }
    Ok(key_history::log(&mut http, &key, &call.flags, is_json)?)
}

pub async fn show(call: &AsyncInvocation) -> V3Result {
    let (key, is_json) = (key_of(call)?, is_json(call)?);
    let mut http = http_client(&call.client().await?);
    let key = HistoryKey { api: "3", key: key.as_ref() };
    Ok(key_history::show(&mut http, &key, &call.flags, is_json)?)
}

pub async fn take_over(call: &AsyncInvocation) -> V3Result {
    let is_json = is_json(call)?;
    let failure = takeover::run(&mut http_client(&call.client().await?), &call.flags, &call.args, is_json)?;
    failure.map_or(Ok(()), |why| Err(V3Error::general(why)))
}

pub async fn erase(call: &AsyncInvocation) -> V3Result {
    let (before, is_json) = (erase_history::moment(&call.flags, !call.args.is_empty())?, is_json(call)?);
    let unfinished = erase_history::run(&mut http_client(&call.client().await?), before, &call.flags, is_json)?;
    unfinished.map_or(Ok(()), |why| Err(V3Error::general(why)))
}
