//! The v2 API: each connection has one slot.

use super::engine::{Protocol, Reply};
use super::http::{RequestOptions, RequestTemplate, ResponseScan, error_words, scan_response};
use super::requests::{Request, Verb};
use crate::cli::LoadOptions;
use crate::connection::Closed;
use crate::failure::Failure;
use crate::stream::TlsTarget;
use crate::target::Target;

const VERBS: [Verb; 3] = [Verb::Get, Verb::Put, Verb::Delete];

pub struct V2 {
    connections: usize,
    /// For each target, a request for each of [`VERBS`].
    templates: Vec<[RequestTemplate; VERBS.len()]>,
}

pub struct V2Session {
    target: usize,
    output: Vec<u8>,
    request: Option<(usize, Verb)>,
}

impl V2 {
    pub fn new(options: &LoadOptions, targets: &[Target], connections: usize) -> Self {
        let LoadOptions { user, prefix, value_size, seed, .. } = options;
        let template = |verb, host| {
            let (user, value_size, seed) = (user.as_deref(), *value_size, *seed);
            RequestTemplate::new(&RequestOptions { verb, host, user, prefix, value_size, seed })
        };
        let templates = targets.iter().map(|target| VERBS.map(|verb| template(verb, &target.authority))).collect();
        Self { connections, templates }
    }
}

impl Protocol for V2 {
    type Session = V2Session;

    fn connections(&self) -> usize {
        self.connections
    }

    fn slots(&self) -> Vec<usize> {
        (0..self.connections).collect()
    }

    fn tls(target: &Target) -> Option<&TlsTarget> {
        target.tls.as_ref()
    }

    fn open(&mut self, _: usize, target: usize) -> V2Session {
        V2Session { target, output: Vec::new(), request: None }
    }

    fn output(session: &mut V2Session) -> &mut Vec<u8> {
        &mut session.output
    }

    fn send(&mut self, session: &mut V2Session, slot: usize, Request { verb, number }: Request) {
        let at = VERBS.iter().position(|known| *known == verb).expect("a verb of the v2 API");
        session.output.extend_from_slice(self.templates[session.target][at].request(number));
        session.request = Some((slot, verb));
    }

    fn receive(&mut self, session: &mut V2Session, input: &[u8], replies: &mut Vec<Reply>) -> Result<usize, Closed> {
        let response = match scan_response(input) {
            ResponseScan::Incomplete => return Ok(0),
            ResponseScan::Complete(response) if response.length == input.len() => response,
            ResponseScan::Complete(_) | ResponseScan::Invalid => return Err(Closed::Invalid),
        };

        let (slot, verb) = session.request.take().ok_or(Closed::Invalid)?;
        replies.push(match (response.status, verb) {
            (200..300, _) | (404, Verb::Delete) => Reply::Success(slot),
            (status, _) => {
                Reply::Failure(slot, Failure::Response(status, error_words(status, &input[response.body_at..])))
            }
        });
        if response.closes_connection { Err(Closed::ByServer) } else { Ok(input.len()) }
    }
}
