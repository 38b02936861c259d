//! Settings of the v3 API: limits, automatic compaction, tokens and passwords.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::error::{ConfigError, StartupNotice, invalid};
use super::go_flags::{parse_duration, parse_signed_duration};
use super::name::{FlagName, flag};
use super::settings::SettingValues;

/// The range that bcrypt supports.
const BCRYPT_COSTS: RangeInclusive<u32> = 4..=31;
/// A hash with this cost takes about 50 ms.
const BCRYPT_COST_DEFAULT: u32 = 10;
/// Lifetime of signed tokens, in seconds.
const SIGNED_TOKEN_TTL_DEFAULT: u64 = 300;
/// etcd's default and minimum of `--watch-progress-notify-interval`.
const PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct V3Limits {
    /// `--max-request-bytes`.
    pub request_bytes_max: usize,
    /// `--max-txn-ops`.
    pub txn_ops_max: usize,
    /// `--enable-grpc-gateway`.
    pub has_gateway: bool,
    /// `--max-concurrent-streams`.
    pub streams_max: usize,
    /// `--grpc-keepalive-min-time`, in seconds.
    pub ping_pause: u32,
    /// `--grpc-keepalive-interval`, in seconds.
    pub keepalive_interval: u32,
    /// `--grpc-keepalive-timeout`, in seconds.
    pub keepalive_timeout: u32,
    /// `--watch-progress-notify-interval` in seconds, rounded up. This number of `progress_step`s is the exact interval.
    pub progress_interval: u32,
    /// At most a second.
    pub progress_step: Duration,
}

impl V3Limits {
    /// A gRPC message can exceed `--max-request-bytes` by this size, as in etcd.
    const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

    /// The maximum size of a gRPC message from a client.
    pub const fn message_bytes_max(&self) -> usize {
        self.request_bytes_max.saturating_add(Self::MESSAGE_OVERHEAD_BYTES)
    }

    /// The maximum size of a message as JSON, which is larger because of base64.
    pub const fn json_bytes_max(&self) -> usize {
        self.message_bytes_max().saturating_mul(2)
    }
}

/// How much history of the v3 API remains if no client compacts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// All revisions that are younger than this duration.
    Time(Duration),
    /// This number of revisions.
    Revisions(u64),
}

/// `--auth-token`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenSettings {
    /// Random tokens, whose digests the members store.
    Simple {
        /// Number of seconds after its last use for which a token is valid.
        ttl: u64,
    },
    /// JSON Web Tokens.
    Signed(SignedTokens),
}

/// The options of `--auth-token jwt,...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedTokens {
    /// `sign-method`, such as RS256.
    pub method: String,
    /// `priv-key`. Without it, this member only verifies tokens.
    pub private_key: Option<PathBuf>,
    /// `pub-key`. The default is the public part of `priv-key`.
    pub public_key: Option<PathBuf>,
    /// Lifetime in seconds.
    pub ttl: u64,
}

impl SettingValues {
    pub(super) fn v3_limits(&mut self, request_bytes_max: u64) -> V3Limits {
        let progress = self.progress_interval();
        let progress_interval = whole_seconds(progress);
        V3Limits {
            request_bytes_max: usize::try_from(request_bytes_max).unwrap_or(usize::MAX),
            txn_ops_max: usize::try_from(self.uint(flag!("max-txn-ops"))).unwrap_or(usize::MAX),
            has_gateway: self.bool(flag!("enable-grpc-gateway")),
            // 0 means no limit, as in etcd.
            streams_max: usize::try_from(self.uint(flag!("max-concurrent-streams")))
                .ok()
                .filter(|&max| max > 0)
                .unwrap_or(usize::MAX),
            // Rounded down, so that ringd never rejects pings that etcd accepts.
            ping_pause: self.duration(flag!("grpc-keepalive-min-time")).as_secs().try_into().unwrap_or(u32::MAX),
            keepalive_interval: self.seconds_or(flag!("grpc-keepalive-interval"), 7200),
            keepalive_timeout: self.seconds_or(flag!("grpc-keepalive-timeout"), 20),
            progress_interval,
            progress_step: (progress / progress_interval).min(Duration::from_secs(1)),
        }
    }

    fn progress_interval(&mut self) -> Duration {
        match self.duration(flag!("watch-progress-notify-interval")) {
            Duration::ZERO => PROGRESS_INTERVAL_DEFAULT,
            interval if interval < PROGRESS_INTERVAL_MIN => {
                let text = format!("--watch-progress-notify-interval is too short, using {PROGRESS_INTERVAL_MIN:?}");
                self.notices.push(StartupNotice::Warn(text));
                PROGRESS_INTERVAL_MIN
            }
            interval => interval,
        }
    }

    /// A duration in seconds, rounded up. 0 means `default`, as in etcd.
    fn seconds_or(&self, name: FlagName, default: u32) -> u32 {
        Some(whole_seconds(self.duration(name))).filter(|&seconds| seconds > 0).unwrap_or(default)
    }

    pub(super) fn auto_compaction(&mut self) -> Result<Option<AutoCompaction>, ConfigError> {
        let mut notices = Vec::new();
        let found = auto_compaction(
            self.text(flag!("auto-compaction-mode")),
            self.text(flag!("auto-compaction-retention")),
            &mut notices,
        );
        self.notices.extend(notices);
        found.map_err(|error| invalid(&error))
    }

    pub(super) fn tokens(&mut self) -> Result<TokenSettings, ConfigError> {
        let simple_ttl = Some(self.uint(flag!("auth-token-ttl"))).filter(|&seconds| seconds > 0).unwrap_or(300);
        let mut notices = Vec::new();
        let found = tokens(self.text(flag!("auth-token")), simple_ttl, &mut notices);
        self.notices.extend(notices);
        found.map_err(|error| invalid(&format!("--auth-token: {error}")))
    }

    /// An invalid cost is replaced by the default, as in etcd.
    pub(super) fn bcrypt_cost(&mut self) -> u32 {
        let given = self.uint(flag!("bcrypt-cost"));
        if let Some(cost) = u32::try_from(given).ok().filter(|cost| BCRYPT_COSTS.contains(cost)) {
            return cost;
        }
        self.notices.push(StartupNotice::Warn(format!("invalid bcrypt-cost {given}, using {BCRYPT_COST_DEFAULT}")));
        BCRYPT_COST_DEFAULT
    }
}

/// Rounds up. The result stays in the range in which wrapping counters of seconds can be compared.
fn whole_seconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_nanos().div_ceil(1_000_000_000)).unwrap_or(u32::MAX).min(i32::MAX as u32 - 1)
}

fn auto_compaction(
    mode: &str,
    retention: &str,
    notices: &mut Vec<StartupNotice>,
) -> Result<Option<AutoCompaction>, String> {
    let is_revision = mode == "revision";
    let found = match retention.parse::<u64>() {
        _ if retention.is_empty() => return Ok(None),
        Ok(count) if is_revision => AutoCompaction::Revisions(count),
        Ok(hours) => AutoCompaction::Time(Duration::from_secs(hours.saturating_mul(3600))),
        Err(_) => {
            let time = parse_duration(retention).map_err(|why| format!("error parsing CompactionRetention: {why}"))?;
            if is_revision {
                let count = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
                notices.push(StartupNotice::Warn(format!(
                    "--auto-compaction-retention={retention} keeps {count} revisions, as in etcd: give a number of \
                     revisions, or use --auto-compaction-mode periodic"
                )));
                AutoCompaction::Revisions(count)
            } else {
                AutoCompaction::Time(time)
            }
        }
    };
    let is_off = matches!(found, AutoCompaction::Time(Duration::ZERO) | AutoCompaction::Revisions(0));
    Ok((!is_off).then_some(found))
}

/// Parses `simple` or `jwt,sign-method=RS256,priv-key=FILE,...`. As in etcd, unknown and empty options are ignored.
fn tokens(text: &str, simple_ttl: u64, notices: &mut Vec<StartupNotice>) -> Result<TokenSettings, String> {
    let mut parts = text.split(',');
    let is_signed = match parts.next().unwrap_or_default() {
        "simple" | "" => false,
        "jwt" => true,
        _ => return Err(format!("unknown type {text:?}: use simple or jwt,sign-method=...")),
    };

    let ttl = SIGNED_TOKEN_TTL_DEFAULT;
    let mut signed = SignedTokens { method: String::new(), private_key: None, public_key: None, ttl };
    for part in parts {
        let (name, value) = part.split_once('=').ok_or_else(|| format!("{part:?} must have the form NAME=VALUE"))?;
        match name {
            _ if value.is_empty() => {}
            "sign-method" if is_signed => value.clone_into(&mut signed.method),
            "priv-key" if is_signed => signed.private_key = Some(value.into()),
            "pub-key" if is_signed => signed.public_key = Some(value.into()),
            "ttl" if is_signed => {
                let has_unit = value == "0" || value.ends_with(char::is_alphabetic);
                let ttl = parse_signed_duration(value).ok().filter(|_| has_unit);
                let ttl = ttl.ok_or_else(|| format!("ttl {value:?} must be a duration such as 10m"))?;
                if ttl.as_secs() == 0 {
                    notices.push(StartupNotice::Warn(format!("--auth-token: ttl={value} is too short, using 1s")));
                }
                signed.ttl = ttl.as_secs().max(1);
            }
            _ => notices.push(StartupNotice::Warn(format!(
                "--auth-token: the option {name:?} is ignored: only jwt has options, which are sign-method, priv-key, pub-key \
                 and ttl"
            ))),
        }
    }

    if !is_signed {
        return Ok(TokenSettings::Simple { ttl: simple_ttl });
    }
    if signed.method.is_empty() {
        return Err("jwt needs the option sign-method, such as sign-method=RS256".to_owned());
    }
    if signed.private_key.is_none() && signed.public_key.is_none() {
        return Err("jwt needs the option priv-key or pub-key with the path of a key file".to_owned());
    }
    Ok(TokenSettings::Signed(signed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_token_options() {
        let tokens = |text, ttl| tokens(text, ttl, &mut Vec::new());
        assert_eq!(tokens("simple", 7), Ok(TokenSettings::Simple { ttl: 7 }));
        let signed = SignedTokens {
            method: "RS256".to_owned(),
            private_key: Some("/k".into()),
            public_key: Some("/p".into()),
            ttl: 5400,
        };
        let text = "jwt,pub-key=/p,priv-key=/k,sign-method=RS256,ttl=1h30m";
        assert_eq!(tokens(text, 7), Ok(TokenSettings::Signed(signed)));
        for text in [
            "jwt",
            "jwt,sign-method=RS256",
            "jwt,priv-key=/k",
            "jwt,sign-method=RS256,priv-key=/k,ttl=5",
            "jwt,x",
            "simple,x",
            ",jwt",
            "other",
        ] {
            assert!(tokens(text, 7).is_err(), "{text}");
        }
    }

    #[test]
    fn parses_compaction_settings_like_etcd() {
        let auto_compaction = |mode, retention| auto_compaction(mode, retention, &mut Vec::new());
        let time = |seconds| Ok(Some(AutoCompaction::Time(Duration::from_secs(seconds))));
        for (mode, retention, expected) in [
            ("periodic", "0", Ok(None)),
            ("periodic", "", Ok(None)),
            ("periodic", "5", time(5 * 3600)),
            ("periodic", "1h30m", time(5400)),
            ("revision", "1000", Ok(Some(AutoCompaction::Revisions(1000)))),
            ("revision", "0", Ok(None)),
            ("revision", "1s", Ok(Some(AutoCompaction::Revisions(1_000_000_000)))),
        ] {
            assert_eq!(auto_compaction(mode, retention), expected, "{mode} {retention}");
        }
        for (mode, retention, why) in [
            ("periodic", "xyz", "time: invalid duration \"xyz\""),
            ("periodic", "1h30", "time: missing unit in duration \"1h30\""),
            ("periodic", "3days", "time: unknown unit \"days\" in duration \"3days\""),
            ("periodic", "-5h", "time: invalid duration \"-5h\""),
        ] {
            assert_eq!(auto_compaction(mode, retention), Err(format!("error parsing CompactionRetention: {why}")));
        }
    }
}
