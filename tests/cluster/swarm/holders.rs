//! Clients that hold locks and leases, and check that nobody takes them away.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::thread::sleep;
use std::time::{Duration, Instant};

use ringd_messages::v3::*;
use ringd_testkit::v3::{put_request, range_request};

use super::clients::{Clients, Habit, Session};
use super::connection::TIMEOUT;
use super::history::{Body, Request};
use super::random::Random;
use super::unrecorded::UNRECORDED;
use super::workload::TTL_SECONDS;

/// No fault lasts as long.
const LOCK_TTL_SECONDS: i64 = 600;
const LEASED_KEY: &str = "leased";
/// Far above the IDs of the workloads.
const FIRST_LEASE: i64 = 1 << 50;
const RENEWALS_MAX: u64 = 30;
/// The pause between two calls, which limits the load.
const PAUSE: Duration = Duration::from_millis(80);

/// The state that these clients share.
#[derive(Default)]
pub struct Holders {
    leases: AtomicI64,
    is_locked: AtomicBool,
    /// How often a client has got the lock.
    pub locks: AtomicI64,
}

impl Holders {
    fn new_lease(&self) -> i64 {
        FIRST_LEASE + self.leases.fetch_add(1, SeqCst)
    }

    /// Takes and releases a lock until the clients are stopped. Each attempt has its own lease, so that a call that takes effect
    /// late can't release a later lock.
    pub fn take_locks(&self, clients: &Clients, random: Random) {
        let mut session = Session::new(clients, random, Habit::AllEndpoints);
        while !clients.is_stopped() {
            sleep(PAUSE);
            let id = self.new_lease();
            if session.call(Request::LeaseGrant(LeaseGrantRequest { id, ttl: LOCK_TTL_SECONDS })).is_none() {
                continue;
            }

            let lock = LockRequest { name: format!("{UNRECORDED}lock").into(), lease: id };
            if session.with_connection(|connection| connection.call(&lock)?.ok()).is_some() {
                assert!(!self.is_locked.swap(true, SeqCst), "two clients hold the lock");
                sleep(PAUSE);
                self.is_locked.store(false, SeqCst);
                self.locks.fetch_add(1, SeqCst);
            }

            let revoke = Request::LeaseRevoke(LeaseRevokeRequest { id });
            while !clients.is_stopped() {
                match session.with_connection(|connection| clients.call(connection, revoke.clone(), TIMEOUT)) {
                    Some(result) if result.as_ref().err().is_none_or(|status| status.code == "NOT_FOUND") => break,
                    _ => sleep(PAUSE),
                }
            }
        }
    }

    /// Until the clients are stopped, grants one lease after the other, renews it some times, and waits for the end of its key.
    pub fn hold_leases(&self, clients: &Clients, mut random: Random) {
        let ttl = Duration::from_secs(TTL_SECONDS.unsigned_abs());
        let mut session = Session::new(clients, random.fork(), Habit::AllEndpoints);
        while !clients.is_stopped() {
            sleep(PAUSE);
            let id = self.new_lease();
            let key = format!("{LEASED_KEY}/{id}");
            let mut valid_until = Instant::now() + ttl;
            let grant = Request::LeaseGrant(LeaseGrantRequest { id, ttl: TTL_SECONDS });
            let put = Request::Put(PutRequest { lease: id, ..put_request(&key, "") });
            if session.call(grant).is_none() || session.call(put).is_none() {
                continue;
            }

            let renewals = random.below(RENEWALS_MAX);
            for turn in (0..).take_while(|_| !clients.is_stopped()) {
                sleep(PAUSE);
                let sent = Instant::now();
                let renew = LeaseKeepAliveRequest { id };
                let is_gone = if turn < renewals {
                    let renewed = session.with_connection(|connection| connection.call(&renew)?.ok());
                    if renewed.as_ref().is_some_and(|renewed| renewed.ttl > 0) {
                        valid_until = sent + ttl;
                    }
                    renewed.is_some_and(|renewed| renewed.ttl <= 0)
                } else {
                    let read = session.call(Request::Range(range_request(&key, "")));
                    read.is_some_and(|read| matches!(read.body, Body::Range(RangeResponse { count: 0, .. })))
                };

                if is_gone {
                    let early = valid_until.saturating_duration_since(Instant::now());
                    assert!(
                        early.is_zero(),
                        "the lease {id:x} has ended {early:?} early, in turn {turn} with {renewals} renewals"
                    );
                    break;
                }
            }
        }
    }
}
