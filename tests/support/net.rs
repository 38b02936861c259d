//! The network of a test cluster: a network namespace for each member, connected by a bridge, or loopback.
//! The names of namespaces and links contain the id of this process, so that concurrent
//! test runs don't collide.

use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::os::fd::AsFd as _;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::free_port;

/// The difference between the first and the second address of a member.
const SECOND_ADDRESS_OFFSET: u32 = 100;
/// The device that [`Links`](crate::Links) adds to each namespace.
pub(crate) const PEER_DEVICE: &str = "peers";

pub struct TestNetwork {
    /// `None` on loopback.
    namespaces: Option<Namespaces>,
}

/// The namespaces, links and bridge of a cluster, removed when dropped.
struct Namespaces {
    prefix: String,
    /// The third byte of the members' addresses.
    subnet: u8,
    members: usize,
}

/// Runs `ip` and returns whether it succeeded.
fn ip(args: &str) -> bool {
    let mut command = Command::new("ip");
    command.args(args.split(' ')).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Whether an interface of this machine has the address.
fn is_in_use(address: &str) -> bool {
    let shown = Command::new("ip").args(["-o", "addr", "show", "to", address]).output();
    shown.is_ok_and(|shown| !shown.stdout.is_empty())
}

impl TestNetwork {
    pub(crate) fn loopback() -> Self {
        Self { namespaces: None }
    }

    /// Creates a namespace for each member.
    pub fn new(members: usize) -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        let process = std::process::id();
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        // Skips subnets of other test runs, and those that a killed run has left.
        let first = (process.wrapping_mul(31) as u8).wrapping_add(number);
        let is_free = |subnet: &u8| !is_in_use(&format!("10.214.{subnet}.1"));
        let subnet = (0..=u8::MAX).map(|more| first.wrapping_add(more)).find(is_free).unwrap_or(first);
        let namespaces = Namespaces { prefix: format!("rd{process}-{number}"), subnet, members };
        assert!(namespaces.create(), "cannot create network namespaces, which needs root and `ip`");
        Self { namespaces: Some(namespaces) }
    }

    pub fn address(&self, member: usize) -> IpAddr {
        match &self.namespaces {
            Some(namespaces) => namespaces.address(member).into(),
            None => Ipv4Addr::LOCALHOST.into(),
        }
    }

    /// A command that runs the shell commands of `prelude` and then `program` in the namespace of a member. Only the
    /// program sees file systems that the prelude mounts.
    pub fn command(&self, member: usize, prelude: &str, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let Some(namespaces) = &self.namespaces else {
            assert!(prelude.is_empty(), "a prelude needs `with_network`");
            return Command::new(program);
        };
        // `ip netns exec` also creates a mount namespace.
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &namespaces.name(member)]);
        if !prelude.is_empty() {
            command.args(["sh", "-c", &format!("{prelude}\nexec \"$0\" \"$@\"")]);
        }
        command.arg(program);
        command
    }

    /// Listens on a free port of a member's address. Disconnecting the member also affects this port.
    pub fn listen(&self, member: usize) -> TcpListener {
        let port = free_port();
        self.within(member, || TcpListener::bind((self.address(member), port)).expect("a free port"))
    }

    /// Calls `open` in the namespace of a member. The socket or device that it opens stays there.
    pub(crate) fn within<T: Send>(&self, member: usize, open: impl FnOnce() -> T + Send) -> T {
        let enter_and_open = || {
            if let Some(namespaces) = &self.namespaces {
                let file = std::fs::File::open(format!("/run/netns/{}", namespaces.name(member))).expect("a namespace");
                move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).expect("a namespace");
            }
            open()
        };
        // Only this thread enters the namespace.
        std::thread::scope(|scope| scope.spawn(enter_and_open).join().expect("a socket or a device"))
    }

    fn namespaces(&self) -> &Namespaces {
        self.namespaces.as_ref().expect("a change of the network needs `with_network`")
    }

    pub(crate) fn members(&self) -> usize {
        self.namespaces().members
    }

    /// Runs `ip` in the namespace of a member.
    pub(crate) fn configure(&self, member: usize, args: &str) {
        assert!(ip(&format!("-n {} {args}", self.namespaces().name(member))), "`ip {args}` has failed");
    }

    /// Gives a member a second address and returns it.
    pub fn add_address(&self, member: usize) -> IpAddr {
        let address = Ipv4Addr::from_bits(self.namespaces().address(member).to_bits() + SECOND_ADDRESS_OFFSET);
        self.configure(member, &format!("addr add {address}/24 dev eth0"));
        address.into()
    }

    /// Drops all packets from one member to another. TCP needs both directions, so their connections stall.
    pub fn disconnect(&self, from: usize, to: usize) {
        self.change_route("add", from, to);
    }

    /// Undoes [`TestNetwork::disconnect`].
    pub fn reconnect(&self, from: usize, to: usize) {
        self.change_route("del", from, to);
    }

    fn change_route(&self, action: &str, from: usize, to: usize) {
        self.configure(from, &format!("route {action} blackhole {}/32", self.address(to)));
    }
}

impl Namespaces {
    fn name(&self, member: usize) -> String {
        format!("{}-{member}", self.prefix)
    }

    fn address(&self, member: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 214, self.subnet, 10 + member as u8)
    }

    /// The name of the bridge. The kernel limits it to 15 bytes.
    fn bridge(&self) -> String {
        format!("{}b", self.prefix)
    }

    fn create(&self) -> bool {
        let bridge = self.bridge();
        let mut succeeded = ip(&format!("link add {bridge} type bridge"))
            && ip(&format!("addr add 10.214.{}.1/24 dev {bridge}", self.subnet))
            && ip(&format!("link set {bridge} up"));
        for member in 0..self.members {
            let (name, link, address) = (self.name(member), format!("{}v{member}", self.prefix), self.address(member));
            succeeded = succeeded
                && ip(&format!("netns add {name}"))
                && ip(&format!("link add {link} type veth peer name eth0 netns {name}"))
                && ip(&format!("link set {link} master {bridge} up"))
                && ip(&format!("-n {name} addr add {address}/24 dev eth0"))
                && ip(&format!("-n {name} link set eth0 up"))
                && ip(&format!("-n {name} link set lo up"));
        }
        succeeded
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for member in 0..self.members {
            // The reader of this device would keep the namespace alive.
            ip(&format!("-n {} link del {PEER_DEVICE}", self.name(member)));
            ip(&format!("netns del {}", self.name(member)));
        }
        ip(&format!("link del {}", self.bridge()));
    }
}
