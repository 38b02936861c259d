//! Searches in ringd's history of keys.

use std::cell::{Cell, RefCell};

use serde_json::{Value, json};

use crate::client::{ApiCall, Client};
use crate::encode::encode_form;
use crate::error::ClientError;
use crate::http::{HttpResponse, PartReader};

impl Client {
    /// Sets the token of the v3 API that each request contains.
    pub fn set_token(&mut self, token: Option<String>) {
        self.token = token;
    }

    /// Sends a request to `/history` or `/history/at`. Returns the found objects, and separately the last object, which marks
    /// the end of the response.
    /// There is no time limit, because the server may have to read a long log.
    ///
    /// # Errors
    /// [`ClientError::Refused`] contains the message of the server.
    pub fn history(&mut self, path: &str, query: &[(&str, Vec<u8>)]) -> Result<(Vec<Value>, Value), ClientError> {
        let response = self.call_long(ApiCall::get(&format!("{path}?{}", encode_form(query))))?;
        let mut objects = read_objects(&response)?;
        match objects.pop() {
            Some(last) if last["end"] == true => Ok((objects, last)),
            _ => Err(ClientError::Refused("the response is incomplete".to_owned())),
        }
    }

    /// Erases the history before a moment, or `now`, on all members. Returns the report of the server. There is no time limit,
    /// because the server waits for the members.
    ///
    /// # Errors
    /// [`ClientError::Refused`] contains the message of the server.
    pub fn erase_history(&mut self, before: &str) -> Result<Value, ClientError> {
        let target = format!("/history?{}", encode_form(&[("before", before.as_bytes().to_vec())]));
        // A repetition with an age or with `now` would erase more.
        let response = self.call_long(ApiCall { method: "DELETE", repeatable: false, ..ApiCall::get(&target) })?;
        if response.status == 405 {
            return Err(ClientError::Refused(
                "this server can't erase its history: it is an older version of ringd".to_owned(),
            ));
        }
        let report = read_objects(&response)?.pop().filter(|report| report["members"].is_array());
        report.ok_or_else(|| ClientError::UnexpectedStatus((&response).into()))
    }

    /// The position of the state up to which [`Client::erase_history`] would erase. Erases nothing.
    ///
    /// # Errors
    /// [`ClientError::Refused`] contains the message of the server.
    #[doc(hidden)]
    pub fn preview_erasure(&mut self, before: &str) -> Result<Value, ClientError> {
        let target = format!("/history?{}", encode_form(&[("before", before.into()), ("dry-run", b"true".to_vec())]));
        let response = self.call_long(ApiCall { method: "DELETE", ..ApiCall::get(&target) })?;
        let position = read_objects(&response)?.pop().map(|mut report| report["before"].take());
        position.filter(Value::is_object).ok_or_else(|| ClientError::UnexpectedStatus((&response).into()))
    }

    /// Sends a request to `/history`. `query` must contain `follow=true` to receive new changes. Passes each object of
    /// the chunked response to `found` as soon as it arrives. Returns when the server ends the response, or when
    /// `found` returns false.
    ///
    /// # Errors
    /// The server has refused the request, or the connection was lost. After the first chunk, the request isn't
    /// repeated, because `found` would receive the same changes again.
    pub fn follow_history(
        &mut self,
        query: &[(&str, Vec<u8>)],
        found: &mut dyn FnMut(Value) -> bool,
    ) -> Result<(), ClientError> {
        let found = RefCell::new(found);
        let take_lines = |body: &mut Vec<u8>| {
            let end = body.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
            let lines: Vec<u8> = body.drain(..end).collect();
            let invalid = |error| json!({"error": format!("the server has sent invalid JSON: {error}")});
            let mut objects = lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            objects.all(|line| (found.borrow_mut())(serde_json::from_slice(line).unwrap_or_else(invalid)))
        };
        let reader = PartReader { take: &take_lines, is_used: Cell::new(false) };
        let target = format!("/history?{}", encode_form(query));
        let response = self.call_long(ApiCall { reader: Some(&reader), ..ApiCall::get(&target) })?;
        if response.status == 200 { Ok(()) } else { read_objects(&response).map(drop) }
    }
}

/// The objects in a response. Fails if the server has refused the request.
pub(crate) fn read_objects(response: &HttpResponse) -> Result<Vec<Value>, ClientError> {
    let lines = response.body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let read: Result<Vec<Value>, _> = lines.map(serde_json::from_slice).collect();
    let objects = match (response.status, read) {
        (_, Ok(objects)) if objects.last().is_some_and(|last| last["error"].is_string()) => objects,
        (404, _) => {
            let why = "this server has no history of keys: it is etcd, or an older version of ringd";
            return Err(ClientError::Refused(why.to_owned()));
        }
        (_, Ok(objects)) => objects,
        (200, Err(_)) => return Err(ClientError::InvalidJson(response.into())),
        (_, Err(_)) => return Err(ClientError::UnexpectedStatus(response.into())),
    };
    match objects.last().and_then(|last| last["error"].as_str()) {
        Some(error) if error.starts_with("unknown parameter ") => Err(ClientError::Refused(format!(
            "{error}: this member runs an older version of ringd, which lacks an option of this request. Upgrade it, or ask \
             another member"
        ))),
        Some(error) => Err(ClientError::Refused(error.to_owned())),
        None if response.status != 200 => Err(ClientError::UnexpectedStatus(response.into())),
        None => Ok(objects),
    }
}
