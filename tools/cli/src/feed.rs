//! Prints the lines of the feed in the same way in `ringctl` and `ringwal`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_core::history::change::REQUEST_MARKS;
use ringd_core::history::text::escape;
use ringd_input::terminal::{self, Layout, item};
use serde_json::Value;

use crate::shell_word;

/// The root of Kubernetes that `--namespace` tries first, and the prefix of all roots.
pub const DEFAULT_ROOT: &[u8] = b"/registry/";

/// The arguments of `ringctl restore` besides the range, each with a space before it. They repeat the filters of the feed, because
/// the range may have deletions that the filters hide.
#[derive(Default)]
pub struct UndoArguments {
    pub options: String,
    pub key: Option<String>,
}

impl UndoArguments {
    fn command(&self, change: &Value) -> Option<String> {
        let has_content =
            change["dir"] == true || change["object"].as_str().is_some_and(|name| name.starts_with("Namespace "));
        let accident = Some(&change["accident"]).filter(|accident| accident["count"] != 1 || has_content)?;
        let (since, until) = (accident["since"].as_str()?, accident["until"].as_str()?);
        let key = self.key.clone().or_else(|| Some(format!(" {}", shell_word(other_root(change)?.as_bytes()))));
        Some(format!(
            "  undo: ringctl restore --since {since} --until {until}{}{}",
            self.options,
            key.unwrap_or_default()
        ))
    }
}

/// The words for a change that was only requested.
pub fn request_note(has_mark: impl FnMut(&str) -> bool) -> Option<&'static str> {
    match REQUEST_MARKS.map(has_mark) {
        [true, true] => Some("request, result unknown"),
        [true, false] => Some("request"),
        [false, _] => None,
    }
}

/// The bytes of the field `name`. If they aren't UTF-8, the server sends them in a field with the suffix `Base64`.
pub fn bytes(object: &Value, name: &str) -> Option<Vec<u8>> {
    let decoded = || STANDARD.decode(object[format!("{name}Base64")].as_str()?).ok();
    object[name].as_str().map(|text| text.as_bytes().to_vec()).or_else(decoded)
}

/// The moment of a change, as `--at` accepts it.
pub fn number(change: &Value) -> String {
    match (&change["index"], &change["revision"]) {
        (Value::Number(index), _) => index.to_string(),
        (_, Value::Null) => format!("raft:{}", change["raft"]),
        (_, revision) => format!("rev:{revision}"),
    }
}

fn other_root(change: &Value) -> Option<&str> {
    change["root"].as_str().filter(|root| root.as_bytes() != DEFAULT_ROOT)
}

/// As in `07:20:51 Deployment shop/web kubectl-set image 1.4 → 1.5  (rev:397)`.
pub fn line(change: &Value, undo: &UndoArguments) -> String {
    let text = |name: &str| Some(terminal::escape(change[name].as_str()?, Layout::OneLine).into_owned());
    let time = change["time"].as_str().and_then(|time| time.get(11..19)).map(str::to_owned);
    let key = bytes(change, "key").map(|key| escape(&key, false));
    let root = other_root(change).map_or_else(String::new, |root| format!("  in {}", escape(root.as_bytes(), false)));

    // The user of all objects is the kube-apiserver.
    let author = text(if change["object"].is_string() { "manager" } else { "user" });
    let words: Vec<String> = [time, text("object").or(key), author, text("intent")].into_iter().flatten().collect();
    let request = request_note(|mark| change[mark] == true).map_or_else(String::new, |note| format!(", {note}"));
    let commit = if change["committed"] == false { ", not known to be committed" } else { "" };
    let undo = undo.command(change).unwrap_or_default();
    format!("{}\n", item(&format!("{}  ({}{request}{commit}){root}{undo}", words.join(" "), number(change))))
}
