//! Selects changes by key.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::history::replay::{EntryChanges, Replay, ReplayedEntry};
use ringd_storage::payload::v3::KeyRange;

use super::change::{ApiVersion, LoggedChange};

/// A key, or everything below a directory.
struct KeyPattern {
    /// The v3 key, or the beginning of the v3 keys.
    text: Vec<u8>,
    /// The path in the v2 API, without a trailing slash.
    path: Vec<u8>,
    /// Whether the keys below `path` are selected, too, and the v3 keys that begin with `text`.
    is_prefix: bool,
    /// The v2 key after the last change: its value, `Some(None)` for a directory, or `None` if there is no such key.
    /// If a directory above the key is deleted, this is the previous value in the deletion of the key.
    current: Option<Option<Vec<u8>>>,
    has_changed: bool,
}

pub struct KeySelection {
    patterns: Vec<KeyPattern>,
    api: Option<ApiVersion>,
}

pub(super) fn is_below(key: &[u8], dir: &[u8]) -> bool {
    key.strip_prefix(dir).is_some_and(|rest| rest.starts_with(b"/"))
}

impl KeySelection {
    /// Selects `keys`, or everything if there are none. A key that ends with a slash also selects all keys below it.
    pub fn new(keys: &[String], api: Option<ApiVersion>) -> Self {
        let pattern = |key: &String| {
            // `/` selects all keys.
            let text = if key == "/" { Vec::new() } else { key.as_bytes().to_vec() };
            let is_prefix = key.ends_with('/');
            let path = text.strip_suffix(b"/").unwrap_or(&text).to_vec();
            KeyPattern { text, path, is_prefix, current: None, has_changed: false }
        };
        Self { patterns: keys.iter().map(pattern).collect(), api }
    }

    /// Selects one key. With `is_prefix`, selects all v3 keys that begin with `key`, the v2 path `key`, and everything below it.
    #[must_use]
    pub fn one(key: &[u8], is_prefix: bool) -> Self {
        let path = key.strip_suffix(b"/").unwrap_or(key).to_vec();
        let pattern = KeyPattern { text: key.to_vec(), path, is_prefix, current: None, has_changed: false };
        Self { patterns: vec![pattern], api: None }
    }

    /// Whether a v3 key is selected.
    #[must_use]
    pub fn has_v3_key(&self, key: &[u8]) -> bool {
        self.patterns.is_empty() || self.patterns.iter().any(|pattern| pattern.has_v3_key(key))
    }

    /// The selected keys that no change has affected.
    pub fn unchanged(&self) -> impl Iterator<Item = Cow<'_, str>> {
        let unchanged = self.patterns.iter().filter(|pattern| !pattern.has_changed);
        unchanged.map(|pattern| match pattern.text.as_slice() {
            b"" => Cow::Borrowed("/"),
            text => String::from_utf8_lossy(text),
        })
    }

    /// Whether exactly one key is selected, and no keys below it.
    pub fn is_single_key(&self) -> bool {
        matches!(self.patterns.as_slice(), [only] if !only.is_prefix)
    }

    /// Loads the current v2 keys before the first change.
    ///
    /// # Errors
    /// A message if a value can't be read from its file.
    pub fn load_current(&mut self, replay: &Replay) -> Result<(), String> {
        for pattern in &mut self.patterns {
            pattern.current = match pattern.path.as_slice() {
                b"" => Some(None),
                path => match replay.machine.store.lookup(path) {
                    Ok(node) => Some(replay.value_of(&node)?.map(Cow::into_owned)),
                    Err(_) => None,
                },
            };
        }
        Ok(())
    }

    /// A quick check whether the entry can affect the selected keys. Most entries of a long log don't.
    pub fn may_match(&self, step: &ReplayedEntry) -> bool {
        let EntryChanges { events, changes, .. } = &step.done;
        // An entry without events may be a refused request for one of the keys.
        if self.patterns.is_empty() || events.is_empty() && changes.is_empty() {
            return true;
        }
        self.patterns.iter().any(|pattern| {
            let path = &pattern.path;
            events.iter().any(|event| {
                let key = event.key();
                key == path || is_below(key, path) || is_below(path, key)
            }) || changes.iter().any(|change| pattern.has_v3_key(change.kv.key()))
        })
    }

    /// Returns the change if it affects a selected key, and the deletions of selected keys that it implies.
    pub fn filter<'s>(&mut self, change: LoggedChange<'s>) -> Vec<LoggedChange<'s>> {
        if self.api.is_some() && self.api != change.api {
            return Vec::new();
        }
        if self.patterns.is_empty() {
            return vec![change];
        }

        let mut wanted = Vec::new();
        for pattern in &mut self.patterns {
            let before = wanted.len();
            let key = &*change.key;
            let is_own = change.api == Some(ApiVersion::V2) && key == pattern.path;
            let is_selected = match change.api {
                Some(ApiVersion::V2) => is_own || pattern.is_prefix && is_below(key, &pattern.path),
                Some(ApiVersion::V3) => pattern.has_v3_key(key),
                None => false,
            };
            if is_selected {
                wanted.push(change.clone());
            }
            if change.api == Some(ApiVersion::V2) && change.refused.is_none() {
                wanted.extend(pattern.update(&change, is_own));
            }
            pattern.has_changed |= wanted.len() > before && change.refused.is_none();
        }

        // Several patterns may select the same key.
        let mut keys = BTreeSet::new();
        wanted.retain(|change| keys.insert(change.key.to_vec()));
        wanted
    }
}

impl KeyPattern {
    fn has_v3_key(&self, key: &[u8]) -> bool {
        key == self.text || self.is_prefix && key.starts_with(&self.text)
    }

    /// Updates the current v2 key. If the change deletes a directory above the key, returns the deletion of the key.
    fn update<'s>(&mut self, change: &LoggedChange<'s>, is_own: bool) -> Option<LoggedChange<'s>> {
        let key = &*change.key;
        if !change.removes {
            if is_own {
                self.current = Some(change.value.map(<[u8]>::to_vec));
            } else if self.current.is_none() && is_below(key, &self.path) {
                self.current = Some(None);
            }
            return None;
        }
        if !is_own && !is_below(&self.path, key) {
            return None;
        }
        let before = self.current.take().filter(|_| !is_own)?;
        let removed_directory = if let Cow::Borrowed(key) = change.key { Some(key) } else { None };
        let (key, is_dir) = (self.path.clone().into(), before.is_none());
        Some(LoggedChange { key, is_dir, before: before.map(Into::into), removed_directory, ..change.clone() })
    }
}

/// Returns the end of the range of v3 keys that begin with `prefix`. If the range has no upper bound, the end is `\0`.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    crate::v3::prefix_end(prefix)
}

/// Calls `then` with the range of v3 keys that begin with `prefix`. An empty prefix selects all keys.
pub fn with_prefix_range<R>(prefix: &[u8], then: impl FnOnce(KeyRange<'_>) -> R) -> R {
    then(KeyRange { key: if prefix.is_empty() { b"\0" } else { prefix }, end: &prefix_end(prefix) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_become_ranges() {
        let end = |prefix: &[u8]| with_prefix_range(prefix, |range| (range.key.to_vec(), range.end.to_vec()));
        assert_eq!(end(b"/a/"), (b"/a/".to_vec(), b"/a0".to_vec()));
        assert_eq!(end(b"a\xff"), (b"a\xff".to_vec(), b"b".to_vec()));
        assert_eq!(end(b""), (b"\0".to_vec(), b"\0".to_vec()));
    }
}
