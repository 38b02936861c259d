//! `ringbench report` with files as people have them.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::{Value, json};

/// The output of `ringbench put --json` in version 0.5.0.
const RELEASED: &str = r#"{"command":"put","target":"http://h:1","clients":64,"streams":null,"key_space":10000,"value_size":128,"seed":1,
"seconds":10.0,"requests":1000,"requests_per_second":100.0,"latency_us":{"mean":5.0,"p50":4.0,"p90":6.0,"p99":8.0,"p99.9":9.0,"max":9.5},
"errors":{"total":0,"by_status":{},"connection":0,"timeout":0},"server_cpu_us_per_request":null}"#;

fn ringbench(dir: &Path, arguments: &[&str]) -> (Output, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_ringbench"))
        .args(arguments)
        .current_dir(dir)
        .output()
        .expect("ringbench runs");
    let text = String::from_utf8([&*output.stdout, &*output.stderr].concat()).expect("text");
    (output, text)
}

#[test]
fn the_page_has_charts_and_keeps_a_label_as_text() {
    let (dir, label) = (tempfile::tempdir().expect("a directory"), "</th></svg><script>alert(1)</script>&amp;");
    let (disk, _) = ringbench(dir.path(), &["wal", "--quick", "--samples=2", "--json", "--label", label, "."]);
    let mut hostile: Value = serde_json::from_slice(&disk.stdout).expect("a result");
    for field in ["device", "version", "dir"] {
        hostile[field] = label.into();
    }
    hostile["problems"] = json!([label]);
    hostile["timeline"] = json!([{"requests_per_second": 1e308, "p99_us": -1, "max_us": 0}, 7, {"p99_us": 1e308}]);
    fs::write(dir.path().join("a.json"), [disk.stdout, hostile.to_string().into()].concat()).expect("a file");

    let (output, text) = ringbench(dir.path(), &["report", "a.json", "--html", "a.html"]);
    assert!(output.status.success() && text.contains("ringd's sync p99 ms") && text.contains("Round 2 of"), "{text}");
    let page = fs::read_to_string(dir.path().join("a.html")).expect("a page");
    assert_eq!(["<svg", "</svg>", "<script", "src=", "href="].map(|part| page.matches(part).count()), [5, 5, 0, 0, 0]);
    assert!(page.contains("&lt;script&gt;alert(1)&lt;/script&gt;&amp;amp;"), "{page}");
}

#[test]
fn results_of_an_earlier_release_are_read_in_several_forms() {
    let dir = tempfile::tempdir().expect("a directory");
    let faster = RELEASED.replace(":100.0", ":300.0");
    let utf16: Vec<u8> = format!("\u{feff}[{faster},\r\n{faster}]").encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(dir.path().join("a.json"), [RELEASED; 2].join("\n")).expect("a file");
    fs::write(dir.path().join("b.json"), utf16).expect("a file");

    let (_, text) = ringbench(dir.path(), &["report", "a.json", "b.json", "--html", "a.html"]);
    let words =
        |line: usize| text.lines().nth(line).unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!([0, 1].map(words), ["ringbench put a.json b.json", "requests/s 100 300 3×, better"], "{text}");
}

#[test]
fn other_files_are_named_and_no_result_is_overwritten() {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, content) in
        [("a.json", RELEASED), ("empty", ""), ("text", "put http://h:1: 64 clients"), ("other", "{}")]
    {
        fs::write(dir.path().join(name), content).expect("a file");
    }

    for (arguments, words) in [
        (&["report", "a.json", "missing"][..], "cannot read missing"),
        (&["report", "empty"], "empty is not the output of ringbench with --json: it is empty"),
        (&["report", "text"], "text is not the output of ringbench with --json"),
        (&["report", "other"], "number 1 is no result"),
        (&["report", "--html", "a.json", "other"], "a.json has results"),
    ] {
        let (output, text) = ringbench(dir.path(), arguments);
        assert!(!output.status.success() && text.contains(words), "{text}");
    }
}
