//! `txn`: reads comparisons and two lists of operations from standard input. It sends the transaction after reading all
//! of them.

use std::ffi::OsString;
use std::io::BufRead;
use std::os::unix::ffi::OsStringExt;

use ringd_messages::v3::{
    Compare, CompareResult, CompareTarget, CompareTargetUnion, Method, RequestOp, RequestOpKind, ResponseOpKind,
    TxnRequest, TxnResponse, schema,
};

use super::error::{V3Error, V3Exit, V3Result};
use super::keys;
use super::line::CommandLine;
use super::print::{ResponsePrinter, ResponseText};
use crate::command::{AsyncInvocation, CommandSpec};
use crate::flags::Arg;
use crate::go::{parse_int, split_words, unquoted};
use crate::output;

pub async fn txn(call: &AsyncInvocation) -> V3Result {
    call.no_arguments("txn command does not accept argument")?;
    let prompt = |text: &str| {
        if call.flags.is_set("interactive") {
            output::println(text);
        }
    };
    let mut input = std::io::stdin().lock();
    prompt("compares:");
    // Without any input, the error is exactly that of etcdctl.
    if input.fill_buf().is_ok_and(<[u8]>::is_empty) {
        return Err(V3Error::new(V3Exit::InvalidInput, "EOF"));
    }
    let compare = parse_block(&mut input, "comparisons", parse_comparison)?;
    prompt("success requests (get, put, del):");
    let success = parse_block(&mut input, "success requests", |line| parse_operation(call.apis.v3.commands, line))?;
    prompt("failure requests (get, put, del):");
    let failure = parse_block(&mut input, "failure requests", |line| parse_operation(call.apis.v3.commands, line))?;
    drop(input);
    let request = TxnRequest { compare, success, failure };
    let response: TxnResponse = call.client().await?.call(Method::Txn, &request).await?;
    call.printer.print(
        &response,
        &schema::TxnResponse,
        |out| print_simple(out, call.printer, &response),
        |out| print_fields(out, &response),
    )
}

/// Parses the lines before an empty one. `name` is that of the block, for an error.
fn parse_block<T>(
    input: &mut impl BufRead,
    name: &str,
    parse: impl Fn(&str) -> Result<T, V3Error>,
) -> Result<Vec<T>, V3Error> {
    let mut found = Vec::new();
    loop {
        let mut line = Vec::new();
        let length = input.read_until(b'\n', &mut line).map_err(|error| V3Error::new(V3Exit::InvalidInput, error))?;
        // An incomplete transaction must not be sent.
        if length == 0 || !line.ends_with(b"\n") {
            let advice = format!(
                "The input ends before the empty line after the {name}, so nothing was sent. A transaction has three blocks: \
                 comparisons, success requests and failure requests. Each ends with an empty line, also if it has no other line."
            );
            return Err(V3Error { details: vec![advice], ..V3Error::new(V3Exit::InvalidInput, "EOF") });
        }
        if matches!(line.as_slice(), [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
            return Err(V3Error::new(V3Exit::InvalidInput, "standard input is UTF-16: save it as UTF-8"));
        }
        let line = String::from_utf8_lossy(&line);
        let line = line.trim_start_matches('\u{feff}').trim();
        if line.is_empty() {
            return Ok(found);
        }
        found.push(parse(line).map_err(|failure| failure.map_text(|text| explain_quotes(text, line)))?);
    }
}

/// Explains the error if the line has quotation marks of a word processor or a web page.
fn explain_quotes(text: &str, line: &str) -> String {
    match line.chars().find(|c| matches!(c, '\u{2018}'..='\u{201f}')) {
        Some(quote) => format!("{text} ({quote} is not a quotation mark here: use \")"),
        None => text.to_owned(),
    }
}

/// `TARGET("KEY") OPERATOR "VALUE"`.
fn parse_comparison(line: &str) -> Result<Compare, V3Error> {
    let malformed = |why: &str| V3Error::new(V3Exit::InvalidInput, format!("malformed comparison: {line}{why}"));
    let parts = || {
        let (target, rest) = line.split_once('(')?;
        let (key, rest) = unquoted(rest.trim_start())?;
        let (operator, rest) = rest.strip_prefix(')')?.trim_start().split_once(char::is_whitespace)?;
        Some((target, key, operator, unquoted(rest.trim_start())?.0))
    };
    let (target, key, operator, value) = parts().ok_or_else(|| malformed(""))?;
    let invalid = |_| V3Error::new(V3Exit::InvalidInput, format!("invalid txn compare request: {line}"));
    let number = |radix| parse_int(&String::from_utf8_lossy(&value), radix).map_err(invalid);
    let (target, wanted) = match target.trim() {
        "ver" | "version" => (CompareTarget::Version, CompareTargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, CompareTargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, CompareTargetUnion::ModRevision(number(10)?)),
        "val" | "value" => (CompareTarget::Value, CompareTargetUnion::Value(value)),
        "lease" => (CompareTarget::Lease, CompareTargetUnion::Lease(number(16)?)),
        other => return Err(malformed(&format!(" (unknown target {other})"))),
    };
    let result = match operator {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        other => return Err(malformed(&format!(" (unknown operator {other})"))),
    };
    Ok(Compare { result: result.into(), target: target.into(), key, target_union: Some(wanted), range_end: Vec::new() })
}

/// Parses `get`, `put` or `del` with flags and arguments.
fn parse_operation(commands: &'static [CommandSpec], line: &str) -> Result<RequestOp, V3Error> {
    let invalid = || V3Error::new(V3Exit::InvalidInput, format!("invalid txn request: {line}"));
    // These quotation marks would become part of keys and values.
    if line.split_whitespace().any(|word| word.starts_with(['\u{201c}', '\u{201d}'])) {
        return Err(invalid());
    }
    let words: Vec<Arg> =
        split_words(line).map_err(|_| invalid())?.into_iter().map(|word| Arg::from(OsString::from_vec(word))).collect();
    let mut parsed = CommandLine::default();
    parsed.parse(commands, &[], "txn", &words).map_err(|_| invalid())?;
    let kind = match parsed.path.last().map(|command| command.name) {
        // The results of a transaction aren't decoded, so they wouldn't hide Secrets.
        Some("get") if parsed.flags.has("decode") || parsed.flags.has("show-secrets") => return Err(invalid()),
        Some("get") => RequestOpKind::RequestRange(keys::get_request(&parsed.flags, &parsed.args)?),
        // Standard input has the transaction, so `put` can't read its value from there.
        Some("put") => RequestOpKind::RequestPut(keys::put_request(&parsed.flags, &parsed.args, || None)?),
        Some("del") => RequestOpKind::RequestDeleteRange(keys::del_request(&parsed.flags, &parsed.args)?),
        _ => return Err(invalid()),
    };
    Ok(RequestOp { request: Some(kind) })
}

fn print_simple(out: &mut ResponseText, printer: ResponsePrinter, response: &TxnResponse) {
    out.line(if response.succeeded { "SUCCESS" } else { "FAILURE" });
    for op in response.responses.iter().filter_map(|op| op.response.as_ref()) {
        out.line("");
        match op {
            ResponseOpKind::ResponseRange(response) => keys::get_simple(out, printer, response),
            ResponseOpKind::ResponsePut(response) => keys::put_simple(out, printer, response),
            ResponseOpKind::ResponseDeleteRange(response) => keys::del_simple(out, printer, response),
            ResponseOpKind::ResponseTxn(response) => print_simple(out, printer, response),
        }
    }
}

fn print_fields(out: &mut ResponseText, response: &TxnResponse) {
    out.header(&response.header);
    out.field("Succeeded", response.succeeded);
    for op in response.responses.iter().filter_map(|op| op.response.as_ref()) {
        match op {
            ResponseOpKind::ResponseRange(response) => keys::get_fields(out, response),
            ResponseOpKind::ResponsePut(response) => keys::put_fields(out, response),
            ResponseOpKind::ResponseDeleteRange(response) => keys::del_fields(out, response),
            ResponseOpKind::ResponseTxn(response) => print_fields(out, response),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::APIS;

    fn parse_operation(line: &str) -> Result<RequestOp, V3Error> {
        super::parse_operation(APIS.v3.commands, line)
    }

    #[test]
    fn comparisons_are_parsed() {
        let read = parse_comparison("val(\"a\\x00\") != \"b c\"").expect("valid");
        assert_eq!((read.key.as_slice(), read.result), (&b"a\0"[..], CompareResult::NotEqual.into()));
        assert_eq!(read.target_union, Some(CompareTargetUnion::Value(b"b c".to_vec())));
        let read = parse_comparison("lease(\"a\") = \"1f\"").expect("valid");
        assert_eq!(read.target_union, Some(CompareTargetUnion::Lease(31)));
    }

    #[test]
    fn incomplete_transactions_are_rejected() {
        for text in ["", "a", "a\n", "a\nb"] {
            let failure = parse_block(&mut text.as_bytes(), "comparisons", |line| Ok(line.to_owned())).expect_err(text);
            assert_eq!((failure.exit, failure.text.as_deref()), (V3Exit::InvalidInput, Some("EOF")));
            assert!(failure.details[0].contains("the empty line after the comparisons"), "{failure:?}");
        }
        for text in [" a \nb\n\n", "\u{feff}a\r\n\u{a0}b\r\n\r\n", "a\u{a0}\nb\n \u{a0}\n"] {
            assert_eq!(
                parse_block(&mut text.as_bytes(), "comparisons", |line| Ok(line.to_owned())).expect("complete"),
                ["a", "b"],
                "{text:?}"
            );
        }
        let failure = parse_block(&mut &b"\xff\xfea\0\n"[..], "comparisons", |_| Ok(())).expect_err("UTF-16");
        assert_eq!(failure.text.as_deref(), Some("standard input is UTF-16: save it as UTF-8"));
    }

    #[test]
    fn errors_contain_the_invalid_line() {
        for (line, wanted) in [
            ("nonsense", "malformed comparison: nonsense"),
            ("size(\"a\") = \"1\"", "malformed comparison: size(\"a\") = \"1\" (unknown target size)"),
            ("value(\"a\") ~ \"1\"", "malformed comparison: value(\"a\") ~ \"1\" (unknown operator ~)"),
            ("version(\"a\") = \"x\"", "invalid txn compare request: version(\"a\") = \"x\""),
            ("value(\"a) = \"1", "malformed comparison: value(\"a) = \"1"),
        ] {
            assert_eq!(parse_comparison(line).expect_err(line).text.as_deref(), Some(wanted));
        }
        let text = "mod(\u{201c}a\u{201d}) > \u{201c}0\u{201d}\n\n";
        let failure = parse_block(&mut text.as_bytes(), "comparisons", parse_comparison).expect_err("other quotes");
        assert!(failure.text.expect("a text").ends_with("(\u{201c} is not a quotation mark here: use \")"));
        assert!(parse_operation("put a \u{201c}b c\u{201d}").is_err() && parse_operation("put a b\u{201d}").is_ok());
        for line in ["watch x", "frobnicate x", "get --nope x", "get -w json x"] {
            assert_eq!(parse_operation(line).expect_err(line).text, Some(format!("invalid txn request: {line}")));
        }
    }
}
