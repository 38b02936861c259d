//! The configuration file: YAML whose keys are the names of the flags.
//!
//! As in etcd, a key without a value has no effect, the last of equal keys counts, and only the first document of a file is
//! read. Ignored parts are logged. Errors name the file, the line, the key and the remedy.

use std::collections::BTreeMap;
use std::fmt;

use ringd_input::Flaw;
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;
use serde_saphyr::options::DuplicateKeyPolicy;

use super::error::StartupNotice;
use super::flags::{self, Flag, FlagGroup, FlagKind, FlagStatus, Setting, SettingSource};
use super::{go_flags, takeover};

/// The maximum size of a file. etcd's sample file has 4 KiB, including its comments.
pub const FILE_BYTES_MAX: u64 = 1 << 20;

/// Sections of etcd's files. The name of a flag is one of the prefixes and the key. The first prefix that gives an existing
/// flag counts.
const SECTIONS: &[(&str, &[&str])] = &[
    ("client-transport-security", &["", "client-", "client-cert-"]),
    ("peer-transport-security", &["peer-", "peer-cert-"]),
    ("socket-options", &["socket-"]),
    ("discovery-config", &["discovery-"]),
    ("discovery-config.client", &["discovery-"]),
    ("discovery-config.client.secure", &["discovery-"]),
    ("discovery-config.client.auth", &[]),
];

/// The content of a file.
#[derive(Debug, Default)]
pub struct FileSettings {
    /// Settings in the order of the file.
    pub settings: Vec<Setting>,
    /// Warnings about ignored parts.
    pub notices: Vec<StartupNotice>,
}

#[derive(Debug)]
enum YamlValue {
    Null,
    Text(String),
    Bool(bool),
    Number(String),
    List(Vec<YamlValue>),
    Section(YamlSection),
}

/// Keys with their values, in the order of the file.
#[derive(Debug)]
struct YamlSection(Vec<(String, Spanned<YamlValue>)>);

/// Parses the text of a file. `path` is used in messages.
pub fn read(text: &str, path: &str) -> Result<FileSettings, String> {
    let mut file = FileSettings::default();
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("{path}: is larger than {FILE_BYTES_MAX} bytes; a configuration file is YAML"));
    }
    let options = serde_saphyr::options! { duplicate_keys: DuplicateKeyPolicy::PassThrough };
    let mut root = None;
    let result = serde_saphyr::with_deserializer_from_str_with_options(text, options, |yaml| {
        root = Some(YamlValue::deserialize(yaml)?);
        Ok(())
    });
    if let Err(error) = result {
        let line = error.location().map_or_else(String::new, |at| format!(":{}", at.line()));
        if root.is_none() {
            let why = error.without_snippet().to_string();
            let why = why.lines().next().unwrap_or_default();
            return Err(format!(
                "{path}{line}: is not proper YAML: {why}; write one \"key: value\" per line{}",
                hint(text)
            ));
        }

        let lines_read = error.location().map_or(usize::MAX, |at| at.line().saturating_sub(1) as usize);
        let mut ignored = text.lines().skip(lines_read).filter_map(|line| line.split('#').next()?.split_once(':'));
        if let Some((key, _)) = ignored.find(|(key, value)| takeover::is_meant(key, value)) {
            return Err(format!("{path}: {key:?}: {}", takeover::IGNORED_IN_FILE));
        }
        file.notices.push(StartupNotice::Warn(format!("{path}{line}: everything after the first document is ignored")));
    }
    match root.unwrap_or(YamlValue::Null) {
        YamlValue::Null => {}
        YamlValue::Section(root) => read_section(root, None, path, &mut file)?,
        _ => return Err(format!("{path}: contains no keys; write one \"key: value\" per line{}", hint(text))),
    }
    Ok(file)
}

/// Describes the first invisible character, which can be the reason for an error.
fn hint(text: &str) -> String {
    let lines = text.lines().map(|line| line.trim_matches([' ', '\t', '\r'])).zip(1..);
    let mut flaws = lines.filter_map(|(line, number)| Some((ringd_input::flaw(line)?, number)));
    let invisible = flaws.find(|(flaw, _)| matches!(flaw, Flaw::Invisible(_)));
    invisible.map_or_else(String::new, |(flaw, number)| format!("; line {number} {flaw}"))
}

/// Adds the settings of a section to `file`. `parent` is the index of the section in [`SECTIONS`], or `None` for the top level.
fn read_section(
    section: YamlSection,
    parent: Option<usize>,
    path: &str,
    file: &mut FileSettings,
) -> Result<(), String> {
    // etcd ignores the case of keys. Of keys that differ only in case, the last in byte order counts; of identical keys, the
    // last in the file.
    let mut last = BTreeMap::new();
    for (index, (key, _)) in section.0.iter().enumerate() {
        let effective = last.entry(key.to_ascii_lowercase()).or_insert(index);
        if section.0[*effective].0 <= *key {
            *effective = index;
        }
    }

    let lines: Vec<u64> = section.0.iter().map(|(_, value)| value.referenced.line()).collect();
    for (index, (key, value)) in section.0.into_iter().enumerate() {
        let line = lines[index];
        let place = format!("{path}:{line}: {key:?}");
        let effective = last[&key.to_ascii_lowercase()];
        if effective != index {
            let text = format!("{place}: is ignored, because line {} sets it too", lines[effective]);
            file.notices.push(StartupNotice::Warn(text));
            continue;
        }

        // etcd accepts keys in any case. Some tools write `_` instead of `-`.
        let name = key.to_ascii_lowercase().replace('_', "-");
        let section_name = parent.map_or_else(|| name.clone(), |parent| format!("{}.{name}", SECTIONS[parent].0));
        let child = SECTIONS.iter().position(|(known, _)| *known == section_name);

        match (child, value.value) {
            (_, YamlValue::Null) => {}
            (Some(_), YamlValue::Section(section)) => read_section(section, child, path, file)?,
            (Some(_), _) => {
                return Err(format!(
                    "{place}: is a section; put its keys below it, indented, such as \"  cert-file: PATH\""
                ));
            }
            (None, value) => match find_flag(&name, parent) {
                // An invisible character, such as a no-break space, looks like indentation, but YAML takes it for a part of the
                // key.
                None if let Some(flaw) = ringd_input::flaw(&key) => {
                    return Err(format!("{place}: the key {flaw}"));
                }
                None if is_about_takeover(&key, &value) => {
                    return Err(format!("{place}: {}", takeover::IGNORED_IN_FILE));
                }
                None => {
                    let text = format!(
                        "{place}: unknown key is ignored; \"ringd --help\" lists the flags, which are the keys"
                    );
                    file.notices.push(StartupNotice::Warn(text));
                }
                Some(flag) => {
                    let value = flag_text(value, flag).map_err(|error| format!("{place}: {error}"))?;
                    let value = go_flags::trim(flag.kind, &value).to_owned();
                    if value.is_empty() {
                        continue;
                    }
                    go_flags::check(flag.kind, &value)
                        .map_err(|error| format!("{place}: invalid value {value:?}: {error}; {}", remedy(flag)))?;
                    let setting = Setting { name: flag.name, value, source: SettingSource::File(line) };
                    let is_key_of_etcd = !key.contains('_');
                    add_setting(file, flag, setting, is_key_of_etcd, &place)?;
                }
            },
        }
    }
    Ok(())
}

/// Whether an unknown key, or anything below it, is meant to set `--ringd-takeover`.
fn is_about_takeover(key: &str, value: &YamlValue) -> bool {
    takeover::is_meant(key, "")
        || match value {
            YamlValue::Text(text) => takeover::is_meant(key, text) || text.contains(takeover::VARIABLE),
            YamlValue::List(items) => items.iter().any(|item| is_about_takeover(key, item)),
            YamlValue::Section(section) => section.0.iter().any(|(key, inner)| is_about_takeover(key, &inner.value)),
            YamlValue::Null | YamlValue::Bool(_) | YamlValue::Number(_) => false,
        }
}

/// Adds a setting. ringd reads some keys that etcd ignores, so a file for etcd can set a flag twice. A key with `_` then
/// yields to the one that etcd reads.
fn add_setting(
    file: &mut FileSettings,
    flag: &Flag,
    setting: Setting,
    is_key_of_etcd: bool,
    place: &str,
) -> Result<(), String> {
    let Some(other) = file.settings.iter_mut().find(|other| other.name == flag.name) else {
        file.settings.push(setting);
        return Ok(());
    };
    let SettingSource::File(line) = other.source else { unreachable!("all settings are from the file") };
    if other.value == setting.value {
        return Ok(());
    }
    // The other value may be the one that protects the member.
    if flag.group == FlagGroup::Security {
        return Err(format!("{place}: is set in line {line} already; remove one of the two"));
    }

    let text = if is_key_of_etcd {
        *other = setting;
        format!("{place}: replaces the value of line {line}")
    } else {
        format!("{place}: is ignored, because line {line} sets it too")
    };
    file.notices.push(StartupNotice::Warn(text));
    Ok(())
}

/// The flag for a key of a section, or of the top level if `parent` is `None`.
fn find_flag(name: &str, parent: Option<usize>) -> Option<&'static Flag> {
    let flag = match parent {
        None => flags::find(name),
        Some(section) if SECTIONS[section].0.ends_with(".auth") => match name {
            "username" => flags::find("discovery-user"),
            "password" => flags::find("discovery-password"),
            _ => None,
        },
        Some(section) => SECTIONS[section].1.iter().find_map(|prefix| {
            let flag = flags::find(&format!("{prefix}{name}"));
            flag.filter(|flag| !prefix.is_empty() || flag.group == FlagGroup::Security)
        }),
    };
    flag.filter(|flag| flag.group != FlagGroup::About)
}

/// The text that the flag would have on a command line.
fn flag_text(value: YamlValue, flag: &Flag) -> Result<String, String> {
    let is_text = matches!(flag.kind, FlagKind::Text | FlagKind::Exact | FlagKind::Urls | FlagKind::Choice(_));
    let is_name = is_text && flag.name != "auto-compaction-retention";
    match value {
        YamlValue::Null => Ok(String::new()),
        // etcd's parser reads YAML 1.1, in which these are booleans.
        YamlValue::Text(text) if flag.kind == FlagKind::Bool => Ok(match text.to_ascii_lowercase().as_str() {
            "yes" | "on" | "y" => "true".to_owned(),
            "no" | "off" | "n" => "false".to_owned(),
            _ => text,
        }),
        YamlValue::Text(text) => Ok(text),
        // YAML takes these words for booleans.
        YamlValue::Bool(value) if matches!(flag.kind, FlagKind::Choice(choices) if choices.contains(&"off")) => {
            Ok(if value { "on" } else { "off" }.to_owned())
        }
        // The spelling is lost, so that the name `007` would become `7`. etcd rejects such values, too.
        YamlValue::Number(_) | YamlValue::Bool(_) if is_name && flag.status == FlagStatus::Effective => {
            Err("must be text, and YAML takes this for a number or a boolean; put it in quotes".to_owned())
        }
        YamlValue::Number(text) => Ok(text),
        YamlValue::Bool(value) => Ok(value.to_string()),
        YamlValue::List(items) if is_text => {
            let items = items.into_iter().map(|item| flag_text(item, flag)).collect::<Result<Vec<_>, _>>()?;
            Ok(items.join(","))
        }
        YamlValue::List(_) => Err(format!("is a list; {}", remedy(flag))),
        YamlValue::Section(_) => Err(format!("is a section of keys; {}", remedy(flag))),
    }
}

/// The advice in the error about an invalid value.
fn remedy(flag: &Flag) -> String {
    match flag.kind {
        FlagKind::Text | FlagKind::Exact => "write text, in quotes if it has a colon".to_owned(),
        FlagKind::Duration => "write a duration, such as 10s, or a number of nanoseconds".to_owned(),
        FlagKind::Bool => "write true or false".to_owned(),
        FlagKind::Uint if flag.default.is_empty() => "write a whole number".to_owned(),
        FlagKind::Uint | FlagKind::Int => format!("write a whole number, such as {}", flag.default),
        FlagKind::Size | FlagKind::SignedSize => "write a number of bytes, or a size such as 512MiB".to_owned(),
        FlagKind::Urls => "write SCHEME://HOST:PORT, and commas between several URLs".to_owned(),
        FlagKind::Choice(choices) => format!("write one of {}", choices.join(", ")),
    }
}

impl<'de> Deserialize<'de> for YamlValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(YamlVisitor)
    }
}

struct YamlVisitor;

impl<'de> Visitor<'de> for YamlVisitor {
    type Value = YamlValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keys, text, a number, true or false, or a list of them")
    }

    fn visit_unit<E: de::Error>(self) -> Result<YamlValue, E> {
        Ok(YamlValue::Null)
    }

    fn visit_none<E: de::Error>(self) -> Result<YamlValue, E> {
        Ok(YamlValue::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<YamlValue, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<YamlValue, E> {
        Ok(YamlValue::Bool(value))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<YamlValue, E> {
        Ok(YamlValue::Number(value.to_string()))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<YamlValue, E> {
        Ok(YamlValue::Number(value.to_string()))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<YamlValue, E> {
        Ok(YamlValue::Number(value.to_string()))
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<YamlValue, E> {
        Ok(YamlValue::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<YamlValue, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(YamlValue::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<YamlValue, A::Error> {
        let mut section = Vec::new();
        while let Some(key) = entries.next_key::<String>()? {
            section.push((key, entries.next_value()?));
        }
        Ok(YamlValue::Section(YamlSection(section)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> FileSettings {
        read(text, "f.yml").unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    /// The settings of a file with their lines.
    fn settings(text: &str) -> Vec<(&'static str, String, u64)> {
        let line = |source| match source {
            SettingSource::File(line) => line,
            other => panic!("{other:?} in a file"),
        };
        parse(text).settings.into_iter().map(|setting| (setting.name, setting.value, line(setting.source))).collect()
    }

    #[test]
    fn reads_keys_in_all_spellings_and_in_sections() {
        let text = "name: a\nlisten_client_urls: [http://127.0.0.1:1, 'http://127.0.0.1:2']\nSnapshot-Count: 7\n\
                    data-dir:\nwal-dir: ''\nlog-output: stdout\nenable-v2: yes\n\
                    client-transport-security:\n  cert-file: /c\n  crl-file: /r\n  client-cert-auth: true\n\
                    peer-transport-security:\n  cert_file: /p\n  allowed-cn: x\n  client-cert-auth: false\n";
        let expected = [
            ("name", "a", 1),
            ("listen-client-urls", "http://127.0.0.1:1,http://127.0.0.1:2", 2),
            ("snapshot-count", "7", 3),
            ("log-output", "stdout", 6),
            ("enable-v2", "true", 7),
            ("cert-file", "/c", 9),
            ("client-crl-file", "/r", 10),
            ("client-cert-auth", "true", 11),
            ("peer-cert-file", "/p", 13),
            ("peer-cert-allowed-cn", "x", 14),
            ("peer-client-cert-auth", "false", 15),
        ];
        assert_eq!(settings(text), expected.map(|(name, value, line)| (name, value.to_owned(), line)));
        let numbers = "grpc-keepalive-min-time: 5000000000\nmax-concurrent-streams: 5\nquota-backend-bytes: -1\n";
        assert_eq!(settings(numbers).len(), 3, "numbers in etcd's files");
        assert_eq!(settings(""), []);
        assert_eq!(settings("# nothing\n---\n"), []);
    }

    #[test]
    fn text_that_resembles_a_number_keeps_its_spelling() {
        for (value, token) in [("0xfeedfacefeedfacefeedface", "0xfeedfacefeedfacefeedface"), ("!str 12", "12")] {
            let text = format!("initial-cluster-token: {value}\n");
            assert_eq!(settings(&text), [("initial-cluster-token", token.to_owned(), 1)]);
        }
    }

    #[test]
    fn reads_sections_of_later_versions_of_etcd() {
        let text = "client-transport-security:\n  allowed-cn: [a, b]\n  allowed-hostname: [h]\n  client-cert-file: /c\n\
                    peer-transport-security:\n  allowed-hostname: [x, z]\n  skip-client-san-verification: true\n\
                    socket-options:\n  reuse-port: true\n\
                    discovery-config:\n  token: t\n  client:\n    endpoints: [e]\n    dial-timeout: 5000000000\n    \
                    secure:\n      cert: /d\n";
        let settings: Vec<_> = settings(text).into_iter().map(|(name, value, _)| format!("{name}={value}")).collect();
        let expected = "client-cert-allowed-cn=a,b client-cert-allowed-hostname=h client-cert-file=/c \
                        peer-cert-allowed-hostname=x,z peer-skip-client-san-verification=true socket-reuse-port=true \
                        discovery-token=t discovery-endpoints=e discovery-dial-timeout=5000000000 discovery-cert=/d";
        assert_eq!(settings.join(" "), expected);
    }

    #[test]
    fn errors_name_file_line_key_and_remedy() {
        for (text, parts) in [
            ("name: a\nheartbeat-interval: abc\n", &["f.yml:2: \"heartbeat-interval\"", "\"abc\"", "such as 100"][..]),
            ("\n\nproxy: sometimes\n", &["f.yml:3: \"proxy\"", "write one of off, readonly, on"]),
            ("listen-peer-urls: foo\n", &["f.yml:1: \"listen-peer-urls\"", "URL scheme must be", "SCHEME://HOST:PORT"]),
            ("name: 12\n", &["f.yml:1: \"name\"", "put it in quotes"]),
            ("name:\n  a: b\n", &["\"name\"", "is a section of keys"]),
            ("max-wals: [1, 2]\n", &["f.yml:1: \"max-wals\"", "is a list"]),
            ("client-transport-security: yes\n", &["f.yml:1: \"client-transport-security\"", "indented"]),
            (
                "auto-tls: true\nclient-transport-security:\n  auto-tls: false\n",
                &["f.yml:3: \"auto-tls\"", "in line 1"],
            ),
            ("name: [\n", &["f.yml:", "is not proper YAML"]),
            ("a: b: c\n", &["f.yml:1", "is not proper YAML"]),
            ("just words\n", &["f.yml", "contains no keys"]),
            ("name:\u{a0}a\n", &["contains no keys", "line 1 contains the invisible character U+00A0"]),
            ("wal-dir: a\nname:\u{a0}b\n", &["is not proper YAML", "line 2 contains the invisible character U+00A0"]),
            ("client-transport-security:\n\u{a0}client-cert-auth: true\n", &["f.yml:2", "U+00A0"]),
        ] {
            let error = read(text, "f.yml").expect_err(text);
            assert!(parts.iter().all(|part| error.contains(part)) && !error.contains('\n'), "{text:?}: {error}");
        }
    }

    /// The expected results are those of etcd 3.4.23.
    #[test]
    fn the_last_of_equal_keys_and_the_first_document_count() {
        for (text, name, line) in [
            ("name: a\nname: b\n", Some("b"), 1),
            ("name: a\nName: b\n", Some("a"), 2),
            ("Name: b\nname: a\n", Some("a"), 1),
            ("wal-dir: a\nwal_dir: b\n", Some("a"), 2),
            ("wal_dir: b\nwal-dir: a\n", Some("a"), 2),
            ("name: a\nname:\n", None, 1),
            ("name: [\"x\"]\nname: b\n", Some("b"), 1),
            ("name: a\n---\nname: b\n", Some("a"), 3),
            ("name: a\n---\n: : : [\n", Some("a"), 3),
            ("name: a\n...\n]]]]\n", Some("a"), 3),
        ] {
            let file = parse(text);
            assert_eq!(file.settings.first().map(|setting| setting.value.as_str()), name, "{text}");
            let [StartupNotice::Warn(warning)] = &file.notices[..] else { panic!("{text}: {:?}", file.notices) };
            assert!(warning.starts_with(&format!("f.yml:{line}:")), "{text}: {warning}");
        }
        for text in ["name: a\n", "---\nname: a\n", "%YAML 1.1\n---\nname: a\n...\n", "\u{feff}name:\ta\r\n"] {
            let file = parse(text);
            assert!(file.notices.is_empty() && file.settings[0].value == "a", "{text}: {file:?}");
        }
        let merged = settings("x: &x\n  name: zz\n  wal-dir: w\n<<: *x\nname: a\n");
        assert!(merged.iter().any(|(name, value, _)| (*name, value.as_str()) == ("name", "a")), "{merged:?}");
    }

    #[test]
    fn warns_of_unknown_keys_with_their_line() {
        let notices = parse("name: a\nlisten-client-url: x\nhelp: true\npeer-transport-security:\n  name: b\n").notices;
        let lines = ["f.yml:2: \"listen-client-url\"", "f.yml:3: \"help\"", "f.yml:5: \"name\""];
        assert_eq!(notices.len(), lines.len(), "{notices:?}");
        for (notice, line) in notices.iter().zip(lines) {
            assert!(matches!(notice, StartupNotice::Warn(text) if text.starts_with(line)), "{notice:?}");
        }
    }

    #[test]
    fn rejects_files_that_need_too_much_memory() {
        let mut text = String::from("a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n");
        for at in 1..10 {
            let items = vec![format!("*a{}", at - 1); 10].join(", ");
            let _ = fmt::Write::write_fmt(&mut text, format_args!("a{at}: &a{at} [{items}]\n"));
        }
        assert!(read(&text, "f.yml").is_err());
        assert!(read(&"[".repeat(100_000), "f.yml").is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]
        #[test]
        fn random_text_gives_valid_settings_or_an_error(text in "([a-z-]{1,8}|name|wal-dir|max-wals|[:\\[\\]{}'\",#&*!|>%@\\n\\t -]|\\PC){0,60}") {
            if let Ok(file) = read(&text, "f.yml") {
                for setting in file.settings {
                    let flag = flags::find(setting.name).expect("a flag");
                    prop_assert_eq!(go_flags::check(flag.kind, &setting.value), Ok(()));
                }
            }
        }
    }
}
