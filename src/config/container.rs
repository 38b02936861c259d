//! Settings of container images: the default host, and the password of the user root.
//!
//! They are variables without flags, because it is an error to give a variable together with its flag, and an image can't know
//! which flags its users give. They also count if there is a configuration file.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv6Addr;
use std::path::Path;

use ringd_input::{Flaw, bare, flaw, visible};

use super::error::{ConfigError, StartupNotice, invalid};
use super::flags::{FlagKind, SettingSource};
use super::name::flag;
use super::settings::SettingValues;
use super::url::{self, Scheme, Url};
use super::{go_flags, joining};

/// Variables of this module that start neither with `ETCD_` nor with `RINGD_`.
pub(super) const OTHERS: &[&str] = &[HOSTNAME, ALLOW_NONE];
const DEFAULT_HOST: &str = "RINGD_DEFAULT_HOST";
/// `main` sets this variable to the kernel's host name, which in a container is that of the container.
const HOSTNAME: &str = "HOSTNAME";
const PASSWORD: &str = "ETCD_ROOT_PASSWORD";
const PASSWORD_FILE: &str = "ETCD_ROOT_PASSWORD_FILE";
/// Permits an empty password, which then counts as no password. Other etcd images have the same variable.
const ALLOW_NONE: &str = "ALLOW_NONE_AUTHENTICATION";

pub const PROXY_HAS_NO_USERS: &str =
    "ETCD_ROOT_PASSWORD: a proxy has no users: set the variable for the members, and unset it for the proxy";

/// The password of the user root. The debug output doesn't contain it.
#[derive(Clone, PartialEq, Eq)]
pub struct RootPassword {
    text: String,
    flaw: Option<String>,
}

impl RootPassword {
    pub fn reveal(&self) -> &str {
        &self.text
    }

    /// Why the password is probably wrong. The user root must not be created with such a password, because a
    /// login with the intended password would fail.
    pub fn flaw(&self) -> Option<&str> {
        self.flaw.as_deref()
    }
}

impl fmt::Debug for RootPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RootPassword")
    }
}

pub(super) struct ContainerSettings {
    default_host: Option<String>,
    pub(super) host_name: String,
    pub(super) root_password: Option<RootPassword>,
    /// A warning about the password.
    warning: Option<String>,
}

impl ContainerSettings {
    /// Removes the variables of this module from `variables`, so that they aren't logged.
    pub(super) fn take(
        variables: &mut BTreeMap<String, String>,
        read: impl Fn(&Path) -> Result<String, String>,
    ) -> Result<Self, ConfigError> {
        let mut take = |name: &str| variables.remove(name).map(|value| bare(&value).to_owned());
        let default_host = take(DEFAULT_HOST).filter(|host| !host.is_empty());
        let host_name = take(HOSTNAME).filter(|name| !name.is_empty()).unwrap_or_else(|| "localhost".to_owned());

        let allow = take(ALLOW_NONE).unwrap_or_default().to_ascii_lowercase();
        let (given, file) =
            (variables.remove(PASSWORD), variables.remove(PASSWORD_FILE).filter(|path| !path.is_empty()));
        let is_file = file.is_some();
        let password = match (given, file) {
            (Some(given), Some(_)) if !given.is_empty() => {
                return Err(invalid(&format!("{PASSWORD} and {PASSWORD_FILE} are both set: unset one of them")));
            }
            (_, Some(path)) => {
                let text = read(Path::new(&path)).map_err(|error| {
                    let hint = flaw(&path).map_or_else(String::new, |flaw| format!(" (the path {flaw})"));
                    invalid(&format!("{PASSWORD_FILE}: {}{hint}", visible(&error)))
                })?;
                // Most editors add a line break at the end of a file.
                Some(text.trim_end_matches(['\r', '\n']).to_owned())
            }
            (given, None) => given,
        };

        let variable = if is_file { PASSWORD_FILE } else { PASSWORD };
        if password.as_ref().is_some_and(String::is_empty) && !matches!(allow.as_str(), "yes" | "true" | "1") {
            let subject = if is_file { format!("the file in {variable}") } else { variable.to_owned() };
            return Err(invalid(&format!(
                "{subject} is empty, which would leave the server open to all clients: set a password, or unset the variable, or \
                 set {ALLOW_NONE}=yes"
            )));
        }

        let describe = |flaw| format!("{variable}: the password {flaw}");
        let (mut warning, mut error) = (None, None);
        match password.as_deref().and_then(flaw) {
            // A password can contain a space or a placeholder, and quotes in a file are probably a part of the password.
            Some(flaw @ (Flaw::Space | Flaw::Placeholder)) => warning = Some(describe(flaw)),
            Some(flaw @ Flaw::Quotes) if is_file => warning = Some(describe(flaw)),
            Some(flaw) => error = Some(describe(flaw)),
            None => {}
        }

        let root_password = password.filter(|text| !text.is_empty()).map(|text| RootPassword { text, flaw: error });
        Ok(Self { default_host, host_name, root_password, warning })
    }

    /// Adds the messages about the password to `values`. If there is a default host, also sets each URL setting that wasn't
    /// given. Listeners use the default host. The advertised peer URLs are those of this member in `--initial-cluster`, if it
    /// is listed there. Other advertised URLs are those of the listeners, with the name of this machine in place of `0.0.0.0`
    /// or `[::]`.
    pub(super) fn fill(&self, values: &mut SettingValues) -> Result<(), ConfigError> {
        if self.root_password.is_some() {
            values.notices.push(StartupNotice::Info(format!("recognized and used environment variable {PASSWORD}")));
        }
        values.notices.extend(self.warning.clone().map(StartupNotice::Warn));
        values.flaws.extend(self.root_password.as_ref().and_then(RootPassword::flaw).map(str::to_owned));
        let Some(host) = &self.default_host else { return Ok(()) };
        let host = if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host.clone() };
        for (listen, advertise, port) in [
            (flag!("listen-client-urls"), flag!("advertise-client-urls"), 2379),
            (flag!("listen-peer-urls"), flag!("initial-advertise-peer-urls"), 2380),
        ] {
            if !values.is_set(listen) {
                let url = format!("http://{host}:{port}");
                go_flags::check(FlagKind::Urls, &url)
                    .map_err(|error| invalid(&format!("invalid value {host:?} for {DEFAULT_HOST}: {error}")))?;
                values.put(listen.as_str(), url, SettingSource::DefaultHost);
            }
            if !values.is_set(advertise) {
                let initial = if listen.as_str() == flag!("listen-peer-urls").as_str() {
                    initial_peer_urls(values)
                } else {
                    None
                };
                let urls = initial.unwrap_or_else(|| reachable_urls(&values.urls(listen), &self.host_name));
                values.put(advertise.as_str(), urls, SettingSource::DefaultHost);
            }
        }
        Ok(())
    }
}

/// The URLs under which other machines reach these listeners of the machine `host_name`.
pub(super) fn reachable_urls(listeners: &[Url], host_name: &str) -> String {
    let urls = listeners.iter().map(|url| match (url.scheme(), url.address(), url.port()) {
        (Scheme::Http | Scheme::Https, Some(ip), Some(port)) if ip.is_unspecified() => {
            format!("{}://{host_name}:{port}", if url.is_secure() { "https" } else { "http" })
        }
        _ => url.to_string(),
    });
    urls.collect::<Vec<_>>().join(",")
}

/// The peer URLs of this member in `--initial-cluster`.
fn initial_peer_urls(values: &SettingValues) -> Option<String> {
    let cluster = joining::parse_cluster(values.text(flag!("initial-cluster"))).ok()?;
    cluster.get(values.text(flag!("name"))).map(|urls| url::join(urls))
}
