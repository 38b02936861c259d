//! Logins by token. They arrive with log entries, so that all members know them, but they are not part of snapshots. Each
//! member removes expired logins independently, a few with each new login.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use ringd_storage::ids::{AuthRevision, UnixNanos};
use ringd_storage::payload::v3_auth::{By, TokenDigest};

/// Maximum number of logins, which take about 20 MB. At this limit, each new login ends an arbitrary other one.
const LOGINS_MAX: usize = 1 << 17;
/// Number of old logins that are checked when a login is added. With two, at most about half of the stored logins are
/// expired while logins arrive at a steady rate.
const CHECKED_PER_LOGIN: usize = 2;

/// The user and the validity of a token.
#[derive(Debug)]
pub struct Login {
    user: Box<str>,
    revision: AuthRevision,
    ends: Cell<UnixNanos>,
    /// After each use, the login lasts for at least this many seconds.
    ttl: Option<u64>,
}

impl Login {
    /// Creates a login that ends at `ends`, or `ttl` seconds after its last use if that is later.
    #[must_use]
    pub fn new(by: By<'_>, ends: UnixNanos, ttl: Option<u64>) -> Self {
        Self { user: by.user.into(), revision: by.revision, ends: Cell::new(ends), ttl }
    }

    /// The user, and the auth revision (`AuthStore::revision`) at which the user was authenticated.
    pub fn by(&self) -> By<'_> {
        By { user: &self.user, revision: self.revision }
    }

    /// Whether the login is still valid. Extends a valid login.
    #[must_use]
    pub fn use_at(&self, now: UnixNanos) -> bool {
        let lasts = now < self.ends.get();
        if lasts && let Some(ttl) = self.ttl {
            self.ends.set(self.ends.get().max(now.plus_seconds(ttl)));
        }
        lasts
    }
}

/// All logins by token.
#[derive(Debug, Default)]
pub(super) struct Logins {
    all: BTreeMap<TokenDigest, Rc<Login>>,
    /// The token after which [`Logins::add`] continues to check for expired logins.
    last_checked: TokenDigest,
}

impl Logins {
    pub(super) fn get(&self, token: &TokenDigest) -> Option<&Rc<Login>> {
        self.all.get(token)
    }

    pub(super) fn add(&mut self, token: TokenDigest, login: Login, now: UnixNanos) {
        for _ in 0..CHECKED_PER_LOGIN {
            let behind = (Bound::Excluded(self.last_checked), Bound::Unbounded);
            let Some((&next, old)) = self.all.range(behind).next().or_else(|| self.all.first_key_value()) else {
                break;
            };
            self.last_checked = next;
            if old.ends.get() <= now || self.all.len() >= LOGINS_MAX {
                self.all.remove(&next);
            }
        }
        self.all.insert(token, Rc::new(login));
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> UnixNanos {
        UnixNanos::ZERO.plus_seconds(seconds)
    }

    fn login(now: u64) -> Login {
        Login::new(By { user: "u", revision: AuthRevision::ZERO }, at(now + 10), Some(10))
    }

    fn digest(number: u64) -> TokenDigest {
        let mut digest = [0; 32];
        digest[..8].copy_from_slice(&number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
        digest
    }

    #[test]
    fn each_use_extends_a_login() {
        let login = login(0);
        assert!(login.use_at(at(9)) && login.use_at(at(18)) && !login.use_at(at(28)) && !login.use_at(at(29)));
        let signed = Login::new(login.by(), at(10), None);
        assert!(signed.use_at(at(9)) && !signed.use_at(at(10)));
    }

    #[test]
    fn expired_logins_are_removed_and_used_ones_stay() {
        let mut logins = Logins::default();
        for now in 0..2000 {
            logins.add(digest(now), login(now), at(now));
            assert!(logins.get(&digest(0)).is_some_and(|first| first.use_at(at(now))), "used at {now}");
            assert!(logins.all.len() <= 24, "{} at {now}", logins.all.len());
        }
    }
}
