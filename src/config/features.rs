//! The feature gates of etcd that have an effect in ringd.

use std::net::IpAddr;

use super::error::StartupNotice;
use super::go_flags::parse_bool;
use super::name::flag;
use super::settings::SettingValues;
use super::url::Url;

#[derive(Clone, Copy)]
pub(super) struct Features {
    pub(super) initial_corrupt_check: bool,
    pub(super) compact_hash_check: bool,
    set_member_local_addr: bool,
}

impl SettingValues {
    /// A feature gate takes precedence over the older flag for the same feature.
    pub(super) fn features(&mut self) -> Features {
        let mut features = Features {
            initial_corrupt_check: self.bool(flag!("experimental-initial-corrupt-check")),
            compact_hash_check: self.bool(flag!("experimental-compact-hash-check-enabled")),
            set_member_local_addr: false,
        };

        let mut ignored = Vec::new();
        for gate in self.list(flag!("feature-gates")) {
            match gate.split_once('=').map(|(name, value)| (name.trim(), parse_bool(value.trim()))) {
                Some(("InitialCorruptCheck", Ok(is_on))) => features.initial_corrupt_check = is_on,
                Some(("CompactHashCheck", Ok(is_on))) => features.compact_hash_check = is_on,
                Some(("SetMemberLocalAddr", Ok(is_on))) => features.set_member_local_addr = is_on,
                _ => ignored.push(gate),
            }
        }
        if !ignored.is_empty() {
            self.notices.push(StartupNotice::Warn(format!(
                "--feature-gates has no effect for {:?}: ringd only has InitialCorruptCheck, CompactHashCheck and \
                 SetMemberLocalAddr, which can be true or false",
                ignored.join(",")
            )));
        }
        features
    }

    /// The address for `SetMemberLocalAddr`. As in etcd, host names aren't resolved for it.
    pub(super) fn local_peer_address(&mut self, features: Features, advertised: &[Url]) -> Option<IpAddr> {
        if !features.set_member_local_addr {
            return None;
        }

        let mut addresses = advertised.iter().filter_map(|url| Some(url.address()?.to_canonical()));
        let found = addresses.find(|address| !address.is_loopback() && !address.is_unspecified());
        self.notices.push(match found {
            Some(address) => StartupNotice::Info(format!("this member connects to the others from {address}")),
            None => StartupNotice::Warn(
                "SetMemberLocalAddr has no effect: it needs an IP address other than loopback in \
                 --initial-advertise-peer-urls"
                    .to_owned(),
            ),
        });
        found
    }
}
