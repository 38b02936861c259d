//! etcd's discovery protocol, as a state machine: members that know only the URL of a discovery service find each other there.
//!
//! The service is a v2 key space with a directory for each new cluster. `_config/size` holds the number of members. Each
//! member creates a key with its id as name and `NAME=URL,...` as value. The first `size` keys are the cluster. All members
//! and proxies see the same keys.

use std::time::Duration;

use serde_json::Value;

use super::error::ErrorCode;

/// The wait between retries doubles up to 2^8 seconds, as in etcd.
const DOUBLINGS_MAX: u32 = 8;
/// Larger sizes are taken for a mistake.
const SIZE_MAX: u64 = 1000;

/// A request to the discovery service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveryRequest {
    pub method: &'static str,
    /// The escaped path and query.
    pub target: String,
    /// The form in the body of a PUT.
    pub form: Option<String>,
    /// The request waits for an event, so it must not time out.
    pub waits: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum DiscoveryResponse<'a> {
    Answer {
        status: u16,
        /// The header `X-Etcd-Index`.
        etcd_index: Option<u64>,
        body: &'a [u8],
    },
    /// The connection failed, or the request timed out.
    Failed,
}

/// The next task of the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiscoveryStep {
    /// Send this request, and pass the response to [`DiscoveryClient::step`].
    Send(DiscoveryRequest),
    /// The last request failed. Send the given request after the duration. The text describes the failed request in log messages.
    SendAfter(Duration, &'static str, DiscoveryRequest),
    /// The discovery is complete. These are the members' `NAME=URL,...`, in the order of their registration.
    Found(Vec<String>),
}

/// Why discovery failed for good. The texts are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiscoveryError {
    /// The cluster's size isn't a number, or is out of range.
    #[error("discovery: size key is bad")]
    BadSize,
    /// The service doesn't respond like etcd's v2 keys API.
    #[error("discovery: bad discovery endpoint")]
    BadEndpoint,
    /// A member with this id has registered before. Its data was lost since, or it never started.
    #[error("discovery: found duplicate id")]
    DuplicateId,
    /// Two members have the same name.
    #[error("discovery: found duplicate name")]
    DuplicateName,
    /// A member registered a value that isn't a list of URLs.
    #[error("discovery: invalid URL")]
    InvalidUrl,
    /// The cluster has all its members, and this member isn't one of them.
    #[error("discovery: cluster is full")]
    Full,
    /// The service answered with an error.
    #[error("{0}")]
    Refused(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiscoveryStage {
    Size,
    Members,
    Registering,
    Waiting,
}

/// A discovery in progress.
#[derive(Debug)]
pub struct DiscoveryClient {
    /// The path in the discovery URL, such as `/v2/keys/TOKEN`. It is the directory of the cluster.
    path: String,
    /// The key and value that this member registers. A proxy has none.
    registration: Option<(String, String)>,
    stage: DiscoveryStage,
    size: usize,
    registered: bool,
    /// A registration was sent, but its response was lost.
    may_be_registered: bool,
    retries: u32,
    /// Lines for the log.
    notes: Vec<String>,
    /// The ids of members that were logged already.
    reported: Vec<String>,
}

/// A member's key in the directory of the cluster.
struct RegisteredMember {
    id: String,
    value: String,
    created: u64,
}

impl DiscoveryClient {
    /// Discovery for a new member, with its id in hexadecimal and the `NAME=URL,...` that it registers.
    #[must_use]
    pub fn join(path: &str, id: &str, contents: &str) -> Self {
        Self::new(path, Some((id.to_owned(), contents.to_owned())))
    }

    /// Discovery for a proxy. It doesn't register, and waits until the cluster has all its members.
    #[must_use]
    pub fn for_proxy(path: &str) -> Self {
        Self::new(path, None)
    }

    fn new(path: &str, registration: Option<(String, String)>) -> Self {
        Self {
            path: path.to_owned(),
            registration,
            stage: DiscoveryStage::Size,
            size: 0,
            registered: false,
            may_be_registered: false,
            retries: 0,
            notes: Vec::new(),
            reported: Vec::new(),
        }
    }

    /// Returns the first request, which reads the size of the cluster.
    pub fn begin(&self) -> DiscoveryRequest {
        self.get("/_config/size")
    }

    /// Takes the lines for the log since the last call.
    pub fn take_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes)
    }

    /// Processes the response to the last request.
    ///
    /// # Errors
    /// An error that a retry wouldn't solve.
    pub fn step(&mut self, response: DiscoveryResponse<'_>) -> Result<DiscoveryStep, DiscoveryError> {
        let DiscoveryResponse::Answer { status, etcd_index, body } = response else { return Ok(self.retry()) };
        if status >= 500 {
            return Ok(self.retry());
        }
        if self.stage == DiscoveryStage::Waiting && body.trim_ascii().is_empty() {
            // The service stopped during the watch.
            return Ok(self.retry());
        }

        let json: Value = serde_json::from_slice(body).map_err(|_| DiscoveryError::BadEndpoint)?;
        if let Some(code) = json.get("errorCode").and_then(Value::as_u64) {
            return self.handle_error(code, &json);
        }

        let node = json.get("node").filter(|_| (200..300).contains(&status)).ok_or(DiscoveryError::BadEndpoint)?;
        self.retries = 0;

        match self.stage {
            DiscoveryStage::Size => {
                let size = node.get("value").and_then(Value::as_str).and_then(|text| text.trim().parse::<u64>().ok());
                let size = size.filter(|size| (1..=SIZE_MAX).contains(size)).ok_or(DiscoveryError::BadSize)?;
                self.size = usize::try_from(size).map_err(|_| DiscoveryError::BadSize)?;
                Ok(self.list())
            }
            DiscoveryStage::Members => self.handle_members(node, etcd_index),
            DiscoveryStage::Registering => {
                self.registered = true;
                Ok(self.list())
            }
            // The event itself doesn't matter, because the whole list is read again.
            DiscoveryStage::Waiting => Ok(self.list()),
        }
    }

    fn handle_error(&mut self, code: u64, response: &Value) -> Result<DiscoveryStep, DiscoveryError> {
        match self.stage {
            DiscoveryStage::Registering if code == ErrorCode::NodeExists as u64 && !self.may_be_registered => {
                Err(DiscoveryError::DuplicateId)
            }
            // The key may come from an earlier request whose response was lost. The list will show that.
            DiscoveryStage::Registering if code == ErrorCode::NodeExists as u64 => Ok(self.list()),
            DiscoveryStage::Waiting if code == ErrorCode::EventIndexCleared as u64 => Ok(self.list()),
            _ => {
                let text = |name| response.get(name).and_then(Value::as_str).unwrap_or_default();
                let index = response.get("index").and_then(Value::as_u64).unwrap_or_default();
                Err(DiscoveryError::Refused(format!("{code}: {} ({}) [{index}]", text("message"), text("cause"))))
            }
        }
    }

    /// Processes the list of registered members.
    fn handle_members(&mut self, node: &Value, etcd_index: Option<u64>) -> Result<DiscoveryStep, DiscoveryError> {
        let index = etcd_index.ok_or(DiscoveryError::BadEndpoint)?;
        let nodes = node.get("nodes").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let mut found: Vec<RegisteredMember> = nodes.iter().filter_map(parse_member).collect();
        found.sort_by_key(|member| member.created);

        let own_place = self.registration.as_ref().and_then(|(id, _)| found.iter().position(|member| member.id == *id));
        let is_member = own_place.is_some_and(|place| place < self.size);
        if !self.registered
            && let (Some((_, contents)), Some(place)) = (&self.registration, own_place)
        {
            // The member must not have registered before. Only after a lost response may the key exist, with this value.
            if !self.may_be_registered || found[place].value != *contents {
                return Err(DiscoveryError::DuplicateId);
            }
            self.registered = true;
        }

        if self.registration.is_some() && !is_member && found.len() >= self.size {
            return Err(DiscoveryError::Full);
        }
        if let (Some((id, contents)), false) = (&self.registration, self.registered) {
            let target = format!("{}/{id}?prevExist=false", self.path);
            let mut form = "value=".to_owned();
            push_escaped(&mut form, contents);
            self.stage = DiscoveryStage::Registering;
            return Ok(DiscoveryStep::Send(DiscoveryRequest { method: "PUT", target, form: Some(form), waits: false }));
        }

        found.truncate(self.size);
        self.report(&found);
        if found.len() == self.size {
            return Ok(DiscoveryStep::Found(found.into_iter().map(|member| member.value).collect()));
        }

        self.stage = DiscoveryStage::Waiting;
        let target = format!("{}?wait=true&recursive=true&waitIndex={}", self.path, index.saturating_add(1));
        Ok(DiscoveryStep::Send(DiscoveryRequest { method: "GET", target, form: None, waits: true }))
    }

    /// Logs new members, and how many are missing.
    fn report(&mut self, found: &[RegisteredMember]) {
        let before = self.reported.len();
        for member in found {
            if self.reported.contains(&member.id) {
                continue;
            }
            let is_own = self.registration.as_ref().is_some_and(|(id, _)| *id == member.id);
            let who = if is_own { "self" } else { "peer" };
            self.notes.push(format!("found {who} {} in the cluster", member.id));
            self.reported.push(member.id.clone());
        }
        if found.len() == self.size {
            self.notes.push(format!("found {} needed peer(s)", found.len()));
        } else if self.reported.len() > before || before == 0 {
            self.notes.push(format!("found {} peer(s), waiting for {} more", found.len(), self.size - found.len()));
        }
    }

    fn get(&self, below: &str) -> DiscoveryRequest {
        // A quorum read sees this member's registration, whichever member of the service answers.
        DiscoveryRequest {
            method: "GET",
            target: format!("{}{below}?quorum=true", self.path),
            form: None,
            waits: false,
        }
    }

    fn list(&mut self) -> DiscoveryStep {
        self.stage = DiscoveryStage::Members;
        DiscoveryStep::Send(self.get(""))
    }

    /// Starts again after a wait that doubles each time.
    fn retry(&mut self) -> DiscoveryStep {
        self.retries = (self.retries + 1).min(DOUBLINGS_MAX);
        self.may_be_registered |= self.stage == DiscoveryStage::Registering;
        let what =
            if self.stage == DiscoveryStage::Waiting { "waiting for other nodes" } else { "cluster status check" };
        self.stage = DiscoveryStage::Size;
        DiscoveryStep::SendAfter(Duration::from_secs(1 << self.retries), what, self.begin())
    }
}

/// Appends a form value: all bytes but letters, digits and `-._~` are escaped.
fn push_escaped(form: &mut String, text: &str) {
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~') {
            form.push(char::from(byte));
        } else {
            form.push_str(&format!("%{byte:02X}"));
        }
    }
}

fn parse_member(node: &Value) -> Option<RegisteredMember> {
    let id = node.get("key")?.as_str()?.rsplit('/').next()?.to_owned();
    let value = node.get("value")?.as_str()?.to_owned();
    (id != "_config").then_some(RegisteredMember { id, value, created: node.get("createdIndex")?.as_u64()? })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ID: &str = "7325bc4bc235c272";
    const OWN: &str = "a=http://h:1,a=http://h:2";

    fn node(name: &str, value: &str, created: u64) -> String {
        format!(r#"{{"key":"/t/{name}","value":"{value}","modifiedIndex":{created},"createdIndex":{created}}}"#)
    }

    fn list(nodes: &[String]) -> String {
        format!(r#"{{"action":"get","node":{{"key":"/t","dir":true,"nodes":[{}]}}}}"#, nodes.join(","))
    }

    fn size(size: &str) -> String {
        format!(r#"{{"action":"get","node":{{"key":"/t/_config/size","value":"{size}"}}}}"#)
    }

    fn response(body: &str) -> DiscoveryResponse<'_> {
        DiscoveryResponse::Answer { status: 200, etcd_index: Some(9), body: body.as_bytes() }
    }

    fn target(next: Result<DiscoveryStep, DiscoveryError>) -> String {
        match next {
            Ok(DiscoveryStep::Send(question)) => question.target,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_member_registers_and_waits_until_the_cluster_is_complete() {
        let mut discovery = DiscoveryClient::join("/v2/keys/t", ID, OWN);
        assert_eq!(discovery.begin().target, "/v2/keys/t/_config/size?quorum=true");
        assert_eq!(target(discovery.step(response(&size("2")))), "/v2/keys/t?quorum=true");
        let Ok(DiscoveryStep::Send(put)) = discovery.step(response(&list(&[]))) else { panic!() };
        assert_eq!((put.method, put.target), ("PUT", format!("/v2/keys/t/{ID}?prevExist=false")));
        assert_eq!(put.form.as_deref(), Some("value=a%3Dhttp%3A%2F%2Fh%3A1%2Ca%3Dhttp%3A%2F%2Fh%3A2"));
        let created = format!(r#"{{"action":"create","node":{}}}"#, node(ID, OWN, 5));
        assert_eq!(target(discovery.step(response(&created))), "/v2/keys/t?quorum=true");
        let Ok(DiscoveryStep::Send(watch)) = discovery.step(response(&list(&[node(ID, OWN, 5)]))) else { panic!() };
        assert_eq!(watch.target, "/v2/keys/t?wait=true&recursive=true&waitIndex=10");
        assert!(watch.waits);
        assert_eq!(
            discovery.take_notes(),
            [format!("found self {ID} in the cluster"), "found 1 peer(s), waiting for 1 more".to_owned()]
        );
        let event = format!(r#"{{"action":"create","node":{}}}"#, node("8", "b=http://h:3", 7));
        assert_eq!(target(discovery.step(response(&event))), "/v2/keys/t?quorum=true");
        // The third member registered too late, although it is the first one in the list.
        let all = list(&[node("9", "c=http://h:4", 8), node("8", "b=http://h:3", 7), node(ID, OWN, 5)]);
        let found = discovery.step(response(&all));
        assert_eq!(found, Ok(DiscoveryStep::Found(vec![OWN.to_owned(), "b=http://h:3".to_owned()])));
        assert_eq!(discovery.take_notes(), ["found peer 8 in the cluster", "found 2 needed peer(s)"]);
    }

    #[test]
    fn a_member_is_rejected_by_a_full_cluster_and_a_proxy_reads_it() {
        let full = list(&[node("8", "b=http://h:3", 7), node("9", "c=http://h:4", 8)]);
        let mut late = DiscoveryClient::join("/t", ID, OWN);
        target(late.step(response(&size("2"))));
        assert_eq!(late.step(response(&full)), Err(DiscoveryError::Full));
        let mut proxy = DiscoveryClient::for_proxy("/t");
        target(proxy.step(response(&size("1"))));
        assert_eq!(proxy.step(response(&full)), Ok(DiscoveryStep::Found(vec!["b=http://h:3".to_owned()])));
        // Two other members registered between this member's check and its registration.
        let mut beaten = DiscoveryClient::join("/t", ID, OWN);
        target(beaten.step(response(&size("2"))));
        target(beaten.step(response(&list(&[]))));
        target(beaten.step(response(&format!(r#"{{"node":{}}}"#, node(ID, OWN, 12)))));
        let all = list(&[node("8", "b=http://h:3", 7), node("9", "c=http://h:4", 8), node(ID, OWN, 12)]);
        assert_eq!(beaten.step(response(&all)), Err(DiscoveryError::Full));
    }

    #[test]
    fn a_second_registration_fails_unless_the_first_response_was_lost() {
        let own_there = list(&[node(ID, OWN, 5)]);
        let mut again = DiscoveryClient::join("/t", ID, OWN);
        target(again.step(response(&size("3"))));
        assert_eq!(again.step(response(&own_there)), Err(DiscoveryError::DuplicateId));
        let exists = r#"{"errorCode":105,"message":"Key already exists","cause":"/t/7","index":3}"#;
        let mut raced = DiscoveryClient::join("/t", ID, OWN);
        target(raced.step(response(&size("3"))));
        target(raced.step(response(&list(&[]))));
        assert_eq!(raced.step(response(exists)), Err(DiscoveryError::DuplicateId));
        let mut lost = DiscoveryClient::join("/t", ID, OWN);
        target(lost.step(response(&size("1"))));
        target(lost.step(response(&list(&[]))));
        assert!(matches!(lost.step(DiscoveryResponse::Failed), Ok(DiscoveryStep::SendAfter(..))));
        target(lost.step(response(&size("1"))));
        assert_eq!(lost.step(response(&own_there)), Ok(DiscoveryStep::Found(vec![OWN.to_owned()])));
    }

    #[test]
    fn errors_are_final_and_lost_responses_are_retried() {
        let first = |body: &str| DiscoveryClient::join("/t", ID, OWN).step(response(body)).unwrap_err().to_string();
        let missing = r#"{"errorCode":100,"message":"Key not found","cause":"/nosuch","index":4}"#;
        assert_eq!(first(missing), "100: Key not found (/nosuch) [4]");
        for bad in ["x", "0", "-1", "", "1.5", "99999999999999999999999"] {
            assert_eq!(first(&size(bad)), "discovery: size key is bad", "{bad}");
        }
        for bad in ["", "<html>", "[]", "{}", "{\"node\":{}"] {
            assert_eq!(first(bad), "discovery: bad discovery endpoint", "{bad}");
        }
        let mut silent = DiscoveryClient::for_proxy("/t");
        let mut waits = Vec::new();
        for outcome in
            [DiscoveryResponse::Failed, DiscoveryResponse::Answer { status: 503, etcd_index: None, body: b"" }]
                .repeat(5)
        {
            let Ok(DiscoveryStep::SendAfter(wait, what, question)) = silent.step(outcome) else { panic!() };
            assert_eq!((what, question), ("cluster status check", silent.begin()));
            waits.push(wait.as_secs());
        }
        assert_eq!(waits, [2, 4, 8, 16, 32, 64, 128, 256, 256, 256]);
    }

    #[test]
    fn the_list_is_read_again_after_a_watch_that_ends_or_is_too_old() {
        let mut waiting = DiscoveryClient::for_proxy("/t");
        target(waiting.step(response(&size("1"))));
        assert!(target(waiting.step(response(&list(&[])))).contains("waitIndex=10"));
        let cleared = r#"{"errorCode":401,"message":"The event in requested index is outdated and cleared","cause":"","index":9}"#;
        assert_eq!(target(waiting.step(response(cleared))), "/t?quorum=true");
        target(waiting.step(response(&list(&[]))));
        let Ok(DiscoveryStep::SendAfter(_, what, _)) = waiting.step(response("\n")) else { panic!() };
        assert_eq!(what, "waiting for other nodes");
    }

    proptest! {
        /// The members are the first `size` registrations, in whatever order they arrive.
        #[test]
        fn all_members_find_the_same_cluster(size_wanted in 1_usize..5, others in 0_usize..7, own in 0_usize..8) {
            let own = own.min(others);
            let value = |index: usize| format!("m{index}=http://h:{}", index + 1);
            let mut nodes: Vec<String> =
                (0..others).filter(|index| *index != own).map(|index| node(&index.to_string(), &value(index), index as u64 + 3)).collect();
            let before = nodes.len();
            let mut discovery = DiscoveryClient::join("/t", &own.to_string(), &value(own));
            let mut next = discovery.step(response(&size(&size_wanted.to_string())));
            let mut rounds = 0;
            let result = loop {
                rounds += 1;
                prop_assert!(rounds < 40);
                let body = match next {
                    Ok(DiscoveryStep::Send(question)) if question.method == "PUT" => {
                        nodes.push(node(&own.to_string(), &value(own), own as u64 + 3));
                        format!(r#"{{"node":{}}}"#, nodes[nodes.len() - 1])
                    }
                    Ok(DiscoveryStep::Send(question)) if question.waits => {
                        // Another member registers.
                        let late = 100 + rounds;
                        nodes.insert(0, node(&late.to_string(), &value(late), late as u64));
                        format!(r#"{{"node":{}}}"#, nodes[0])
                    }
                    Ok(DiscoveryStep::Send(_)) => list(&nodes),
                    other => break other,
                };
                next = discovery.step(response(&body));
            };
            match result {
                Ok(DiscoveryStep::Found(members)) => {
                    prop_assert_eq!(members.len(), size_wanted);
                    prop_assert!(before < size_wanted && members.contains(&value(own)));
                }
                Err(error) => {
                    prop_assert_eq!(error, DiscoveryError::Full);
                    prop_assert!(before >= size_wanted);
                }
                other => prop_assert!(false, "{:?}", other),
            }
        }

        #[test]
        fn any_bytes_are_accepted_as_a_response(bodies in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 1..6), status in 100_u16..600) {
            let mut discovery = DiscoveryClient::join("/t", ID, OWN);
            for body in &bodies {
                if discovery.step(DiscoveryResponse::Answer { status, etcd_index: None, body }).is_err() {
                    break;
                }
            }
        }
    }
}
