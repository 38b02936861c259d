//! Applies the rule of [`ringd_failover`] for a proxy: checks its members, and tells its connections when to leave one.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use glommio::sync::Semaphore;
use glommio::timer::Timer;
use ringd_failover::{CHECK_INTERVAL, CHECK_LIMIT, Health, Roster};

use crate::config::url::Url;
use crate::shell::host::clock;

/// Why a member doesn't serve.
pub struct MemberFault {
    pub health: Health,
    pub reason: String,
}

impl MemberFault {
    /// The result of a check over HTTP.
    pub fn check_response(body: &[u8]) -> Result<(), Self> {
        match Health::of_response(body) {
            Health::Serving => Ok(()),
            health => Err(Self { health, reason: "its /health reports a failure".to_owned() }),
        }
    }

    pub fn unreachable(error: &io::Error) -> Self {
        Self { health: Health::Unreachable, reason: error.to_string() }
    }

    pub fn silent() -> Self {
        Self { health: Health::Silent, reason: "it doesn't respond".to_owned() }
    }
}

/// The part of the rule that depends on the protocol of a proxy.
pub trait MemberCheck: 'static {
    /// Asks a member whether it can serve. The caller limits the time.
    async fn check(self: Rc<Self>, url: &Rc<Url>) -> Result<(), MemberFault>;
}

/// Logs that a member has ceased to serve for a reason, or serves again. Each proxy has the words of its counterpart in etcd.
pub type LogChange = fn(&Url, Option<&str>);

/// Chooses the member that a proxy uses.
pub struct Failover {
    roster: RefCell<Roster<Rc<Url>>>,
    begun: Instant,
    log_change: LogChange,
    /// The members with a check in progress.
    checking: RefCell<BTreeSet<Rc<Url>>>,
    /// For [`Failover::left`]. The semaphores have no permits, and are closed to wake all tasks.
    departures: RefCell<BTreeMap<Rc<Url>, Rc<Semaphore>>>,
}

impl Failover {
    /// For `hold_off`, see [`Roster::new`].
    pub fn new(urls: Vec<Url>, hold_off: Duration, log_change: LogChange) -> Rc<Self> {
        let roster = RefCell::new(Roster::new(urls.into_iter().map(Rc::new), hold_off));
        let (checking, departures) = Default::default();
        Rc::new(Self { roster, begun: clock::monotonic(), log_change, checking, departures })
    }

    /// Checks the members once, and then regularly in the background.
    pub async fn start(self: &Rc<Self>, checker: &Rc<impl MemberCheck>) {
        for check in self.begin_checks(checker) {
            check.await;
        }

        let (failover, checker) = (Rc::clone(self), Rc::clone(checker));
        glommio::spawn_local(async move {
            loop {
                Timer::new(CHECK_INTERVAL).await;
                failover.begin_checks(&checker);
            }
        })
        .detach();
    }

    fn begin_checks(self: &Rc<Self>, checker: &Rc<impl MemberCheck>) -> Vec<glommio::task::JoinHandle<()>> {
        let mut urls = self.order();
        // Requests go to an only member in any case. It is just checked to notice the end of a failure.
        urls.retain(|url| self.roster.borrow().has_choice() || !self.roster.borrow().is_serving(url));
        urls.retain(|url| self.checking.borrow_mut().insert(Rc::clone(url)));

        let begin = |url: Rc<Url>| {
            let (failover, checker) = (Rc::clone(self), Rc::clone(checker));
            glommio::spawn_local(async move {
                let timeout = async {
                    Timer::new(CHECK_LIMIT).await;
                    Err(MemberFault::silent())
                };
                let result = or(checker.check(&url), timeout).await;
                failover.checked(&url, result);
            })
            .detach()
        };
        urls.into_iter().map(begin).collect()
    }

    fn checked(&self, url: &Rc<Url>, result: Result<(), MemberFault>) {
        self.checking.borrow_mut().remove(url);
        let now = self.begun.elapsed();
        match result {
            Err(fault) => self.failed(url, &fault),
            Ok(()) => {
                if self.roster.borrow_mut().report(url, Health::Serving, now) {
                    (self.log_change)(url, None);
                }
            }
        }

        if self.roster.borrow().should_leave(url, now) {
            let departure = self.departures.borrow_mut().remove(url);
            if let Some(departure) = &departure {
                departure.close();
            }
        }
    }

    /// Records that a member has failed.
    pub fn failed(&self, url: &Rc<Url>, fault: &MemberFault) {
        if self.roster.borrow_mut().report(url, fault.health, self.begun.elapsed()) {
            (self.log_change)(url, Some(&fault.reason));
        }
    }

    /// Waits until clients should leave a member, because it can't serve and another one can.
    pub async fn left(&self, url: &Rc<Url>) {
        let new = || Rc::new(Semaphore::new(0));
        let departure = Rc::clone(self.departures.borrow_mut().entry(Rc::clone(url)).or_insert_with(new));
        let _closed = departure.acquire(1).await;
    }

    /// The member for the next request. `None` if there are no members.
    pub fn choose(&self) -> Option<Rc<Url>> {
        self.roster.borrow_mut().choose(self.begun.elapsed()).cloned()
    }

    /// All members, in the order in which to try them.
    pub fn order(&self) -> Vec<Rc<Url>> {
        self.choose();
        self.roster.borrow().order(self.begun.elapsed())
    }

    /// Like [`Failover::order`], but members with the same health take turns at the first place.
    pub fn order_in_turn(&self) -> Vec<Rc<Url>> {
        let order = self.order();
        if let Some(first) = order.first() {
            self.roster.borrow_mut().use_next_after(first);
        }
        order
    }

    /// See [`Roster::available`].
    pub fn available(&self) -> Vec<Rc<Url>> {
        self.roster.borrow().available(self.begun.elapsed())
    }

    /// Replaces the list of members.
    pub fn replace(&self, urls: Vec<Url>) {
        self.departures.borrow_mut().retain(|url, _| urls.contains(url));
        self.roster.borrow_mut().replace(urls.into_iter().map(Rc::new));
    }
}
