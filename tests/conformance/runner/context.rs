//! The values that a running case can use, and the templates such as `{P}` that insert them. An unknown template stays as it is
//! written, so a typo in a case causes a mismatch.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use regex::{Captures, Regex};
use serde_json::Value;

static TEMPLATE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"\{(P|EP|EPHOST|EPURL|BIN|TMP|DATADIR|N|[IRZ](?:[+-]\d+)?|LX?\d|MEMBERX?|CLUSTERX?|[VXD]:\w+)\}")
        .expect("constant pattern")
});

/// The server and the command line client that a case uses.
#[derive(Clone, Debug)]
pub struct Target {
    /// The URL on which the server listens, such as `http://127.0.0.1:PORT`. The command line client connects to it.
    pub base_url: String,
    /// The address to which the test sends requests: `127.0.0.1:PORT`. With `TEST_TRANSPORT`, it belongs to a forwarder.
    pub host_port: String,
    /// The file with the certificate of a server with TLS.
    pub authority: Option<PathBuf>,
    /// The server's data directory.
    pub data_dir: PathBuf,
    /// The command line client. Empty for cases that use none.
    pub ctl: PathBuf,
    /// How many members `GET /v2/members` lists. `None` if there is no such list.
    pub members: Option<usize>,
    /// False for a `disposable` server, because its case may make it unable to respond.
    pub always_responds: bool,
}

#[derive(Clone, Debug)]
pub struct Context {
    pub target: Target,
    /// The beginning of all keys of the case.
    pub prefix: String,
    /// `X-Etcd-Index`, or the revision of the v3 API, at the start of the case.
    pub base: i64,
    /// The values of `{L0}` to `{L9}`: lease ids that no other case uses, in ascending order.
    pub leases: [i64; 10],
    /// The ids of the cluster and of the member that responds. Zero in cases of the v2 API.
    pub server: (u64, u64),
    /// Values that `save` has stored.
    pub vars: HashMap<String, String>,
    /// The value of `{N}`, which counts the requests of `repeat` and `parallel`.
    pub round: Option<usize>,
    /// The working directory of commands.
    pub tmp: PathBuf,
    /// `ETCDCTL_API` of commands: `2` or `3`.
    pub api: &'static str,
    /// When the case began. No key or lease of the case is older.
    pub begun: Instant,
}

fn fresh_leases() -> [i64; 10] {
    let first = (random() >> 2 | 1 << 60).cast_signed();
    std::array::from_fn(|i| first + i as i64)
}

/// A key name that no other case uses. It has only letters, so that no part of it can look like an index.
fn fresh_prefix() -> String {
    let x = random();
    let letters = (0..10).map(|i| char::from(b'a' + ((x >> (24 + 4 * i)) & 15) as u8));
    "cK".chars().chain(letters).collect()
}

fn random() -> u64 {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let nanos = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_nanos() as u64;
    let mut x = nanos ^ (u64::from(std::process::id()) << 40) ^ COUNT.fetch_add(1, Ordering::Relaxed).rotate_left(20);
    // Consecutive inputs differ in few bits. The multiplication spreads them.
    x = (x ^ (x >> 31)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    x
}

impl Context {
    /// The context of a case that begins now.
    pub fn new(target: &Target, tmp: &Path, api: &'static str) -> Self {
        Self {
            target: target.clone(),
            prefix: fresh_prefix(),
            base: 0,
            leases: fresh_leases(),
            server: (0, 0),
            vars: HashMap::new(),
            round: None,
            tmp: tmp.to_owned(),
            api,
            begun: Instant::now(),
        }
    }

    /// Whether a TTL of `found` seconds is right. `expected` would be right if the case took no time.
    pub fn is_ttl(&self, found: f64, expected: f64) -> bool {
        (expected - 1.0 - self.begun.elapsed().as_secs_f64().floor()..=expected + 1.0).contains(&found)
    }

    /// A context for tests of the runner itself.
    #[cfg(test)]
    pub fn example() -> Self {
        let target = Target {
            base_url: "http://h:1".into(),
            host_port: "h:1".into(),
            authority: None,
            data_dir: "/d".into(),
            ctl: "ctl".into(),
            members: None,
            always_responds: true,
        };
        let vars = HashMap::from([("n".to_owned(), "7".to_owned())]);
        let (leases, server) = (std::array::from_fn(|i| 1000 + i as i64), (1, 2));
        Self { prefix: "cKx".into(), base: 100, leases, server, vars, ..Self::new(&target, Path::new("/t"), "2") }
    }

    /// The server's URL, without the scheme for commands of the v3 API.
    pub fn endpoint(&self) -> &str {
        let url = &self.target.base_url;
        url.split_once("://").filter(|_| self.api == "3").map_or(url, |(_, host_port)| host_port)
    }

    /// Replaces the templates in `text`.
    pub fn expand(&self, text: &str) -> String {
        TEMPLATE.replace_all(text, |found: &Captures<'_>| self.value_of(&found[1], &found[0])).into_owned()
    }

    fn value_of(&self, name: &str, template: &str) -> String {
        let offset = |digits: &str| digits.parse::<i64>().unwrap_or(0);
        match name {
            "P" => self.prefix.clone(),
            "EP" => self.endpoint().to_owned(),
            "EPHOST" => self.target.host_port.clone(),
            "EPURL" => self.target.base_url.clone(),
            "BIN" => self.target.ctl.display().to_string(),
            "TMP" => self.tmp.display().to_string(),
            "DATADIR" => self.target.data_dir.display().to_string(),
            "N" => self.round.map_or_else(|| template.to_owned(), |n| n.to_string()),
            "CLUSTER" => self.server.0.to_string(),
            // etcdctl pads this id with spaces.
            "CLUSTERX" => format!("{:>16x}", self.server.0),
            "MEMBER" => self.server.1.to_string(),
            "MEMBERX" => format!("{:x}", self.server.1),
            _ if name.starts_with("LX") => format!("{:x}", self.leases[offset(&name[2..]) as usize]),
            _ if name.starts_with('L') => self.leases[offset(&name[1..]) as usize].to_string(),
            _ if name.starts_with(['I', 'R']) => (self.base + offset(&name[1..])).to_string(),
            _ if name.starts_with('Z') => format!("{:020}", self.base + offset(&name[1..])),
            _ => {
                let saved = self.vars.get(&name[2..]).cloned().unwrap_or_else(|| format!("<unset {}>", &name[2..]));
                match &name[..2] {
                    "X:" => saved.parse::<i64>().map_or(saved, |number| format!("{number:016x}")),
                    "D:" => i64::from_str_radix(&saved, 16).map_or(saved, |number| number.to_string()),
                    _ => saved,
                }
            }
        }
    }

    /// Replaces the templates in all strings and member names of `value`.
    pub fn expand_value(&self, value: &Value) -> Value {
        match value {
            Value::String(text) => Value::String(self.expand(text)),
            Value::Array(items) => Value::Array(items.iter().map(|v| self.expand_value(v)).collect()),
            Value::Object(members) => {
                Value::Object(members.iter().map(|(k, v)| (self.expand(k), self.expand_value(v))).collect())
            }
            other => other.clone(),
        }
    }
}
