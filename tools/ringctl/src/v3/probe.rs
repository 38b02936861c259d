//! Asks the v3 API during a command of the v2 API. The server may have no v3 API, so each call has one attempt. Nothing asks for
//! a password.

use ringd_core::history::select::with_prefix_range;
use ringd_messages::v3::{
    AuthRoleListResponse, AuthStatusResponse, AuthUserListResponse, Method, RangeRequest, RangeResponse,
};

use super::connect::{block_on, fill_from_environment};
use super::history::http_client;
use super::keys::{OPEN_END, get_request, print_range};
use super::line::CommandLine;
use super::print::ResponsePrinter;
use super::rpc::{RpcClient, RpcError};
use crate::command::{Apis, AsyncInvocation};
use crate::flags::{Arg, FlagValues};
use crate::key_history::{HistoryKey, has_changes};

/// Errors of a server that has authentication enabled.
const ABOUT_LOGIN: [&str; 5] =
    ["user name is empty", "user name not found", "permission denied", "authentication failed", "invalid auth token"];

fn is_about_login(error: &RpcError) -> bool {
    ABOUT_LOGIN.iter().any(|words| error.has_message(words))
}

/// A call and its client, which hasn't logged in. `None` if the settings are invalid.
fn prepare(apis: &'static Apis, mut flags: FlagValues, args: Vec<Arg>) -> Option<(AsyncInvocation, RpcClient)> {
    fill_from_environment(apis, &mut flags).ok()?;
    if !flags.has("password") && !flags.text("user").is_some_and(|user| user.contains(':')) {
        flags.set(apis.v3.globals, "user", "");
    }
    let printer = ResponsePrinter::new(&flags, "get").ok()?;
    let call = AsyncInvocation { apis, flags, args, before_dashes: None, printer };
    let client = RpcClient::new(call.settings().ok()?);
    Some((call, client))
}

/// Runs `question` with a client without a login. `None` if there is no answer.
fn ask<T>(apis: &'static Apis, flags: &FlagValues, question: impl AsyncFnOnce(&RpcClient) -> T) -> Option<T> {
    let mut flags = flags.clone();
    flags.set(apis.v3.globals, "auth-jwt-token", "");
    flags.set(apis.v3.globals, "write-out", "simple");
    let (_, client) = prepare(apis, flags, Vec::new())?;
    block_on(question(&client)).ok()
}

/// Whether the v3 API has keys, users or roles. With authentication, it has at least the user root.
pub fn is_in_use(apis: &'static Apis, flags: &FlagValues) -> bool {
    let response = ask(apis, flags, async |client| {
        let (key, range_end) = (vec![0], OPEN_END.to_vec());
        let first = RangeRequest { key, range_end, limit: 1, keys_only: true, ..RangeRequest::default() };
        Ok(!client.call_once::<AuthUserListResponse>(Method::UserList, &()).await?.users.is_empty()
            || !client.call_once::<RangeResponse>(Method::Range, &first).await?.kvs.is_empty()
            || !client.call_once::<AuthRoleListResponse>(Method::RoleList, &()).await?.roles.is_empty())
    });
    response.is_some_and(|response| response.unwrap_or_else(|error| is_about_login(&error)))
}

/// Whether the v3 API has authentication enabled. `None` if the server has no v3 API, or doesn't answer.
pub fn has_auth(apis: &'static Apis, flags: &FlagValues) -> Option<bool> {
    let response = ask(apis, flags, async |client| {
        match client.call_once::<AuthStatusResponse>(Method::AuthStatus, &()).await {
            // etcd 3.4 lacks this call.
            Err(RpcError::Rejected { .. }) => {
                client.call_once::<AuthUserListResponse>(Method::UserList, &()).await.map(|_| false)
            }
            status => status.map(|status| status.enabled),
        }
    });
    response?.map_or_else(|error| is_about_login(&error).then_some(true), Some)
}

/// Whether the v3 API has the key, or a change of it in the history.
pub fn has_or_had_key(apis: &'static Apis, flags: &FlagValues, key: &[u8], is_prefix: bool) -> bool {
    let Some((_, client)) = prepare(apis, flags.clone(), Vec::new()) else { return false };
    let (first, range_end) = match is_prefix {
        true => with_prefix_range(key, |range| (range.key.to_vec(), range.end.to_vec())),
        false => (key.to_vec(), Vec::new()),
    };
    let first = RangeRequest { key: first, range_end, limit: 1, keys_only: true, ..RangeRequest::default() };

    let response = block_on(async {
        // The v3 API may need no login.
        let _ = client.log_in_once().await;
        client.call_once::<RangeResponse>(Method::Range, &first).await
    });
    let Ok(Ok(response)) = response else { return false };
    !response.kvs.is_empty() || has_changes(&mut http_client(&client), &HistoryKey { api: "3", key }, is_prefix)
}

/// Runs the `get` in `line`, but prints nothing unless it finds a key. Returns whether it has.
///
/// # Errors
/// The server needs another login.
pub fn print_key(apis: &'static Apis, line: CommandLine) -> Result<bool, RpcError> {
    let Some((call, client)) = prepare(apis, line.flags, line.args) else { return Ok(false) };
    let Ok(request) = get_request(&call.flags, &call.args) else { return Ok(false) };
    let response = block_on(async {
        // A user of the v2 API may be unknown in the v3 API, which may not need a login either.
        let login = client.log_in_once().await;
        let response = client.call_once::<RangeResponse>(Method::Range, &request).await;
        response.map_err(|error| login.err().unwrap_or(error))
    });
    match response {
        Ok(Ok(response)) => Ok(!response.kvs.is_empty() && print_range(&call, &response).is_ok()),
        Ok(Err(error)) if is_about_login(&error) => Err(error),
        _ => Ok(false),
    }
}
