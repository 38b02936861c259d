//! The numbers, names and types of the fields of all built-in kinds.
//!
//! `tools/kubernetes_table.py` generates `table.txt`, which has two sorts of lines:
//!
//! ```text
//! kind API_VERSION KIND MESSAGE
//! FORM MESSAGE NUMBER:NAME:TYPE ...
//! ```
//!
//! A type begins with `[]` for a list and `{}` for a map. It ends with `?` if JSON omits its zero value.

use std::collections::BTreeMap;
use std::sync::LazyLock;

pub(super) static TABLE: LazyLock<Table> =
    LazyLock::new(|| Table::parse(include_str!("table.txt")).expect("the generated table is valid"));

/// By convention, every kind begins with its metadata.
const UNKNOWN_KIND: &str = "object UnknownKind 1:metadata:ObjectMeta";

pub(super) struct Table {
    kinds: BTreeMap<(&'static str, &'static str), usize>,
    /// The first one is [`UNKNOWN_KIND`].
    pub messages: Vec<Message>,
}

pub(super) struct Message {
    pub form: Form,
    pub fields: Vec<Field>,
}

/// How a message appears in JSON.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Object,
    Time,
    MicroTime,
    IntOrString,
    /// Its only field contains JSON.
    Json,
    /// As its last field that is present.
    Last,
}

pub(super) struct Field {
    pub number: u32,
    /// Empty if the fields of this message appear in the surrounding object.
    pub name: &'static str,
    pub shape: Shape,
    pub item: Type,
    pub omits_zero: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Shape {
    Single,
    List,
    Map,
}

#[derive(Clone, Copy)]
pub(super) enum Type {
    String,
    Bytes,
    Bool,
    Int,
    Double,
    /// An index of [`Table::messages`].
    Message(usize),
}

impl Table {
    pub fn kind(&self, version: &str, kind: &str) -> &Message {
        &self.messages[self.kinds.get(&(version, kind)).copied().unwrap_or(0)]
    }

    pub fn kind_names(&self) -> impl Iterator<Item = &'static str> {
        self.kinds.keys().map(|(_, kind)| *kind)
    }

    fn parse(text: &'static str) -> Option<Self> {
        let lines = [UNKNOWN_KIND].into_iter().chain(text.lines().filter(|line| !line.starts_with('#')));
        let (kinds, messages): (Vec<Vec<_>>, _) =
            lines.map(|line| line.split(' ').collect::<Vec<_>>()).partition(|words| words[0] == "kind");
        let indexes: BTreeMap<_, _> = messages.iter().enumerate().map(|(index, words)| (words[1], index)).collect();

        let kinds = kinds.iter().map(|words| Some(((words[1], words[2]), *indexes.get(words[3])?)));
        let messages = messages.iter().map(|words| {
            let fields = words[2..].iter().map(|word| Field::parse(word, &indexes));
            Some(Message { form: Form::parse(words[0])?, fields: fields.collect::<Option<_>>()? })
        });
        Some(Self { kinds: kinds.collect::<Option<_>>()?, messages: messages.collect::<Option<_>>()? })
    }
}

impl Form {
    fn parse(word: &str) -> Option<Self> {
        Some(match word {
            "object" => Self::Object,
            "time" => Self::Time,
            "microtime" => Self::MicroTime,
            "int-or-string" => Self::IntOrString,
            "json" => Self::Json,
            "last" => Self::Last,
            _ => return None,
        })
    }
}

impl Field {
    fn parse(word: &'static str, indexes: &BTreeMap<&str, usize>) -> Option<Self> {
        let (number, rest) = word.split_once(':')?;
        let (name, rest) = rest.split_once(':')?;
        let (shape, rest) = match rest.split_at_checked(2)? {
            ("[]", item) => (Shape::List, item),
            ("{}", item) => (Shape::Map, item),
            _ => (Shape::Single, rest),
        };

        let item = match rest.trim_end_matches('?') {
            "string" => Type::String,
            "bytes" => Type::Bytes,
            "bool" => Type::Bool,
            "int" => Type::Int,
            "double" => Type::Double,
            message => Type::Message(*indexes.get(message)?),
        };
        Some(Self { number: number.parse().ok()?, name, shape, item, omits_zero: rest.ends_with('?') })
    }
}
