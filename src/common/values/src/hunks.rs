//! Unified diffs of texts.

use std::ops::Range;

use similar::{Algorithm, DiffTag};

const CONTEXT_LINES: usize = 3;
/// Limits time and memory. If both texts together have more lines between their first and last difference, these lines
/// appear as one replacement.
const COMPARED_LINES_MAX: usize = 100_000;

/// The hunks that turn `old` into `new`.
pub(crate) fn unified(old: &str, new: &str) -> String {
    // Most values have no final line break, so it is only mentioned if it has changed.
    if [old, new].iter().all(|text| !text.ends_with('\n')) {
        let [old, new] = [old, new].map(|text| if text.is_empty() { String::new() } else { format!("{text}\n") });
        return hunks(&old, &new);
    }
    hunks(old, new)
}

fn hunks(old: &str, new: &str) -> String {
    let (skipped, head) = equal_lines(lines(old), lines(new));
    let (old, new) = (&old[head..], &new[head..]);
    let (_, tail) = equal_lines(lines(old).rev(), lines(new).rev());
    let (old, new) = (&old[..old.len() - tail], &new[..new.len() - tail]);

    let header = |old, new| format!("@@ -{} +{} @@\n", position(skipped, old), position(skipped, new));
    let (old_count, new_count) = (lines(old).count(), lines(new).count());
    if old_count + new_count > COMPARED_LINES_MAX {
        let mut out = header(0..old_count, 0..new_count);
        lines(old).for_each(|line| push_line(&mut out, '-', line));
        lines(new).for_each(|line| push_line(&mut out, '+', line));
        return out;
    }

    let (old, new): (Vec<_>, Vec<_>) = (lines(old).collect(), lines(new).collect());
    let mut out = String::new();
    for hunk in similar::group_diff_ops(similar::capture_diff_slices(Algorithm::Myers, &old, &new), CONTEXT_LINES) {
        let (first, last) = (&hunk[0], &hunk[hunk.len() - 1]);
        out += &header(first.old_range().start..last.old_range().end, first.new_range().start..last.new_range().end);

        for (tag, removed, added) in hunk.iter().map(similar::DiffOp::as_tag_tuple) {
            if tag == DiffTag::Equal {
                old[removed].iter().for_each(|line| push_line(&mut out, ' ', line));
            } else {
                old[removed].iter().for_each(|line| push_line(&mut out, '-', line));
                new[added].iter().for_each(|line| push_line(&mut out, '+', line));
            }
        }
    }
    out
}

fn lines(text: &str) -> impl DoubleEndedIterator<Item = &str> + Clone {
    text.split_inclusive('\n')
}

/// The number and the bytes of the equal lines at the start, except those that a hunk needs as context.
fn equal_lines<'a>(old: impl Iterator<Item = &'a str> + Clone, new: impl Iterator<Item = &'a str>) -> (usize, usize) {
    let count = old.clone().zip(new).take_while(|(old, new)| old == new).count().saturating_sub(CONTEXT_LINES);
    (count, old.take(count).map(str::len).sum())
}

fn position(skipped: usize, lines: Range<usize>) -> String {
    let before = skipped + lines.start;
    match lines.len() {
        0 => format!("{before},0"),
        1 => format!("{}", before + 1),
        count => format!("{},{count}", before + 1),
    }
}

fn push_line(out: &mut String, sign: char, line: &str) {
    out.push(sign);
    out.push_str(line);
    if !line.ends_with('\n') {
        out.push_str("\n\\ No newline at end of value\n");
    }
}
