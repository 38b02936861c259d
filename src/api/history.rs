//! Parameters of `/history` and `/history/at`, and the errors of both.

use ringd_storage::ids::UnixNanos;
use ringd_values::Secrets;
use serde_json::json;

use super::v2::params::walk_pairs;
use crate::core::history::replay::PointInTime;
use crate::history::moment;
use crate::history::past_keys::{KeyCursor, PageQuery, PastKeysQuery};
use crate::history::search::{ApiSet, ChangeCursor, ChangeQuery};
use crate::history::view::HistoryView;

const LIMIT_DEFAULT: usize = 200;
const LIMIT_MAX: usize = 1000;
/// Maximum number of excluded prefixes. Each change is compared with all of them.
const EXCLUDED_MAX: usize = 64;
/// The prefix in which a namespace is searched if the request has no key.
const KUBERNETES_PREFIX: &[u8] = b"/registry/";

/// What a client wants to know about keys.
#[derive(Clone, Debug)]
pub enum HistoryRequest {
    Changes {
        query: Box<ChangeQuery>,
        /// Continue with new changes.
        follow: bool,
    },
    PastKeys(PastKeysQuery),
}

impl HistoryRequest {
    /// The key, and whether the keys below it are requested, too.
    pub fn keys(&self) -> (&[u8], bool) {
        match self {
            Self::Changes { query, .. } => (&query.key, query.is_prefix),
            Self::PastKeys(query) => (&query.key, query.page.is_some()),
        }
    }

    /// The APIs in which the keys are requested.
    pub fn apis(&mut self) -> &mut ApiSet {
        match self {
            Self::Changes { query, .. } => &mut query.apis,
            Self::PastKeys(query) => &mut query.apis,
        }
    }
}

/// The parameters of both paths.
#[derive(Default)]
struct Parameters {
    key: Option<Vec<u8>>,
    api: Option<u8>,
    is_prefix: bool,
    from: Option<PointInTime>,
    to: Option<PointInTime>,
    at: Option<PointInTime>,
    user: Option<String>,
    limit: Option<usize>,
    next: Option<String>,
    follow: bool,
}

fn wrong_value(name: &str, expected: &str, text: &str) -> String {
    format!("{name}: expected {expected}, but got {text:?}")
}

fn parse_text<'v>(name: &str, value: &'v [u8]) -> Result<&'v str, String> {
    std::str::from_utf8(value).map_err(|_| format!("{name}: the value is not UTF-8"))
}

pub(super) fn parse_flag(name: &str, value: &[u8]) -> Result<bool, String> {
    match parse_text(name, value)? {
        "true" | "1" => Ok(true),
        "false" | "0" | "" => Ok(false),
        text => Err(wrong_value(name, "true or false", text)),
    }
}

pub(super) fn parse_moment(
    name: &str,
    value: &[u8],
    parse: fn(&str, UnixNanos) -> Result<PointInTime, String>,
    now: UnixNanos,
) -> Result<PointInTime, String> {
    let text = parse_text(name, value)?;
    let wrong = |expected: &str| wrong_value(name, expected, text);
    parse(text, now).map_err(|why| why.strip_prefix("expected ").map_or(format!("{name}: {why}"), wrong))
}

/// The names and values of a query, without their escapes.
pub(super) fn decoded_pairs(query: &[u8]) -> Result<Vec<(String, Vec<u8>)>, String> {
    let (mut pairs, mut decoded) = (Vec::new(), Vec::new());
    let walked =
        walk_pairs(query, &mut decoded, |name, value| pairs.push((String::from_utf8_lossy(name).into_owned(), value)));
    walked.map_err(|error| String::from_utf8_lossy(&error).into_owned())?;
    Ok(pairs.into_iter().map(|(name, value)| (name, value.text(&decoded).to_vec())).collect())
}

/// Returns false if the parameter doesn't belong to the view.
fn set_in_view(view: &mut HistoryView, name: &str, value: &[u8]) -> Result<bool, String> {
    match name {
        "deleted" => view.only_removals = parse_flag(name, value)?,
        "deletion-starts" => view.only_deletion_starts = parse_flag(name, value)?,
        "feed" if value == b"all" => (view.has_intents, view.omits_routine) = (true, false),
        "feed" => {
            view.omits_routine = parse_flag(name, value)?;
            view.has_intents = view.omits_routine;
        }
        "fold" => view.folds_accidents = parse_flag(name, value)?,
        "suffix" => view.suffix = value.to_vec(),
        "diff" => view.has_diff = parse_flag(name, value)?,
        "secrets" => view.secrets = if parse_flag(name, value)? { Secrets::Shown } else { Secrets::Hidden },
        "exclude" if value.is_empty() => return Err(wrong_value(name, "a prefix such as /registry/leases/", "")),
        "exclude" if view.excluded.len() == EXCLUDED_MAX => {
            return Err(format!("exclude: at most {EXCLUDED_MAX} prefixes are allowed; use fewer, shorter ones"));
        }
        "exclude" => view.excluded.push(value.to_vec()),
        "namespace" => match parse_text(name, value)? {
            text if text.is_empty() || text.contains('/') => {
                return Err(wrong_value(name, "a name such as kube-system", text));
            }
            text => view.namespace = Some(text.to_owned()),
        },
        _ => return Ok(false),
    }
    Ok(true)
}

impl Parameters {
    fn set(&mut self, name: &[u8], value: &[u8], now: UnixNanos) -> Result<(), String> {
        let name = String::from_utf8_lossy(name);
        if name == "key" {
            self.key = Some(value.to_vec());
            return Ok(());
        }

        let text = parse_text(&name, value)?;
        let wrong = |expected: &str| wrong_value(&name, expected, text);
        let flag = || parse_flag(&name, value);
        let point = |parse| parse_moment(&name, value, parse, now).map(Some);

        match &*name {
            "api" => {
                self.api =
                    Some(text.parse::<u8>().ok().filter(|api| matches!(*api, 2 | 3)).ok_or_else(|| wrong("2 or 3"))?)
            }
            "prefix" => self.is_prefix = flag()?,
            "follow" => self.follow = flag()?,
            "from" => self.from = point(moment::parse)?,
            "to" => self.to = point(moment::parse_end)?,
            "at" => self.at = point(moment::parse)?,
            "user" => self.user = Some(text.to_owned()),
            "limit" => {
                let limit = text.parse::<usize>().ok().filter(|limit| (1..=LIMIT_MAX).contains(limit));
                self.limit = Some(limit.ok_or_else(|| wrong(&format!("a number from 1 to {LIMIT_MAX}")))?);
            }
            "continue" => self.next = Some(text.to_owned()),
            _ => return Err(format!("unknown parameter {name:?}")),
        }
        Ok(())
    }

    /// The name of a parameter that is set, but not accepted.
    fn unexpected(&self, is_past: bool) -> Option<&'static str> {
        let of_changes = [
            ("from", self.from.is_some()),
            ("to", self.to.is_some()),
            ("user", self.user.is_some()),
            ("follow", self.follow),
        ];
        let of_pages = [("limit", self.limit.is_some()), ("continue", self.next.is_some())];
        let unexpected = match is_past {
            false => vec![("at", self.at.is_some())],
            true if self.is_prefix => of_changes.to_vec(),
            true => of_changes.into_iter().chain(of_pages).collect(),
        };
        unexpected.into_iter().find(|(_, is_set)| *is_set).map(|(name, _)| name)
    }
}

/// Parses the query of `/history`, or of `/history/at` if `is_past` is set. `now` is the current time.
///
/// # Errors
/// A message that names the parameter.
pub fn parse(query: &[u8], is_past: bool, now: UnixNanos) -> Result<HistoryRequest, String> {
    parse_with_view(query, is_past, now, None)
}

/// Like [`parse`], but also accepts the parameters of `view`, and sets them there.
pub(crate) fn parse_with_view(
    query: &[u8],
    is_past: bool,
    now: UnixNanos,
    mut view: Option<&mut HistoryView>,
) -> Result<HistoryRequest, String> {
    let mut parameters = Parameters::default();
    for (name, value) in decoded_pairs(query)? {
        if !view.as_mut().map_or(Ok(false), |view| set_in_view(view, &name, &value))? {
            parameters.set(name.as_bytes(), &value, now)?;
        }
    }

    // The range of an accident must not span deletions that the search doesn't see.
    let is_partial = |view: &HistoryView| {
        !view.omits_routine || view.only_removals || parameters.user.is_some() || parameters.follow
    };
    if view.as_ref().is_some_and(|view| view.folds_accidents && is_partial(view)) {
        return Err("fold needs feed=true, and can't be used with deleted, user or follow".to_owned());
    }
    if let Some(view) = &mut view {
        view.prefix = parameters.key.clone().unwrap_or_default();
    }

    if parameters.key.is_none() && view.is_some_and(|view| view.namespace.is_some()) {
        (parameters.key, parameters.is_prefix) = (Some(KUBERNETES_PREFIX.to_vec()), true);
    }
    if let Some(name) = parameters.unexpected(is_past) {
        let needs_prefix = is_past && matches!(name, "limit" | "continue");
        let hint = if needs_prefix { "needs prefix=true" } else { "is not a parameter of this path" };
        return Err(format!("{name} {hint}"));
    }
    let Parameters { key, api, is_prefix, from, to, at, user, limit, next, follow } = parameters;
    let key = key.filter(|key| is_prefix || !key.is_empty()).ok_or("key is missing")?;
    let apis = ApiSet { v2: api != Some(3), v3: api != Some(2) };
    let limit = limit.unwrap_or(LIMIT_DEFAULT);
    let wrong_cursor = || "continue: expected the value `next` of an earlier response".to_owned();
    if is_past {
        let at = at.ok_or("at is missing")?;
        let after = next.map(|next| KeyCursor::parse(&next).ok_or_else(wrong_cursor)).transpose()?;
        let page = is_prefix.then_some(PageQuery { limit, after });
        return Ok(HistoryRequest::PastKeys(PastKeysQuery { key, apis, at, page }));
    }
    let cursor = next.map(|next| ChangeCursor::parse(&next).ok_or_else(wrong_cursor)).transpose()?;
    if follow && (to.is_some() || cursor.is_some()) {
        return Err("follow can't be used with to or continue".to_owned());
    }
    let query = ChangeQuery { key, is_prefix, apis, from, to, user, limit, cursor, shows_clients: apis };
    Ok(HistoryRequest::Changes { query: Box::new(query), follow })
}

/// The body of an error, which is also the last line of an interrupted response.
#[must_use]
pub fn error_line(message: &str) -> Vec<u8> {
    format!("{}\n", json!({ "error": message })).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(query: &str, is_past: bool) -> Result<HistoryRequest, String> {
        parse(query.as_bytes(), is_past, UnixNanos::ZERO)
    }

    #[test]
    fn keys_can_have_any_bytes() {
        let Ok(HistoryRequest::Changes { query, follow: false }) = parsed("key=a%00%ff%26+b&api=3&limit=7", false)
        else {
            panic!("the query is valid")
        };
        assert_eq!((&*query.key, query.limit, query.apis), (&b"a\0\xff& b"[..], 7, ApiSet { v2: false, v3: true }));
    }

    #[test]
    fn errors_name_the_parameter() {
        for (query, is_past, expected) in [
            ("", false, "key is missing"),
            ("key=", false, "key is missing"),
            ("key=a", true, "at is missing"),
            ("key=a&api=4", false, "api: expected 2 or 3, but got \"4\""),
            ("key=a&limit=0", false, "limit: expected a number from 1 to 1000, but got \"0\""),
            ("key=a&limit=9", true, "limit needs prefix=true"),
            ("key=a&at=1&user=b", true, "user is not a parameter of this path"),
            ("key=a&at=1", false, "at is not a parameter of this path"),
            ("key=a&continue=x", false, "continue: expected the value `next` of an earlier response"),
            ("key=a&follow=true&to=1", false, "follow can't be used with to or continue"),
            ("key=a&prefix=yes", false, "prefix: expected true or false, but got \"yes\""),
            ("key=a&kex=b", false, "unknown parameter \"kex\""),
            ("key=a%", false, "invalid URL escape \"%\""),
        ] {
            let found = parsed(query, is_past).map(|_| ()).unwrap_err();
            assert!(found.contains(expected), "{query}: {found}");
        }
        assert!(parsed("key=a&from=x", false).unwrap_err().starts_with("from: expected an index of API 2 (4711)"));
        assert!(parsed("key=&prefix=true&at=2h", true).is_ok());
    }
}
