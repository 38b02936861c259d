//! Differences of whole values.

use ringd_values::{Secrets, diff};

use crate::{SECRET_KEY, bytes, deployment, secret};

pub fn hunks(before: impl AsRef<[u8]>, after: impl AsRef<[u8]>) -> String {
    diff(b"/key", Some(before.as_ref()), Some(after.as_ref()), Secrets::Hidden).text
}

/// Applies hunks, and checks their positions and context.
pub fn patch(old: &str, hunks: &str) -> String {
    let old: Vec<&str> = old.split_inclusive('\n').collect();
    let (mut at, mut new) = (0, Vec::new());
    for hunk in hunks.split("@@ -").skip(1) {
        let (header, body) = hunk.split_once(" @@\n").unwrap();
        let [removed, added] = <[&str; 2]>::from(header.split_once(" +").unwrap()).map(|position| {
            let (line, count) = position.split_once(',').unwrap_or((position, "1"));
            let count: usize = count.parse().unwrap();
            let start = line.parse::<usize>().unwrap() - count.min(1);
            start..start + count
        });
        let without =
            |sign| body.split_inclusive('\n').filter(move |line| !line.starts_with(sign)).map(|line| &line[1..]);

        new.extend(&old[at..removed.start]);
        assert_eq!(new.len(), added.start, "{hunks}");
        new.extend(without('-'));
        assert_eq!(new.len(), added.end, "{hunks}");
        at = removed.end;
        assert!(without('+').eq(old[removed].iter().copied()), "{hunks}");
    }
    new.concat() + &old[at..].concat()
}

#[test]
fn a_changed_field_is_one_line() {
    let text = hunks(deployment("nginx:1"), deployment("nginx:2"));
    let changed: Vec<&str> = text.lines().filter(|line| !line.starts_with(' ')).collect();
    assert_eq!(changed, ["@@ -14,7 +14,7 @@", "-        image: nginx:1", "+        image: nginx:2"]);

    let json = |limit| format!(r#"{{"comment":"{}","limit":{limit}}}"#, "x".repeat(300));
    assert!(hunks(json(1), json(2)).ends_with("-  \"limit\": 1\n+  \"limit\": 2\n }\n"));
    assert_eq!(hunks("a", "b"), "@@ -1 +1 @@\n-a\n+b\n");
    assert_eq!(hunks("a", "a\n"), "@@ -1 +1 @@\n-a\n\\ No newline at end of value\n+a\n");
}

#[test]
fn different_bytes_never_look_the_same() {
    let texts = ["", "\n", "a", "a\n", "a\r\n", "{}", "{ }", "\0", "\x01", "k8s:enc:a:v1:k:1", "k8s:enc:a:v1:k:2"];
    let objects = [secret("a"), secret("b"), [secret("a"), bytes(3, "")].concat()];
    let values = texts.map(str::as_bytes).into_iter().chain(objects.iter().map(Vec::as_slice));
    let values: Vec<_> = values.map(Some).chain([None]).collect();

    for secrets in [Secrets::Hidden, Secrets::Shown] {
        for (&before, &after) in values.iter().flat_map(|before| values.iter().map(move |after| (before, after))) {
            let text = diff(SECRET_KEY, before, after, secrets).text;
            assert_eq!(text.lines().any(|line| line.starts_with(['+', '-'])), before != after, "{before:?} {after:?}");
        }
    }
}

#[test]
fn long_values_have_complete_diffs() {
    let half = "a\n".repeat(30_000);
    assert_eq!(hunks(format!("{half}b\n{half}"), format!("{half}c\n{half}")).lines().count(), 9);

    let (old, new) = ("a\nb\n".repeat(30_000), "b\nb\na\n".repeat(20_000));
    assert!(patch(&old, &hunks(&old, &new)) == new);
}
