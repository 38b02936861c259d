//! Creates the client from the global flags and the environment. An environment variable replaces a missing flag. If
//! both are given, the command fails like in etcdctl.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ringd_client::{BadEndpoint, Endpoint, Options, Tls};
use ringd_input::may_be_secret;
use tokio::runtime::Builder;
use tokio::task::LocalSet;

use super::error::{V3Error, V3Exit, V3Result};
use super::rpc::{GrpcEndpoint, MessageLimits, RpcClient, RpcSettings, tls_connector};
use crate::command::{API_VARIABLE, Apis, AsyncInvocation};
use crate::endpoints::discover;
use crate::flags::{FlagKind, FlagSpec, FlagValues};
use crate::input::{self, list_items};
use crate::{hints, output};

const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIME: Duration = Duration::from_secs(2);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(6);
/// Only `watch` reads these variables.
pub const WATCH_KEY: &str = "ETCDCTL_WATCH_KEY";
pub const WATCH_RANGE_END: &str = "ETCDCTL_WATCH_RANGE_END";

/// Runs `task` on a new runtime.
pub fn block_on<T>(task: impl Future<Output = T>) -> Result<T, V3Error> {
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| V3Error::general(format!("cannot start: {error}")))?;
    let result = LocalSet::new().block_on(&runtime, task);
    // Dropping the runtime would wait for unfinished lookups of host names, which can take long.
    runtime.shutdown_background();
    Ok(result)
}

/// The value of the environment variable of a global flag.
fn variable_of(flag: &FlagSpec) -> Option<String> {
    match flag.kind {
        _ if flag.variable.is_empty() => None,
        FlagKind::List => input::list_variable(flag.variable),
        _ if matches!(flag.names[0], "auth-jwt-token" | "user" | "password") => input::exact_variable(flag.variable),
        _ => input::variable(flag.variable),
    }
}

/// Sets missing flags from their environment variables.
pub fn fill_from_environment(apis: &Apis, flags: &mut FlagValues) -> V3Result {
    for flag in apis.v3.globals {
        if let Some(text) = variable_of(flag).filter(|_| !flags.has(flag.names[0])) {
            let put = flags.put(flag, flag.names[0], &text);
            put.map_err(|error| V3Error::general(format!("{}: {error}", flag.variable)))?;
        }
    }
    Ok(())
}

/// Like [`fill_from_environment`], but rejects flags that also have a variable, and reports unknown variables.
pub fn apply_environment(apis: &Apis, flags: &mut FlagValues) -> V3Result {
    // etcdutl reads no variables, so it doesn't report those of etcdctl as unrecognized.
    if apis.v3.globals.iter().all(|flag| flag.variable.is_empty()) {
        return Ok(());
    }
    if let Some(flag) = apis.v3.globals.iter().find(|flag| flags.has(flag.names[0]) && variable_of(flag).is_some()) {
        return Err(V3Error::general(format!(
            "conflicting environment variable {:?} is shadowed by corresponding command-line flag (either unset environment \
             variable or disable flag)",
            flag.variable
        )));
    }
    fill_from_environment(apis, flags)?;

    let known = |name: &str| {
        [API_VARIABLE, WATCH_KEY, WATCH_RANGE_END].contains(&name)
            || apis.v3.globals.iter().any(|flag| flag.variable == name)
    };
    for (name, value) in std::env::vars_os() {
        let Some(name) = name.to_str().filter(|name| name.starts_with("ETCDCTL_") && !known(name)) else { continue };
        if apis.v2.globals.iter().any(|flag| flag.variable == name) {
            // The value may be a password.
            output::eprintln(&format!("unrecognized environment variable {name}: it is for API 2"));
        } else if may_be_secret(name) {
            output::eprintln(&format!("unrecognized environment variable {name}=..."));
        } else {
            output::eprintln(&format!("unrecognized environment variable {name}={}", value.to_string_lossy()));
        }
    }
    Ok(())
}

/// Loads the client certificate, its key and the CA file from the flags `names`. Also returns whether any of these
/// flags is given, in which case endpoints without a scheme use TLS.
fn certificates(flags: &FlagValues, names: [&str; 3]) -> Result<(Tls, bool), V3Error> {
    let paths = names.map(|name| flags.text(name).map(PathBuf::from));
    let [cert, key, ca] = paths.each_ref().map(|path| path.as_deref().map(Path::new));
    let tls = Tls::load(cert, key, ca).map_err(V3Error::arguments)?;
    Ok((tls.direct(), paths.iter().any(Option::is_some)))
}

/// `HOST:PORT`, or a URL.
pub fn parse_endpoint(name: &str, is_secure_by_default: bool) -> Result<GrpcEndpoint, V3Error> {
    let scheme = if is_secure_by_default { "https" } else { "http" };
    let has_scheme = name.contains("://") || ringd_input::socket_path(name).is_some();
    let url = if has_scheme { name.to_owned() } else { format!("{scheme}://{name}") };
    let url: Endpoint = url.parse().map_err(|error: BadEndpoint| V3Error::arguments(error))?;
    let is_secure = matches!(url.scheme.as_str(), "https" | "unixs");
    // The name is printed, so it must not contain a password.
    let name = if url.login().is_some() { url.to_string() } else { name.to_owned() };
    Ok(GrpcEndpoint { name, url, is_secure })
}

impl RpcSettings {
    /// A client for the v2 API, `/metrics` and other pages at the same endpoints.
    pub fn http_client(&self) -> ringd_client::Client {
        let endpoints = self.endpoints.iter().map(|endpoint| endpoint.url.clone()).collect();
        let credentials = self.login.as_ref().map(|(name, password)| format!("{name}:{password}"));
        let tls = self.certificates.clone();
        let (request_timeout, total_timeout) = (self.dial_timeout, Some(self.call_timeout));
        let mut client =
            ringd_client::Client::new(endpoints, Options { request_timeout, total_timeout, credentials, tls });
        client.set_token(self.token.clone());
        client
    }
}

impl AsyncInvocation {
    /// The endpoints that `--discovery-srv` finds, or else those in `--endpoints`.
    fn endpoints(&self) -> Result<Vec<String>, V3Error> {
        if let Some(domain) = self.flags.text("discovery-srv") {
            let is_insecure = self.flags.switch("insecure-discovery", true);
            let found = discover(domain, self.flags.text("discovery-srv-name"), is_insecure);
            let found = found.map_err(|_| V3Error::printed(V3Exit::Error))?;
            if !found.is_empty() {
                return Ok(found);
            }
        }
        if !self.flags.has("endpoints") {
            return Ok(vec![DEFAULT_ENDPOINT.to_owned()]);
        }
        let mut given = Vec::new();
        for list in self.flags.list("endpoints") {
            given.extend(list_items(list).map_err(|why| {
                V3Error::general(format!("invalid argument {list:?} for \"--endpoints\" flag: {why}"))
            })?);
        }
        if given.is_empty() {
            return Err(V3Error::new(V3Exit::BadConnection, "etcdclient: no available endpoints"));
        }
        Ok(given)
    }

    /// The name and the password of the user. The name is in the flag `user`, or else in the first endpoint URL that has
    /// a login. If the flag `password` is missing, the password can follow the name after a colon. Otherwise, `prompt`
    /// asks for it.
    fn login(
        &self,
        [user, password]: [&str; 2],
        endpoints: &[GrpcEndpoint],
        prompt: &str,
    ) -> Result<Option<(String, String)>, V3Error> {
        let password = self.flags.text(password);
        let in_url = || {
            let login = endpoints.iter().find_map(|endpoint| endpoint.url.login())?;
            // The flag replaces the password in the URL.
            Some(login.split_once(':').filter(|_| password.is_some()).map_or(login, |(name, _)| name))
        };
        let Some(user) = self.flags.text(user).or_else(in_url) else { return Ok(None) };
        let login = match (password, user.split_once(':')) {
            (Some(password), _) => (user.to_owned(), password.to_owned()),
            (None, Some((name, password))) => (name.to_owned(), password.to_owned()),
            (None, None) => {
                let password = input::password(prompt).map_err(|_| V3Error::printed(V3Exit::Error))?;
                (user.to_owned(), password)
            }
        };
        hints::note_login(user, Some(&login.1));
        Ok(Some(login).filter(|(name, _)| !name.is_empty()))
    }

    /// The connection settings in the global flags.
    pub fn settings(&self) -> Result<RpcSettings, V3Error> {
        let flags = &self.flags;
        if let Some(name) = ["cert", "key", "cacert"].iter().find(|name| flags.given(name) == Some("")) {
            return Err(V3Error::arguments(format!("empty string is passed to --{name} option")));
        }
        let (tls, is_wanted) = certificates(flags, ["cert", "key", "cacert"])?;
        let tls = if flags.is_set("insecure-skip-tls-verify") { tls.unverified() } else { tls };
        let is_secure = is_wanted || !flags.switch("insecure-transport", true);
        let endpoints =
            self.endpoints()?.iter().map(|name| parse_endpoint(name, is_secure)).collect::<Result<Vec<_>, _>>()?;
        let is_needed = endpoints.iter().any(|endpoint| endpoint.is_secure);
        let is_verified_discovery = !flags.switch("insecure-discovery", true);
        let token = flags.text("auth-jwt-token").map(str::to_owned);
        let login = if token.is_some() { None } else { self.login(["user", "password"], &endpoints, "Password: ")? };
        Ok(RpcSettings {
            endpoints,
            dial_timeout: flags.time("dial-timeout", DIAL_TIMEOUT),
            call_timeout: flags.time("command-timeout", COMMAND_TIMEOUT),
            keep_alive_time: flags.time("keepalive-time", KEEP_ALIVE_TIME),
            keep_alive_timeout: flags.time("keepalive-timeout", KEEP_ALIVE_TIMEOUT),
            login,
            token,
            limits: MessageLimits::new(flags.int("max-request-bytes"), flags.int("max-recv-bytes")),
            // Loading the system's authorities takes a while, so this only happens if an endpoint uses TLS.
            tls: if is_needed { tls_connector(&tls) } else { Err("no TLS".to_owned()) },
            certificates: tls,
            server_name: flags.text("discovery-srv").filter(|_| is_verified_discovery).map(str::to_owned),
            debug: flags.is_set("debug"),
        })
    }

    /// A client for the cluster. It logs in if a user is given.
    pub async fn client(&self) -> Result<RpcClient, V3Error> {
        let settings = self.settings()?;
        if settings.debug {
            self.print_settings();
        }
        let client = RpcClient::new(settings);
        client.log_in().await.map_err(|error| {
            let is_rejected = error.has_message("authentication failed");
            let mut failed = V3Error::from(error).with_exit(V3Exit::BadConnection);
            failed.details.extend(hints::login_flaw().filter(|_| is_rejected).map(str::to_owned));
            failed
        })?;
        Ok(client)
    }

    /// Prints the values of the global flags, including those from the environment.
    fn print_settings(&self) {
        for flag in self.apis.v3.globals.iter().filter(|flag| !flag.variable.is_empty()) {
            let given = match flag.names[0] {
                "auth-jwt-token" | "password" | "user" => self.flags.has(flag.names[0]).then(|| "(given)".to_owned()),
                name => self.flags.shown(name),
            };
            output::eprintln(&format!("{}={}", flag.variable, given.as_deref().unwrap_or(flag.default)));
        }
    }

    /// A client for the endpoints `names` of another cluster. The certificates and the login come from the flags that begin
    /// with `dest-`, and all other settings from `client`. The new client hasn't logged in.
    pub fn destination(&self, client: &RpcClient, names: &[String]) -> Result<RpcClient, V3Error> {
        let (tls, is_wanted) = certificates(&self.flags, ["dest-cert", "dest-key", "dest-cacert"])?;
        let is_secure = is_wanted || !self.flags.switch("dest-insecure-transport", true);
        let endpoints = names.iter().map(|name| parse_endpoint(name, is_secure)).collect::<Result<Vec<_>, _>>()?;
        let is_needed = endpoints.iter().any(|endpoint| endpoint.is_secure);
        let certificates = tls.clone();
        let tls = if is_needed { tls_connector(&tls) } else { Err("no TLS".to_owned()) };
        let settings = client.settings().clone();
        let (token, server_name) = (None, None);
        let login = self.login(["dest-user", "dest-password"], &endpoints, "Destination Password: ")?;
        Ok(RpcClient::new(RpcSettings { endpoints, tls, certificates, login, token, server_name, ..settings }))
    }
}
