//! Finds the pattern of a v2 role that matches a key, without trying each one.

/// The positions of the patterns in a list, sorted by pattern. A pattern is an exact path, or a prefix followed by `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PatternIndex {
    exact: Vec<usize>,
    /// No prefix starts with another one, so only the last one before a key can match it.
    prefixes: Vec<usize>,
}

/// A pattern that ends with `*`, without this character.
fn prefix(patterns: &[String], at: usize) -> &[u8] {
    &patterns[at].as_bytes()[..patterns[at].len() - 1]
}

impl PatternIndex {
    pub(super) fn new(patterns: &[String]) -> Self {
        let usable = (0..patterns.len()).filter(|&at| !patterns[at].is_empty());
        let (mut prefixes, mut exact): (Vec<usize>, Vec<usize>) = usable.partition(|&at| patterns[at].ends_with('*'));

        exact.sort_by_key(|&at| &patterns[at]);
        prefixes.sort_by_key(|&at| prefix(patterns, at));
        prefixes.dedup_by(|later, kept| prefix(patterns, *later).starts_with(prefix(patterns, *kept)));
        Self { exact, prefixes }
    }

    /// Whether one of the indexed `patterns` matches a key. With `recursive`, it must also match everything below the key.
    pub(super) fn matches(&self, patterns: &[String], key: &[u8], recursive: bool) -> bool {
        let before = &self.prefixes[..self.prefixes.partition_point(|&at| prefix(patterns, at) <= key)];
        before.last().is_some_and(|&at| key.starts_with(prefix(patterns, at)))
            || !recursive && self.exact.binary_search_by(|&at| patterns[at].as_bytes().cmp(key)).is_ok()
    }
}
