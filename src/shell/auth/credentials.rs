//! Verifies passwords that come with a request, and remembers the result.
//!
//! 1. A verified password is valid as long as its user has the same hash. Other changes of users and roles have no
//!    effect.
//! 2. The number of remembered passwords is limited. Of the wrong passwords, only the last one of each connection and
//!    API is remembered, so that attackers can't displace verified passwords. Passwords are stored as keyed hashes with a random
//!    key of this process.
//! 3. Each processor runs one bcrypt operation at a time, on a thread that no other work needs. Client
//!    addresses take turns. Passwords of clients that have left aren't verified (`waiter.rs`). Clients can store hashes with any
//!    cost, so expensive ones have a second queue, and absurd ones match no password.
//! 4. The password of a user that doesn't exist takes as long as a wrong one, so that attackers can't find out user
//!    names.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use bcrypt::{HashParts, Version, hash_with_salt};
use sha2::{Digest as _, Sha256};

use super::waiter::{Abandoned, Waiter};
use crate::api::v2::auth::basic_credentials;
use crate::core::node::Node;
use crate::core::v3::auth::{Login, StoredUser};
use crate::shell::host::random::random_bytes;
use crate::shell::host::worker::WorkerThread;
use crate::shell::net::turns::{TurnPermit, Turns};

/// The cost of bcrypt in etcd's v2 API. A hash takes about 50 ms.
pub const BCRYPT_COST: u32 = 10;
/// Hashes with a higher cost than this and than `--bcrypt-cost` have their own queue.
const ORDINARY_COST_MAX: u32 = 12;
/// Hashes with a higher cost than this and than `--bcrypt-cost` aren't verified. This cost takes longer than clients wait.
const COST_MAX: u32 = 17;
/// Maximum number of passwords in each of the two generations of remembered ones. It suffices for a fleet in which each
/// worker has its own user.
pub(super) const GENERATION_MAX: usize = 1 << 14;
/// The hash for users that don't exist. No known password has this hash.
const UNKNOWN_USER_HASH: &str = "$2a$10$.....................................................";
/// Size of a SHA-256 block.
const KEY_BYTES: usize = 64;

/// A keyed hash of credentials.
pub type Fingerprint = [u8; 32];

/// Credentials that an API has rejected, with the version of its users and roles.
pub type Rejection = (Api, Fingerprint, u64);

/// Each API has its own users and roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    V2,
    V3,
}

impl Api {
    #[inline]
    #[must_use]
    pub fn has_auth(self, node: &Node) -> bool {
        match self {
            Self::V2 => node.auth().is_enabled(),
            Self::V3 => node.mvcc().auth().is_enabled(),
        }
    }

    /// A number that changes with the users and roles.
    #[inline]
    #[must_use]
    pub fn version(self, node: &Node) -> u64 {
        match self {
            Self::V2 => node.auth().version(),
            Self::V3 => node.mvcc().auth().revision().get(),
        }
    }

    pub(super) fn password_hash<'a>(self, node: &'a Node, user: &str) -> Option<&'a str> {
        match self {
            Self::V2 => node.auth().password_hash(user),
            Self::V3 => node.mvcc().auth().user(user).and_then(StoredUser::password_hash),
        }
    }
}

/// The sender of a request, as one API sees it.
#[derive(Debug)]
pub enum Sender {
    /// The request has no credentials.
    Guest,
    /// A user with a verified password.
    User(Rc<Proven>),
    /// The user in the client certificate.
    Certified(Rc<str>),
    /// A user with a valid token of the v3 API.
    Token(Rc<Login>),
    /// The credentials are wrong or invalid.
    Rejected,
    /// The password must be verified first.
    Unknown(VerifyPlan),
}

/// A user with a verified password.
#[derive(Debug, PartialEq, Eq)]
pub struct Proven {
    user: String,
    hash: String,
}

impl Proven {
    /// Whether the user still has this password.
    pub(super) fn is_current(&self, api: Api, node: &Node) -> bool {
        api.password_hash(node, &self.user) == Some(&self.hash)
    }
}

impl Sender {
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::User(proven) => Some(&proven.user),
            Self::Certified(user) => Some(user),
            Self::Token(login) => Some(login.by().user),
            Self::Guest | Self::Rejected | Self::Unknown(_) => None,
        }
    }
}

/// A password to verify.
pub struct VerifyPlan {
    api: Api,
    fingerprint: Fingerprint,
    version: u64,
    user: String,
    password: Vec<u8>,
    /// `None` if the user doesn't exist.
    hash: Option<String>,
    /// Whether the request also tries the password in the other API, which accepts it or may still do so.
    pub(super) has_other_chance: bool,
}

impl VerifyPlan {
    /// The user whose login has failed if the password is wrong.
    #[must_use]
    pub fn user_at_stake(&self) -> Option<&str> {
        (!self.has_other_chance).then_some(&self.user)
    }
}

impl std::fmt::Debug for VerifyPlan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VerifyPlan").field("user", &self.user).finish_non_exhaustive()
    }
}

/// A password to hash.
pub struct HashPlan {
    fingerprint: Fingerprint,
    password: String,
}

#[derive(Debug)]
struct CertificateUser {
    name: Rc<str>,
    is_direct: bool,
}

/// The user in the client certificate of a connection, and the results of its last password tasks.
#[derive(Debug, Default)]
pub struct Caller {
    /// The user in the client certificate, who may not exist. Boxed, because few connections have one.
    certificate_user: OnceCell<Box<CertificateUser>>,
    rejected: RefCell<Vec<Rejection>>,
    /// The hash of a new password that is about to be stored.
    hashed: RefCell<Option<(Fingerprint, String)>>,
}

#[derive(Debug)]
struct VerifiedPassword {
    by: Rc<Proven>,
    /// The version of users and roles in which the hash was compared for the last time.
    version: u64,
}

/// Verified passwords. When the young generation is full, it replaces the old one.
#[derive(Debug, Default)]
struct VerifiedPasswords {
    young: BTreeMap<Fingerprint, VerifiedPassword>,
    old: BTreeMap<Fingerprint, VerifiedPassword>,
}

impl VerifiedPasswords {
    /// The user with these credentials, if `hash_of` still returns the same hash. `hash_of` is called once per version
    /// of users and roles.
    fn find<'a>(
        &mut self,
        fingerprint: &Fingerprint,
        version: u64,
        hash_of: impl FnOnce(&str) -> Option<&'a str>,
    ) -> Option<Rc<Proven>> {
        if !self.young.contains_key(fingerprint) {
            let found = self.old.remove(fingerprint)?;
            self.insert(*fingerprint, found);
        }
        let found = self.young.get_mut(fingerprint)?;
        if found.version != version {
            if hash_of(&found.by.user) != Some(&found.by.hash) {
                self.young.remove(fingerprint);
                return None;
            }
            found.version = version;
        }
        Some(Rc::clone(&found.by))
    }

    fn insert(&mut self, fingerprint: Fingerprint, verified: VerifiedPassword) {
        if self.young.len() >= GENERATION_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(fingerprint, verified);
    }
}

/// The results of password checks.
pub struct Credentials {
    /// A hasher that has processed the random key.
    keyed: Sha256,
    verified: RefCell<VerifiedPasswords>,
    ordinary: Turns,
    expensive: Turns,
    /// `--bcrypt-cost`.
    pub(super) configured_cost: Cell<u32>,
}

impl Credentials {
    /// # Errors
    /// The error of `getrandom`.
    pub fn new() -> io::Result<Self> {
        let key: [u8; KEY_BYTES] = random_bytes()?;
        let keyed = Sha256::new_with_prefix(key);
        let (verified, configured_cost) = (RefCell::default(), Cell::new(BCRYPT_COST));
        let ordinary = Turns::new(std::thread::available_parallelism().map_or(1, usize::from));
        Ok(Self { keyed, verified, ordinary, expensive: Turns::new(1), configured_cost })
    }

    pub(super) fn fingerprint(&self, secret: &[u8]) -> Fingerprint {
        self.keyed.clone().chain_update(secret).finalize().into()
    }

    /// Checks the user and password in the value of an `Authorization` header.
    pub(super) fn check(&self, api: Api, node: &Node, caller: &Caller, header: &[u8]) -> Sender {
        let fingerprint = self.keyed.clone().chain_update([api as u8]).chain_update(header).finalize().into();
        let version = api.version(node);
        if let Some(proven) =
            self.verified.borrow_mut().find(&fingerprint, version, |user| api.password_hash(node, user))
        {
            return Sender::User(proven);
        }
        if caller.rejected.borrow().contains(&(api, fingerprint, version)) {
            return Sender::Rejected;
        }

        let Some(credentials) = basic_credentials(header) else { return Sender::Rejected };
        Sender::Unknown(VerifyPlan {
            api,
            fingerprint,
            version,
            hash: api.password_hash(node, &credentials.user).map(str::to_owned),
            user: credentials.user,
            password: credentials.password,
            has_other_chance: false,
        })
    }

    /// The cost of a hash. `None` if the hash is invalid or too expensive, so that no password matches it.
    pub(super) fn cost_of(&self, hash: &str) -> Option<u32> {
        Some(hash.parse::<HashParts>().ok()?.get_cost())
            .filter(|cost| *cost <= COST_MAX.max(self.configured_cost.get()))
    }

    /// Waits for permission to verify a hash.
    pub(super) async fn turn(&self, hash: Option<&str>, waiter: &mut Waiter) -> Result<TurnPermit<'_>, Abandoned> {
        let is_expensive =
            hash.and_then(|hash| self.cost_of(hash)) > Some(ORDINARY_COST_MAX.max(self.configured_cost.get()));
        waiter.turn(if is_expensive { &self.expensive } else { &self.ordinary }).await
    }

    /// Hashes a password in a background thread.
    ///
    /// # Errors
    /// The client has left, or bcrypt rejects the password.
    pub async fn hash(&self, password: String, cost: u32, mut waiter: Waiter) -> io::Result<String> {
        let salt = random_bytes()?;
        let turn = waiter.turn(&self.ordinary).await.map_err(|Abandoned| io::Error::other("the client has left"))?;
        let hashed = run_bcrypt(move || hash_with_salt(password, cost, salt)).await;
        drop(turn);
        Ok(hashed.map_err(io::Error::other)?.format_for_version(Version::TwoA))
    }

    /// Whether a hash belongs to this password.
    pub async fn is_password(&self, password: &str, hash: String) -> bool {
        if self.cost_of(&hash).is_none() {
            return false;
        }

        let password = password.to_owned();
        let _turn = self.turn(Some(&hash), &mut Waiter::member()).await;
        run_bcrypt(move || bcrypt::verify(password, &hash).unwrap_or(false)).await
    }

    /// The hash of a password if this connection has just created it. Otherwise, the plan for creating it.
    pub fn hash_of(&self, caller: &Caller, password: &str) -> Result<String, HashPlan> {
        let fingerprint = self.fingerprint(password.as_bytes());
        match &*caller.hashed.borrow() {
            Some((made_for, hash)) if *made_for == fingerprint => Ok(hash.clone()),
            _ => Err(HashPlan { fingerprint, password: password.to_owned() }),
        }
    }

    /// Verifies a password. If it is wrong, returns a rejection, which the caller must pass to [`Caller::reject`]. Then
    /// the sender of the request is known, unless the user has changed in the meantime.
    ///
    /// # Errors
    /// The client has left.
    pub async fn verify(
        &self,
        node: &RefCell<Node>,
        mut waiter: Waiter,
        plan: VerifyPlan,
    ) -> Result<Option<Rejection>, Abandoned> {
        let turn = self.turn(plan.hash.as_deref(), &mut waiter).await;
        let VerifyPlan { api, fingerprint, version, user, password, hash, .. } = plan;
        {
            // A request before this one may have had the same credentials, or the user was changed.
            let node = node.borrow();
            let hash_of = |user: &str| api.password_hash(&node, user);
            let is_known = self.verified.borrow_mut().find(&fingerprint, api.version(&node), hash_of).is_some();
            if is_known || hash_of(&user) != hash.as_deref() {
                return Ok(None);
            }
        }
        let turn = turn?;
        let hash = hash.filter(|hash| self.cost_of(hash).is_some());
        let verifying = run_bcrypt(move || {
            let is_correct = bcrypt::verify(password, hash.as_deref().unwrap_or(UNKNOWN_USER_HASH)).unwrap_or(false);
            hash.filter(|_| is_correct)
        });
        let verified = verifying.await;
        drop(turn);
        let Some(hash) = verified else { return Ok(Some((api, fingerprint, version))) };
        let verified = VerifiedPassword { by: Rc::new(Proven { user, hash }), version };
        self.verified.borrow_mut().insert(fingerprint, verified);
        Ok(None)
    }

    /// Hashes a new password. The result is for [`Caller::keep_hash`].
    ///
    /// # Errors
    /// See [`Credentials::hash`].
    pub async fn hash_for(&self, waiter: Waiter, plan: HashPlan) -> io::Result<(Fingerprint, String)> {
        let HashPlan { fingerprint, password } = plan;
        Ok((fingerprint, self.hash(password, BCRYPT_COST, waiter).await?))
    }
}

/// Runs a bcrypt operation that has its turn. A new thread costs little compared with the operation.
pub(super) async fn run_bcrypt<T: Send + 'static>(operation: impl FnOnce() -> T + Send + 'static) -> T {
    match WorkerThread::start("bcrypt") {
        Ok(thread) => thread.run(operation).await,
        // The control group may limit the number of threads.
        Err(_) => glommio::executor().spawn_blocking(operation).await,
    }
}

impl Caller {
    pub fn set_certificate_user(&self, user: &Rc<str>, is_direct: bool) {
        self.certificate_user.get_or_init(|| Box::new(CertificateUser { name: Rc::clone(user), is_direct }));
    }

    pub fn certificate_user(&self) -> Option<&Rc<str>> {
        self.certificate_user.get().map(|user| &user.name)
    }

    /// Whether all requests of the connection come from the owner of its certificate.
    pub fn is_direct(&self) -> bool {
        self.certificate_user.get().is_some_and(|user| user.is_direct)
    }

    /// Remembers that credentials are wrong.
    pub fn reject(&self, rejection: Rejection) {
        let mut rejected = self.rejected.borrow_mut();
        rejected.retain(|(api, ..)| *api != rejection.0);
        rejected.push(rejection);
    }

    /// Remembers the hash of a new password, for [`Credentials::hash_of`].
    pub fn keep_hash(&self, hashed: (Fingerprint, String)) {
        *self.hashed.borrow_mut() = Some(hashed);
    }

    /// Forgets the hash after its use, so that two users with the same password have different hashes.
    pub fn forget_hash(&self) {
        *self.hashed.borrow_mut() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fingerprint(number: u64) -> Fingerprint {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&number.to_le_bytes());
        bytes
    }

    fn verified() -> VerifiedPassword {
        VerifiedPassword { by: Rc::new(Proven { user: "u".to_owned(), hash: "h".to_owned() }), version: 0 }
    }

    #[test]
    fn the_number_of_passwords_is_limited_and_used_ones_are_kept() {
        let mut passwords = VerifiedPasswords::default();
        let find =
            |passwords: &mut VerifiedPasswords, number| passwords.find(&fingerprint(number), 0, |_| None).is_some();
        for number in 0..3 * GENERATION_MAX as u64 {
            passwords.insert(fingerprint(number), verified());
            assert!(find(&mut passwords, 0), "used after {number}");
            assert!(passwords.young.len() + passwords.old.len() <= 2 * GENERATION_MAX);
        }
        assert!(!find(&mut passwords, 1));
    }

    #[test]
    fn changes_of_other_users_have_no_effect() {
        let mut passwords = VerifiedPasswords::default();
        passwords.insert(fingerprint(1), verified());
        assert!(passwords.find(&fingerprint(1), 1, |user| (user == "u").then_some("h")).is_some());
        assert!(passwords.find(&fingerprint(1), 1, |_| unreachable!("the version is the same")).is_some());
        for other in [Some("another password"), None] {
            passwords.insert(fingerprint(1), verified());
            assert!(passwords.find(&fingerprint(1), 2, |_| other).is_none());
            assert!(passwords.find(&fingerprint(1), 2, |_| Some("h")).is_none(), "the password was removed");
        }
    }

    #[test]
    fn unknown_users_have_a_valid_hash() {
        let users = hash_with_salt("password", BCRYPT_COST, [7; 16]).unwrap().format_for_version(Version::TwoA);
        assert_eq!(
            (users.len(), &users[..7]),
            (UNKNOWN_USER_HASH.len(), &UNKNOWN_USER_HASH[..7]),
            "both hashes have the same format and cost"
        );
        assert!(!bcrypt::verify("password", UNKNOWN_USER_HASH).expect("the hash is valid"));
    }

    #[test]
    fn fingerprints_depend_on_the_random_key() {
        let (one, other) = (Credentials::new().unwrap(), Credentials::new().unwrap());
        assert_eq!(one.fingerprint(b"Basic x"), one.fingerprint(b"Basic x"));
        assert_ne!(one.fingerprint(b"Basic x"), one.fingerprint(b"Basic y"));
        assert_ne!(one.fingerprint(b"Basic x"), other.fingerprint(b"Basic x"));
    }
}
