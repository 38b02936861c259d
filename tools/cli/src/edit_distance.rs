//! Compares words, to suggest similar names.

/// The number of characters to insert, remove or replace to turn `one` into `other`.
pub fn edit_distance(one: &str, other: &str) -> usize {
    let other: Vec<char> = other.chars().collect();
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (line, letter) in one.chars().enumerate() {
        let mut before = row[0];
        row[0] = line + 1;
        for (at, wanted) in other.iter().enumerate() {
            let replaced = before + usize::from(letter != *wanted);
            before = row[at + 1];
            row[at + 1] = replaced.min(before + 1).min(row[at] + 1);
        }
    }
    row[other.len()]
}

#[test]
fn changed_characters_are_counted() {
    for (one, other, wanted) in [("", "abc", 3), ("gett", "get", 1), ("mmeber", "member", 2), ("a", "a", 0)] {
        assert_eq!(edit_distance(one, other), wanted, "{one} {other}");
    }
}
