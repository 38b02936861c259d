//! The mutual authentication of members with a shared secret.
//!
//! A proof is an HMAC-SHA-256 over the cluster, both member IDs, and a random number of each side. It is valid only for one
//! connection and one side. The member that opened the connection sends its proof first. Otherwise, any process could
//! connect to a member to get a proof, and then guess the secret offline.

use std::fmt;

use hmac::{Hmac, KeyInit as _, Mac as _};
use ringd_storage::ids::{ClusterId, MemberId};
use sha2::Sha256;

pub const PROOF_BYTES: usize = 32;

/// A random number that is used for only one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nonce(pub [u8; 16]);

impl Nonce {
    /// Parses the output of `Display`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        u128::from_str_radix(text, 16).ok().filter(|_| is_hex).map(|number| Self(number.to_be_bytes()))
    }
}

impl fmt::Display for Nonce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// A side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProofSide {
    /// The member that opened the connection.
    Caller,
    /// The member that accepted it.
    Called,
}

/// The data of a connection that its proofs cover.
#[derive(Clone, Copy, Debug)]
pub struct ProofContext {
    pub cluster: ClusterId,
    pub caller: (MemberId, Nonce),
    pub called: (MemberId, Nonce),
}

/// The secret of `--ringd-peer-secret-file`. The debug output doesn't contain it.
#[derive(Clone)]
pub struct PeerSecret(Hmac<Sha256>);

impl fmt::Debug for PeerSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerSecret")
    }
}

impl PeerSecret {
    #[must_use]
    pub fn new(bytes: &[u8]) -> Self {
        Self(Hmac::new_from_slice(bytes).expect("HMAC accepts keys of any length"))
    }

    fn mac(&self, side: ProofSide, context: &ProofContext) -> Hmac<Sha256> {
        let mut mac = self.0.clone();
        mac.update(match side {
            ProofSide::Caller => b"ringd caller",
            ProofSide::Called => b"ringd called",
        });
        mac.update(&context.cluster.get().to_be_bytes());
        for (member, nonce) in [context.caller, context.called] {
            mac.update(&member.get().to_be_bytes());
            mac.update(&nonce.0);
        }
        mac
    }

    /// The proof that one side sends to the other.
    #[must_use]
    pub fn prove(&self, side: ProofSide, context: &ProofContext) -> [u8; PROOF_BYTES] {
        self.mac(side, context).finalize().into_bytes().into()
    }

    /// Checks the proof of the other side in constant time.
    #[must_use]
    pub fn is_proven(&self, side: ProofSide, context: &ProofContext, proof: &[u8]) -> bool {
        self.mac(side, context).verify_slice(proof).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proofs_are_valid_for_one_side_of_one_connection() {
        let secret = PeerSecret::new(b"a secret of some length");
        let nonce = |byte| Nonce([byte; 16]);
        let context = ProofContext {
            cluster: ClusterId::new(1),
            caller: (MemberId::new(2), nonce(1)),
            called: (MemberId::new(3), nonce(2)),
        };
        let proof = secret.prove(ProofSide::Caller, &context);
        assert!(secret.is_proven(ProofSide::Caller, &context, &proof));
        assert!(!secret.is_proven(ProofSide::Called, &context, &proof), "a side can't send the proof of the other one");
        assert!(!PeerSecret::new(b"another secret of some length").is_proven(ProofSide::Caller, &context, &proof));
        let others = [
            ProofContext { cluster: ClusterId::new(9), ..context },
            ProofContext { caller: (MemberId::new(9), nonce(1)), ..context },
            ProofContext { caller: (MemberId::new(2), nonce(9)), ..context },
            ProofContext { called: (MemberId::new(9), nonce(2)), ..context },
            ProofContext { called: (MemberId::new(3), nonce(9)), ..context },
        ];
        for other in others {
            assert!(!secret.is_proven(ProofSide::Caller, &other, &proof), "{other:?}");
        }
        for wrong in [&proof[..31], &[], &[0; 32], &[&proof[..], &[0]].concat()] {
            assert!(!secret.is_proven(ProofSide::Caller, &context, wrong));
        }
    }

    #[test]
    fn parses_nonces() {
        let nonce = Nonce([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 255]);
        assert_eq!(Nonce::parse(&nonce.to_string()), Some(nonce));
        for wrong in ["", "0", "+0000000000000000000000000000000", &"g".repeat(32), &"0".repeat(33)] {
            assert_eq!(Nonce::parse(wrong), None, "{wrong:?}");
        }
    }
}
