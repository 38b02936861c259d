//! The routes with which the web console shows a key: its permissions, its decoded value, and differences between values.

use ringd_values::{Format, Secrets};
use serde_json::{Map, Value, json};

use super::v2::params::walk_pairs;
use super::v3::json::calls;
use super::v3::rpc::Method as Call;
use crate::history::diffs::put_diffs;

/// A path of the console beside those of [`ConsolePath`](super::access::ConsolePath).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRoute {
    Permissions,
    Decode,
    Diff,
    /// A call of the v3 API that changes no data. It is available without the gateway.
    Read(Call),
}

impl KeyRoute {
    pub fn of(path: &[u8]) -> Option<Self> {
        match path {
            b"/ui/permissions" => Some(Self::Permissions),
            b"/ui/decode" => Some(Self::Decode),
            b"/ui/diff" => Some(Self::Diff),
            _ => match path.strip_prefix(b"/ui/v3/")? {
                name @ (b"kv/range" | b"watch" | b"cluster/member/list" | b"lease/leases" | b"lease/timetolive")
                | name @ (b"auth/authenticate" | b"auth/user/list" | b"auth/user/get")
                | name @ (b"auth/role/list" | b"auth/role/get") => calls::method_at(name).map(Self::Read),
                _ => None,
            },
        }
    }
}

/// The parameters of a request about a key.
#[derive(Clone, Debug, Default)]
pub struct KeyRequest {
    pub is_v3: bool,
    pub key: Vec<u8>,
    pub is_prefix: bool,
    secrets: Secrets,
    /// The length of the earlier value at the start of the body. `None` if the key had no value.
    before_bytes: Option<usize>,
}

impl KeyRequest {
    /// Parses a query. An error names the invalid parameter.
    pub fn parse(query: &[u8]) -> Result<Self, String> {
        let (mut request, mut decoded, mut pairs) = (Self::default(), Vec::new(), Vec::new());
        let walked = walk_pairs(query, &mut decoded, |name, value| pairs.push((name.to_vec(), value)));
        walked.map_err(|text| String::from_utf8_lossy(&text).into_owned())?;

        for (name, value) in pairs {
            let value = value.text(&decoded);
            let text = String::from_utf8_lossy(value);
            match (&*name, value) {
                (b"api", b"2" | b"3") => request.is_v3 = value == b"3",
                (b"key", _) => request.key = value.to_vec(),
                (b"prefix", b"true") => request.is_prefix = true,
                (b"secrets", b"true") => request.secrets = Secrets::Shown,
                (b"before", _) if let Ok(bytes) = text.parse() => request.before_bytes = Some(bytes),
                _ => return Err(format!("invalid parameter {}={text}", String::from_utf8_lossy(&name))),
            }
        }
        Ok(request)
    }

    /// The response of `/ui/decode`. It has no text for formats that the page can show by itself.
    pub fn decode(&self, value: &[u8]) -> String {
        let decoded = ringd_values::decode(&self.key, value, self.secrets);
        let is_needed = decoded.has_hidden || matches!(decoded.format, Format::Kubernetes | Format::Encrypted);
        let text = is_needed.then_some(decoded.text);
        json!({"format": decoded.format.name(), "text": text, "secretsHidden": decoded.has_hidden}).to_string()
    }

    /// The response of `/ui/diff`, with the same fields as a change in `/history`. `body` has both values.
    pub fn diff(&self, body: &[u8]) -> Result<String, &'static str> {
        let values = body.split_at_checked(self.before_bytes.unwrap_or(0));
        let (before, after) = values.ok_or("the parameter before must not exceed the length of the body")?;
        let mut fields = Map::new();
        let diff = put_diffs(&mut fields, &self.key, [self.before_bytes.and(Some(before)), Some(after)], self.secrets);
        fields.insert("format".to_owned(), diff.format.name().into());
        fields.insert("secretsHidden".to_owned(), diff.has_hidden.into());
        Ok(Value::Object(fields).to_string())
    }
}
