//! The description of a client that is stored in the log entries of its writes.
//!
//! A connection keeps the last description, which is valid as long as the user and the `User-Agent` are the same. The
//! trace ID, which is different for each request, is added to a copy. Only users with a verified password, token or
//! certificate are named.

use std::cell::RefCell;
use std::net::IpAddr;

use bytes::Bytes;
use ringd_storage::payload::client::{Client, TraceId, with_trace};

use crate::config::LogClients;

/// The description of one client in log entries.
#[derive(Debug, Default)]
pub struct Signature(RefCell<Option<Box<Signed>>>);

/// An encoded description.
#[derive(Debug)]
struct Signed {
    user: Box<str>,
    agent: Box<[u8]>,
    context: Bytes,
}

/// The sender of a request.
#[derive(Clone, Copy, Debug)]
pub struct Sender<'a> {
    pub user: Option<&'a str>,
    pub address: Option<IpAddr>,
    /// `User-Agent`.
    pub agent: &'a [u8],
    pub trace: Option<TraceId>,
}

impl Signature {
    /// The encoded description of a sender, with the parts that `kept` allows.
    #[inline]
    pub fn of(&self, sender: &Sender<'_>, kept: LogClients) -> Bytes {
        let context = self.without_trace(sender, kept);
        match sender.trace {
            Some(trace) if kept == LogClients::All => with_trace(&context, trace).into(),
            _ => context,
        }
    }

    #[inline]
    fn without_trace(&self, sender: &Sender<'_>, kept: LogClients) -> Bytes {
        if kept == LogClients::None {
            return Bytes::new();
        }
        let mut last = self.0.borrow_mut();
        match &*last {
            Some(last) if *last.user == *sender.user.unwrap_or_default() && *last.agent == *sender.agent => {
                last.context.clone()
            }
            _ => {
                let signed = sign(sender, kept);
                last.insert(Box::new(signed)).context.clone()
            }
        }
    }
}

#[cold]
fn sign(sender: &Sender<'_>, kept: LogClients) -> Signed {
    let user = sender.user.unwrap_or_default();
    let program = sender.agent.split(|byte| *byte == b' ').next().unwrap_or_default();
    let client = match kept {
        LogClients::All => {
            let program = std::str::from_utf8(program).unwrap_or_default();
            Client { user, address: sender.address, program, trace: None }
        }
        LogClients::User | LogClients::None => Client { user, ..Client::default() },
    };
    let mut context = Vec::new();
    // An empty description needs no space in the log.
    if client != Client::default() {
        client.encode_into(&mut context);
    }
    Signed { user: user.into(), agent: sender.agent.into(), context: context.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_description_is_created_once_per_sender() {
        let signature = Signature::default();
        let address = Some(IpAddr::from([10, 0, 0, 7]));
        let sender = |user, agent: &'static str| Sender { user, address, agent: agent.as_bytes(), trace: None };
        let client = |user| Client { user, address, program: "curl/8.5", trace: None };
        let first = signature.of(&sender(None, "curl/8.5 (x)"), LogClients::All);
        assert_eq!(Client::decode(&first), Some(client("")));
        assert_eq!(signature.of(&sender(None, "curl/8.5 (x)"), LogClients::All).as_ptr(), first.as_ptr());
        let named = signature.of(&sender(Some("al"), "curl/8.5 (x)"), LogClients::All);
        assert_eq!(Client::decode(&named), Some(client("al")));
    }

    #[test]
    fn addresses_and_traces_can_be_omitted() {
        let trace = TraceId::new([7; 16]);
        let sender = Sender { user: Some("al"), address: Some(IpAddr::from([10, 0, 0, 7])), agent: b"curl", trace };
        let whole = Client { user: "al", address: sender.address, program: "curl", trace };
        assert_eq!(Client::decode(&Signature::default().of(&sender, LogClients::All)), Some(whole));
        let kept = Signature::default().of(&sender, LogClients::User);
        assert_eq!(Client::decode(&kept), Some(Client { user: "al", ..Client::default() }));
        assert!(Signature::default().of(&sender, LogClients::None).is_empty());
        assert!(Signature::default().of(&Sender { user: None, ..sender }, LogClients::User).is_empty());
    }
}
