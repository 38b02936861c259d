//! A relay in front of a member's peer port, which flips bits in both directions.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::spawn;

use super::random::Random;

/// The average number of bytes between two flipped bits.
const BYTES_PER_FLIP: u64 = 2 << 20;
/// Each read counts for this many more bytes, so that handshakes and short messages are damaged, too.
const BYTES_PER_READ: u64 = 8 << 10;

#[derive(Default)]
struct State {
    /// The number of bits that may still be flipped. Without a limit, a large snapshot would never arrive.
    allowed: AtomicU32,
    flipped: AtomicU32,
    is_closed: AtomicBool,
}

/// Accepts connections until it is dropped.
pub struct Relay {
    pub address: SocketAddr,
    state: Arc<State>,
}

impl Relay {
    pub fn start(listener: TcpListener, target: SocketAddr, mut random: Random) -> Self {
        let relay = Self { address: listener.local_addr().expect("an address"), state: Arc::default() };
        let state = Arc::clone(&relay.state);
        spawn(move || {
            for incoming in listener.incoming().take_while(|_| !state.is_closed.load(Ordering::Relaxed)) {
                let (Ok(incoming), Ok(outgoing)) = (incoming, TcpStream::connect(target)) else { continue };
                for (from, to) in [(&incoming, &outgoing), (&outgoing, &incoming)] {
                    let [from, to] = [from, to].map(|socket| socket.try_clone().expect("a descriptor"));
                    let (state, random) = (Arc::clone(&state), random.fork());
                    spawn(move || forward(from, to, &state, random));
                }
            }
        });
        relay
    }

    /// Lets the relay flip up to `count` bits from now on.
    pub fn allow_flips(&self, count: u32) {
        self.state.allowed.store(count, Ordering::Relaxed);
    }

    pub fn flipped(&self) -> u32 {
        self.state.flipped.load(Ordering::Relaxed)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.state.is_closed.store(true, Ordering::Relaxed);
        // Wakes the thread that accepts connections.
        TcpStream::connect(self.address).ok();
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, state: &State, mut random: Random) {
    to.set_nodelay(true).ok();
    let take_flip = || state.allowed.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));

    let mut buffer = vec![0; 64 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if random.below(BYTES_PER_FLIP) < length as u64 + BYTES_PER_READ && take_flip().is_ok() {
            buffer[random.index(length)] ^= 1 << random.below(8);
            state.flipped.fetch_add(1, Ordering::Relaxed);
        }
        if to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }

    // This also ends the thread of the other direction.
    to.shutdown(Shutdown::Both).ok();
}
