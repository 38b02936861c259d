//! Prints changes for `ringwal log`: a line for each, and its diff.

use std::io::{self, Write as _};

use ringd_cli::decoded;
use ringd_cli::feed::{self, UndoArguments, request_note};
use ringd_core::cluster::membership::Membership;
use ringd_core::history::change::{EntryContext, HistoryPosition, LoggedChange, RESTORED, UNKNOWN_MARKS};
use ringd_core::history::text::{escape, instant, short_value, shown_value, time_of_day};
use ringd_core::history::{change, describe};
use ringd_input::terminal::{self, Color, Layout};
use ringd_values::Secrets;
use serde_json::{Map, Value};

use crate::output::Out;

/// Parts of a line, with their colours.
type Words = Vec<(String, Option<Color>)>;

/// A change that may be printed. Its values are only decoded then, because `--lines` drops most changes.
pub struct PendingChange {
    line: Line,
    /// `None` if nothing is decoded.
    values: Option<Values>,
}

impl PendingChange {
    pub const fn of_feed(line: Value) -> Self {
        Self { line: Line::Feed(line), values: None }
    }
}

enum Line {
    Feed(Value),
    Json(Map<String, Value>),
    Text { start: Words, value: Option<String>, details: Words, origin: Words },
}

struct Values {
    key: Vec<u8>,
    before: Option<Vec<u8>>,
    after: Option<Vec<u8>>,
    removes: bool,
    /// False for refused requests, and if a value is damaged, which would look like a missing key.
    is_comparable: bool,
    /// False for a restore, and without the previous value.
    has_manager: bool,
}

impl Values {
    fn of(change: &LoggedChange<'_>) -> Option<Self> {
        (change.before.is_some() || change.value.is_some()).then(|| Self {
            key: change.key.to_vec(),
            before: change.before.as_deref().map(<[u8]>::to_vec),
            after: change.value.map(<[u8]>::to_vec),
            removes: change.removes,
            is_comparable: change.refused.is_none() && !change.has_damaged_value(),
            has_manager: !change.is_restore() && !change.lacks_value(),
        })
    }

    fn last(&self) -> &[u8] {
        self.after.as_deref().or(self.before.as_deref()).unwrap_or_default()
    }

    fn manager(&self) -> Option<String> {
        ringd_values::field_manager(self.before.as_deref(), self.after.as_deref().filter(|_| self.has_manager)?)
    }

    /// The text that replaces the values in the line, if one of them is a Kubernetes object.
    fn label(&self) -> Option<String> {
        let label = |value: &[u8]| decoded::label(&self.key, value);
        let overwritten = || Some(format!("{} → {}", label(self.before.as_deref()?)?, short_value(self.last())));
        let text = label(self.last()).or_else(overwritten)?;
        Some(format!("{}{}", terminal::escape(&text, Layout::OneLine), if self.removes { " → gone" } else { "" }))
    }
}

#[derive(Default)]
pub struct ChangePrinter {
    pub json: bool,
    pub patch: bool,
    /// Whether Kubernetes objects appear with their names and field managers.
    pub decodes: bool,
    pub secrets: Secrets,
    pub shows_managed_fields: bool,
    pub with_key: bool,
    /// Whether each line has its date, instead of a heading per day.
    pub is_dated: bool,
    /// The day of the last heading.
    pub day: String,
    /// Whether a printed diff has omitted data of a Secret.
    pub has_hidden: bool,
    /// Whether a line without a time has no column for it.
    pub lacks_times: bool,
    pub undo: UndoArguments,
}

impl ChangePrinter {
    /// The heading that precedes the first change of a day.
    pub fn heading(&mut self, cause: &EntryContext<'_>) -> Option<String> {
        self.day = day(cause).filter(|day| !self.json && !self.is_dated && *day != self.day)?;
        Some(format!("-- {} --", self.day))
    }

    pub fn prepare(&self, change: &LoggedChange<'_>, cause: &EntryContext<'_>, members: &Membership) -> PendingChange {
        let line =
            if self.json { Line::Json(change.object(cause, members)) } else { self.line(change, cause, members) };
        PendingChange { line, values: if self.json || self.decodes { Values::of(change) } else { None } }
    }

    pub fn print(&mut self, change: PendingChange, out: &mut Out) -> io::Result<()> {
        let values = change.values.as_ref();
        let compared = values.filter(|values| values.is_comparable);
        let manager = compared.and_then(Values::manager);
        let diff = compared.filter(|_| self.patch).map(|values| {
            let compared = [values.before.as_deref(), values.after.as_deref()];
            decoded::diff(&values.key, compared, self.secrets, self.json || self.shows_managed_fields)
        });

        match change.line {
            Line::Feed(line) => self.print_feed(&line, out),
            Line::Json(mut object) => {
                let summary = values.and_then(|values| ringd_values::summary(values.last()));
                object.extend(summary.map(|summary| ("object".to_owned(), summary.into())));
                object.extend(manager.map(|manager| ("manager".to_owned(), manager.into())));
                // Scripts rely on the stored bytes, so these stay even for Secrets.
                diff.iter().for_each(|diff| decoded::add_fields(&mut object, "diff", diff));
                out.line(Value::Object(object).to_string().as_bytes())
            }
            Line::Text { start, value, details, origin } => {
                let value = values.and_then(Values::label).or(value).map(|value| (value, None));
                let manager = manager.map(|manager| (format!("manager {}", escape(manager.as_bytes(), false)), None));
                let words = start.into_iter().chain(value).chain(details).chain(manager).chain(origin);
                out.colored_line(&words.flat_map(|word| [("  ".to_owned(), None), word]).skip(1).collect::<Words>())?;

                let Some(diff) = diff else { return Ok(()) };
                self.has_hidden |= diff.has_hidden;
                decoded::write_diff(out, &diff.text)
            }
        }
    }

    fn print_feed(&mut self, line: &Value, out: &mut Out) -> io::Result<()> {
        self.has_hidden |= line["secretsHidden"] == true;
        if self.json {
            return out.line(line.to_string().as_bytes());
        }

        if let Some(day) = line["time"].as_str().and_then(|time| time.get(..10)).filter(|day| *day != self.day) {
            writeln!(out, "-- {day} --")?;
            day.clone_into(&mut self.day);
        }
        out.write_all(feed::line(line, &self.undo).as_bytes())?;

        let short = line["shortDiff"].as_str().filter(|_| !self.shows_managed_fields);
        decoded::write_diff(out, short.or(line["diff"].as_str()).unwrap_or_default())
    }

    fn line(&self, change: &LoggedChange<'_>, cause: &EntryContext<'_>, members: &Membership) -> Line {
        let mut fields = change.details.clone();
        let request = request_note(|mark| fields.shift_remove(mark).is_some());
        let unknown = UNKNOWN_MARKS.map(|mark| fields.shift_remove(mark).is_some());
        fields.shift_remove(RESTORED);

        let number = match change.position {
            HistoryPosition::Index(index) => index.to_string(),
            HistoryPosition::Revision(revision) => format!("rev:{revision}"),
            HistoryPosition::Nowhere if request.is_some() => format!("raft:{}", cause.raft),
            HistoryPosition::Nowhere => "-".to_owned(),
        };
        let time = cause.at.map_or_else(String::new, time_of_day);
        let time = if self.is_dated { format!("{} {time}", day(cause).unwrap_or_default()) } else { time };
        let paint = match () {
            () if change.refused.is_some() => Color::Odd,
            () if change.removes => Color::Bad,
            () => Color::Good,
        };
        let moment = if self.lacks_times && cause.at.is_none() {
            format!("{number:>12}")
        } else {
            format!("{number:>8}  {time:<12}")
        };
        let mut start = vec![(moment, None), (format!("{:<8}", change.action), Some(paint))];
        if self.with_key && !change.key.is_empty() {
            start.push((escape(&change.key, false) + if change.is_dir { "/" } else { "" }, None));
        }

        let mut words = Vec::new();
        words.extend(change.removed_directory.map(|with| format!("with {}/", escape(with, false))));
        words.extend(change.ttl.map(|ttl| format!("ttl {ttl}s")));
        words.extend(change.lease.map(|lease| format!("lease {:016x}", lease.get())));
        words.extend((!fields.is_empty()).then(|| describe::line(&fields)));
        words.extend(unknown[0].then(|| "(value unknown)".to_owned()));
        words.extend((unknown[1] && (self.patch || change.removes)).then(|| "(previous value unknown)".to_owned()));

        let mut details: Words = words.into_iter().map(|word| (word, None)).collect();
        details.extend(request.map(|note| (format!("({note})"), Some(Color::Odd))));
        if let Some((code, why)) = &change.refused {
            let code = code.map_or_else(String::new, |code| format!("{code} "));
            let why = escape(why.as_bytes(), false).replace("\\x20", " ");
            details.push((format!("refused: {code}{why}"), Some(Color::Odd)));
        }

        let mut origin = Words::new();
        origin.extend(author(cause, members).map(|who| (who, Some(Color::Dim))));
        origin.extend(cause.client.trace.map(|trace| (format!("trace {trace}"), Some(Color::Dim))));
        if !cause.is_committed {
            origin.push(("(not known to be committed)".to_owned(), None));
        }

        Line::Text { start, value: self.values(change), details, origin }
    }

    fn values(&self, change: &LoggedChange<'_>) -> Option<String> {
        let shown = |bytes: &[u8]| if self.patch { shown_value(bytes) } else { short_value(bytes) };
        let (before, value) = (change.before.as_deref().map(shown), change.value.map(shown));
        match (before, value) {
            (Some(before), None) if change.removes => Some(format!("{before} → gone")),
            (Some(before), Some(value)) if self.patch && before != value => Some(format!("{before} → {value}")),
            (_, value) => value.filter(|_| change.action != "refresh"),
        }
    }
}

fn day(cause: &EntryContext<'_>) -> Option<String> {
    cause.at.map(|at| instant(at)[..10].to_owned())
}

/// The user, the address and the program of the client, as far as they are known.
pub fn client_name(cause: &EntryContext<'_>) -> String {
    let mut who = escape(cause.user.as_bytes(), false);
    if let Some(address) = cause.client.address {
        who += if who.is_empty() { "" } else { "@" };
        who += &address.to_string();
    }
    if !cause.client.program.is_empty() {
        who += &format!(" ({})", escape(cause.client.program.as_bytes(), false));
    }
    who.trim_start().to_owned()
}

/// The client, and the member that received its request.
pub fn author(cause: &EntryContext<'_>, members: &Membership) -> Option<String> {
    // etcd records only the user.
    let Some(member) = cause.member else { return Some(client_name(cause)).filter(|user| !user.is_empty()) };
    let member = change::member_name(member, members);
    Some(format!("{} via {member}", client_name(cause)).trim_start().to_owned())
}
