//! The commands `ringd gateway start` and `ringd grpc-proxy start`. Their flags, help and errors are those of etcd, which uses
//! the library cobra for them. The flags of the server have a different syntax (see `go_flags.rs`).

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use super::error::ConfigError;
use super::go_flags::{parse_bool, parse_duration, parse_int, parse_signed_size, parse_uint, unit_warning};
use super::log::{LogLevel, LogOutput, LogSettings};
use super::name::is_equal;
use super::tls::check_cipher_suites;
use super::tls::{TlsSettings, TlsVersions};
use super::url::Url;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProxyCommand {
    /// Forwards TCP connections to members.
    Gateway(Gateway),
    /// Forwards calls of the v3 API to members.
    GrpcProxy(Box<GrpcProxy>),
}

impl ProxyCommand {
    pub fn log(&self) -> LogSettings {
        let (format, modules) = Default::default();
        let level = match self {
            Self::GrpcProxy(proxy) if proxy.debug => LogLevel::Debug,
            _ => LogLevel::Info,
        };
        LogSettings { format, outputs: vec![LogOutput::Stderr], rotation: None, level, modules }
    }
}

/// The flags of `ringd gateway start`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gateway {
    /// `HOST:PORT` of the listener.
    pub listen: String,
    /// `HOST:PORT` of each member.
    pub endpoints: Vec<String>,
    /// SRV records of members. If at least one of these members can be used, they replace `endpoints`.
    pub srv: Option<SrvEndpoints>,
    /// Time for which other members are preferred to one that was unreachable.
    pub retry_delay: Duration,
    /// Warnings about the flags.
    pub notices: Vec<String>,
}

/// The flags of `ringd grpc-proxy start`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrpcProxy {
    /// `HOST:PORT` of the listener.
    pub listen: String,
    /// URL of another listener for metrics.
    pub metrics: Option<Url>,
    pub endpoints: Vec<Url>,
    /// SRV records of members. If at least one of these members can be used, they replace `endpoints`.
    pub srv: Option<SrvEndpoints>,
    /// `HOST:PORT` that the proxy reports to clients as its own. If it is empty, clients get the URLs of the members.
    pub advertised: String,
    /// Prefix of the keys under which proxies register themselves, so that clients learn about all proxies. Empty for no
    /// registration.
    pub resolver_prefix: String,
    /// Time to live of this registration, in seconds.
    pub resolver_ttl: u64,
    /// Prefix that the proxy adds to all keys of its clients. Can be empty.
    pub namespace: String,
    /// Maximum size of a request.
    pub send_bytes_max: usize,
    /// Maximum number of open calls per client.
    pub streams_max: usize,
    /// Minimum interval between two keepalive pings of a client, in seconds.
    pub ping_pause: u32,
    /// TLS for clients of the proxy.
    pub client_tls: TlsSettings,
    /// TLS for connections to members.
    pub member_tls: TlsSettings,
    pub debug: bool,
    /// Warnings about given flags that have no effect, and about durations without a unit.
    pub notices: Vec<String>,
}

/// `--discovery-srv`: a DNS domain whose SRV records list the client URLs of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrvEndpoints {
    pub domain: String,
    /// `--discovery-srv-name`. If it isn't empty, the records are those of `_etcd-client-SUFFIX`.
    pub suffix: String,
    /// Also use members without TLS, and don't check the certificates of the others when the records are looked up.
    pub insecure: bool,
    /// Certificates of trusted authorities. `None` means those of the system.
    pub trusted_ca: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommandFlagKind {
    Bool,
    Text,
    /// A list. Its items are separated by commas, or given by repeated flags.
    Texts,
    Time,
    Int,
    /// Like `Int`, or a number of bytes with a unit.
    Size,
    Uint32,
}

struct CommandFlag {
    name: &'static str,
    kind: CommandFlagKind,
    default: &'static str,
    /// For a flag without an effect, the reason why ringd ignores the flag.
    help: &'static str,
    has_effect: bool,
}

const fn flag(name: &'static str, kind: CommandFlagKind, default: &'static str, help: &'static str) -> CommandFlag {
    CommandFlag { name, kind, default, help, has_effect: true }
}

/// A flag of etcd that ringd accepts with a warning.
const fn ignored(name: &'static str, kind: CommandFlagKind, reason: &'static str) -> CommandFlag {
    CommandFlag { name, kind, default: "", help: reason, has_effect: false }
}

use CommandFlagKind as Kind;

const SKIP_VERIFY: &str =
    "--insecure-skip-tls-verify is not supported: give the CA certificates of the members with --cacert";

/// Maximum size of a request with `--max-send-bytes=0`. This is the default of etcd's clients.
const SEND_BYTES_DEFAULT: usize = 2 << 20;

/// Flags of `ringd gateway` and `ringd grpc-proxy` without `start`.
const GROUP: &[CommandFlag] = &[flag("help", Kind::Bool, "", "")];

#[rustfmt::skip]
const GATEWAY: &[CommandFlag] = &[
    flag("discovery-srv", Kind::Text, "", "DNS domain whose SRV records list the members; the records replace --endpoints"),
    flag("discovery-srv-name", Kind::Text, "", "with --discovery-srv: the name of the cluster, if the domain has several clusters"),
    flag("endpoints", Kind::Texts, "127.0.0.1:2379", "client addresses of the members, separated by commas"),
    flag("help", Kind::Bool, "", "print this help"),
    flag("insecure-discovery", Kind::Bool, "", "with --discovery-srv: also use members without TLS, and check no certificates during the discovery"),
    flag("listen-addr", Kind::Text, "127.0.0.1:23790", "HOST:PORT on which clients connect"),
    flag("retry-delay", Kind::Time, "1m0s", "time for which other members are preferred to one that was unreachable"),
    flag("trusted-ca-file", Kind::Text, "", "with --discovery-srv: file with the CA certificates that verify the discovered members"),
];

#[rustfmt::skip]
const GRPC_PROXY: &[CommandFlag] = &[
    flag("advertise-client-url", Kind::Text, "127.0.0.1:23790", "HOST:PORT of this proxy that clients get as the list of members; if empty, clients get the members' URLs"),
    flag("auto-tls", Kind::Bool, "", "serve clients over TLS with a self-signed certificate"),
    flag("cacert", Kind::Text, "", "file with the CA certificates that verify the members"),
    flag("cert", Kind::Text, "", "file with the client certificate for connections to members"),
    flag("cert-file", Kind::Text, "", "file with the server certificate for connections from clients"),
    flag("client-crl-file", Kind::Text, "", "file with the list of revoked client certificates"),
    flag("data-dir", Kind::Text, "default.proxy", "directory for the certificate of --auto-tls"),
    flag("debug", Kind::Bool, "", "also log messages of the level debug"),
    ignored("dial-keepalive-time", Kind::Time, "the proxy always checks its connections to members"),
    ignored("dial-keepalive-timeout", Kind::Time, "the proxy always checks its connections to members"),
    flag("discovery-srv", Kind::Text, "", "DNS domain whose SRV records list the members; the records replace --endpoints"),
    flag("discovery-srv-name", Kind::Text, "", "with --discovery-srv: the name of the cluster, if the domain has several clusters"),
    ignored("enable-pprof", Kind::Bool, "only members serve profiles"),
    flag("endpoints", Kind::Texts, "127.0.0.1:2379", "client addresses of the members, separated by commas"),
    ignored("endpoints-auto-sync-interval", Kind::Time, "the list of members does not change while the proxy runs"),
    ignored("experimental-enable-grpc-logging", Kind::Bool, "the proxy does not log requests"),
    ignored("experimental-leasing-prefix", Kind::Text, "the proxy forwards all reads to members"),
    ignored("experimental-serializable-ordering", Kind::Bool, "the proxy forwards all reads to members"),
    flag("help", Kind::Bool, "", "print this help"),
    ignored("grpc-keepalive-interval", Kind::Time, "the kernel checks connections of silent clients"),
    flag("grpc-keepalive-min-time", Kind::Time, "5s", "minimum interval between two keepalive pings of a client"),
    ignored("grpc-keepalive-timeout", Kind::Time, "the kernel checks connections of silent clients"),
    flag("insecure-discovery", Kind::Bool, "", "with --discovery-srv: also use members without TLS, and check no certificates during the discovery"),
    flag("insecure-skip-tls-verify", Kind::Bool, "", "not supported: give the CA certificates of the members with --cacert"),
    flag("key", Kind::Text, "", "file with the private key for --cert"),
    flag("key-file", Kind::Text, "", "file with the private key for --cert-file"),
    flag("listen-addr", Kind::Text, "127.0.0.1:23790", "HOST:PORT on which clients connect"),
    flag("listen-cipher-suites", Kind::Texts, "", "TLS cipher suites for connections from clients, separated by commas; if empty, all that ringd supports"),
    flag("max-concurrent-streams", Kind::Uint32, "4294967295", "maximum number of open calls on each connection of a client"),
    ignored("max-recv-bytes", Kind::Size, "the proxy forwards responses of any size"),
    flag("max-send-bytes", Kind::Size, "1572864", "maximum size in bytes of a request that the proxy forwards to a member; 0 means 2 MiB"),
    flag("metrics-addr", Kind::Text, "", "URL of an additional listener for /metrics and /health"),
    flag("namespace", Kind::Text, "", "prefix that the proxy adds to all keys of its clients"),
    ignored("permit-without-stream", Kind::Bool, "the proxy always checks its connections to members"),
    flag("resolver-prefix", Kind::Text, "", "prefix of the keys under which proxies register, so that clients learn about all proxies with this prefix"),
    flag("resolver-ttl", Kind::Int, "", "time to live of the registration in seconds; required with --resolver-prefix"),
    flag("self-signed-cert-validity", Kind::Uint32, "0", "years for which the certificate of --auto-tls is valid; 0 means that the certificate does not expire"),
    flag("tls-max-version", Kind::Text, "", "newest TLS version for connections from clients: TLS1.2 or TLS1.3; if empty, TLS1.3"),
    flag("tls-min-version", Kind::Text, "TLS1.2", "oldest TLS version for connections from clients: TLS1.2 or TLS1.3"),
    flag("trusted-ca-file", Kind::Text, "", "file with the CA certificates that verify the certificates of clients"),
];

/// Parses a command line without the program's name. Returns `None` if it doesn't start with one of these commands.
pub fn read(args: &[String]) -> Option<Result<ProxyCommand, ConfigError>> {
    let (first, rest) = args.split_first()?;
    let (group, flags) = match first.as_str() {
        "gateway" => ("gateway", GATEWAY),
        "grpc-proxy" => ("grpc-proxy", GRPC_PROXY),
        _ => return None,
    };
    let Some(at) = find_start(rest) else {
        let page = HelpPage::of_group(group);
        return Some(Err(CommandFlags::parse(&page, GROUP, rest).err().unwrap_or_else(|| page.help())));
    };
    let args = [&rest[..at], &rest[at + 1..]].concat();
    let values = CommandFlags::parse(&HelpPage::of_start(group, flags), flags, &args);
    Some(values.and_then(|values| if group == "gateway" { values.gateway() } else { values.grpc_proxy() }))
}

/// The position of `start`, which must be the first word that isn't a flag or its value. Like etcd, takes the word after a flag
/// without `=` for its value, even if the flag needs none.
fn find_start(args: &[String]) -> Option<usize> {
    let mut at = 0;
    while let Some(arg) = args.get(at).filter(|arg| *arg != "--") {
        let is_flag = arg.starts_with('-');
        if !is_flag && !arg.is_empty() {
            return (arg == "start").then_some(at);
        }
        let takes_next = is_flag && (arg.starts_with("--") || arg.len() == 2) && !arg.contains('=');
        at += if takes_next { 2 } else { 1 };
    }
    None
}

/// The help of a command.
struct HelpPage {
    about: &'static str,
    usage: String,
}

impl HelpPage {
    /// The help of `ringd gateway` or `ringd grpc-proxy`.
    fn of_group(group: &str) -> Self {
        let name = group.replace('-', " ");
        let usage = format!(
            "Usage:\n  ringd {group} [command]\n\nAvailable Commands:\n  start       start the {name}\n\n\
             Flags:\n  -h, --help   print this help\n\nUse \"ringd {group} [command] --help\" for more information about a \
             command.\n"
        );
        Self { about: Self::about(group), usage }
    }

    fn of_start(group: &str, flags: &[CommandFlag]) -> Self {
        Self { about: Self::about(group), usage: usage(group, flags) }
    }

    fn about(group: &str) -> &'static str {
        match group {
            "gateway" => "Forwards the TCP connections of clients to the members of a cluster",
            _ => "Forwards calls of the v3 API to the members of a cluster, and combines watches and lease renewals",
        }
    }

    fn help(&self) -> ConfigError {
        ConfigError::Output(format!("{}\n\n{}", self.about, self.usage))
    }

    fn error(&self, text: &str) -> ConfigError {
        ConfigError::Invalid(format!("Error: {text}\n{}\n{text}\n", self.usage))
    }
}

fn usage(group: &str, flags: &[CommandFlag]) -> String {
    let left_column = |flag: &CommandFlag| {
        let short = if flag.name == "help" { "  -h, " } else { "      " };
        let value = match flag.kind {
            Kind::Bool => "",
            Kind::Text => " string",
            Kind::Texts => " strings",
            Kind::Time => " duration",
            Kind::Int | Kind::Size => " int",
            Kind::Uint32 => " uint32",
        };
        format!("{short}--{}{value}", flag.name)
    };
    let width = flags.iter().map(|flag| left_column(flag).len()).max().unwrap_or(0);
    let mut text = format!("Usage:\n  ringd {group} start [flags]\n\nFlags:\n");
    for flag in flags {
        let default = match flag.kind {
            _ if flag.default.is_empty() => String::new(),
            Kind::Text => format!(" (default {:?})", flag.default),
            Kind::Texts => format!(" (default [{}])", flag.default),
            _ => format!(" (default {})", flag.default),
        };
        let effect = if flag.has_effect { "" } else { "has no effect: " };
        let _ = writeln!(text, "{:width$}   {effect}{}{default}", left_column(flag), flag.help);
    }
    text
}

/// The parsed flags of a command.
struct CommandFlags {
    known: &'static [CommandFlag],
    given: BTreeMap<&'static str, String>,
}

/// Names a row of [`GATEWAY`] or [`GRPC_PROXY`].
#[derive(Clone, Copy)]
struct CommandFlagName(&'static str);

/// The [`CommandFlagName`] for a name without dashes. A misspelt name doesn't compile.
macro_rules! flag {
    ($name:literal) => {{
        const _: () = assert!(has_flag(GATEWAY, $name) || has_flag(GRPC_PROXY, $name), "no command has this flag");
        CommandFlagName($name)
    }};
}

const fn has_flag(flags: &[CommandFlag], name: &str) -> bool {
    match flags {
        [] => false,
        [flag, others @ ..] => is_equal(flag.name, name) || has_flag(others, name),
    }
}

impl CommandFlags {
    fn parse(page: &HelpPage, known: &'static [CommandFlag], args: &[String]) -> Result<Self, ConfigError> {
        let error = |text: String| page.error(&text);
        let mut flags = Self { known, given: BTreeMap::new() };
        let mut args = args.iter();

        while let Some(arg) = args.next() {
            if arg == "--" {
                break;
            }
            // Other words are ignored, as in etcd.
            let Some(body) = arg.strip_prefix('-').filter(|body| !body.is_empty()) else { continue };

            let Some(body) = body.strip_prefix('-') else {
                if body == "h" {
                    return Err(page.help());
                }
                let first = body.chars().next().unwrap_or('-');
                return Err(error(format!("unknown shorthand flag: '{first}' in {arg}")));
            };
            if body.starts_with(['-', '=']) {
                return Err(error(format!("bad flag syntax: {arg}")));
            }

            let (name, value) = body.split_once('=').map_or((body, None), |(name, value)| (name, Some(value)));
            let Some(flag) = known.iter().find(|flag| flag.name == name) else {
                return Err(error(format!("unknown flag: --{name}")));
            };

            let value = match value {
                Some(value) => value,
                None if flag.kind == Kind::Bool => "true",
                None => args.next().ok_or_else(|| error(format!("flag needs an argument: --{name}")))?,
            };
            let short = if name == "help" { "-h, " } else { "" };
            check(flag.kind, value)
                .map_err(|text| error(format!("invalid argument {value:?} for \"{short}--{name}\" flag: {text}")))?;

            let given = flags.given.entry(flag.name).or_default();
            if flag.kind == Kind::Texts && !given.is_empty() {
                given.push(',');
                given.push_str(value);
            } else {
                value.clone_into(given);
            }
        }

        if flags.bool(flag!("help")) { Err(page.help()) } else { Ok(flags) }
    }

    fn text(&self, CommandFlagName(name): CommandFlagName) -> &str {
        let default = || self.known.iter().find(|flag| flag.name == name).map_or("", |flag| flag.default);
        self.given.get(name).map_or_else(default, String::as_str)
    }

    fn texts(&self, name: CommandFlagName) -> Vec<String> {
        self.text(name).split(',').filter(|text| !text.is_empty()).map(str::to_owned).collect()
    }

    fn time(&self, name: CommandFlagName) -> Duration {
        parse_duration(self.text(name)).expect("durations are checked when they are parsed")
    }

    /// Warnings about durations without a unit.
    fn missing_units(&self) -> impl Iterator<Item = String> {
        let given = self.known.iter().filter(|flag| flag.kind == Kind::Time);
        given.filter_map(|flag| unit_warning(&format!("--{}", flag.name), self.given.get(flag.name)?))
    }

    /// `ca_flag` is the flag for the CA certificates.
    fn srv_endpoints(&self, ca_flag: CommandFlagName) -> Option<SrvEndpoints> {
        let domain = self.text(flag!("discovery-srv")).to_owned();
        (!domain.is_empty()).then(|| SrvEndpoints {
            domain,
            suffix: self.text(flag!("discovery-srv-name")).to_owned(),
            insecure: self.bool(flag!("insecure-discovery")),
            trusted_ca: self.path(ca_flag),
        })
    }

    fn bool(&self, name: CommandFlagName) -> bool {
        // The default of a boolean flag is an empty text, which means false.
        parse_bool(self.text(name)).unwrap_or(false)
    }

    fn path(&self, name: CommandFlagName) -> Option<PathBuf> {
        Some(self.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from)
    }

    fn size(&self, name: CommandFlagName) -> usize {
        parse_signed_size(self.text(name)).ok().and_then(|size| usize::try_from(size).ok()).unwrap_or(0)
    }

    fn grpc_proxy(self) -> Result<ProxyCommand, ConfigError> {
        let fail = |text: String| Err(ConfigError::Invalid(text + "\n"));
        let ttl = self.size(flag!("resolver-ttl"));
        match self.text(flag!("resolver-prefix")) {
            "" if ttl > 0 => return fail("invalid resolver-prefix \"\"".to_owned()),
            prefix if !prefix.is_empty() && ttl < 1 => return fail(format!("invalid resolver-ttl {ttl}")),
            prefix if !prefix.is_empty() && self.text(flag!("advertise-client-url")).is_empty() => {
                return fail("invalid advertise-client-url \"\"".to_owned());
            }
            _ => {}
        }

        if self.bool(flag!("insecure-skip-tls-verify")) {
            return fail(SKIP_VERIFY.to_owned());
        }

        let url = |text: &str| Url::parse(text).map_err(|text| ConfigError::Invalid(text + "\n"));
        let is_secure = self.path(flag!("cacert")).is_some() || self.path(flag!("cert")).is_some();
        let endpoints = self.texts(flag!("endpoints")).into_iter().map(|endpoint| {
            let scheme = if is_secure { "https" } else { "http" };
            Url::parse_endpoint(&endpoint, scheme).map_err(|text| ConfigError::Invalid(text + "\n"))
        });
        let (endpoints, srv) = (endpoints.collect::<Result<Vec<_>, _>>()?, self.srv_endpoints(flag!("cacert")));
        if endpoints.is_empty() && srv.is_none() {
            return fail("no endpoints found".to_owned());
        }

        let listen = self.text(flag!("listen-addr")).to_owned();
        if split(&listen).is_none() {
            return fail(format!("failed to validate listen address: {listen}"));
        }
        let metrics = Some(self.text(flag!("metrics-addr"))).filter(|text| !text.is_empty()).map(url).transpose()?;

        let client_tls = TlsSettings {
            cert: self.path(flag!("cert-file")),
            key: self.path(flag!("key-file")),
            trusted_ca: self.path(flag!("trusted-ca-file")),
            crl: self.path(flag!("client-crl-file")),
            auto: self
                .bool(flag!("auto-tls"))
                .then(|| PathBuf::from(self.text(flag!("data-dir"))).join("fixtures/proxy")),
            auto_years: Some(self.size(flag!("self-signed-cert-validity")) as u64).filter(|&years| years > 0),
            cipher_suites: check_cipher_suites(self.text(flag!("listen-cipher-suites")))
                .map_err(|error| ConfigError::Invalid(format!("{error}\n")))?
                .0,
            versions: TlsVersions::between(self.text(flag!("tls-min-version")), self.text(flag!("tls-max-version")))
                .map_err(|text| ConfigError::Invalid(text + "\n"))?,
            ..TlsSettings::default()
        };
        // A CA for the certificates of clients also requires TLS, as in etcd.
        let needs_tls = match &metrics {
            _ if client_tls.trusted_ca.is_some() => Some(listen.as_str()),
            Some(url) if url.is_secure() => Some(url.as_str()),
            _ => None,
        };
        if let Some(address) = needs_tls.filter(|_| !client_tls.has_certificate()) {
            return fail(format!("cannot listen on TLS for {address}: KeyFile and CertFile are not presented"));
        }

        let without_effect = self.known.iter().filter(|flag| !flag.has_effect && self.given.contains_key(flag.name));
        let without_effect = without_effect.map(|flag| format!("--{} has no effect: {}", flag.name, flag.help));

        Ok(ProxyCommand::GrpcProxy(Box::new(GrpcProxy {
            listen,
            metrics,
            endpoints,
            srv,
            advertised: self.text(flag!("advertise-client-url")).to_owned(),
            resolver_prefix: self.text(flag!("resolver-prefix")).to_owned(),
            resolver_ttl: ttl as u64,
            namespace: self.text(flag!("namespace")).to_owned(),
            send_bytes_max: Some(self.size(flag!("max-send-bytes")))
                .filter(|&size| size > 0)
                .unwrap_or(SEND_BYTES_DEFAULT),
            // 0 means no limit.
            streams_max: parse_uint(self.text(flag!("max-concurrent-streams")))
                .ok()
                .filter(|&max| max > 0)
                .map_or(usize::MAX, |max| max as usize),
            ping_pause: self.time(flag!("grpc-keepalive-min-time")).as_secs().try_into().unwrap_or(u32::MAX),
            client_tls,
            member_tls: TlsSettings {
                cert: self.path(flag!("cert")),
                key: self.path(flag!("key")),
                trusted_ca: self.path(flag!("cacert")),
                ..TlsSettings::default()
            },
            debug: self.bool(flag!("debug")),
            notices: without_effect.chain(self.missing_units()).collect(),
        })))
    }

    fn gateway(self) -> Result<ProxyCommand, ConfigError> {
        let srv = self.srv_endpoints(flag!("trusted-ca-file"));
        let endpoints =
            self.texts(flag!("endpoints")).iter().map(|text| host_port(text)).collect::<Result<Vec<_>, _>>()?;
        if endpoints.is_empty() && srv.is_none() {
            return Err(ConfigError::Invalid("no endpoints found\n".to_owned()));
        }
        let listen = self.text(flag!("listen-addr")).to_owned();
        if split(&listen).is_none() {
            return Err(ConfigError::Invalid(format!("failed to validate listen address: {listen}\n")));
        }
        let (retry_delay, notices) = (self.time(flag!("retry-delay")), self.missing_units().collect());
        Ok(ProxyCommand::Gateway(Gateway { listen, endpoints, srv, retry_delay, notices }))
    }
}

fn check(kind: Kind, value: &str) -> Result<(), String> {
    match kind {
        Kind::Text | Kind::Texts => Ok(()),
        Kind::Bool => parse_bool(value).map(drop).map_err(|error| go_error("Bool", value, &error)),
        Kind::Time => parse_duration(value).map(drop),
        Kind::Int => parse_int(value).map(drop).map_err(|error| go_error("Int", value, &error)),
        Kind::Size => parse_signed_size(value).map(drop).map_err(|error| go_error("Int", value, &error)),
        Kind::Uint32 => match parse_uint(value) {
            Ok(number) if u32::try_from(number).is_err() => Err(go_error("Uint", value, "value out of range")),
            parsed => parsed.map(drop).map_err(|error| go_error("Uint", value, &error)),
        },
    }
}

/// The error of a function of Go's package `strconv`.
fn go_error(function: &str, value: &str, error: &str) -> String {
    let error = if error == "parse error" { "invalid syntax" } else { error };
    format!("strconv.Parse{function}: parsing {value:?}: {error}")
}

/// `HOST:PORT` of an endpoint, which can have a scheme and a path.
fn host_port(endpoint: &str) -> Result<String, ConfigError> {
    let text = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest.split('/').next().unwrap_or(""));
    if split(text).is_some() {
        Ok(text.to_owned())
    } else {
        Err(ConfigError::Invalid(format!("error parsing endpoint {text:?}\n")))
    }
}

/// Splits `HOST:PORT`. The host is returned without brackets.
#[must_use]
pub fn split(host_port: &str) -> Option<(&str, u16)> {
    let (host, port) = super::url::split_host_port(host_port)?;
    Some((host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split_words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    fn gateway(text: &str) -> Result<Gateway, ConfigError> {
        read(&split_words(text)).expect("a proxy command").map(|command| match command {
            ProxyCommand::Gateway(gateway) => gateway,
            ProxyCommand::GrpcProxy(_) => panic!("another command"),
        })
    }

    #[test]
    fn returns_none_for_a_member() {
        assert_eq!(read(&[]), None);
        assert_eq!(read(&split_words("--name gateway")), None);
    }

    #[test]
    fn parses_flags_of_gateways() {
        let default = gateway("gateway start").unwrap();
        assert_eq!((default.listen.as_str(), default.retry_delay), ("127.0.0.1:23790", Duration::from_secs(60)));
        assert_eq!((default.endpoints, default.srv), (vec!["127.0.0.1:2379".to_owned()], None));
        let given =
            "gateway start --endpoints=http://a:1,b:2 word --endpoints [::1]:3 --retry-delay 5s --discovery-srv=x.org";
        let given = gateway(given).unwrap();
        assert_eq!(given.endpoints, ["a:1", "b:2", "[::1]:3"]);
        assert_eq!((given.retry_delay, given.srv.unwrap().domain), (Duration::from_secs(5), "x.org".to_owned()));
        assert_eq!(given.notices, [""; 0]);
        let without_unit = gateway("gateway start --retry-delay 60").unwrap();
        assert_eq!(without_unit.retry_delay, Duration::from_nanos(60));
        assert!(without_unit.notices[0].contains("write --retry-delay=60s for seconds"), "{:?}", without_unit.notices);
        let zero = gateway("gateway start --retry-delay 0").unwrap();
        assert_eq!((zero.retry_delay, zero.notices.len()), (Duration::ZERO, 0));
    }

    #[test]
    fn errors_are_those_of_etcd() {
        let start = "Error: unknown flag: --nope\nUsage:\n  ringd gateway start [flags]\n\nFlags:\n      \
                     --discovery-srv string        DNS domain whose SRV records list the members; the records replace --endpoints\n";
        let error = gateway("gateway start --nope").unwrap_err();
        assert!(
            error.to_string().starts_with(start) && error.to_string().ends_with("\n\nunknown flag: --nope\n"),
            "{error}"
        );
        assert_eq!((error.exit_code(), error.is_for_stdout()), (1, false));
        for (args, expected) in [
            ("--retry-delay x", "invalid argument \"x\" for \"--retry-delay\" flag: time: invalid duration \"x\""),
            ("--retry-delay", "flag needs an argument: --retry-delay"),
            ("-x", "unknown shorthand flag: 'x' in -x"),
            ("--=3", "bad flag syntax: --=3"),
            ("--endpoints a", "error parsing endpoint \"a\""),
            ("--endpoints=", "no endpoints found"),
            ("--listen-addr foo", "failed to validate listen address: foo"),
        ] {
            let error = gateway(&format!("gateway start {args}")).unwrap_err().to_string();
            assert_eq!(error.lines().last(), Some(expected));
        }
    }

    #[test]
    fn parses_flags_of_grpc_proxies() {
        let read = |text: &str| match read(&split_words(text)).expect("a proxy command") {
            Ok(ProxyCommand::GrpcProxy(proxy)) => Ok(*proxy),
            Ok(ProxyCommand::Gateway(_)) => panic!("another command"),
            Err(error) => Err(error.to_string()),
        };
        let default = read("grpc-proxy start").unwrap();
        assert_eq!((default.advertised.as_str(), default.send_bytes_max), ("127.0.0.1:23790", 1_572_864));
        assert_eq!((default.endpoints[0].as_str(), default.notices.len()), ("http://127.0.0.1:2379", 0));
        let given = "grpc-proxy start --endpoints a:1,http://b:2 --cacert ca.pem --auto-tls --max-recv-bytes 5 --debug";
        let given = read(given).unwrap();
        assert_eq!([given.endpoints[0].as_str(), given.endpoints[1].as_str()], ["https://a:1", "http://b:2"]);
        assert_eq!(given.client_tls.auto, Some("default.proxy/fixtures/proxy".into()));
        let given_as_number = read("grpc-proxy start --auto-tls=1 --debug=T").unwrap();
        assert!(given_as_number.client_tls.auto.is_some() && given_as_number.debug);
        let secure = read("grpc-proxy start --tls-min-version=TLS1.3 --grpc-keepalive-interval=5s").unwrap();
        assert_eq!((secure.client_tls.versions, secure.notices.len()), (TlsVersions::Only13, 1));
        assert!(given.debug && given.notices[0].starts_with("--max-recv-bytes has no effect"));
        let without_unit = read("grpc-proxy start --grpc-keepalive-interval=30").unwrap();
        assert!(without_unit.notices.iter().any(|notice| notice.contains("write --grpc-keepalive-interval=30s")));
        let zero = read("grpc-proxy start --max-concurrent-streams=0 --max-send-bytes=0").unwrap();
        assert_eq!((zero.streams_max, zero.send_bytes_max), (usize::MAX, 2 << 20));
        assert!(read("grpc-proxy start --auto-tls --metrics-addr https://127.0.0.1:1").is_ok());
        for (args, expected) in [
            ("--endpoints=", "no endpoints found"),
            (
                "--metrics-addr https://127.0.0.1:1",
                "cannot listen on TLS for https://127.0.0.1:1: KeyFile and CertFile are not presented",
            ),
            (
                "--trusted-ca-file ca.pem",
                "cannot listen on TLS for 127.0.0.1:23790: KeyFile and CertFile are not presented",
            ),
            ("--insecure-skip-tls-verify=1", SKIP_VERIFY),
            ("--tls-max-version=1", "unexpected TLS version \"1\" (must be one of: TLS1.2, TLS1.3)"),
            ("--resolver-ttl 5", "invalid resolver-prefix \"\""),
            ("--resolver-prefix x", "invalid resolver-ttl 0"),
            (
                "--max-send-bytes 1.5",
                "invalid argument \"1.5\" for \"--max-send-bytes\" flag: strconv.ParseInt: parsing \"1.5\": invalid syntax",
            ),
            (
                "--max-concurrent-streams=99999999999",
                "invalid argument \"99999999999\" for \"--max-concurrent-streams\" flag: strconv.ParseUint: parsing \"99999999999\": value out of range",
            ),
        ] {
            assert_eq!(read(&format!("grpc-proxy start {args}")).unwrap_err().lines().last(), Some(expected));
        }
        let unknown = read("grpc-proxy start --listen-cipher-suites=TLS_NOPE").unwrap_err();
        assert!(unknown.contains("unexpected TLS cipher suite \"TLS_NOPE\"") && unknown.ends_with(".\n"), "{unknown}");
        assert!(read("grpc-proxy").unwrap_err().contains("start       start the grpc proxy\n"));
    }

    #[test]
    fn accepts_flags_before_start() {
        for args in [
            "gateway --endpoints=a:1 start",
            "gateway --endpoints a:1 start",
            "gateway - --insecure-discovery true start --endpoints a:1",
        ] {
            assert_eq!(gateway(args).expect(args).endpoints, ["a:1"]);
        }
        let proxy = read(&split_words("grpc-proxy --debug=true --endpoints b:1 start --endpoints a:1"))
            .expect("a proxy command");
        let Ok(ProxyCommand::GrpcProxy(proxy)) = proxy else { panic!("{proxy:?}") };
        assert_eq!((proxy.debug, proxy.endpoints.len()), (true, 2));
        // As in etcd, these are flags of `gateway` without `start`, which has only `--help`.
        for args in ["--endpoints=a:1", "--endpoints start", "--endpoints a b start", "-x start"] {
            let error = gateway(&format!("gateway {args}")).unwrap_err();
            let text = error.to_string();
            let is_of_group = text.starts_with("Error: unknown ") && text.contains("ringd gateway [command]\n");
            assert!(is_of_group && error.exit_code() == 1, "{args}: {text}");
        }
        let error = gateway("gateway --help=3").unwrap_err().to_string();
        assert!(error.starts_with("Error: invalid argument \"3\" for \"-h, --help\" flag: "), "{error}");
    }

    #[test]
    fn help_goes_to_stdout() {
        for args in ["gateway", "gateway nope", "gateway --help", "gateway -- start", "gateway nope start"] {
            let error = gateway(args).unwrap_err();
            assert!(error.is_for_stdout() && error.to_string().contains("ringd gateway [command]"));
        }
        let error = gateway("gateway start -h").unwrap_err().to_string();
        let line = "      --retry-delay duration        time for which other members are preferred to one that was unreachable (default 1m0s)\n";
        assert!(error.starts_with("Forwards the TCP connections") && error.contains(line), "{error}");
        assert!(error.contains("  -h, --help                        print this help\n"), "{error}");
        assert!(error.contains("(default \"127.0.0.1:23790\")\n") && error.contains("(default [127.0.0.1:2379])\n"));
    }
}
