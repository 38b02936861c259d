//! The URLs under which clients and other members reach this member, and their defaults.

use super::container::reachable_urls;
use super::error::{ConfigError, StartupNotice, invalid, verifying};
use super::joining;
use super::name::{FlagName, choice, flag};
use super::settings::SettingValues;
use super::url::{self, Url};

const PEER_FLAG: FlagName = flag!("initial-advertise-peer-urls");
const CLIENT_FLAG: FlagName = flag!("advertise-client-urls");

impl SettingValues {
    /// The URLs of a flag without duplicates.
    pub(super) fn advertised(&self, name: FlagName) -> Result<Vec<Url>, ConfigError> {
        let mut urls = self.urls(name);
        urls.dedup();
        match urls.iter().find(|url| url.host().is_empty() && url.socket_path().is_none()) {
            Some(url) => Err(invalid(&format!(
                "--{name} {:?} must be \"host:port\" (unexpected empty host ({url}))",
                url::join(&urls)
            ))),
            None => Ok(urls),
        }
    }

    /// The peer URLs of this member. Those in `--initial-cluster` replace the default in the cases in which etcd doesn't use
    /// the default either: the member joins a cluster, which knows its URLs, or it listens on all addresses.
    pub(super) fn advertised_peer_urls(&self) -> Result<Vec<Url>, ConfigError> {
        let has_choice =
            !self.has(choice!("initial-cluster-state", "new")) || self.listens_everywhere(flag!("listen-peer-urls"));
        let listed = joining::parse_cluster(self.text(flag!("initial-cluster")))
            .unwrap_or_default()
            .remove(self.text(flag!("name")));
        match listed {
            Some(urls) if has_choice && self.has_default(PEER_FLAG) => Ok(urls),
            _ => self.advertised(PEER_FLAG),
        }
    }

    /// The client URLs of a member that has `--listen-client-urls` but no `--advertise-client-urls`. As in etcd, only a
    /// configuration file can have this combination.
    pub(super) fn implied_client_urls(&mut self, host_name: &str) -> Result<Vec<Url>, ConfigError> {
        if !self.is_from_file(flag!("listen-client-urls")) {
            let first = verifying("--advertise-client-urls is required when --listen-client-urls is set explicitly");
            return Err(ConfigError::Invalid(format!(
                "{first}\nWhen listening on specific address(es), this ringd process must advertise accessible url(s) \
                 to each connected client."
            )));
        }

        let reachable = Url::parse_list(&reachable_urls(&self.urls(flag!("listen-client-urls"))[..1], host_name));
        let urls = match reachable {
            Ok(urls) if self.listens_everywhere(flag!("listen-client-urls")) => urls,
            _ => self.urls(CLIENT_FLAG),
        };
        self.notices.push(StartupNotice::Warn(format!(
            "{CLIENT_FLAG} is not set, so clients that ask for the members get {}: set it to the URLs under which clients \
             reach this member",
            url::join(&urls)
        )));
        Ok(urls)
    }

    /// Whether the first URL of a flag stands for all addresses of the host.
    fn listens_everywhere(&self, name: FlagName) -> bool {
        self.urls(name).first().and_then(Url::address).is_some_and(|address| address.is_unspecified())
    }
}
