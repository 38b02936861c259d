//! A blocking DNS client for SRV, A, AAAA and PTR records, and the comparison of peer URLs ([`find_urls`]).
//!
//! Queries go to the given server or to those in `/etc/resolv.conf`, over UDP, and again over TCP if the answer is
//! truncated. Each wait has a time limit, so a lookup can block its caller for some seconds. The `simple-dns` crate
//! encodes and decodes the messages.

mod urls;

use std::hash::BuildHasher as _;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, Question, RCODE, TYPE};

pub use urls::{UnknownHost, find_urls, same_urls};

const HOSTS: &str = "/etc/hosts";
const RESOLV_CONF: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// Time limit for each wait for a server. The C library waits 5 s.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Queries per server, because datagrams can get lost.
const TRIES: usize = 2;
/// The largest DNS message: its length is a 16-bit number.
const MESSAGE_BYTES_MAX: usize = 65535;

/// The reason why a lookup failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    /// The name has no records of the requested type.
    #[error("lookup {name} on {server}: no such host")]
    NoSuchName { name: String, server: SocketAddr },
    /// No server sent a usable answer. `why` describes the last failure.
    #[error("lookup {name}: {why}")]
    Failed { name: String, why: String },
}

/// The target of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// A host name or an IP address.
    pub host: String,
    pub port: u16,
}

/// Name servers, in the order in which they are queried.
#[derive(Clone, Debug)]
pub struct NameServers(Vec<SocketAddr>);

impl NameServers {
    #[must_use]
    pub fn one(server: SocketAddr) -> Self {
        Self(vec![server])
    }

    /// The servers in `/etc/resolv.conf`, or the server on this host if the file has none. The C library does the same.
    #[must_use]
    pub fn of_system() -> Self {
        Self::in_file(&std::fs::read(RESOLV_CONF).unwrap_or_default())
    }

    fn in_file(text: &[u8]) -> Self {
        // Like the C library, this ignores lines and options that it doesn't know.
        let (parsed, _errors) = resolv_conf::Config::parse_with_errors(text);
        let listed = parsed.nameservers.iter().map(|server| SocketAddr::new(IpAddr::from(server), PORT));
        let listed: Vec<SocketAddr> = listed.collect();
        if listed.is_empty() { Self::one(SocketAddr::from((Ipv4Addr::LOCALHOST, PORT))) } else { Self(listed) }
    }

    /// The targets of the service `name`, such as `_etcd-server._tcp.example.org`, sorted by ascending priority value,
    /// then by descending weight.
    ///
    /// # Errors
    /// [`LookupError`], also if there are no targets.
    pub fn services(&self, name: &str) -> Result<Vec<Service>, LookupError> {
        let mut found = self.query(name, TYPE::SRV, |data| match data {
            RData::SRV(srv) => Some((srv.priority, u16::MAX - srv.weight, srv.target.to_string(), srv.port)),
            _ => None,
        })?;
        found.sort();
        let services = found.into_iter();
        Ok(services.map(|(_, _, host, port)| Service { host: host.trim_end_matches('.').to_owned(), port }).collect())
    }

    /// The addresses of `host`, IPv4 before IPv6.
    ///
    /// # Errors
    /// [`LookupError`], also if there are no addresses.
    pub fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, LookupError> {
        let of_v4 = self.query(host, TYPE::A, |data| match data {
            RData::A(a) => Some(IpAddr::from(Ipv4Addr::from(a.address))),
            _ => None,
        });
        let of_v6 = self.query(host, TYPE::AAAA, |data| match data {
            RData::AAAA(aaaa) => Some(IpAddr::from(Ipv6Addr::from(aaaa.address))),
            _ => None,
        });
        match (of_v4, of_v6) {
            (Err(error), Err(_)) => Err(error),
            (of_v4, of_v6) => Ok(of_v4.into_iter().chain(of_v6).flatten().collect()),
        }
    }

    /// The names in the PTR records of `address`.
    fn names(&self, address: IpAddr) -> Result<Vec<String>, LookupError> {
        let labels: String = match address {
            IpAddr::V4(v4) => v4.octets().iter().rev().map(|byte| format!("{byte}.")).collect(),
            IpAddr::V6(v6) => {
                v6.octets().iter().rev().map(|byte| format!("{:x}.{:x}.", byte & 15, byte >> 4)).collect()
            }
        };
        let zone = if address.is_ipv4() { "in-addr.arpa" } else { "ip6.arpa" };
        self.query(&(labels + zone), TYPE::PTR, |data| match data {
            RData::PTR(name) => Some(name.0.to_string().trim_end_matches('.').to_owned()),
            _ => None,
        })
    }

    /// Queries the records of `name` and converts them with `pick`. The result is never empty.
    fn query<T>(&self, name: &str, kind: TYPE, pick: impl Fn(&RData<'_>) -> Option<T>) -> Result<Vec<T>, LookupError> {
        let failed = |why: String| LookupError::Failed { name: name.to_owned(), why };
        let question = Question::new(
            Name::new(name.trim_end_matches('.')).map_err(|e| failed(e.to_string()))?,
            QTYPE::TYPE(kind),
            QCLASS::CLASS(CLASS::IN),
            false,
        );
        // The random identifier and the random port of the socket protect against forged answers.
        #[expect(clippy::disallowed_types, reason = "the ID of a query must be hard to guess")]
        let id = std::hash::RandomState::new().hash_one(name) as u16;
        let mut packet = Packet::new_query(id);
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        packet.questions.push(question);
        let message = packet.build_bytes_vec().map_err(|e| failed(e.to_string()))?;
        let mut last = failed("no name server answered".to_owned());
        for server in self.0.iter().flat_map(|server| [server; TRIES]) {
            let response = send(*server, &message);
            match response.map_err(|e| e.to_string()).and_then(|bytes| read(&bytes, id, &pick)) {
                Ok(found) if !found.is_empty() => return Ok(found),
                Ok(_) => return Err(LookupError::NoSuchName { name: name.to_owned(), server: *server }),
                Err(why) => last = failed(format!("{server}: {why}")),
            }
        }
        Err(last)
    }
}

/// All names of `address` in `/etc/hosts`, or else in the DNS. The C library would return only the first name, but in
/// Kubernetes, a pod has one for each of its services.
///
/// # Errors
/// [`LookupError`], also if there are no names.
pub fn names_of(address: IpAddr) -> Result<Vec<String>, LookupError> {
    let listed = names_in_hosts(&String::from_utf8_lossy(&std::fs::read(HOSTS).unwrap_or_default()), address);
    if listed.is_empty() { NameServers::of_system().names(address) } else { Ok(listed) }
}

fn names_in_hosts(text: &str, address: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for line in text.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        if words.next().and_then(|first| first.parse::<IpAddr>().ok()).is_some_and(|ip| ip.to_canonical() == address) {
            names.extend(words.map(|name| name.trim_end_matches('.').to_owned()));
        }
    }
    names
}

fn send(server: SocketAddr, message: &[u8]) -> io::Result<Vec<u8>> {
    let local =
        if server.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { IpAddr::from(Ipv6Addr::UNSPECIFIED) };
    let socket = UdpSocket::bind((local, 0))?;
    socket.set_read_timeout(Some(QUERY_TIMEOUT))?;
    socket.connect(server)?;
    socket.send(message)?;
    let mut response = vec![0; MESSAGE_BYTES_MAX];
    let length = socket.recv(&mut response)?;
    response.truncate(length);
    let truncated = simple_dns::header_buffer::has_flags(&response, PacketFlag::TRUNCATION).unwrap_or(false);
    if truncated { send_by_tcp(server, message) } else { Ok(response) }
}

fn send_by_tcp(server: SocketAddr, message: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, QUERY_TIMEOUT)?;
    stream.set_read_timeout(Some(QUERY_TIMEOUT))?;
    stream.set_write_timeout(Some(QUERY_TIMEOUT))?;
    let length = u16::try_from(message.len()).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    stream.write_all(&[&length.to_be_bytes(), message].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut response)?;
    Ok(response)
}

/// Converts the records of an answer with `pick`. Returns an empty list if the name doesn't exist.
fn read<T>(bytes: &[u8], id: u16, pick: impl Fn(&RData<'_>) -> Option<T>) -> Result<Vec<T>, String> {
    let packet = Packet::parse(bytes).map_err(|e| e.to_string())?;
    if packet.id() != id {
        return Err("the answer belongs to another query".to_owned());
    }
    match packet.rcode() {
        RCODE::NoError => Ok(packet.answers.iter().filter_map(|record| pick(&record.rdata)).collect()),
        RCODE::NameError => Ok(Vec::new()),
        other => Err(format!("the server returned {other:?}")),
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use simple_dns::ResourceRecord;
    use simple_dns::rdata::{A, AAAA, PTR, SRV};

    use super::*;

    /// Starts a name server with a few fixed records, which answers `questions` queries.
    fn server(questions: usize) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
        let address = socket.local_addr().expect("bound");
        thread::spawn(move || {
            for _ in 0..questions {
                let mut buffer = [0; 1500];
                let (length, from) = socket.recv_from(&mut buffer).expect("a question");
                let question = Packet::parse(&buffer[..length]).expect("a message");
                let mut response = Packet::new_reply(question.id());
                let (name, kind) = (question.questions[0].qname.clone(), question.questions[0].qtype);
                let records = match (name.to_string().as_str(), kind) {
                    ("_etcd-client._tcp.example.org", QTYPE::TYPE(TYPE::SRV)) => {
                        let service = |(priority, weight, port, host)| {
                            RData::SRV(SRV { priority, weight, port, target: Name::new_unchecked(host) })
                        };
                        vec![(10, 1, 1, "b.x"), (5, 1, 2, "c.x"), (5, 9, 3, "a.x")].into_iter().map(service).collect()
                    }
                    ("a.x", QTYPE::TYPE(TYPE::A)) => vec![RData::A(A { address: 0x0a00_0001 })],
                    ("a.x", QTYPE::TYPE(TYPE::AAAA)) => vec![RData::AAAA(AAAA { address: 1 })],
                    ("v4.x", QTYPE::TYPE(TYPE::A)) => vec![RData::A(A { address: 0x0a00_0002 })],
                    (
                        "1.0.0.10.in-addr.arpa"
                        | "2.1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.d.f.ip6.arpa",
                        QTYPE::TYPE(TYPE::PTR),
                    ) => ["a.x", "a.y"].map(|name| RData::PTR(PTR(Name::new_unchecked(name)))).into(),
                    ("v4.x", _) => Vec::new(),
                    _ => {
                        *response.rcode_mut() = RCODE::NameError;
                        Vec::new()
                    }
                };
                response
                    .answers
                    .extend(records.into_iter().map(|data| ResourceRecord::new(name.clone(), CLASS::IN, 60, data)));
                let bytes = response.build_bytes_vec().expect("plain data");
                socket.send_to(&bytes, from).expect("loopback");
            }
        });
        address
    }

    #[test]
    fn unknown_settings_hide_no_name_servers() {
        let text = b"nameserver 10.0.0.1\noptions edns0 unheard-of\nunknown x\nnameserver y\nnameserver ::1\n# \xff\n";
        let found: Vec<String> = NameServers::in_file(text).0.iter().map(SocketAddr::to_string).collect();
        assert_eq!(found, ["10.0.0.1:53", "[::1]:53"]);
        assert_eq!(NameServers::in_file(b"").0, [SocketAddr::from((Ipv4Addr::LOCALHOST, PORT))]);
    }

    #[test]
    fn services_are_sorted_by_priority_and_weight() {
        let server = server(2);
        let servers = NameServers::one(server);
        let found = servers.services("_etcd-client._tcp.example.org").expect("the name exists");
        let found: Vec<(&str, u16)> = found.iter().map(|service| (service.host.as_str(), service.port)).collect();
        assert_eq!(found, [("a.x", 3), ("c.x", 2), ("b.x", 1)]);
        let name = "_etcd-client._tcp.example.com".to_owned();
        assert_eq!(servers.services(&name), Err(LookupError::NoSuchName { name, server }));
    }

    #[test]
    fn ipv4_and_ipv6_addresses_are_found() {
        let servers = NameServers::one(server(6));
        let addresses =
            |host| servers.addresses(host).map(|found| found.iter().map(IpAddr::to_string).collect::<Vec<_>>());
        assert_eq!(addresses("a.x.").expect("the name exists"), ["10.0.0.1", "::1"]);
        assert_eq!(addresses("v4.x").expect("the name exists"), ["10.0.0.2"]);
        assert!(addresses("b.x").is_err());
    }

    #[test]
    fn all_names_of_an_address_are_found() {
        let servers = NameServers::one(server(3));
        for address in ["10.0.0.1", "fd00::12"] {
            assert_eq!(servers.names(address.parse().expect("an address")).expect("it has names"), ["a.x", "a.y"]);
        }
        assert!(servers.names([10, 0, 0, 2].into()).is_err());

        let hosts = "10.0.0.1 a\ta.x. # b\n# 10.0.0.1 c\n10.0.0.11 d\n\n10.0.0.1 e\n";
        assert_eq!(names_in_hosts(hosts, [10, 0, 0, 1].into()), ["a", "a.x", "e"]);
    }

    #[test]
    fn invalid_responses_are_rejected() {
        let pick = |_: &RData<'_>| Some(());
        assert!(read(b"", 1, pick).is_err());
        assert!(read(&[0xff; 40], 0xffff, pick).is_err());
        assert!(read(&Packet::new_reply(2).build_bytes_vec().expect("plain data"), 1, pick).is_err());
    }
}
