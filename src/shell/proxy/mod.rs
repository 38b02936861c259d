//! Processes that pass requests to a cluster and are not members: the v2 proxy (`--proxy`), `ringd gateway`, and
//! `ringd grpc-proxy`.

mod endpoints;
mod failover;
mod grpc;
pub mod http;
mod requests;
mod tcp;
mod tcp_check;

use std::pin::pin;

use futures_lite::future::or;

use crate::config::commands::ProxyCommand;
use crate::shell::boot::StartError;
use crate::shell::host::{ending, executor, supervisor};

/// Runs the gateway or the gRPC proxy until a signal ends the process.
///
/// # Errors
/// The proxy can't start.
pub fn run(command: &ProxyCommand) -> Result<(), StartError> {
    let stop = ending::stop_signal()?;
    executor::build()?.run(async move {
        let mut stop = pin!(stop);
        let started = async {
            match command {
                ProxyCommand::Gateway(gateway) => tcp::start(gateway).await?,
                ProxyCommand::GrpcProxy(settings) => grpc::start(settings).await?,
            }
            supervisor::ready().await;
            Ok::<_, StartError>(None)
        };
        let signal = match or(started, async { Ok(Some(stop.as_mut().await)) }).await? {
            Some(signal) => signal,
            None => stop.await,
        };
        tracing::info!("received signal {signal}; the proxy is stopping");
        supervisor::stopping().await;
        ending::end_by(signal)
    })
}
