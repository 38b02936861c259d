//! `downgrade`: lowers the version that a cluster reports, so that members of the previous version of etcd can join it.

use ringd_messages::v3::{DowngradeAction, DowngradeRequest, DowngradeResponse, Method, schema};

use super::error::{V3Error, V3Result};
use crate::command::AsyncInvocation;

pub async fn validate(call: &AsyncInvocation) -> V3Result {
    request(call, DowngradeAction::Validate, target(call)?, "validate").await
}

pub async fn enable(call: &AsyncInvocation) -> V3Result {
    request(call, DowngradeAction::Enable, target(call)?, "enable").await
}

pub async fn cancel(call: &AsyncInvocation) -> V3Result {
    request(call, DowngradeAction::Cancel, String::new(), "cancel").await
}

/// The version in the arguments.
fn target(call: &AsyncInvocation) -> Result<String, V3Error> {
    match call.args.as_slice() {
        [] => Err(V3Error::arguments("TARGET_VERSION not provided")),
        [version] if version.is_empty() => Err(V3Error::arguments("target version not provided")),
        [version] => Ok(version.to_string()),
        _ => Err(V3Error::arguments("too many arguments")),
    }
}

async fn request(call: &AsyncInvocation, action: DowngradeAction, version: String, name: &str) -> V3Result {
    let request = DowngradeRequest { action: action.into(), version };
    let response: DowngradeResponse = call.client().await?.call(Method::Downgrade, &request).await?;
    call.printer.print(
        &response,
        &schema::DowngradeResponse,
        |out| out.line(format!("Downgrade {name} success, cluster version {}", response.version)),
        |out| {
            out.header(&response.header);
            out.field("Version", &response.version);
        },
    )
}
