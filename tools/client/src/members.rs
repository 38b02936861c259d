//! Calls about members, and the health check of a member. Errors have the server's message where etcd's client
//! shows it, and otherwise the status.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::{AUTHENTICATE, ApiCall, Client};
use crate::endpoint::Endpoint;
use crate::error::{ClientError, Failure};
use crate::http::HttpResponse;
use crate::types::Member;

const MEMBERS: &str = "/v2/members";
const JSON: &str = "application/json";

/// The error format of the members API and the auth API.
#[derive(Deserialize)]
struct ErrorBody {
    message: String,
}

#[derive(Deserialize)]
struct V3Members {
    #[serde(default)]
    header: V3Header,
    members: Vec<V3Member>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct V3Header {
    member_id: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct V3Member {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
    #[serde(rename = "isLearner")]
    is_learner: bool,
}

/// Converts a decimal ID of the v3 API to the format of the v2 API.
fn hex_id(id: &str) -> Option<String> {
    Some(format!("{:x}", id.parse::<u64>().ok()?))
}

/// The server's error message, or the status if there is no message.
pub(crate) fn rejection(response: &HttpResponse) -> ClientError {
    match serde_json::from_slice::<ErrorBody>(&response.body) {
        Ok(rejection) => ClientError::Refused(rejection.message),
        Err(_) => ClientError::UnexpectedStatus(response.into()),
    }
}

pub(crate) fn read<T: for<'de> Deserialize<'de>>(response: &HttpResponse) -> Result<T, ClientError> {
    serde_json::from_slice(&response.body).map_err(|_| ClientError::InvalidJson(response.into()))
}

fn peer_urls(urls: &[String]) -> Option<(&'static str, String)> {
    Some((JSON, json!({ "peerURLs": urls }).to_string()))
}

impl Client {
    pub fn members(&mut self) -> Result<Vec<Member>, ClientError> {
        #[derive(Deserialize)]
        struct List {
            members: Vec<Member>,
        }
        let response = self.call(&ApiCall::get(MEMBERS))?;
        match response.status {
            200 => read::<List>(&response).map(|list| list.members),
            _ => Err(ClientError::UnexpectedStatus((&response).into())),
        }
    }

    /// Like [`Client::members`], but asks the v3 API if the v2 API is off.
    pub fn members_of_either_api(&mut self) -> Result<Vec<Member>, ClientError> {
        match self.members() {
            Err(error) if error.is_v2_off() => {
                let members = self.v3_members()?.members.into_iter();
                let convert = |V3Member { id, name, peer_urls, client_urls, .. }| {
                    Some(Member { id: hex_id(&id)?, name, peer_urls, client_urls })
                };
                Ok(members.filter_map(convert).collect())
            }
            members => members,
        }
    }

    /// The ID of the member that answers at `endpoint`.
    pub fn member_id_at(&self, endpoint: &Endpoint) -> Option<String> {
        let mut client = self.only_at(endpoint);
        match client.fetch(endpoint, "/v2/stats/self").ok()? {
            (404, _) => hex_id(&client.v3_members().ok()?.header.member_id),
            (_, body) => Some(serde_json::from_slice::<Value>(&body).ok()?["id"].as_str()?.to_owned()),
        }
    }

    /// The IDs of the members without a vote, from the v3 API.
    pub fn learners(&mut self) -> Result<Vec<String>, ClientError> {
        let learners = self.v3_members()?.members.into_iter().filter(|member| member.is_learner);
        Ok(learners.filter_map(|member| hex_id(&member.id)).collect())
    }

    /// The members in the v3 API. If that needs a login, the password is exchanged for a token, which later calls use as well.
    fn v3_members(&mut self) -> Result<V3Members, ClientError> {
        const LIST: &str = "/v3/cluster/member/list";
        let mut response = self.call_v3(LIST, &json!({}))?;
        let login = self.options.credentials.as_ref().and_then(|login| login.split_once(':'));
        if let (400 | 401, Some((name, password))) = (response.status, login) {
            let login = json!({"name": name, "password": password});
            self.token = None;
            response = self.call_v3(AUTHENTICATE, &login)?;
            if response.status == 200 {
                self.token = read::<Value>(&response)?["token"].as_str().map(str::to_owned);
                response = self.call_v3(LIST, &json!({}))?;
            }
        }
        match response.status {
            200 => read(&response),
            404 => Err(ClientError::Refused(
                "the members are unknown, because the server has --enable-v2=false and --enable-grpc-gateway=false"
                    .to_owned(),
            )),
            _ => Err(rejection(&response)),
        }
    }

    /// Sends a call of the v3 API as JSON. That API would take the header with the password for a token.
    fn call_v3(&mut self, path: &str, request: &Value) -> Result<HttpResponse, ClientError> {
        let body = Some((JSON, request.to_string()));
        self.call(&ApiCall { method: "POST", body, has_basic_auth: false, ..ApiCall::get(path) })
    }

    pub fn leader(&mut self) -> Result<Member, ClientError> {
        let response = self.call(&ApiCall::get("/v2/members/leader"))?;
        match response.status {
            200 => read(&response),
            _ => Err(ClientError::UnexpectedStatus((&response).into())),
        }
    }

    /// Adds a member with this peer URL. Returns the member with its new ID.
    pub fn add_member(&mut self, peer_url: &str) -> Result<Member, ClientError> {
        let body = peer_urls(&[peer_url.to_owned()]);
        let call = ApiCall { method: "POST", body, repeatable: false, ..ApiCall::get(MEMBERS) };
        let response = self.call(&call)?;
        match response.status {
            201 => read(&response),
            409 => Err(rejection(&response)),
            _ => Err(ClientError::UnexpectedStatus((&response).into())),
        }
    }

    /// Removes a member permanently. Succeeds if the member was removed before.
    pub fn remove_member(&mut self, id: &str) -> Result<(), ClientError> {
        let target = format!("{MEMBERS}/{}", crate::encode::escape_path(id));
        let call = ApiCall { method: "DELETE", repeatable: false, ..ApiCall::get(&target) };
        let response = self.call(&call)?;
        match response.status {
            204 | 410 => Ok(()),
            _ => Err(ClientError::UnexpectedStatus((&response).into())),
        }
    }

    /// Changes the peer URLs of a member.
    pub fn update_member(&mut self, id: &str, urls: &[String]) -> Result<(), ClientError> {
        let target = format!("{MEMBERS}/{}", crate::encode::escape_path(id));
        let call = ApiCall { method: "PUT", body: peer_urls(urls), repeatable: false, ..ApiCall::get(&target) };
        let response = self.call(&call)?;
        match response.status {
            204 => Ok(()),
            404 | 409 => Err(rejection(&response)),
            _ => Err(ClientError::UnexpectedStatus((&response).into())),
        }
    }

    /// Whether the member at `endpoint` reports that it is healthy.
    ///
    /// # Errors
    /// The member didn't answer, or the answer has no health status.
    pub fn health(&mut self, endpoint: &Endpoint) -> Result<bool, Failure> {
        /// The release candidates of etcd 3.3 send a boolean instead of a string.
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum HealthValue {
            Text(String),
            Flag(bool),
        }
        #[derive(Deserialize)]
        struct Health {
            health: HealthValue,
        }
        let response = self.ask_one(endpoint, "/health")?;
        match serde_json::from_slice::<Health>(&response.body) {
            Ok(Health { health: HealthValue::Text(word) }) => Ok(word == "true"),
            Ok(Health { health: HealthValue::Flag(flag) }) => Ok(flag),
            Err(error) => Err(Failure::Broken { endpoint: endpoint.to_string(), why: error.to_string() }),
        }
    }
}
