//! Applies the rule of [`ringd_failover`] for a client: connects to the best member, and leaves it when it can't serve.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::time::Duration;

use prost::Message as _;
use ringd_failover::{CHECK_INTERVAL, CHECK_LIMIT, ChoiceLimits, Health, Roster};
use ringd_messages::v3::{Method, RangeRequest};
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::channel::Channel;
use super::dial::{RpcSettings, dial};
use super::error::RpcError;

/// With this metadata, a member without a leader rejects a call before it has any effect.
pub const NEEDS_LEADER: &[(&str, &str)] = &[("hasleader", "true")];

/// A connection to a member.
#[derive(Clone)]
pub struct Connection {
    /// The index in [`RpcSettings::endpoints`].
    pub endpoint: usize,
    pub channel: Channel,
}

impl Connection {
    /// Asks the member whether it can serve. This needs no login, because members check the leader first.
    pub async fn check(&self, limit: Duration) -> Health {
        let request = RangeRequest { key: vec![0], serializable: true, count_only: true, ..RangeRequest::default() };
        let response = async {
            let mut stream = self.channel.begin(Method::Range.path(), NEEDS_LEADER, false).await?;
            stream.send(&request.encode_to_vec(), true).await?;
            while stream.next().await?.is_some() {}
            Ok::<_, RpcError>(())
        };
        match timeout(limit, response).await {
            Ok(response) => response.err().and_then(|error| error.health()).unwrap_or(Health::Serving),
            Err(_) => Health::Silent,
        }
    }
}

/// Chooses the member that a client uses.
pub struct Members {
    pub settings: RpcSettings,
    roster: RefCell<Roster<usize>>,
    /// The origin of the times in `roster`.
    begun: Instant,
    in_use: RefCell<Option<Connection>>,
}

impl Members {
    pub fn new(settings: RpcSettings) -> Rc<Members> {
        let roster = RefCell::new(Roster::new(0..settings.endpoints.len(), Duration::ZERO));
        Rc::new(Members { settings, roster, begun: Instant::now(), in_use: RefCell::new(None) })
    }

    pub fn has_choice(&self) -> bool {
        self.roster.borrow().has_choice()
    }

    pub fn is_serving(&self, connection: &Connection) -> bool {
        self.roster.borrow().is_serving(&connection.endpoint)
    }

    /// The connection for new calls.
    pub fn in_use(&self) -> Option<Connection> {
        self.in_use.borrow().clone()
    }

    fn is_in_use(&self, connection: &Connection) -> bool {
        self.in_use.borrow().as_ref().is_some_and(|used| used.channel.is_same(&connection.channel))
    }

    /// Records a failure on a connection. New calls get another one, to the next member if that is as good.
    pub fn failed(&self, connection: &Connection, health: Health) {
        if self.is_in_use(connection) {
            self.in_use.take();
            self.report(connection.endpoint, health);
            self.roster.borrow_mut().use_next_after(&connection.endpoint);
        }
    }

    fn report(&self, endpoint: usize, health: Health) {
        self.roster.borrow_mut().report(&endpoint, health, self.begun.elapsed());
    }

    /// Opens a connection to the best member, which is then in use.
    pub async fn connect(self: &Rc<Self>) -> Result<Connection, RpcError> {
        let connection = self.choose().await?;
        self.use_connection(&connection);
        Ok(connection)
    }

    fn use_connection(self: &Rc<Self>, connection: &Connection) {
        self.roster.borrow_mut().use_member(&connection.endpoint);
        self.in_use.replace(Some(connection.clone()));
        if self.has_choice() {
            spawn_local(supervise(Rc::downgrade(self), connection.clone()));
        }
    }

    /// Returns a connection to the first member that passes its check, or else to the best one that can be reached.
    async fn choose(self: &Rc<Self>) -> Result<Connection, RpcError> {
        let limits = ChoiceLimits::new(self.settings.dial_timeout, self.settings.call_timeout);
        let (began, order) = (Instant::now(), self.roster.borrow().order(self.begun.elapsed()));
        let deadline = began + limits.all;
        let (mut probes, mut waiting) = (JoinSet::new(), order.iter().copied());
        let probe = |endpoint| {
            let members = Rc::clone(self);
            async move { (endpoint, members.probe(endpoint, deadline).await) }
        };
        if let Some(first) = waiting.next() {
            probes.spawn_local(probe(first));
        }

        let (mut reached, mut failures) = (Vec::new(), vec![String::new(); order.len()]);
        loop {
            // Without a connection, only the time limit for connecting ends the wait.
            let finished = match (waiting.len(), reached.len()) {
                (0, 0) => probes.join_next().await,
                (0, _) => timeout_at(deadline, probes.join_next()).await.unwrap_or(None),
                _ => timeout_at(began + limits.first, probes.join_next()).await.unwrap_or(None),
            };
            match finished.map(|joined| joined.expect("a probe doesn't panic")) {
                Some((endpoint, Ok((connection, health)))) => {
                    self.report(endpoint, health);
                    if health == Health::Serving {
                        return Ok(connection);
                    }
                    reached.push((health, connection));
                }
                Some((endpoint, Err(why))) => {
                    self.report(endpoint, Health::Unreachable);
                    failures[endpoint] = format!("{}: {why}", self.settings.endpoints[endpoint].name);
                }
                None if waiting.len() == 0 => break,
                None => {}
            }
            for endpoint in waiting.by_ref() {
                probes.spawn_local(probe(endpoint));
            }
        }

        let place = |connection: &Connection| order.iter().position(|endpoint| *endpoint == connection.endpoint);
        let best = reached.into_iter().min_by_key(|(health, connection)| (*health, place(connection)));
        best.map(|(_, connection)| connection).ok_or_else(|| RpcError::not_connected(failures.join("; ")))
    }

    /// Connects to a member, and checks it until `deadline` if there is a choice.
    async fn probe(&self, endpoint: usize, deadline: Instant) -> Result<(Connection, Health), String> {
        let settings = &self.settings;
        let channel = match timeout(settings.dial_timeout, dial(&settings.endpoints[endpoint], settings)).await {
            Ok(channel) => channel.map_err(|error| error.to_string())?,
            Err(_) => return Err(format!("no connection within {:?}", settings.dial_timeout)),
        };

        let connection = Connection { endpoint, channel };
        if !self.has_choice() {
            return Ok((connection, Health::Serving));
        }
        let health = connection.check(deadline.saturating_duration_since(Instant::now())).await;
        Ok((connection, health))
    }
}

/// Checks the member of a connection while it is used, and moves the calls if only another member can serve.
async fn supervise(members: Weak<Members>, connection: Connection) {
    loop {
        let received_bytes = connection.channel.received_bytes();
        sleep(CHECK_INTERVAL).await;
        let Some(members) = members.upgrade() else { return };
        if !members.is_in_use(&connection) && !connection.channel.has_calls() {
            return;
        }
        // A check would have to wait behind large answers, and add load.
        if connection.channel.received_bytes() > received_bytes {
            continue;
        }

        let health = connection.check(CHECK_LIMIT).await;
        if health == Health::Unreachable {
            members.failed(&connection, health);
        } else {
            members.report(connection.endpoint, health);
        }
        // After GOAWAY, a connection takes no checks, but its streams stay open.
        if health == Health::Serving || health == Health::Unreachable && !connection.channel.has_calls() {
            continue;
        }

        if let Ok(other) = members.choose().await
            && (other.endpoint != connection.endpoint || health == Health::Unreachable)
            && members.is_serving(&other)
        {
            if members.is_in_use(&connection) {
                members.use_connection(&other);
            }
            return connection.channel.leave();
        }
    }
}
