//! The differences between values in the lines of a response.

use ringd_values::{Decoded, Format, Secrets, diff, short_diff};
use serde_json::{Map, Value};

/// Adds the complete `diff`, and for a Kubernetes object the `shortDiff` that people see. Returns the former without its text.
pub fn put_diffs(
    line: &mut Map<String, Value>,
    key: &[u8],
    [before, after]: [Option<&[u8]>; 2],
    secrets: Secrets,
) -> Decoded {
    let mut complete = diff(key, before, after, secrets);
    let short = (complete.format == Format::Kubernetes).then(|| short_diff(key, before, after, secrets).text);

    let short = short.filter(|short| *short != complete.text);
    line.insert("diff".to_owned(), std::mem::take(&mut complete.text).into());
    line.extend(short.map(|short| ("shortDiff".to_owned(), short.into())));
    complete
}
