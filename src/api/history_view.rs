//! The filters of `/history`, and the fields that describe values: differences, Kubernetes objects and their field managers.

use ringd_values::{Secrets, decode, diff, field_manager, is_in_namespace, summary};
use serde_json::{Map, Value};

use crate::history::change::LoggedChange;
use crate::history::search::ChangeView;

/// The fields with stored bytes of values.
const VALUE_FIELDS: [&str; 4] = ["value", "valueBase64", "prevValue", "prevValueBase64"];

/// The parameters `deleted`, `exclude`, `namespace`, `diff` and `secrets`.
#[derive(Clone, Debug, Default)]
pub struct HistoryView {
    pub only_removals: bool,
    pub excluded: Vec<Vec<u8>>,
    pub namespace: Option<String>,
    pub has_diff: bool,
    pub secrets: Secrets,
}

impl ChangeView for HistoryView {
    fn only_removals(&self) -> bool {
        self.only_removals
    }

    fn selects(&self, key: &[u8]) -> bool {
        !self.excluded.iter().any(|prefix| key.starts_with(prefix))
            && self.namespace.as_ref().is_none_or(|name| is_in_namespace(key, name))
    }

    fn describe(&self, change: &LoggedChange<'_>, line: &mut Map<String, Value>) {
        let (before, after) = (change.before.as_deref(), change.value);
        let Some(last) = after.or(before) else { return };
        let mut put = |name: &str, text: Option<String>| line.extend(text.map(|text| (name.to_owned(), text.into())));

        // A comparison with a damaged value would look like a creation or a deletion.
        let is_whole = !change.has_damaged_value();
        put("object", summary(last));
        put("manager", after.filter(|_| is_whole).and_then(|after| field_manager(before, after)));
        if !self.has_diff {
            return;
        }

        let decoded = match is_whole {
            true => diff(&change.key, before, after, self.secrets),
            false => decode(&change.key, last, self.secrets),
        };
        put("format", Some(decoded.format.name().to_owned()));
        put("diff", is_whole.then_some(decoded.text));
        if decoded.has_hidden {
            line.retain(|name, _| !VALUE_FIELDS.contains(&name.as_str()));
            line.insert("secretsHidden".to_owned(), true.into());
        }
    }
}
