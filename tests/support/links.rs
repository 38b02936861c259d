//! Links between members that delay and drop packets. Needs root and /dev/net/tun.
//!
//! Packets pass this process through TUN devices, because not every kernel has netem. Unlike with a proxy, TCP itself sees the faults,
//! so it retransmits and backs off. Clients still reach the members directly.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ringd_storage::mix::splitmix;
use tun_tap::{Iface, Mode};

use crate::delay::DelayQueue;
use crate::net::{PEER_DEVICE, TestNetwork};

/// The usual size within the network of a cloud.
const PACKET_BYTES_MAX: usize = 9000;
/// A narrow link drops the packets that would wait for longer.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(100);
const TCP: u8 = 6;
const SYN: u8 = 0x02;

/// The header of a TCP packet.
#[derive(Clone, Copy)]
struct Segment {
    from: SocketAddr,
    to: SocketAddr,
    opens_connection: bool,
}

impl Segment {
    /// Returns `None` for other protocols than TCP over IPv4.
    fn parse(packet: &[u8]) -> Option<Self> {
        let ip = packet.first_chunk::<20>().filter(|ip| ip[0] >> 4 == 4 && ip[9] == TCP)?;
        let tcp = packet.get(usize::from(ip[0] & 0x0f) * 4..)?.first_chunk::<20>()?;

        let host = |at: usize| [ip[at], ip[at + 1], ip[at + 2], ip[at + 3]];
        let port = |at: usize| u16::from_be_bytes([tcp[at], tcp[at + 1]]);
        let (from, to) = ((host(12), port(0)).into(), (host(16), port(2)).into());
        Some(Self { from, to, opens_connection: tcp[13] & SYN != 0 })
    }
}

/// How the links of one member are slow, in both directions.
#[derive(Clone, Copy)]
pub enum LinkFault {
    RoundTrip(Duration),
    LossPercent(u64),
    /// All links of the member share this rate.
    BitsPerSecond(u32),
}

struct SlowHost {
    address: IpAddr,
    fault: LinkFault,
    packets: u64,
    /// When the queues to and from the host are empty.
    free_at: [Instant; 2],
}

impl SlowHost {
    /// The time that the fault adds to a packet. `None` if it is dropped.
    fn delay(&mut self, Segment { from, to, .. }: Segment, bytes: usize) -> Option<Duration> {
        let Some(direction) = [to, from].iter().position(|end| end.ip() == self.address) else {
            return Some(Duration::ZERO);
        };

        self.packets += 1;
        match self.fault {
            LinkFault::RoundTrip(time) => Some(time / 2),
            LinkFault::LossPercent(percent) => (splitmix(0, self.packets) % 100 >= percent).then_some(Duration::ZERO),
            LinkFault::BitsPerSecond(rate) => {
                let (now, free_at) = (Instant::now(), &mut self.free_at[direction]);
                (*free_at < now + QUEUE_TIME_MAX).then(|| {
                    *free_at = now.max(*free_at) + Duration::from_secs(8 * bytes as u64) / rate;
                    *free_at - now
                })
            }
        }
    }
}

#[derive(Default)]
struct Rules {
    slow: Option<SlowHost>,
    round_trip: Duration,
    isolated: Option<IpAddr>,
    /// The sources and destinations of the connections that may pass. `None` lets all pass.
    known: Option<BTreeSet<(SocketAddr, SocketAddr)>>,
}

impl Rules {
    /// How long a packet takes. `None` if it is dropped.
    fn delay(&mut self, Segment { from, to, opens_connection }: Segment) -> Option<Duration> {
        if self.isolated.is_some_and(|host| host == from.ip() || host == to.ip()) {
            return None;
        }

        if let Some(known) = self.known.as_mut().filter(|_| opens_connection) {
            known.extend([(from, to), (to, from)]);
        }
        self.known.as_ref().is_none_or(|known| known.contains(&(from, to))).then_some(self.round_trip / 2)
    }
}

/// The links between all members of a network.
pub struct Links {
    addresses: Vec<IpAddr>,
    rules: Arc<Mutex<Rules>>,
}

impl Links {
    /// Takes over the packets between the members until `net` is dropped.
    pub fn new(net: &TestNetwork, round_trip: Duration) -> Self {
        let members = net.members();
        let addresses: Vec<IpAddr> = (0..members).map(|member| net.address(member)).collect();
        let devices = (0..members).map(|member| (addresses[member], Arc::new(create_device(net, member, &addresses))));
        let devices: Arc<[_]> = devices.collect();

        let rules = Arc::new(Mutex::new(Rules { round_trip, ..Rules::default() }));
        let queue = DelayQueue::new();
        for member in 0..members {
            let (devices, rules, queue) = (Arc::clone(&devices), Arc::clone(&rules), queue.clone());
            std::thread::spawn(move || forward(&devices[member].1, &devices, &rules, &queue));
        }
        Self { addresses, rules }
    }

    /// Silently drops all packets between this member and the others.
    pub fn isolate(&self, member: usize) {
        lock(&self.rules).isolated = Some(self.addresses[member]);
    }

    /// Silently drops the packets of all existing connections, like a firewall that has lost its state. New connections work.
    pub fn forget_connections(&self) {
        lock(&self.rules).known = Some(BTreeSet::new());
    }

    pub fn slow_down(&self, member: usize, fault: LinkFault) {
        let (address, free_at) = (self.addresses[member], [Instant::now(); 2]);
        lock(&self.rules).slow = Some(SlowHost { address, fault, packets: 0, free_at });
    }

    /// Ends all faults.
    pub fn heal(&self) {
        let mut rules = lock(&self.rules);
        *rules = Rules { round_trip: rules.round_trip, ..Rules::default() };
    }
}

fn lock(rules: &Mutex<Rules>) -> MutexGuard<'_, Rules> {
    rules.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Creates the device that gets a member's packets for the other addresses.
fn create_device(net: &TestNetwork, member: usize, addresses: &[IpAddr]) -> Iface {
    let device = net.within(member, || Iface::without_packet_info(PEER_DEVICE, Mode::Tun).expect("a TUN device"));
    net.configure(member, &format!("link set {PEER_DEVICE} up mtu {PACKET_BYTES_MAX}"));

    let own = addresses[member];
    for other in addresses.iter().filter(|other| **other != own) {
        // The metric lets `TestNetwork::disconnect` take precedence. The default congestion control differs between machines.
        net.configure(member, &format!("route add {other}/32 dev {PEER_DEVICE} src {own} metric 1 congctl cubic"));
    }
    device
}

/// Passes on the packets of a device until it is removed.
fn forward(source: &Iface, devices: &[(IpAddr, Arc<Iface>)], rules: &Mutex<Rules>, queue: &DelayQueue) {
    let mut buffer = [0; PACKET_BYTES_MAX];
    while let Ok(length) = source.recv(&mut buffer) {
        let Some(segment) = Segment::parse(&buffer[..length]) else { continue };
        let Some((_, target)) = devices.iter().find(|(address, _)| *address == segment.to.ip()) else { continue };
        let Some(delay) = lock(rules).delay(segment) else { continue };
        let extra = lock(rules).slow.as_mut().map_or(Some(Duration::ZERO), |slow| slow.delay(segment, length));
        let Some(extra) = extra else { continue };

        let (target, packet) = (Arc::clone(target), buffer[..length].to_vec());
        // The target may have been removed by then.
        queue.run_at(Instant::now() + delay + extra, move || drop(target.send(&packet)));
    }
}

#[test]
fn only_new_connections_pass_after_the_others_are_forgotten() {
    let [old, new, server] = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let mut rules = Rules { known: Some(BTreeSet::new()), ..Rules::default() };
    let mut passes = |from, to, opens_connection| rules.delay(Segment { from, to, opens_connection }).is_some();

    assert!(passes(new, server, true) && passes(server, new, false) && passes(new, server, false));
    assert!(!passes(old, server, false) && !passes(server, old, false));
}
