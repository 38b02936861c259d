//! Ports for servers, which tests in different processes can allocate at the same time.

use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::sync::{Mutex, PoisonError};

/// The ports of test servers. The kernel takes the ports of outgoing connections from a higher range, so no such connection can
/// occupy the port of a server that is restarted. Recorded cases expect that nothing listens on some ports from 21,980 on.
const PORTS: Range<u16> = 12_400..21_900;
/// The number of ports that a process reserves at once.
const PORTS_PER_BLOCK: u16 = 50;

/// A port on which nothing listens, and which no other call returns while this process runs, not even in another process.
pub fn free_port() -> u16 {
    static RESERVED: Mutex<Range<u16>> = Mutex::new(0..0);

    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if let Some(port) = reserved.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()) {
            return port;
        }
        *reserved = reserve_ports();
    }
}

/// Reserves a block of ports with an abstract socket, whose name the kernel frees when the process ends.
fn reserve_ports() -> Range<u16> {
    let reserve = |first: u16| {
        let name = UnixAddress::from_abstract_name(format!("ringd-test-ports-{first}")).expect("a short name");
        std::mem::forget(UnixDatagram::bind_addr(&name).ok()?);
        Some(first..first + PORTS_PER_BLOCK)
    };
    PORTS.step_by(PORTS_PER_BLOCK.into()).find_map(reserve).expect("a free block of ports on loopback")
}
