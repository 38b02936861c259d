//! A client that waits for the work on its password, so that none is done for a client that has left.

use std::future::pending;
use std::net::IpAddr;
use std::time::Duration;

use futures_channel::oneshot;
use futures_lite::future::or;
use glommio::timer::Timer;

use crate::shell::net::turns::{TurnPermit, Turns};

/// An HTTP/1 client that has left looks like one that has only closed its sending side. Both wait for at most this time.
const HALF_CLOSED_PATIENCE: Duration = Duration::from_secs(3);

/// The client waits until this value is dropped.
pub type Presence = oneshot::Sender<()>;

/// The client has left, or may have left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Abandoned;

pub struct Waiter {
    address: Option<IpAddr>,
    /// `None` for the member itself.
    left: Option<oneshot::Receiver<()>>,
    is_half_closed: Box<dyn Fn() -> bool>,
}

impl Waiter {
    pub fn client(address: Option<IpAddr>, is_half_closed: impl Fn() -> bool + 'static) -> (Self, Presence) {
        let (presence, left) = oneshot::channel();
        (Self { address, left: Some(left), is_half_closed: Box::new(is_half_closed) }, presence)
    }

    #[must_use]
    pub fn member() -> Self {
        Self { address: None, left: None, is_half_closed: Box::new(|| false) }
    }

    /// Waits for a turn. The work that follows can't be cancelled, so the permit must outlast it.
    pub(super) async fn turn<'a>(&mut self, turns: &'a Turns) -> Result<TurnPermit<'a>, Abandoned> {
        let Self { address, left, is_half_closed } = self;
        let is_gone = async {
            match left {
                Some(left) => _ = left.await,
                None => pending().await,
            }
            Err(Abandoned)
        };
        let may_be_gone = async {
            loop {
                Timer::new(HALF_CLOSED_PATIENCE).await;
                if is_half_closed() {
                    return Err(Abandoned);
                }
            }
        };
        or(is_gone, or(async { Ok(turns.take(*address).await) }, may_be_gone)).await
    }
}
