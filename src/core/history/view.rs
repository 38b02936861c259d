//! The filters of `/history` and of the feed, and the fields that describe values: differences, Kubernetes objects and their field managers.

use ringd_values::objects::{Object, belongs_to, may_belong_to};
use ringd_values::{Secrets, decode, field_manager, intent, is_routine_key, summary};
use serde_json::{Map, Value};

use crate::history::change::{ApiVersion, LoggedChange};
use crate::history::diffs::put_diffs;
use crate::history::search::ChangeView;
use crate::history::undo::DeletionStarts;

/// The fields with stored bytes of values.
const VALUE_FIELDS: [&str; 4] = ["value", "valueBase64", "prevValue", "prevValueBase64"];

/// The parameters `deleted`, `deletion-starts`, `exclude`, `suffix`, `namespace`, `feed`, `fold`, `diff` and `secrets`.
#[derive(Clone, Debug, Default)]
pub struct HistoryView {
    pub only_removals: bool,
    pub only_deletion_starts: bool,
    pub excluded: Vec<Vec<u8>>,
    /// The key of the request, which selects the roots for `namespace`.
    pub prefix: Vec<u8>,
    pub suffix: Vec<u8>,
    pub namespace: Option<String>,
    /// Each line says what its change has done.
    pub has_intents: bool,
    /// Routine changes are left out.
    pub omits_routine: bool,
    pub folds_accidents: bool,
    pub has_diff: bool,
    pub secrets: Secrets,
}

impl ChangeView for HistoryView {
    fn only_removals(&self) -> bool {
        self.only_removals
    }

    fn selects(&self, key: &[u8]) -> bool {
        let is_excluded =
            self.excluded.iter().any(|prefix| key.starts_with(prefix)) || self.omits_routine && is_routine_key(key);
        !is_excluded
            && key.ends_with(&self.suffix)
            && self.namespace.as_ref().is_none_or(|name| may_belong_to(key, name))
    }

    fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    fn folds_accidents(&self) -> bool {
        self.folds_accidents
    }

    fn keeps(&self, change: &LoggedChange<'_>) -> bool {
        let last = change.value.or(change.before.as_deref()).unwrap_or_default();
        if self.namespace.as_ref().is_some_and(|name| !belongs_to(&change.key, last, &self.prefix, name)) {
            return false;
        }

        let is_routine = || {
            !change.lacks_value()
                && !change.is_restore()
                && !change.is_dir
                && intent(&change.key, change.before.as_deref(), change.value).is_routine
        };
        let is_renewal = change.action == "refresh";
        (!self.only_deletion_starts || DeletionStarts::default().keeps(change))
            && !(self.omits_routine && (is_renewal || is_routine()))
    }

    fn describe(&self, change: &LoggedChange<'_>, line: &mut Map<String, Value>) {
        let (before, after) = (change.before.as_deref(), change.value);
        let is_restored = change.is_restore();
        if self.has_intents {
            let text = if is_restored { intent_of_restore(change, line) } else { intent_of(change) };
            line.insert("intent".to_owned(), text.into());
        }
        let Some(last) = after.or(before) else { return };
        let mut put = |name: &str, text: Option<String>| line.extend(text.map(|text| (name.to_owned(), text.into())));

        // A comparison with a damaged value would look like a creation or a deletion.
        let is_whole = !change.lacks_value();
        put("object", summary(last));
        put("manager", after.filter(|_| is_whole && !is_restored).and_then(|after| field_manager(before, after)));
        if let Some(Object { key, .. }) = Object::read(&change.key, last).filter(|_| change.api == Some(ApiVersion::V3))
        {
            put("root", Some(key.root.to_owned()));
            put("namespace", key.scope().map(str::to_owned));
        }
        if !self.has_diff {
            return;
        }

        let decoded = match is_whole {
            true => put_diffs(line, &change.key, [before, after], self.secrets),
            false => decode(&change.key, last, self.secrets),
        };
        line.insert("format".to_owned(), decoded.format.name().into());
        if decoded.has_hidden {
            line.retain(|name, _| !VALUE_FIELDS.contains(&name.as_str()));
            line.insert("secretsHidden".to_owned(), true.into());
        }
    }
}

/// `line` has the program only if the client may see it.
fn intent_of_restore(change: &LoggedChange<'_>, line: &Map<String, Value>) -> String {
    let author = match line.get("program").and_then(Value::as_str) {
        Some(program) if program.starts_with("ringctl/") => " by ringctl",
        Some(_) => " in the console",
        None => "",
    };
    match change.before {
        Some(_) => format!("restored{author}: {}", intent_of(change)),
        None => format!("restored{author}"),
    }
}

fn intent_of(change: &LoggedChange<'_>) -> String {
    let verb = match &*change.action {
        "expire" => "expired",
        "refresh" => "renewed",
        "delete-range" => "and the rest of a range deleted",
        _ if change.removes => "deleted",
        _ if change.is_dir || change.lacks_value() => "written",
        _ => "",
    };

    // The last step of the deletion of an object has its own word.
    let has_values = verb.is_empty() || verb == "deleted" && change.before.is_some();
    if has_values { intent(&change.key, change.before.as_deref(), change.value).text } else { verb.to_owned() }
}
