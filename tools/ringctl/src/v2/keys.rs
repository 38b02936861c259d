//! Commands on keys. Like in etcdctl, arguments are checked after the client has connected, so that an unreachable
//! cluster is reported first.

use std::io::Read;

use ringd_client::{ClientError, Condition, GetOptions, Node, Response, SetOptions};
use ringd_input::terminal::item;

use crate::command::Invocation;
use crate::decode::ValueDecoder;
use crate::flags::Arg;
use crate::output::{self, V2Exit, V2Result};
use crate::{go, other_api};

const SIMPLE: &str = "simple";
/// The code of the v2 API for a missing key.
pub const KEY_NOT_FOUND: u32 = 100;

impl Invocation {
    pub fn format(&self) -> &str {
        self.globals.given("output").unwrap_or(SIMPLE)
    }

    pub fn key(&self) -> Result<&Arg, V2Exit> {
        self.args.first().ok_or_else(|| output::usage_error("key required"))
    }

    /// The second argument, or else standard input, which must not be empty.
    fn value(&self) -> Result<Vec<u8>, V2Exit> {
        if let Some(value) = self.args.get(1) {
            return Ok(AsRef::<[u8]>::as_ref(value).to_vec());
        }
        let mut bytes = Vec::new();
        match std::io::stdin().lock().read_to_end(&mut bytes) {
            Ok(_) if !bytes.is_empty() => Ok(bytes),
            _ => Err(output::usage_error("value required")),
        }
    }

    /// `None` if the flag is missing, zero or negative.
    fn ttl(&self) -> Option<u64> {
        u64::try_from(self.flags.int("ttl")).ok().filter(|ttl| *ttl > 0)
    }

    fn condition(&self, value_flag: &str, index_flag: &str) -> Condition {
        let value = self.flags.text(value_flag).unwrap_or("").to_owned();
        Condition { value, index: self.flags.uint(index_flag), exists: None }
    }

    /// Prints the answer. In the simple format, directories are only printed if `directories` is set.
    fn print_result(&self, result: Result<Response, ClientError>, directories: bool) -> V2Result {
        let response = result.map_err(|e| output::call_error(&e, V2Exit::Server))?;
        let is_dir = response.node.as_ref().is_some_and(|n| n.dir);
        if directories || !is_dir || self.format() != SIMPLE {
            print_response(&response, self.format());
        }
        Ok(())
    }
}

pub fn set(call: &Invocation) -> V2Result {
    let mut client = call.client()?;
    let condition = call.condition("swap-with-value", "swap-with-index");
    let options = SetOptions { condition, ttl: call.ttl(), dir: false };
    let response = client.set(call.key()?, &call.value()?, &options);
    call.print_result(response, true)
}

pub fn mk(call: &Invocation) -> V2Result {
    let mut client = call.client()?;
    let (key, value) = (call.key()?, call.value()?);
    let response = if call.flags.is_set("in-order") {
        client.create_in_order(key, &value, call.ttl())
    } else {
        let condition = Condition { exists: Some(false), ..Condition::default() };
        client.set(key, &value, &SetOptions { condition, ttl: call.ttl(), dir: false })
    };
    call.print_result(response, true)
}

pub fn update(call: &Invocation) -> V2Result {
    let mut client = call.client()?;
    let condition = Condition { exists: Some(true), ..Condition::default() };
    let options = SetOptions { condition, ttl: call.ttl(), dir: false };
    let response = client.set(call.key()?, &call.value()?, &options);
    call.print_result(response, true)
}

pub fn mkdir(call: &Invocation) -> V2Result {
    directory(call, Some(false))
}

pub fn setdir(call: &Invocation) -> V2Result {
    directory(call, None)
}

pub fn updatedir(call: &Invocation) -> V2Result {
    directory(call, Some(true))
}

/// Directory commands print nothing in the simple format, even if the key is a file.
fn directory(call: &Invocation, exists: Option<bool>) -> V2Result {
    let mut client = call.client()?;
    let condition = Condition { exists, ..Condition::default() };
    let options = SetOptions { condition, ttl: call.ttl(), dir: true };
    let response = client.set(call.key()?, "", &options).map_err(|e| output::call_error(&e, V2Exit::Server))?;
    if call.format() != SIMPLE {
        print_response(&response, call.format());
    }
    Ok(())
}

pub fn rm(call: &Invocation) -> V2Result {
    let mut client = call.client()?;
    let condition = call.condition("with-value", "with-index");
    let (dir, recursive) = (call.flags.is_set("dir"), call.flags.is_set("recursive"));
    let response = client.delete(call.key()?, &condition, dir, recursive);
    call.print_result(response, false)
}

pub fn rmdir(call: &Invocation) -> V2Result {
    let mut client = call.client()?;
    let response = client.delete(call.key()?, &Condition::default(), true, false);
    call.print_result(response, false)
}

pub fn get(call: &Invocation) -> V2Result {
    let response = read(call)?;
    let is_missing = matches!(&response, Err(ClientError::Api(error)) if error.error_code == KEY_NOT_FOUND);
    let printed = print_value(call, response);
    if is_missing {
        other_api::print_if_nothing_found("2", "keys", "get ...");
    }
    printed
}

pub fn is_missing_key(error: &ClientError) -> bool {
    /// The error code for a path below a key that has a value.
    const NOT_A_DIRECTORY: u32 = 104;
    matches!(error, ClientError::Api(error) if matches!(error.error_code, KEY_NOT_FOUND | NOT_A_DIRECTORY))
}

/// Sends the request of `get`.
pub fn read(call: &Invocation) -> Result<Result<Response, ClientError>, V2Exit> {
    ValueDecoder::check(&call.flags, call.format() == SIMPLE).map_err(output::usage_error)?;
    let mut client = call.client()?;
    let options =
        GetOptions { recursive: false, sorted: call.flags.is_set("sort"), quorum: call.flags.is_set("quorum") };
    Ok(client.get(call.key()?, options))
}

/// Prints the result of `get`.
pub fn print_value(call: &Invocation, result: Result<Response, ClientError>) -> V2Result {
    let response = result.map_err(|error| output::call_error(&error, V2Exit::Server))?;
    if let Some(node) = response.node.as_ref().filter(|n| n.dir) {
        output::eprintln(&format!("{}: is a directory", node.key));
        return Err(V2Exit::BadArguments);
    }

    if let (Some(mut decoder), Some(node)) = (ValueDecoder::new(&call.flags), &response.node) {
        output::print(&format!("{}\n", decoder.text(node.key.as_bytes(), node.value.as_bytes())));
        decoder.finish();
    } else {
        print_response(&response, call.format());
    }
    Ok(())
}

pub fn ls(call: &Invocation) -> V2Result {
    let mut client = call.client()?;
    let options = GetOptions {
        recursive: call.flags.is_set("recursive"),
        sorted: call.flags.is_set("sort"),
        quorum: call.flags.is_set("quorum"),
    };
    let key: &[u8] = call.args.first().map_or(b"/", AsRef::as_ref);
    let response = client.get(key, options).map_err(|e| output::call_error(&e, V2Exit::Server))?;
    if call.format() != SIMPLE {
        print_response(&response, call.format());
        return Ok(());
    }
    let mut text = String::new();
    if let Some(node) = &response.node {
        if !node.dir {
            text.push_str(&format!("{}\n", item(&node.key)));
        }
        node.nodes.iter().for_each(|child| list(child, call.flags.is_set("p"), &mut text));
    }
    if text.is_empty() {
        other_api::print_if_nothing_found("2", "keys", "get --prefix \"\"");
    }
    output::print(&text);
    Ok(())
}

/// Adds the keys of a node and of everything below it, parents first.
fn list(node: &Node, mark_directories: bool, text: &mut String) {
    text.push_str(&item(&node.key));
    if node.dir && mark_directories {
        text.push('/');
    }
    text.push('\n');
    node.nodes.iter().for_each(|child| list(child, mark_directories, text));
}

/// Prints an answer of the keys API in `format`.
pub fn print_response(response: &Response, format: &str) {
    let empty = Node::default();
    let node = response.node.as_ref().unwrap_or(&empty);
    match format {
        "simple" if response.action == "delete" => {
            output::print(&format!("PrevNode.Value: {}\n", response.prev_node.as_ref().map_or("", |n| &n.value)));
        }
        "simple" => output::print(&format!("{}\n", node.value)),
        "extended" => {
            let mut text = format!(
                "Key: {}\nCreated-Index: {}\nModified-Index: {}\n",
                item(&node.key),
                node.created_index,
                node.modified_index
            );
            if let Some(prev) = &response.prev_node {
                text.push_str(&format!("PrevNode.Value: {}\n", prev.value));
            }
            text.push_str(&format!("TTL: {}\nIndex: {}\n", node.ttl, response.index));
            if response.action != "delete" {
                text.push_str(&format!("\n{}\n", node.value));
            }
            output::print(&text);
        }
        "json" => output::println(&go::json(response)),
        other => output::eprintln(&format!("Unsupported output format: {other}")),
    }
}
