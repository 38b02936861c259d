//! Errors of calls. The texts are those of etcd's client, because scripts may compare them. [`ClientError::said`]
//! returns the servers' own messages if the text omits them.

use std::fmt;

use serde::Deserialize;

/// An error of the keys API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ApiError {
    pub error_code: u32,
    pub message: String,
    pub cause: String,
    /// The store's index at the time of the error. 0 if the request didn't reach the store.
    pub index: u64,
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} ({}) [{}]", self.error_code, self.message, self.cause, self.index)
    }
}

/// Why a call to one endpoint failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// `address` begins with the network, such as `tcp`.
    #[error("dial {address}: {why}")]
    Dial { address: String, why: String },
    #[error("dial tcp: lookup {host}: {why}")]
    Lookup { host: String, why: String },
    /// An established connection was lost. `ends` contains the network and both addresses.
    #[error("{step} {ends}: {step}: {why}")]
    Lost { step: &'static str, ends: String, why: String },
    #[error("client: endpoint {endpoint} exceeded header timeout")]
    HeaderTimeout { endpoint: String },
    #[error("unsupported protocol scheme {scheme:?}")]
    Scheme { scheme: String },
    /// Any other failure, such as a rejected certificate or an invalid answer.
    #[error("{why}")]
    Broken { endpoint: String, why: String },
    /// The request wasn't sent, because other programs or hosts could have read the password.
    #[error("{endpoint} was not used: the password would be sent {how}")]
    Withheld { endpoint: String, how: &'static str },
    /// The server answered with a status of 500 or higher. etcd's client takes 500 and 503 for a missing leader.
    #[error("client: etcd member {} {}", .0.endpoint, status_text(.0.status))]
    Server(Said),
}

/// The text of etcd's client for a status of 500 or higher.
fn status_text(status: u16) -> String {
    let name = match status {
        500 | 503 => return "has no leader".to_owned(),
        501 => "Not Implemented",
        502 => "Bad Gateway",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        507 => "Insufficient Storage",
        508 => "Loop Detected",
        511 => "Network Authentication Required",
        _ => "",
    };
    format!("returns server error [{name}]")
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The keys API rejected the request. All other errors say nothing about the state of the keys.
    #[error("{0}")]
    Api(ApiError),
    /// The call failed at each endpoint that was tried. The text has a line for each of them.
    #[error("client: etcd cluster is unavailable or misconfigured{}", numbered(.0))]
    Unavailable(Vec<Failure>),
    /// The total timeout has passed. The list contains the failures until then.
    #[error("context deadline exceeded")]
    Deadline(Vec<Failure>),
    /// The members API or the auth API rejected the request with this message.
    #[error("{0}")]
    Refused(String),
    /// The server answered with a status for which etcd's client has no explanation.
    #[error("unexpected status code {}", .0.status)]
    UnexpectedStatus(Said),
    #[error("client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint")]
    InvalidJson(Said),
    #[error("client: response body is empty")]
    EmptyBody,
    #[error("client: no endpoints available")]
    NoEndpoints,
}

impl ClientError {
    /// Whether each endpoint was unreachable or lost the connection during a read, or the total timeout has passed.
    pub fn is_connection_error(&self) -> bool {
        let unconnected = |f: &Failure| {
            matches!(f, Failure::Dial { .. } | Failure::Lookup { .. } | Failure::Lost { step: "read", .. })
        };
        match self {
            ClientError::Unavailable(failures) => failures.iter().all(unconnected),
            other => matches!(other, ClientError::Deadline(_)),
        }
    }

    /// Whether the server doesn't know the path of a call of the v2 API, like ringd and etcd with `--enable-v2=false`.
    pub fn is_v2_off(&self) -> bool {
        let (ClientError::UnexpectedStatus(said) | ClientError::InvalidJson(said)) = self else { return false };
        said.status == 404 && said.reason == "404 page not found"
    }

    /// Whether the server rejected the login, or requires one.
    pub fn is_about_login(&self) -> bool {
        /// etcd's error code for requests that need a login or another permission.
        const UNAUTHORIZED: u32 = 110;
        match self {
            ClientError::Api(error) => error.error_code == UNAUTHORIZED,
            ClientError::Refused(message) => message.contains("nsufficient credentials"),
            ClientError::UnexpectedStatus(said) => said.status == 401,
            _ => false,
        }
    }

    /// The failures of all endpoints, one per line, for `Unavailable`.
    pub fn detail(&self) -> Option<String> {
        match self {
            ClientError::Unavailable(failures) => {
                Some(failures.iter().enumerate().map(|(i, f)| format!("error #{i}: {f}\n")).collect())
            }
            _ => None,
        }
    }

    /// The answers of servers that the text of this error omits.
    pub fn said(&self) -> Vec<&Said> {
        match self {
            ClientError::Unavailable(failures) | ClientError::Deadline(failures) => {
                let said =
                    failures.iter().filter_map(|f| if let Failure::Server(said) = f { Some(said) } else { None });
                said.collect()
            }
            // Without a reason, the answer only repeats the status.
            ClientError::UnexpectedStatus(said) if said.reason.is_empty() => Vec::new(),
            ClientError::UnexpectedStatus(said) | ClientError::InvalidJson(said) => vec![said],
            _ => Vec::new(),
        }
    }
}

fn numbered(failures: &[Failure]) -> String {
    failures.iter().enumerate().map(|(i, f)| format!("; error #{i}: {f}\n")).collect()
}

/// Maximum length of a reason. A proxy may send a whole web page.
const REASON_CHARS_MAX: usize = 300;

/// An answer whose reason isn't part of the error texts of etcd's client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Said {
    pub endpoint: String,
    pub status: u16,
    /// Empty if the server gave no reason.
    pub reason: String,
}

impl fmt::Display for Said {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} answered {}", self.endpoint, self.status)?;
        if self.reason.is_empty() { Ok(()) } else { write!(f, ": {}", self.reason) }
    }
}

/// The error format of all v2 APIs.
#[derive(Deserialize)]
struct EtcdErrorBody {
    message: String,
    #[serde(default)]
    cause: String,
}

/// The reason for an error in the answer of etcd, ringd or a proxy, as one line.
pub(crate) fn reason(body: &[u8]) -> String {
    let text = match serde_json::from_slice::<EtcdErrorBody>(body) {
        Ok(EtcdErrorBody { message, cause }) if cause.is_empty() => message,
        Ok(EtcdErrorBody { message, cause }) => format!("{message} ({cause})"),
        Err(_) => {
            let page = String::from_utf8_lossy(&body[..body.len().min(64 * REASON_CHARS_MAX)]);
            match page.split_once("<title>").and_then(|(_, rest)| rest.split_once("</title>")) {
                Some((title, _)) => title.to_owned(),
                None => without_tags(&page),
            }
        }
    };
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(REASON_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line,
    }
}

fn without_tags(page: &str) -> String {
    let mut parts = page.split('<');
    let first = parts.next().unwrap_or("").to_owned();
    parts.fold(first, |text, part| text + " " + part.split_once('>').map_or("", |(_, rest)| rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_found_in_all_kinds_of_answers() {
        for (body, wanted) in [
            (
                r#"{"errorCode":300,"message":"Raft Internal Error","cause":"etcdserver: no leader","index":0}"#,
                "Raft Internal Error (etcdserver: no leader)",
            ),
            (r#"{"message":"Insufficient credentials"}"#, "Insufficient credentials"),
            ("404 page not found\n", "404 page not found"),
            (
                "<html>\r\n<head><title>502 Bad Gateway</title></head>\r\n<body><h1>x</h1></body></html>",
                "502 Bad Gateway",
            ),
            ("<html><body><h1>503</h1>\nNo server is available.\n</body></html>", "503 No server is available."),
            ("", ""),
            ("{\"message\":", "{\"message\":"),
            ("a <", "a"),
        ] {
            assert_eq!(reason(body.as_bytes()), wanted, "{body}");
        }
        assert_eq!(reason("é".repeat(999).as_bytes()), "é".repeat(REASON_CHARS_MAX) + "...");
    }
}
