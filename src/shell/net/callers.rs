//! The members that call a process which has no node yet, or whose node doesn't know them, and what a starting process tells them.
//!
//! A caller counts after the same checks as any peer: the listener has verified its certificate, and it proves the shared secret.

use std::cell::{Cell, RefCell};
use std::io;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use ringd_storage::ids::{ClusterId, MemberId};
use ringd_storage::log::format::Identity;

use super::stream::Stream;
use super::{peer_secret, transfer};
use crate::config::url::Url;
use crate::core::cluster::process_info::ProcessInfo;
use crate::core::cluster::start::{CALL_LIFETIME, Call};
use crate::core::event::Standing;
use crate::shell::host::clock;
use crate::wire::peer_handshake::{Handshake, HandshakeVerdict, parse_request, render_verdict};
use crate::wire::peer_headers::{StartHeaders, parse_peer_urls, parse_process_info};
use crate::wire::peer_proof::{PeerSecret, ProofContext};

/// Maximum number of callers, which is above any cluster size.
const CALLERS_MAX: usize = 32;

#[derive(Default)]
pub struct Callers {
    secret: Option<PeerSecret>,
    /// The hash of `--initial-cluster-token`.
    pub token: u64,
    /// Set while this member has no log and asks the others. Their requests for `/members` get this with status 503.
    pub answer: Cell<Option<(ClusterId, StartHeaders)>>,
    /// Set while this member waits for longer than a usual start takes. Probes and `/metrics` report that.
    pub wait: RefCell<Option<Wait>>,
    callers: RefCell<Vec<Caller>>,
}

pub struct Wait {
    /// A fixed word.
    pub reason: &'static str,
    pub text: String,
}

struct Caller {
    at: Instant,
    urls: Vec<Url>,
    /// `None` for etcd.
    call: Option<Call>,
}

impl Callers {
    pub fn new(secret: Option<PeerSecret>, token: u64) -> Self {
        Self { secret, token, ..Self::default() }
    }

    /// The recent calls, and the peer URLs of each recent caller.
    pub fn recent(&self) -> (Vec<Call>, Vec<Vec<Url>>) {
        let callers = self.callers.borrow();
        let recent = callers.iter().filter(|caller| caller.at.elapsed() < CALL_LIFETIME);
        (
            recent.clone().filter_map(|caller| caller.call.clone()).collect(),
            recent.map(|caller| caller.urls.clone()).collect(),
        )
    }

    /// Records the caller, if `request` comes from a member. Returns whether the connection can wait for the node.
    ///
    /// # Errors
    /// The error of the connection.
    pub async fn record(&self, stream: &mut Stream, request: &[u8]) -> io::Result<bool> {
        let Some(handshake) = parse_request(request) else {
            // etcd has no secret, and a founder must not take the place of its cluster either.
            if self.secret.is_none() {
                self.add(parse_peer_urls(request), None);
            }
            return Ok(true);
        };

        if is_authentic(self.secret.as_ref(), stream, &handshake).await? {
            self.add(parse_peer_urls(request), Some(call_of(&handshake, parse_process_info(request))));
        }
        Ok(self.secret.is_none())
    }

    /// How long ago a member has last called.
    pub fn since_call_of(&self, member: MemberId) -> Option<Duration> {
        let callers = self.callers.borrow();
        let of_member = callers.iter().filter(|caller| caller.call.as_ref().is_some_and(|call| call.from == member));
        of_member.map(|caller| caller.at.elapsed()).min()
    }

    /// Records a caller that has passed the checks.
    pub fn add<'a>(&self, urls: impl Iterator<Item = &'a str>, call: Option<Call>) {
        let urls: Vec<Url> = urls.filter_map(|url| Url::parse(url).ok()).collect();
        let ids = |call: &Option<Call>| call.as_ref().map(|call| (call.from, call.to));
        let is_same = |earlier: &Caller| earlier.urls == urls && ids(&earlier.call) == ids(&call);

        let mut callers = self.callers.borrow_mut();
        callers.retain(|earlier| earlier.at.elapsed() < CALL_LIFETIME && !is_same(earlier));
        if !urls.is_empty() && callers.len() < CALLERS_MAX {
            callers.push(Caller { at: clock::monotonic(), urls, call });
        }
    }
}

pub fn call_of(handshake: &Handshake, info: Option<ProcessInfo>) -> Call {
    let to = Identity { cluster: handshake.cluster, member: handshake.to };
    Call { from: handshake.from, to, standing: handshake.standing.clone(), info: info.unwrap_or_default() }
}

/// Whether a caller has the same secret as this process, or both have none. With a secret, the connection must be closed afterwards.
/// The caller gets no proof in return, so it doesn't rely on the response.
///
/// # Errors
/// The error of the connection.
pub async fn is_authentic(secret: Option<&PeerSecret>, stream: &mut Stream, handshake: &Handshake) -> io::Result<bool> {
    let (Some(secret), Some(theirs)) = (secret, handshake.nonce) else {
        return Ok(secret.is_none() && handshake.nonce.is_none());
    };

    let Handshake { cluster, from, to, .. } = *handshake;
    let (mut out, nonce) = (Vec::new(), peer_secret::draw_nonce()?);
    render_verdict(&mut out, &HandshakeVerdict::Accepted, (cluster, to), &Standing::default(), Some(nonce));
    transfer::send(stream, &out).await?;

    let context = ProofContext { cluster, caller: (from, theirs), called: (to, nonce) };
    peer_secret::verify_caller(secret, &context, stream, &mut BytesMut::new()).await
}
