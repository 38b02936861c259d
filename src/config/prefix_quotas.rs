//! `--ringd-quota-prefix`.

use std::collections::BTreeMap;

use ringd_input::{SizeError, bare, flaw, parse_size};

use super::StartupNotice;
use super::error::{ConfigError, invalid};
use super::name::flag;
use super::settings::SettingValues;

/// Each write is compared with each prefix.
const PREFIXES_MAX: usize = 256;

impl SettingValues {
    pub(super) fn prefix_quotas(&mut self) -> Result<BTreeMap<String, u64>, ConfigError> {
        let mut quotas = BTreeMap::new();
        for item in self.list(flag!("ringd-quota-prefix")) {
            let fail = |problem: &str| invalid(&format!("--ringd-quota-prefix {item:?}: {problem}"));

            let (prefix, bytes) = parse(bare(&item))
                .map_err(|problem| fail(&format!("{problem}; write PREFIX=SIZE, such as /registry/events/=512MiB")))?;
            if quotas.insert(prefix.to_owned(), bytes).is_some_and(|earlier| earlier != bytes) {
                return Err(fail("the prefix has another quota already; remove one of the two"));
            }
            if quotas.len() > PREFIXES_MAX {
                return Err(fail(&format!("at most {PREFIXES_MAX} prefixes can have a quota; use shorter ones")));
            }
        }

        self.notices.extend(quotas.iter().filter_map(|(prefix, bytes)| star_warning(prefix, *bytes)));
        Ok(quotas)
    }
}

/// Keys may contain a star, so such a prefix is no error.
fn star_warning(prefix: &str, bytes: u64) -> Option<StartupNotice> {
    let remedy = match prefix.split_once('*')?.0 {
        "" => "--quota-backend-bytes limits all keys".to_owned(),
        start => format!("to limit all keys that begin with {start:?}, write {:?}", format!("{start}={bytes}")),
    };
    Some(StartupNotice::Warn(format!(
        "--ringd-quota-prefix {prefix:?}: a star is no wildcard, so this quota only counts keys that contain the star itself; {remedy}"
    )))
}

fn parse(item: &str) -> Result<(&str, u64), String> {
    let (prefix, size) = item.rsplit_once('=').ok_or("the size is missing")?;
    if prefix.is_empty() {
        return Err("the prefix is empty, and --quota-backend-bytes limits all keys".to_owned());
    }
    // Such a prefix would match no key, and nobody would notice.
    if let Some(flaw) = flaw(prefix) {
        return Err(format!("the prefix {flaw}"));
    }
    if prefix.contains('=') && prefix.contains([' ', ';']) {
        return Err("only commas separate several quotas".to_owned());
    }

    match parse_size(size.trim()) {
        // In `--quota-backend-bytes`, 0 is the default.
        Ok(0) => Err("the size is 0, and must be at least 1".to_owned()),
        Ok(bytes) => Ok((prefix, bytes)),
        Err(SizeError::Syntax) => Err("the size isn't a number".to_owned()),
        Err(error) => Err(error.text().to_owned()),
    }
}
