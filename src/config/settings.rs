//! The values of all settings, collected from flags and variables, or from a configuration file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringd_input::{bare, flaw, has_placeholder, may_be_secret, visible};

use super::error::{ConfigError, StartupNotice, invalid};
use super::flags::{self, FLAGS, FlagGroup, FlagKind, FlagStatus, IGNORED, Setting, SettingSource};
use super::name::{Choice, FlagName, choice, flag};
use super::url::Url;
use super::{file, go_flags, takeover};

/// The settings by flag name. Every value has the syntax of its flag.
pub(super) struct SettingValues {
    set: BTreeMap<&'static str, Setting>,
    pub(super) notices: Vec<StartupNotice>,
    /// See [`super::server::Config::flaws`].
    pub(super) flaws: Vec<String>,
}

impl SettingValues {
    pub(super) fn new(args: &go_flags::ParsedArgs) -> Self {
        let notices = args.ignored.iter().map(|name| StartupNotice::Warn(flags::ignored_text(name))).collect();
        let mut values = Self { set: BTreeMap::new(), notices, flaws: Vec::new() };
        for flag in FLAGS {
            if let Some(value) = args.get(flag) {
                values.put(flag.name, value.to_owned(), SettingSource::Flag);
            }
        }
        values
    }

    pub(super) fn put(&mut self, name: &'static str, value: String, source: SettingSource) {
        self.set.insert(name, Setting { name, value, source });
    }

    /// Adds the values of `variables`.
    ///
    /// # Errors
    /// A variable has an invalid value, or its flag is given, too.
    pub(super) fn add_variables(&mut self, mut variables: BTreeMap<String, String>) -> Result<(), ConfigError> {
        for flag in FLAGS {
            let Some(variable) = flag.variable() else { continue };
            let Some(given) = variables.remove(&variable) else { continue };
            let value = go_flags::trim(flag.kind, &given).to_owned();
            // An empty variable counts as unset, as in etcd.
            if value.is_empty() {
                continue;
            }

            if self.set.contains_key(flag.name) {
                return Err(ConfigError::Invalid(format!(
                    "conflicting environment variable {variable:?} is shadowed by corresponding command-line flag \
                     (either unset environment variable or disable flag)"
                )));
            }
            let comment = (given.contains(" #") || given.contains("# ")).then_some(COMMENT);
            go_flags::check(flag.kind, &value).map_err(|error| {
                let hint = comment.map_or_else(String::new, |comment| format!(" ({comment})"));
                invalid(&format!("invalid value {value:?} for {variable}: {error}{hint}"))
            })?;

            let shown = format!("{variable}={}", flags::shown_value(flag.name, &given));
            self.notices.push(StartupNotice::Info(format!("recognized and used environment variable {shown}")));
            self.notices.extend(comment.map(|comment| StartupNotice::Warn(format!("{shown}: {comment}"))));
            if value != given
                && let Some(flaw) = flaw(&given)
            {
                let value = flags::shown_value(flag.name, &value);
                self.notices.push(StartupNotice::Warn(format!("{shown} is used as {value:?}: the value {flaw}")));
            }

            self.put(flag.name, value, SettingSource::Variable);
        }

        for (variable, value) in variables {
            let ignored = IGNORED.iter().find(|name| flags::etcd_variable(name) == variable);
            let shown_value = if may_be_secret(&variable) { "...".into() } else { visible(&value) };
            let shown = format!("{}={shown_value}", visible(&variable));
            match (ignored, flaw(&variable)) {
                (Some(_), _) if value.is_empty() => {}
                (Some(name), _) => self.notices.push(StartupNotice::Warn(flags::ignored_text(name))),
                // For example a byte order mark, which the first line of an environment file can have.
                (None, Some(flaw)) => self.flaws.push(format!("the variable {shown} is not used: its name {flaw}")),
                (None, None) => {
                    self.notices.push(StartupNotice::Warn(format!("unrecognized environment variable {shown}")));
                }
            }
        }
        Ok(())
    }

    /// Adds the values that are probably wrong, but are used as they are, to `flaws`.
    pub(super) fn find_flaws(&mut self) {
        for flag in FLAGS {
            let Some(Setting { value, source, .. }) = self.set.get(flag.name) else { continue };
            let flaw = match flag.kind {
                FlagKind::Exact => flaw(value),
                FlagKind::Text | FlagKind::Urls if has_placeholder(value) => flaw(value),
                _ => None,
            };
            let Some(flaw) = flaw else { continue };
            let value = flags::shown_value(flag.name, value);
            let setting = match (source, flag.variable()) {
                (SettingSource::Variable, Some(variable)) => format!("{variable}={value}"),
                (SettingSource::File(line), _) => {
                    format!("{}: {value} (line {line} of the configuration file)", flag.name)
                }
                _ => format!("--{}={value}", flag.name),
            };
            self.flaws.push(format!("{setting}: the value {flaw}"));
        }
    }

    /// Adds a notice for each duration that is negative or has no unit. In configuration files, which can have nanoseconds as in etcd, only
    /// durations below a millisecond cause a notice.
    pub(super) fn find_missing_units(&mut self) {
        for flag in FLAGS.iter().filter(|flag| flag.kind == FlagKind::Duration) {
            let Some(Setting { value, source, .. }) = self.set.get(flag.name) else { continue };
            if value.starts_with('-') {
                self.notices.push(StartupNotice::Warn(format!("--{}={value} is negative, and counts as 0", flag.name)));
            }
            let setting = match (source, flag.variable()) {
                (SettingSource::Variable, Some(variable)) => variable,
                (SettingSource::File(_), _) if value.len() > 6 => continue,
                _ => format!("--{}", flag.name),
            };
            self.notices.extend(go_flags::unit_warning(&setting, value).map(StartupNotice::Warn));
        }
    }

    /// Replaces older names of flags by the current ones. If both are given, the current name counts.
    pub(super) fn rename(&mut self) {
        for flag in FLAGS {
            let FlagStatus::Renamed(new) = flag.status else { continue };
            let Some(setting) = self.set.remove(flag.name) else { continue };
            if self.set.contains_key(new) {
                self.notices
                    .push(StartupNotice::Warn(format!("--{} is ignored, because --{new} is set too", flag.name)));
            } else {
                self.set.insert(new, Setting { name: new, ..setting });
            }
        }
    }

    /// Replaces all values, except those of [`FlagGroup::About`] and `--ringd-takeover`, by those of a configuration file. Adds a
    /// notice that lists the ignored flags and variables.
    pub(super) fn replace_by_file(
        &mut self,
        path: &Path,
        text: &str,
        variables: &BTreeMap<String, String>,
    ) -> Result<(), ConfigError> {
        let shown = path.display().to_string();
        self.notices.push(StartupNotice::Info(format!(
            "Loading server configuration from {shown:?}. Other configuration command line flags and environment \
             variables will be ignored if provided."
        )));
        let is_kept = |name: &str| {
            name == flag!("ringd-takeover").as_str()
                || flags::find(name).is_some_and(|flag| flag.group == FlagGroup::About)
        };
        let mut ignored: Vec<String> =
            self.set.keys().filter(|name| !is_kept(name)).map(|name| format!("--{name}")).collect();
        ignored.extend(
            variables
                .iter()
                .filter(|(name, value)| *name != "ETCD_CONFIG_FILE" && !value.is_empty())
                .map(|(name, _)| name.clone()),
        );
        if !ignored.is_empty() {
            self.notices.push(StartupNotice::Warn(format!("ignored beside {shown:?}: {}", ignored.join(", "))));
        }
        self.set.retain(|name, _| is_kept(name));
        let file = file::read(text, &shown).map_err(|error| invalid(&error))?;
        self.notices.extend(file.notices);

        let manual = choice!("ringd-takeover", "manual");
        let was_manual = self.has(manual);
        for setting in file.settings {
            self.set.insert(setting.name, setting);
        }
        if was_manual && !self.has(manual) {
            return Err(invalid(&format!("{shown} contradicts --ringd-takeover=manual: remove the key or the flag")));
        }
        Ok(())
    }

    /// Adds a notice for each flag without an effect whose value isn't the default.
    pub(super) fn explain_ignored(&mut self) {
        for flag in FLAGS {
            let Some(Setting { value, .. }) = self.set.get(flag.name) else { continue };
            let is_default = match flag.kind {
                FlagKind::Bool => go_flags::parse_bool(value) == go_flags::parse_bool(flag.default),
                FlagKind::Uint => go_flags::parse_uint(value) == go_flags::parse_uint(flag.default),
                FlagKind::Int => go_flags::parse_int(value) == go_flags::parse_int(flag.default),
                _ => value == flag.default,
            };
            match flag.status {
                _ if is_default => {}
                FlagStatus::Effective | FlagStatus::Renamed(_) => {}
                FlagStatus::NoEffect(reason) => {
                    self.notices.push(StartupNotice::Warn(format!("--{} has no effect: {reason}", flag.name)));
                }
            }
        }
    }

    /// All given settings, in the order of [`FLAGS`].
    pub(super) fn settings(&self) -> Vec<Setting> {
        FLAGS.iter().filter_map(|flag| self.set.get(flag.name)).cloned().collect()
    }

    pub(super) fn is_set(&self, name: FlagName) -> bool {
        self.set.contains_key(name.as_str())
    }

    pub(super) fn is_from_file(&self, name: FlagName) -> bool {
        self.set.get(name.as_str()).is_some_and(|setting| matches!(setting.source, SettingSource::File(_)))
    }

    pub(super) fn has_default(&self, name: FlagName) -> bool {
        self.text(name) == name.default_value()
    }

    pub(super) fn unset(&mut self, name: FlagName) {
        self.set.remove(name.as_str());
    }

    pub(super) fn text(&self, name: FlagName) -> &str {
        self.set.get(name.as_str()).map_or(name.default_value(), |setting| setting.value.as_str())
    }

    pub(super) fn has(&self, choice: Choice) -> bool {
        self.text(choice.flag) == choice.value
    }

    pub(super) fn bool(&self, name: FlagName) -> bool {
        go_flags::parse_bool(self.text(name)).expect("bool values are checked when they are set")
    }

    pub(super) fn uint(&self, name: FlagName) -> u64 {
        go_flags::parse_size(self.text(name)).expect("numbers are checked when they are set")
    }

    /// A number for which etcd accepts 0, although it can't work with that. 0 is replaced by the default.
    pub(super) fn nonzero(&mut self, name: FlagName) -> u64 {
        if self.uint(name) == 0 {
            self.unset(name);
            self.notices
                .push(StartupNotice::Warn(format!("--{name} is 0, using the default {}", name.default_value())));
        }
        self.uint(name)
    }

    pub(super) fn int(&self, name: FlagName) -> i64 {
        go_flags::parse_signed_size(self.text(name)).expect("numbers are checked when they are set")
    }

    pub(super) fn duration(&self, name: FlagName) -> Duration {
        go_flags::parse_signed_duration(self.text(name)).expect("durations are checked when they are set")
    }

    /// The items of a comma-separated list, without white space around them.
    pub(super) fn list(&self, name: FlagName) -> Vec<String> {
        self.text(name).split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    /// `None` if the value is empty.
    pub(super) fn path(&self, name: FlagName) -> Option<PathBuf> {
        Some(self.text(name)).filter(|path| !path.is_empty()).map(PathBuf::from)
    }

    /// As in etcd, an empty value means the default.
    pub(super) fn urls(&self, name: FlagName) -> Vec<Url> {
        let text = Some(self.text(name)).filter(|text| !text.is_empty()).unwrap_or(name.default_value());
        Url::parse_list(text).expect("URLs are checked when they are set")
    }
}

/// In environment files, systemd and Docker use everything after `=` as the value.
const COMMENT: &str = "a comment after a value is part of the value: put the comment on its own line";

/// Selects the variables of ringd and etcd, and those that `others` names.
pub(super) fn own_variables(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
    others: &[&str],
) -> Result<BTreeMap<String, String>, ConfigError> {
    let mut own = BTreeMap::new();
    for (name, value) in variables {
        let name = name.to_string_lossy().into_owned();
        takeover::check_variable(&name, &value.to_string_lossy())?;

        let trimmed = bare(&name);
        if !trimmed.starts_with("ETCD_") && !trimmed.starts_with("RINGD_") && !others.contains(&name.as_str()) {
            continue;
        }
        let value = value.into_string().map_err(|value| {
            let shown = if may_be_secret(&name) { "...".to_owned() } else { format!("{:?}", value.display()) };
            invalid(&format!("invalid value {shown} for {name}: not UTF-8"))
        })?;
        own.insert(name, value);
    }
    Ok(own)
}
