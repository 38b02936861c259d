//! What a client that repeats its calls must know beyond their messages.

use loona_hpack::Decoder;
use ringd_messages::v3::CODES;

use super::StreamMap;

const UNKNOWN: &str = "Unknown";
/// The error code of HTTP/2 for a stream that has had no effect.
const REFUSED_STREAM: u32 = 7;

/// Why a call has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallError {
    /// One of [`CODES`].
    pub code: &'static str,
    pub message: String,
}

#[derive(Default)]
pub struct Details {
    pub(super) is_https: bool,
    decoder: Decoder<'static>,
    errors: StreamMap<CallError>,
    /// The server has accepted the connection.
    pub has_settings: bool,
    pub has_go_away: bool,
}

impl Details {
    /// Removes the error of a call that has ended. `None` if its status is `OK`.
    pub fn take_error(&mut self, stream: u32) -> Option<CallError> {
        self.errors.remove(&stream)
    }

    /// Returns `None` for invalid headers. Those of cancelled calls are also needed, because they change the dynamic table.
    pub(super) fn read_headers(&mut self, stream: u32, is_open: bool, block: &[u8]) -> Option<()> {
        let (mut code, mut message) = (None, String::new());
        let decoded = self.decoder.decode_with_cb(block, |name, value| {
            let value = String::from_utf8_lossy(&value);
            match &*name {
                b":status" if value != "200" => (code, message) = (Some(UNKNOWN), format!("HTTP status {value}")),
                b"grpc-status" if value != "0" => {
                    code = Some(value.parse().ok().and_then(|code: usize| CODES.get(code).copied()).unwrap_or(UNKNOWN));
                }
                b"grpc-message" => message = ringd_client::unescape(&value),
                _ => {}
            }
        });

        if let Some(code) = code.filter(|_| is_open) {
            self.errors.insert(stream, CallError { code, message });
        }
        decoded.ok()
    }

    pub(super) fn read_reset(&mut self, stream: u32, payload: &[u8]) {
        let reason = payload.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
        let code = if reason == REFUSED_STREAM { "Unavailable" } else { "Internal" };
        self.errors.insert(stream, CallError { code, message: format!("the stream was reset with code {reason}") });
    }
}
