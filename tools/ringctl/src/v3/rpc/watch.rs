//! A watch that continues after a connection is lost. Every event is received once and in order. Only an error of the
//! server, such as a compacted revision, ends the watch.

use ringd_messages::v3::{Method, WatchCreateRequest, WatchRequest, WatchRequestKind, WatchResponse};
use tokio::sync::watch::Receiver;

use super::channel::GrpcStream;
use super::client::{Backoff, RpcClient, revision_of};
use super::error::{INVALID_TOKEN, RpcError};
use super::members::NEEDS_LEADER;

/// A watch of one key or range.
pub struct WatchStream {
    client: RpcClient,
    /// The request for the next connection.
    request: WatchCreateRequest,
    stream: Option<GrpcStream>,
    backoff: Backoff,
    /// Each value in this channel requests a progress notification from the server.
    progress: Receiver<()>,
}

fn message(kind: WatchRequestKind) -> Vec<u8> {
    prost::Message::encode_to_vec(&WatchRequest { request_union: Some(kind) })
}

impl WatchStream {
    /// A watch that begins with the first call of [`WatchStream::next`].
    pub fn new(client: &RpcClient, request: WatchCreateRequest, progress: Receiver<()>) -> WatchStream {
        // Progress notifications advance the start revision of a watch without events. Otherwise, that revision could
        // be compacted by the time of a reconnect.
        let request = WatchCreateRequest { progress_notify: true, ..request };
        WatchStream { client: client.clone(), request, stream: None, backoff: Backoff::default(), progress }
    }

    /// The next events, a progress notification, or the end of the watch: `canceled`, with the reason.
    pub async fn next(&mut self) -> Result<WatchResponse, RpcError> {
        loop {
            let error = match self.receive().await {
                Ok(response) if response.canceled && response.cancel_reason.contains("no leader") => {
                    RpcError::unexpected_response(response.cancel_reason)
                }
                Ok(response) if response.canceled && response.cancel_reason.contains(INVALID_TOKEN) => {
                    RpcError::token_expired()
                }
                Ok(response) => {
                    self.backoff = Backoff::default();
                    self.advance(&response);
                    if response.created && !response.canceled {
                        continue;
                    }
                    return Ok(response);
                }
                Err(error) => error,
            };
            self.stream = None;
            self.client.recover(error, &mut self.backoff).await?;
        }
    }

    async fn receive(&mut self) -> Result<WatchResponse, RpcError> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                // With this metadata, a member without a leader ends the watch. Otherwise, the watch would stay open
                // without events.
                let mut stream = self.client.open_stream(Method::Watch, NEEDS_LEADER).await?;
                stream.send(&message(WatchRequestKind::CreateRequest(self.request.clone())), false).await?;
                none.insert(stream)
            }
        };
        loop {
            tokio::select! {
                response = stream.next_message() => {
                    return response?.ok_or_else(|| RpcError::unexpected_response("the server has ended the watch"));
                }
                Ok(()) = self.progress.changed() => stream.send(&message(WatchRequestKind::ProgressRequest(())), false).await?,
            }
        }
    }

    /// Sets the start revision of the next connection, which continues after this answer.
    fn advance(&mut self, response: &WatchResponse) {
        let newest = response.events.iter().filter_map(|event| event.kv.as_ref()).map(|kv| kv.mod_revision).max();
        let now = revision_of(&response.header);
        let begins_now = response.created && self.request.start_revision == 0;
        // The answer to a progress request has no watch ID. Older servers may send it before events up to its revision.
        let is_notification = !response.created && response.events.is_empty() && response.watch_id >= 0;
        let seen = newest.or_else(|| (begins_now || is_notification).then_some(now));
        if let Some(seen) = seen.filter(|_| !response.canceled) {
            self.request.start_revision = self.request.start_revision.max(seen + 1);
        }
    }
}
