//! The output formats of the v3 API: `simple`, `json`, `fields`, `table` and `protobuf`. Without `--hex`, `simple`
//! prints keys and values unchanged, even if they are not text, unless standard output is a terminal.

use std::borrow::Cow;
use std::fmt::Display;

use prost::Message;
use ringd_input::terminal::item;
use ringd_messages::v3::schema::MessageSchema;
use ringd_messages::v3::{KeyValue, ResponseHeader};
use serde_json::Value;

use super::error::{V3Error, V3Exit, V3Result};
use super::json;
use crate::flags::FlagValues;
use crate::go::{self, hex, quoted};
use crate::output;

/// Commands that support the format `table`.
const WITH_TABLE: &[&str] =
    &["member list", "endpoint status", "endpoint health", "endpoint hashkv", "snapshot status", "hashkv"];
/// Commands that don't support the format `protobuf`, because they don't print exactly one message.
const WITHOUT_PROTOBUF: &[&str] =
    &["endpoint status", "endpoint health", "endpoint hashkv", "snapshot status", "hashkv"];
/// Longer cells are wrapped at spaces.
const CELL_CHARS_MAX: usize = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Simple,
    Json,
    Fields,
    Table,
    Protobuf,
}

impl Format {
    /// The format `name`. Fails if `command` doesn't support it.
    fn of(name: &str, command: &str) -> Result<Format, V3Error> {
        let format = match name {
            "simple" => Format::Simple,
            "json" => Format::Json,
            "fields" => Format::Fields,
            "table" => Format::Table,
            "protobuf" => Format::Protobuf,
            _ => return Err(V3Error::new(V3Exit::BadFeature, "unsupported output format")),
        };
        let is_unsupported = match format {
            Format::Table => !WITH_TABLE.contains(&command),
            Format::Protobuf => WITHOUT_PROTOBUF.contains(&command),
            _ => false,
        };
        // These commands ignore the format, so they accept each one.
        let is_plain = ["defrag", "compaction", "auth enable", "auth disable"].contains(&command);
        if is_unsupported && !is_plain {
            return Err(V3Error::new(V3Exit::BadFeature, format!("{name} not supported as output format")));
        }
        Ok(format)
    }
}

/// The output of a command, which may contain any bytes.
#[derive(Default)]
pub struct ResponseText(Vec<u8>);

impl ResponseText {
    /// Adds exactly one line.
    pub fn line(&mut self, line: impl AsRef<[u8]>) {
        let line = line.as_ref();
        match item(&String::from_utf8_lossy(line)) {
            Cow::Owned(escaped) => self.value(escaped.as_bytes()),
            Cow::Borrowed(_) => self.value(line),
        }
    }

    /// Adds a line after a tab.
    pub fn indented(&mut self, line: &[u8]) {
        self.0.push(b'\t');
        self.line(line);
    }

    /// Adds the value of a key, which can have several lines.
    fn value(&mut self, value: &[u8]) {
        self.0.extend_from_slice(value);
        self.0.push(b'\n');
    }

    /// `"Name" : value`.
    pub fn field(&mut self, name: &str, value: impl Display) {
        self.line(format!("\"{name}\" : {value}"));
    }

    pub fn header(&mut self, header: &Option<ResponseHeader>) {
        let header = header.unwrap_or_default();
        self.field("ClusterID", header.cluster_id);
        self.field("MemberID", header.member_id);
        self.field("Revision", header.revision);
        self.field("RaftTerm", header.raft_term);
    }

    /// All fields of a key. `prefix` precedes their names.
    pub fn key_fields(&mut self, prefix: &str, kv: &KeyValue) {
        self.field(&format!("{prefix}Key"), quoted(&kv.key));
        self.field(&format!("{prefix}CreateRevision"), kv.create_revision);
        self.field(&format!("{prefix}ModRevision"), kv.mod_revision);
        self.field(&format!("{prefix}Version"), kv.version);
        self.field(&format!("{prefix}Value"), quoted(&kv.value));
        self.field(&format!("{prefix}Lease"), kv.lease);
    }
}

/// Prints answers in the format that the flags request.
#[derive(Clone, Copy, Debug)]
pub struct ResponsePrinter {
    format: Format,
    is_hex: bool,
    /// Like in etcdctl, `--hex` changes the JSON of the commands about members only.
    has_hex_ids: bool,
    value_only: bool,
}

impl ResponsePrinter {
    /// Fails if `command` doesn't support the format.
    pub fn new(flags: &FlagValues, command: &str) -> Result<ResponsePrinter, V3Error> {
        let format = Format::of(flags.given("write-out").unwrap_or("simple"), command)?;
        let is_hex = flags.is_set("hex");
        let has_hex_ids = is_hex && command.starts_with("member ");
        Ok(ResponsePrinter { format, is_hex, has_hex_ids, value_only: flags.is_set("print-value-only") })
    }

    pub fn is_simple(self) -> bool {
        self.format == Format::Simple
    }

    /// Adds a key and its value in the simple format.
    pub fn add_key_value(self, out: &mut ResponseText, kv: &KeyValue) {
        if !self.value_only {
            if self.is_hex { out.line(hex(&kv.key)) } else { out.line(&kv.key) }
        }
        if self.is_hex { out.line(hex(&kv.value)) } else { out.value(&kv.value) }
    }

    /// Prints an answer. The result is always `Ok`, so that a command can end with this call.
    pub fn print(
        self,
        response: &impl Message,
        schema: &MessageSchema,
        simple: impl FnOnce(&mut ResponseText),
        fields: impl FnOnce(&mut ResponseText),
    ) -> V3Result {
        self.print_as(response, || Value::Object(json::object(schema, response)), simple, fields)
    }

    /// Like [`ResponsePrinter::print`], but `json` creates the JSON instead of a schema.
    pub fn print_as(
        self,
        response: &impl Message,
        json: impl FnOnce() -> Value,
        simple: impl FnOnce(&mut ResponseText),
        fields: impl FnOnce(&mut ResponseText),
    ) -> V3Result {
        let mut out = ResponseText::default();
        match self.format {
            Format::Simple => simple(&mut out),
            Format::Json if self.has_hex_ids => out.value(go::json(&json::with_hex_ids(json())).as_bytes()),
            Format::Json => out.value(go::json(&json()).as_bytes()),
            Format::Fields => fields(&mut out),
            Format::Protobuf => out.0 = response.encode_to_vec(),
            Format::Table => {}
        }
        output::print_bytes(&out.0);
        Ok(())
    }

    /// Prints the rows in the formats `table` and `simple`, and the answer in the others. Only `table` has titles.
    pub fn print_rows(
        self,
        titles: &[&str],
        rows: &[Vec<String>],
        response: &impl Message,
        json: impl FnOnce() -> Value,
        fields: impl FnOnce(&mut ResponseText),
    ) -> V3Result {
        if self.format == Format::Table {
            output::print(&table(titles, rows));
            return Ok(());
        }
        let simple = |out: &mut ResponseText| rows.iter().for_each(|row| out.line(row.join(", ")));
        self.print_as(response, json, simple, fields)
    }
}

/// Wraps a text at spaces, so that it fits into a cell.
fn wrapped(cell: &str) -> Vec<String> {
    let mut lines = vec![String::new()];
    if cell.chars().count() <= CELL_CHARS_MAX {
        return vec![cell.to_owned()];
    }
    for word in cell.split_whitespace() {
        let last = lines.last_mut().expect("the list is never empty");
        if last.is_empty() {
            last.push_str(word);
        } else if last.chars().count() + 1 + word.chars().count() <= CELL_CHARS_MAX {
            last.push(' ');
            last.push_str(word);
        } else {
            lines.push(word.to_owned());
        }
    }
    lines
}

/// A table with borders, like in etcdctl.
fn table(names: &[&str], rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<Vec<String>>> =
        rows.iter().map(|row| row.iter().map(|cell| wrapped(&item(cell))).collect()).collect();
    let width = |at: usize| {
        let cells = rows.iter().flat_map(|row| &row[at]).map(|line| line.chars().count());
        cells.chain([names[at].chars().count()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..names.len()).map(width).collect();
    let rule: String = widths.iter().map(|width| format!("+{}", "-".repeat(width + 2))).collect::<String>() + "+\n";
    let mut out = rule.clone();
    for (name, width) in names.iter().zip(&widths) {
        out.push_str(&format!("| {:^width$} ", name.to_uppercase()));
    }
    out.push_str("|\n");
    out.push_str(&rule);
    for row in &rows {
        for line in 0..row.iter().map(Vec::len).max().unwrap_or(0) {
            for (cell, width) in row.iter().zip(&widths) {
                out.push_str(&format!("| {:>width$} ", cell.get(line).map_or("", String::as_str)));
            }
            out.push_str("|\n");
        }
    }
    out + &rule
}

/// An ID as in etcdctl's messages: padded with spaces to 16 characters.
pub fn wide_id(id: u64) -> String {
    format!("{id:>16x}")
}

/// `[a b]`, like Go prints a list.
pub fn go_list<T: AsRef<[u8]>>(items: &[T]) -> Vec<u8> {
    let items: Vec<&[u8]> = items.iter().map(AsRef::as_ref).collect();
    [b"[", items.join(&b' ').as_slice(), b"]"].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_look_like_in_etcdctl() {
        let rows = [vec!["127.0.0.1:23790".to_owned(), "true".to_owned()]];
        assert_eq!(
            table(&["endpoint", "is leader"], &rows),
            "+-----------------+-----------+\n\
             |    ENDPOINT     | IS LEADER |\n\
             +-----------------+-----------+\n\
             | 127.0.0.1:23790 |      true |\n\
             +-----------------+-----------+\n"
        );
        assert_eq!(
            wrapped("memberID:10501334649042878790 alarm:NOSPACE "),
            ["memberID:10501334649042878790", "alarm:NOSPACE"]
        );
    }

    #[test]
    fn commands_reject_formats_that_they_do_not_support() {
        let why = |name, command| Format::of(name, command).map_err(|failure| (failure.exit, failure.text.unwrap()));
        assert_eq!(why("xml", "put"), Err((V3Exit::BadFeature, "unsupported output format".to_owned())));
        assert_eq!(why("table", "put"), Err((V3Exit::BadFeature, "table not supported as output format".to_owned())));
        assert_eq!((why("table", "member list"), why("table", "defrag")), (Ok(Format::Table), Ok(Format::Table)));
    }
}
