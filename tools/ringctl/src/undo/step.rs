//! A key in a plan, and its line in the preview.

use ringd_core::history::text::escape;
use ringd_input::terminal::{self, Layout};
use ringd_values::undo::Remedy;
use serde_json::{Value, json};

use crate::key_history::bytes;
use crate::output::{print_diff, println};

#[derive(Clone, Default)]
pub struct Step {
    pub key: Vec<u8>,
    /// `None` for an empty directory of the v2 API.
    pub value: Option<Vec<u8>>,
    /// The revision or index that the key must still have, or 0 if it must not exist.
    pub current: u64,
    /// The lease of the restored key, or 0.
    pub lease: i64,
    /// The rank of a Kubernetes object, and the revision or index of the key's creation.
    pub(super) order: (u64, u64),
    /// Only Kubernetes objects have a family. Its members are written in one transaction.
    pub family: Option<u64>,
    pub(super) root: Option<String>,
    /// The object exists, but is being deleted.
    pub stops_deletion: bool,
    /// Who may be deleting the object.
    pub suspect: String,
    /// For an encrypted object that exists, the revision of its creation.
    pub current_created: Option<i64>,
    /// The user should read the notes or the reason.
    pub is_risk: bool,
    /// The data of a volume doesn't return.
    pub is_lost: bool,
    /// The object is left out because it is live.
    pub differs: bool,
    pub(super) was_leased: bool,
    pub(super) was_terminating: bool,
    /// The key is left out because it had a lease or a TTL.
    pub(super) is_skipped: bool,
    /// Why a Kubernetes object is left out.
    pub(super) reason: Option<String>,
    pub(super) obstacle: Option<String>,
    /// How an object that is left out can return, and the command for that.
    pub(super) remedy: Option<Remedy>,
    pub(super) command: Option<String>,
    pub(super) notes: Vec<String>,
    pub(super) object: Option<String>,
    pub(super) diff: Option<String>,
    pub(super) short_diff: Option<String>,
}

impl Step {
    /// A step that writes the current value of a key again.
    pub fn unchanged(key: &[u8], value: Vec<u8>, current: u64, lease: i64) -> Self {
        Self { key: key.to_vec(), value: Some(value), current, lease, ..Self::default() }
    }

    pub(super) fn new(line: &Value, skips_leased: bool) -> Option<Self> {
        let text = |name: &str| line[name].as_str().map(str::to_owned);
        // Older members name no remedy.
        let rollback = if line["object"].is_string() { Remedy::Apply } else { Remedy::Exact };
        let remedy = line["remedy"].as_str().and_then(Remedy::parse).or((line["differs"] == true).then_some(rollback));
        let step = Self {
            remedy,
            key: bytes(line, "key")?,
            object: text("object"),
            reason: text("reason"),
            root: text("root"),
            is_risk: line["risk"] == true,
            is_lost: line["lost"] == true,
            notes: serde_json::from_value(line["notes"].clone()).unwrap_or_default(),
            differs: line["differs"] == true,
            diff: text("diff"),
            short_diff: text("shortDiff"),
            ..Self::default()
        };
        if step.reason.is_some() {
            return Some(step);
        }

        Some(Self {
            value: bytes(line, "value"),
            current: line["current"].as_u64()?,
            lease: u64::from_str_radix(line["newLease"].as_str().unwrap_or("0"), 16).ok()?.cast_signed(),
            order: (line["rank"].as_u64().unwrap_or(0), line["created"].as_u64()?),
            was_leased: line["leased"] == true,
            was_terminating: line["terminating"] == true,
            is_skipped: skips_leased && line["leased"] == true,
            obstacle: text("obstacle"),
            family: line["family"].as_u64(),
            stops_deletion: line["stopsDeletion"] == true,
            suspect: text("suspect").unwrap_or_default(),
            current_created: line["currentCreated"].as_i64(),
            ..step
        })
    }

    pub fn name(&self) -> String {
        escape(&self.key, false)
    }

    pub(super) const fn action(&self) -> &'static str {
        match self {
            Self { is_skipped: true, .. } | Self { reason: Some(_), .. } => "skip",
            Self { obstacle: Some(_), .. } => "blocked",
            Self { current: 0, .. } => "create",
            _ => "replace",
        }
    }

    pub const fn is_written(&self) -> bool {
        !self.is_skipped && self.reason.is_none() && self.obstacle.is_none()
    }

    pub fn is_kind(&self, kind: &str) -> bool {
        self.object.as_ref().is_some_and(|object| object.split(' ').next() == Some(kind))
    }

    pub fn is_blocked(&self) -> bool {
        self.action() == "blocked"
    }

    pub const fn needs_attention(&self) -> bool {
        self.is_risk || self.differs || self.root.is_some() && self.obstacle.is_some()
    }

    /// The name of the object, and all that the plan says about the key.
    pub fn remarks(&self) -> String {
        let leased = self.was_leased.then_some("had a lease or a TTL");
        let notes = [self.object.as_deref(), leased, self.reason.as_deref(), self.obstacle.as_deref()];
        let notes: Vec<&str> = notes.into_iter().flatten().chain(self.notes.iter().map(String::as_str)).collect();
        terminal::escape(&notes.join("; "), Layout::OneLine).into_owned()
    }

    /// The line that reports lost data.
    pub(super) fn loss(&self) -> Option<String> {
        self.is_lost.then(|| format!("DATA LOST: {}", self.remarks()))
    }

    /// The key with its remarks, and below it the command if there is one.
    pub fn lines(&self, action: &str) -> impl Iterator<Item = String> {
        let first = format!("{action:<7}  {}  {}", self.name(), self.remarks()).trim_end().to_owned();
        [first].into_iter().chain(self.command.as_ref().map(|command| format!("{:<7}  {command}", "")))
    }

    pub(super) fn print_json(&self) {
        let Self { object, reason, obstacle, notes, diff, command, .. } = self;
        let line = json!({
            "action": self.action(), "key": self.name(), "object": object, "leased": self.was_leased,
            "terminating": self.was_terminating, "obstacle": obstacle, "diff": diff, "reason": reason, "notes": notes,
            "command": command, "lost": self.is_lost
        });
        println(&line.to_string());
    }

    pub(super) fn print(&self, shows_managed_fields: bool) {
        self.lines(self.action()).for_each(|line| println(&line));

        if let Some(diff) = self.short_diff.as_ref().filter(|_| !shows_managed_fields).or(self.diff.as_ref()) {
            print_diff(diff);
        }
    }
}
