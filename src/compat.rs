//! Paths and names of earlier releases, so that programs that use them still compile.
//!
//! A module here is re-exported by the module of the library whose old items it contains.

use crate::api::browse::{RawValue, TreePage};
use crate::api::v2::discovery::DiscoveryClient;
use crate::api::v2::listing::{EventBody, GetBody, Insertion};
use crate::api::v3::json::write::JsonWriter;
use crate::api::v3::proto::Malformed;
use crate::api::v3::response::ResponsePieces;
use crate::api::v3::watch::{WatchStatus, WatchUpdate};
use crate::core::v2::NodeRef;
use crate::metrics::{Latency, Metrics};
use crate::wire::http_request::RequestError;
use crate::wire::http2::budget::Budget;
use crate::wire::http2::connection::Http2Connection;
use crate::wire::http2::field::HeaderField;
use crate::wire::http2::frame::StreamId;

pub mod api {
    pub use crate::api::v2::{discovery, error, keys, listing, params, stats};

    pub mod auth {
        pub use crate::api::v2::auth::*;
        use crate::core::v2::auth::V2AuthRejection;

        #[deprecated(note = "use `rejection_status`")]
        pub const fn refusal_status(rejection: &V2AuthRejection) -> u16 {
            rejection_status(rejection)
        }
    }

    pub mod members {
        pub use crate::api::v2::members::*;
        use crate::core::cluster::membership::{MemberChange, MemberRejection};

        #[deprecated(note = "use `change_rejected`")]
        pub fn change_refused(change: &MemberChange, rejection: MemberRejection) -> MessageError {
            change_rejected(change, rejection)
        }
    }

    pub mod proxy {
        use std::rc::Rc;
        use std::time::Duration;

        pub use crate::api::v2::proxy::*;
        use crate::core::cluster::membership::Member;

        /// The client URLs of all members, sorted.
        #[deprecated(note = "use `api::v2::proxy::client_urls`")]
        pub fn client_urls(members: &[Member]) -> Vec<String> {
            let mut urls: Vec<String> = members.iter().flat_map(|member| &member.client_urls).cloned().collect();
            urls.sort();
            urls
        }

        #[derive(Debug)]
        struct ProxyEndpoint {
            url: Rc<str>,
            /// The endpoint failed, and isn't used before this time.
            unavailable_until: Option<Duration>,
        }

        /// The endpoints of a cluster. Times are measured from the start of the process.
        ///
        /// All requests go to the first available endpoint, so that a client's reads don't alternate between members.
        #[derive(Debug)]
        #[deprecated(note = "proxies choose their member with `ringd-failover`")]
        pub struct Director {
            endpoints: Vec<ProxyEndpoint>,
            failure_wait: Duration,
        }

        #[allow(deprecated)]
        impl Director {
            /// A director without endpoints. `failure_wait` is the time for which a failed endpoint isn't used.
            pub fn new(failure_wait: Duration) -> Self {
                Self { endpoints: Vec::new(), failure_wait }
            }

            /// Replaces the endpoints, and shuffles them by `random`, so that proxies choose different members. Endpoints that failed
            /// recently stay unavailable.
            pub fn replace(&mut self, urls: &[String], mut random: u64) {
                let old = std::mem::take(&mut self.endpoints);
                let mut seen: Vec<&String> = Vec::with_capacity(urls.len());
                for url in urls {
                    if seen.contains(&url) {
                        continue;
                    }
                    seen.push(url);
                    let unavailable_until = old
                        .iter()
                        .find(|endpoint| *endpoint.url == **url)
                        .and_then(|endpoint| endpoint.unavailable_until);
                    let index = usize::try_from(random % seen.len() as u64).expect("an index of the list");
                    random = random.rotate_right(7) ^ seen.len() as u64;
                    self.endpoints.push(ProxyEndpoint { url: Rc::from(url.as_str()), unavailable_until });
                    let last = self.endpoints.len() - 1;
                    self.endpoints.swap(index, last);
                }
            }

            /// Makes endpoints available whose wait is over, and returns them.
            pub fn restore(&mut self, now: Duration) -> Vec<Rc<str>> {
                let over = self
                    .endpoints
                    .iter_mut()
                    .filter(|endpoint| endpoint.unavailable_until.is_some_and(|until| until <= now));
                let restored = over.map(|endpoint| {
                    endpoint.unavailable_until = None;
                    Rc::clone(&endpoint.url)
                });
                restored.collect()
            }

            /// The available endpoints, in the order in which they are tried.
            pub fn available(&self) -> Vec<Rc<str>> {
                let free = self.endpoints.iter().filter(|endpoint| endpoint.unavailable_until.is_none());
                free.map(|endpoint| Rc::clone(&endpoint.url)).collect()
            }

            /// Records that an endpoint couldn't be reached. True if it was available until now.
            pub fn failed(&mut self, url: &str, now: Duration) -> bool {
                let found = self
                    .endpoints
                    .iter_mut()
                    .find(|endpoint| &*endpoint.url == url && endpoint.unavailable_until.is_none());
                let Some(endpoint) = found else { return false };
                endpoint.unavailable_until = Some(now + self.failure_wait);
                true
            }

            /// The time until the next refresh of the member list.
            pub fn refresh_after(&self, interval: Duration) -> Duration {
                refresh_after(interval, self.endpoints.iter().any(|endpoint| endpoint.unavailable_until.is_none()))
            }

            /// The body of `/v2/config/local/proxy`.
            pub fn render(&self, out: &mut Vec<u8>) {
                render_endpoints(out, &self.available().iter().map(|url| &**url).collect::<Vec<_>>());
            }
        }
    }
}

pub mod api_v3 {
    pub use crate::api::v3::response as answer;
}

pub mod api_v3_auth {
    use crate::api::v3::auth::{AuthCall, parse_request, with_etcd_code};
    use crate::api::v3::method::Method;
    use crate::api::v3::status::Status;

    #[deprecated(note = "use `parse_request`")]
    pub fn wish(method: Method, message: &[u8]) -> Result<AuthCall<'_>, Status> {
        parse_request(method, message)
    }

    #[deprecated(note = "use `with_etcd_code`")]
    pub fn worded(method: Method, status: Status) -> Status {
        with_etcd_code(method, status)
    }
}

pub mod api_v3_cluster {
    use crate::api::v3::cluster::rejected;
    use crate::api::v3::status::Status;
    use crate::core::cluster::membership::MemberRejection;

    #[deprecated(note = "use `rejected`")]
    pub fn refused(rejection: MemberRejection) -> Status {
        rejected(rejection)
    }
}

pub mod api_v3_json_calls {
    use crate::api::v3::json::calls::{push_rejection, push_stream_rejection};
    use crate::api::v3::status::Status;

    #[deprecated(note = "use `push_rejection`")]
    pub fn push_refusal(out: &mut Vec<u8>, status: &Status) {
        push_rejection(out, status);
    }

    #[deprecated(note = "use `push_stream_rejection`")]
    pub fn push_stream_refusal(out: &mut Vec<u8>, status: &Status) {
        push_stream_rejection(out, status);
    }
}

pub mod api_v3_locks {
    use crate::api::v3::locks::rejected;
    use crate::api::v3::status::Status;
    use crate::core::v3::Rejection;

    #[deprecated(note = "use `rejected`")]
    pub fn refused(rejection: Rejection) -> Status {
        rejected(rejection)
    }
}

pub mod api_v3_watch {
    use crate::api::v3::response::Origin;
    use crate::api::v3::status::Status;
    use crate::api::v3::watch::{WatchCommand, WatchStatus, parse_request, push_response};
    use crate::core::v3::Event;
    use ringd_storage::ids::Revision;

    #[deprecated(note = "use `parse_request`")]
    pub fn wish(message: &[u8]) -> Result<Option<WatchCommand<'_>>, Status> {
        parse_request(message)
    }

    #[deprecated(note = "use `push_response`")]
    pub fn push_news(
        out: &mut Vec<u8>,
        origin: Origin,
        revision: Revision,
        status: &WatchStatus<'_>,
        events: &[Event],
    ) {
        push_response(out, origin, revision, status, events);
    }
}

pub mod wire {
    pub mod http_answer {
        pub use crate::wire::http_response_parser::*;

        #[deprecated(note = "use `BodyParser`")]
        pub type AnswerBody = BodyParser;

        #[deprecated(note = "use `ResponseError`")]
        pub type AnswerError = ResponseError;

        #[deprecated(note = "use `ResponseFraming`")]
        pub type AnswerFraming = ResponseFraming;

        #[deprecated(note = "use `ParsedHead`")]
        pub type AnswerHead = ParsedHead;
    }

    pub mod http_reply {
        pub use crate::wire::http_response::*;

        #[deprecated(note = "use `ResponseHead`")]
        pub type ReplyHead<'a> = ResponseHead<'a>;

        #[deprecated(note = "use `append_response`")]
        pub fn append_reply(out: &mut Vec<u8>, head: &ResponseHead<'_>, body: impl FnOnce(&mut Vec<u8>)) {
            append_response(out, head, body);
        }

        #[deprecated(note = "use `append_response_bytes`")]
        pub fn append_reply_bytes(out: &mut Vec<u8>, head: &ResponseHead<'_>, body: &[u8]) {
            append_response_bytes(out, head, body);
        }
    }
}

pub mod wire_certificate {
    use crate::wire::certificate::CertificateRejection;

    #[deprecated(note = "use `CertificateRejection`")]
    pub type CertificateRefusal = CertificateRejection;
}

pub mod wire_forward {
    use crate::wire::forward::{BodyForwarding, ForwardClient, NotForwardable, append_response};
    use crate::wire::http_response_parser::ParsedHead;

    #[deprecated(note = "use `append_response`")]
    pub fn append_answer(
        out: &mut Vec<u8>,
        raw: &[u8],
        head: &ParsedHead,
        client: &ForwardClient<'_>,
    ) -> Result<BodyForwarding, NotForwardable> {
        append_response(out, raw, head, client)
    }
}

pub mod wire_grpc {
    use crate::api::v3::status::Status;
    use crate::wire::grpc::{GrpcCall, reject, respond};
    use crate::wire::http2::connection::Http2Connection;
    use crate::wire::http2::frame::StreamId;

    #[deprecated(note = "use `respond`")]
    pub fn answer<T: Default>(
        connection: &mut Http2Connection<T>,
        stream: StreamId,
        call: &GrpcCall,
        out: &mut Vec<u8>,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        respond(connection, stream, call, out, encode)
    }

    #[deprecated(note = "use `reject`")]
    pub fn refuse<T: Default>(
        connection: &mut Http2Connection<T>,
        stream: StreamId,
        call: &GrpcCall,
        out: &mut Vec<u8>,
        status: &Status,
    ) -> bool {
        reject(connection, stream, call, out, status)
    }
}

pub mod wire_peer_handshake {
    use crate::wire::http_response_parser::ResponseError;
    use crate::wire::peer_handshake::{HandshakeResponse, parse_response};

    #[deprecated(note = "use `HandshakeResponse`")]
    pub type HandshakeAnswer = HandshakeResponse;

    #[deprecated(note = "use `parse_response`")]
    pub fn parse_answer(bytes: &[u8]) -> Result<Option<HandshakeResponse>, ResponseError> {
        parse_response(bytes)
    }
}

impl TreePage {
    #[deprecated(note = "use `write_part`")]
    pub fn go_on(&mut self, out: &mut Vec<u8>, any: &NodeRef<'_>, budget: usize) -> bool {
        self.write_part(out, any, budget).is_done()
    }
}

impl RawValue {
    #[deprecated(note = "use `write_part`")]
    pub fn go_on(&mut self, out: &mut Vec<u8>, any: &NodeRef<'_>, budget: usize) -> bool {
        self.write_part(out, any, budget).is_done()
    }
}

impl GetBody {
    #[deprecated(note = "use `write_part`")]
    pub fn go_on(&mut self, out: &mut Vec<u8>, any: &NodeRef<'_>, budget: usize) -> bool {
        self.write_part(out, any, budget).is_done()
    }
}

impl EventBody {
    #[deprecated(note = "use `write_part`")]
    pub fn go_on(&mut self, out: &mut Vec<u8>, budget: usize) -> bool {
        self.write_part(out, budget).is_done()
    }
}

impl Insertion {
    #[deprecated(note = "use `write_part`")]
    pub fn go_on(&mut self, out: &mut Vec<u8>, budget: usize) -> bool {
        self.write_part(out, budget).is_done()
    }
}

impl JsonWriter {
    #[deprecated(note = "use `write_part`")]
    pub fn go_on(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, Malformed> {
        self.write_part(bytes, out)
    }
}

impl DiscoveryClient {
    #[deprecated(note = "use `for_proxy`")]
    pub fn look(path: &str) -> Self {
        Self::for_proxy(path)
    }
}

impl ResponsePieces {
    #[deprecated(note = "use `count_step`")]
    pub fn count(&mut self, keys_max: usize) -> bool {
        self.count_step(keys_max).is_done()
    }

    #[deprecated(note = "use `drop_part`")]
    pub fn let_go(&mut self, keys_max: usize) -> bool {
        self.drop_part(keys_max).is_done()
    }
}

impl<'a> WatchStatus<'a> {
    #[deprecated(note = "use `rejected`")]
    pub fn refused(reason: &'a str) -> Self {
        Self::rejected(reason)
    }
}

impl<'a> WatchUpdate<'a> {
    #[deprecated(note = "use `rejected`")]
    pub fn refused(header: &'a [u8], reason: &'a str) -> Self {
        Self::rejected(header, reason)
    }
}

impl Metrics {
    #[deprecated(note = "use `write_rejected`")]
    pub fn write_refused(&self, over_quota: bool, overload: bool) {
        self.write_rejected(over_quota, overload);
    }
}

impl Latency {
    #[deprecated(note = "use `record_success`")]
    pub fn succeed(&mut self, milliseconds: f64) {
        self.record_success(milliseconds);
    }
}

impl RequestError {
    #[deprecated(note = "use `response`")]
    pub const fn reply(self) -> &'static [u8] {
        self.response()
    }
}

impl Budget {
    #[deprecated(note = "use `record_response`")]
    pub const fn note_answer(&mut self) {
        self.record_response();
    }
}

impl<T: Default> Http2Connection<T> {
    #[deprecated(note = "use `close_stream`")]
    pub fn let_go(&mut self, id: StreamId, out: &mut Vec<u8>) -> Option<T> {
        self.close_stream(id, out)
    }
}

impl HeaderField {
    #[deprecated(note = "use `classify`")]
    pub fn judge(name: &[u8], value: &[u8]) -> Self {
        Self::classify(name, value)
    }
}
