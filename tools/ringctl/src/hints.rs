//! Hints about errors for people at a terminal. They follow the error message.

use std::sync::OnceLock;

use ringd_client::ClientError;
use ringd_input::flaw;

const SLOW_MEMBER: &str = "The member may be too slow. Add the others to --endpoints. `ringctl top` shows the cause.";

/// Follows the error in scripts as well.
pub const V2_IS_OFF: &str = "The v2 API is off at this endpoint (--enable-v2=false), and this command needs it. The commands \
    of API 3 for keys are put, get, del and watch.";

/// Follows the error in scripts as well.
pub const RESTORE_OF_FILE: &str = "`restore` undoes changes of keys in a running cluster. To create a data directory from a \
    snapshot, use `ringctl snapshot restore FILE`.";

/// Texts in errors of the v2 API, and the hint for each. The first match counts, so the reasons of servers precede texts of the
/// client.
const V2_HINTS: &[(&[&str], &str)] = &[
    (
        &["database space exceeded"],
        "The keys have reached the quota. Delete keys that aren't needed (`ringctl rm`), or restart the members with a larger \
         --quota-backend-bytes. If `ringctl top` shows that the memory is full, they need more memory instead.",
    ),
    (&["no space left"], "The disk of the member is full. Free some space outside of its data directory."),
    (&["too many requests"], "The member is overloaded: try again in a moment."),
    (
        &[
            "requires user authentication",
            "nsufficient credentials",
            "answered 401",
            "a login is required",
            "user name is empty",
        ],
        "Log in with --username USER (or ETCDCTL_USERNAME). If you did, the password is wrong, or no role of the user permits \
         the request. If one API has authentication, only its root can change members or enable authentication in the other API.",
    ),
    (
        &["HTTP request to an HTTPS server", "malformed HTTP response \"\\x15\\x03"],
        "The port requires TLS: begin the endpoint with https://.",
    ),
    (&["HTTP response to HTTPS client"], "The port doesn't use TLS: begin the endpoint with http://."),
    (
        &["signed by unknown authority"],
        "Use --ca-file (or ETCDCTL_CA_FILE) with the certificate of the authority that signed the server's certificate.",
    ),
    (
        &["x509: certificate is valid for", "x509: cannot validate", "not valid for any names"],
        "Use a host name or address that is in the server's certificate. With --no-sync, the given endpoints are used instead of \
         the URLs that the members publish.",
    ),
    (&["has expired or is not yet valid"], "Renew the server's certificate, or correct the clock of this machine."),
    (
        &["x509: ", "invalid peer certificate"],
        "The server needs a certificate that is valid for servers, and signed by an authority in --ca-file.",
    ),
    (&["protocol version not supported"], "The server must support TLS 1.2 or 1.3."),
    (
        &["remote error: tls: "],
        "The server requires a client certificate that it trusts: --cert-file and --key-file (or ETCDCTL_CERT_FILE and \
         ETCDCTL_KEY_FILE).",
    ),
    (&["unsupported protocol scheme"], "Endpoints begin with http:// or https://."),
    (
        &["the password would be sent without TLS"],
        "Only use endpoints that begin with https://, so that the password is encrypted.",
    ),
    (
        &["the password would be sent to another host"],
        "The server redirects to another host. If you trust that host, use it as the endpoint.",
    ),
    (&["answered 413", "answered 431", "too large"], "The request is larger than the server accepts."),
    (
        &["invalid json", "response body is empty", "malformed HTTP response"],
        "The endpoint doesn't support API 2. Check that it is the client URL of a member.",
    ),
    (
        &["answered 502", "answered 504"],
        "A proxy can't reach the server. Use a member as the endpoint, with --no-sync.",
    ),
    (&["has refused the request"], SLOW_MEMBER),
    (
        &["etcdserver: request timed out", "etcdserver: no leader", "has no leader"],
        "The cluster may have lost its quorum. `ringctl cluster-health` shows which members are running.",
    ),
    (&["exceeded header timeout"], "The endpoint didn't answer in time. --timeout sets the limit for each endpoint."),
    (&["deadline exceeded"], "The cluster didn't answer in time. --timeout and --total-timeout set the limits."),
    (
        &["EOF", "reset by peer", "broken pipe"],
        "The server or a proxy closed the connection. If the request was a write, it may have been applied.",
    ),
    (&["dial tcp: lookup"], "Check the host names in --endpoints (or ETCDCTL_ENDPOINTS)."),
    (
        &["dial tcp", "dial unix"],
        "No endpoint answered. Check that the server is running, and that --endpoints (or ETCDCTL_ENDPOINTS) has its client URL.\n\
         If the members publish URLs that can't be reached from here, use --no-sync.",
    ),
];

/// The hint about `error`, if there is one.
pub fn v2_hint(error: &ClientError) -> Option<&'static str> {
    let mut text = match error {
        _ if error.is_v2_off() => return None,
        // Errors of the store contain keys and values, which could match any text.
        ClientError::Api(error) if (100..200).contains(&error.error_code) => error.message.clone(),
        other => other.to_string(),
    };
    let said = error.said();
    // If a server gave a reason, the text of etcd's client is only a guess.
    let explained = said.iter().any(|said| said.status >= 500 && !said.reason.is_empty());
    if explained {
        text = text.replace("has no leader", "");
    }
    said.iter().for_each(|said| text.push_str(&format!("\n{said}")));
    V2_HINTS.iter().find(|(words, _)| words.iter().any(|word| text.contains(word))).map(|(_, hint)| *hint)
}

/// Texts in errors of the v3 API, and the hint for each. The first match counts.
const V3_HINTS: &[(&[&str], &str)] = &[
    (
        &["database space exceeded"],
        "The keys have reached the quota. Delete keys that aren't needed (`ringctl del`) and compact the history (`ringctl \
         compaction REVISION`), or restart the members with a larger --quota-backend-bytes. If `ringctl top` shows that the \
         memory is full, they need more memory instead.",
    ),
    (
        &["user name is empty"],
        "Log in with --user NAME (or ETCDCTL_USER). If only API 2 has authentication, its root can log in to manage the cluster.",
    ),
    (
        &["a login is required"],
        "Log in with --user NAME (or ETCDCTL_USER). For the history of keys, a client certificate is no login.",
    ),
    (
        &["etcdserver: permission denied"],
        "No role of the user permits the request. `ringctl user get NAME --detail` prints the permissions.",
    ),
    (&["root user does not exist"], "Authentication requires the user root. `ringctl user add root` creates it."),
    (
        &["required revision has been compacted"],
        "A compaction has deleted the requested revision. `ringctl get KEY -w fields` prints the current revision.",
    ),
    (
        &["requested lease not found"],
        "The lease has expired or was revoked. `ringctl lease list` prints the existing leases.",
    ),
    (&["duplicate key given in txn"], "A transaction can only write each key once."),
    (
        &["x509: certificate signed by unknown authority"],
        "Use --cacert (or ETCDCTL_CACERT) with the certificate of the authority that signed the server's certificate.",
    ),
    (
        &["x509: "],
        "The server's certificate doesn't match the endpoint. Use a host name or address that the certificate contains.",
    ),
    (&["remote error: tls: "], "The server requires a client certificate that it trusts: --cert and --key."),
    (
        &["frame with invalid size", "HTTP/1", "answered 4"],
        "The endpoint doesn't support API 3, or it requires TLS: begin the endpoint with https://, or use --cacert.",
    ),
    (
        &["server gave HTTP response", "InvalidContentType"],
        "The port doesn't use TLS: begin the endpoint with http://.",
    ),
    (
        &["connect: connection refused", "no connection within", "failed to lookup"],
        "No endpoint answered. Check that the server is running, and that --endpoints (or ETCDCTL_ENDPOINTS) has its client URL.",
    ),
    (&["has refused the request"], SLOW_MEMBER),
    (
        &["etcdserver: request timed out", "etcdserver: no leader"],
        "The cluster may have lost its quorum. `ringctl endpoint status --cluster` shows which members are running.",
    ),
    (&["deadline exceeded"], "The cluster didn't answer in time. --command-timeout sets the limit."),
];

/// The hint about an error, if there is one.
pub fn v3_hint(text: &str, details: &[String]) -> Option<&'static str> {
    if text == "EOF" && details.is_empty() {
        return Some(
            "Standard input ended too early. Each of the three blocks of a transaction ends with an empty line.",
        );
    }
    let is_in_error = |word: &&str| text.contains(word) || details.iter().any(|detail| detail.contains(word));
    V3_HINTS.iter().find(|(words, _)| words.iter().any(is_in_error)).map(|(_, hint)| *hint)
}

/// A description of the probable mistake in the user name or password. Contains neither of them.
static LOGIN_FLAW: OnceLock<String> = OnceLock::new();

/// Records a probable mistake in a user name or password, for the message if the login fails. `user` is `NAME` or
/// `NAME:PASSWORD`.
pub fn note_login(user: &str, password: Option<&str>) {
    let parts = [("the user", Some(user)), ("the password", password)];
    let mut flaws = parts.into_iter().filter_map(|(what, text)| Some(format!("{what} {}", flaw(text?)?)));
    if let Some(flaw) = flaws.next() {
        LOGIN_FLAW.get_or_init(|| flaw);
    }
}

/// The probable mistake that [`note_login`] has found.
pub fn login_flaw() -> Option<&'static str> {
    LOGIN_FLAW.get().map(String::as_str)
}

#[cfg(test)]
mod tests {
    use ringd_client::{ApiError, Failure, Said};

    use super::*;

    fn server(status: u16, reason: &str) -> Failure {
        Failure::Server(Said { endpoint: "http://h:1".into(), status, reason: reason.into() })
    }

    #[test]
    fn reasons_of_servers_take_precedence() {
        let starts = |failures: Vec<Failure>, wanted: &str| {
            let error = ClientError::Unavailable(failures);
            assert!(v2_hint(&error).unwrap_or("").starts_with(wanted), "{error} {:?}", v2_hint(&error));
        };
        let rejected = || Failure::Dial { address: "tcp h:1".into(), why: "connect: connection refused".into() };
        starts(vec![server(500, "Raft Internal Error (etcdserver: mvcc: database space exceeded)")], "The keys have");
        starts(vec![rejected(), server(500, "x (etcdserver: no space left for the log)")], "The disk of");
        starts(vec![server(500, "Raft Internal Error (etcdserver: no leader)")], "The cluster may");
        starts(vec![server(503, "")], "The cluster may");
        starts(vec![server(502, "502 Bad Gateway")], "A proxy");
        starts(vec![rejected()], "No endpoint answered.");
        starts(vec![Failure::Lookup { host: "h".into(), why: "no such host".into() }], "Check the host names");
        let why = "x509: certificate signed by unknown authority".into();
        starts(vec![Failure::Broken { endpoint: String::new(), why }], "Use --ca-file");
        // This reason needs no hint.
        let reason = "re-configuration failed due to not enough started members";
        assert_eq!(v2_hint(&ClientError::Unavailable(vec![server(500, reason)])), None);
    }

    #[test]
    fn errors_of_the_store_have_no_hint() {
        let error = |code, message: &str| ApiError { error_code: code, message: message.into(), ..ApiError::default() };
        assert_eq!(v2_hint(&ClientError::Api(error(105, "Key already exists"))), None);
        let named = ApiError { cause: "/EOF/x509: ".into(), ..error(100, "Key not found") };
        assert_eq!(v2_hint(&ClientError::Api(named)), None);
        let denied = ClientError::Api(error(110, "The request requires user authentication"));
        assert!(v2_hint(&denied).is_some_and(|hint| hint.contains("--username")));
    }

    #[test]
    fn errors_of_endpoints_take_precedence() {
        let rejected = ["127.0.0.1:1: connect: connection refused".to_owned()];
        assert!(
            v3_hint("context deadline exceeded", &rejected)
                .is_some_and(|hint| hint.starts_with("No endpoint answered."))
        );
        assert!(v3_hint("context deadline exceeded", &[]).is_some_and(|hint| hint.contains("--command-timeout")));
        assert_eq!(v3_hint("etcdserver: key is not provided", &[]), None);
    }
}
