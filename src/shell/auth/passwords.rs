//! Hashes and verifies passwords of the v3 API in background threads.
//!
//! Correct passwords are remembered in memory, as a keyed hash of the password and its bcrypt hash. If many clients of
//! a user log in at once, bcrypt runs once per processor. A wrong password always takes the time of a bcrypt operation. For users
//! that don't exist, the operation has the configured cost (`--bcrypt-cost`).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use ringd_storage::ids::{AuthRevision, UnixNanos};
use ringd_storage::payload::v3_auth::By;

use super::credentials::{Credentials, Fingerprint, GENERATION_MAX, run_bcrypt};
use super::tokens::Keys;
use super::waiter::{Abandoned, Waiter};
use crate::shell::net::turns::Turns;

/// Number of tokens that are signed at the same time. The other threads for blocking work remain for snapshots.
const SIGNED_AT_ONCE: usize = 2;

pub enum PasswordTask {
    /// Hashes a new password.
    Hash(String),
    Verify {
        password: String,
        /// The bcrypt hash. `None` if the user doesn't exist.
        hash: Option<String>,
        /// The token to sign if the password is correct.
        token: Option<TokenRequest>,
    },
}

pub enum PasswordResult {
    /// The bcrypt hash of a new password.
    Hashed(String),
    Correct {
        hash: String,
        /// The token for the client, if tokens are signed.
        token: Option<String>,
    },
    Wrong,
    /// The password is correct, but no token could be signed.
    NotSigned(String),
}

/// The content of a signed token.
pub struct TokenRequest {
    pub keys: Arc<Keys>,
    pub user: String,
    /// The revision of users and roles in which the user has this password.
    pub revision: AuthRevision,
    pub now: UnixNanos,
}

/// Fingerprints of correct passwords, in two generations. When `young` is full, it replaces `old`. A fingerprint in
/// `old` moves to `young` when it is used.
#[derive(Default)]
struct KnownPasswords {
    young: BTreeSet<Fingerprint>,
    old: BTreeSet<Fingerprint>,
}

impl KnownPasswords {
    fn has(&mut self, fingerprint: &Fingerprint) -> bool {
        let was_old = self.old.remove(fingerprint);
        if was_old {
            self.add(*fingerprint);
        }
        was_old || self.young.contains(fingerprint)
    }

    fn add(&mut self, fingerprint: Fingerprint) {
        if self.young.len() >= GENERATION_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(fingerprint);
    }
}

/// The threads that hash and verify passwords.
pub struct Passwords {
    credentials: Rc<Credentials>,
    cost: u32,
    known: RefCell<KnownPasswords>,
    signatures: Turns,
}

impl Passwords {
    /// `cost` is the binary logarithm of the number of bcrypt rounds.
    #[must_use]
    pub fn new(credentials: Rc<Credentials>, cost: u32) -> Self {
        credentials.configured_cost.set(cost);
        Self { credentials, cost, known: RefCell::default(), signatures: Turns::new(SIGNED_AT_ONCE) }
    }

    /// Waits for a turn to use bcrypt, unless the password is remembered, and runs the task.
    pub async fn run(&self, task: PasswordTask, mut waiter: Waiter) -> Result<PasswordResult, Abandoned> {
        let (password, hash, token) = match task {
            PasswordTask::Hash(password) => {
                let hash = self.credentials.hash(password, self.cost, waiter).await;
                return hash.map(PasswordResult::Hashed).map_err(|_| Abandoned);
            }
            PasswordTask::Verify { password, hash, token } => (password, hash, token),
        };
        let is_correct = self.is_correct(password, hash.as_deref(), &mut waiter).await?;
        let Some(hash) = hash.filter(|_| is_correct) else { return Ok(PasswordResult::Wrong) };
        let Some(TokenRequest { keys, user, revision, now }) = token else {
            return Ok(PasswordResult::Correct { hash, token: None });
        };
        let _turn = waiter.turn(&self.signatures).await?;
        let sign = move || keys.sign(By { user: &user, revision }, now);
        Ok(match glommio::executor().spawn_blocking(sign).await {
            Ok(token) => PasswordResult::Correct { hash, token: Some(token) },
            Err(error) => PasswordResult::NotSigned(error),
        })
    }

    async fn is_correct(&self, password: String, hash: Option<&str>, waiter: &mut Waiter) -> Result<bool, Abandoned> {
        let hash = hash.filter(|hash| self.credentials.cost_of(hash).is_some());
        let fingerprint = hash.map(|hash| self.credentials.fingerprint(format!("{hash}\0{password}").as_bytes()));
        let is_known = || fingerprint.as_ref().is_some_and(|fingerprint| self.known.borrow_mut().has(fingerprint));
        if is_known() {
            return Ok(true);
        }
        let turn = self.credentials.turn(hash, waiter).await;
        if is_known() {
            // A task before this one had the same password.
            return Ok(true);
        }
        let _turn = turn?;
        // For a user that doesn't exist or is locked, a dummy hash with the configured cost is checked, so that the response takes
        // as long as for a wrong password.
        let hash_to_check = hash.map_or_else(|| format!("$2a${:02}${}", self.cost, ".".repeat(53)), str::to_owned);
        let verify = move || bcrypt::verify(password, &hash_to_check).unwrap_or(false);
        let is_correct = run_bcrypt(verify).await && hash.is_some();
        if let Some(fingerprint) = fingerprint.filter(|_| is_correct) {
            self.known.borrow_mut().add(fingerprint);
        }
        Ok(is_correct)
    }
}

#[test]
fn used_passwords_are_remembered() {
    let fingerprint = |number: u32| std::array::from_fn(|at| number.to_le_bytes().get(at).copied().unwrap_or(0));
    let mut known = KnownPasswords::default();
    for number in 0..3 * GENERATION_MAX as u32 {
        known.add(fingerprint(number));
        assert!(known.has(&fingerprint(0)), "after {number}");
        assert!(known.young.len() + known.old.len() <= 2 * GENERATION_MAX + 1);
    }
    assert!(!known.has(&fingerprint(1)));
}
