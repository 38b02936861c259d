//! `put`, `get`, `del` and `compaction`. Transactions use the same requests and output.

use std::io::Read;

use ringd_messages::v3::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeadOnly, KeyValue, Method, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, SortOrder, SortTarget, schema,
};
use tokio::time::timeout;

use super::error::{V3Error, V3Exit, V3Result};
use super::print::{ResponsePrinter, ResponseText};
use super::rpc::{Backoff, RpcClient, RpcError};
use crate::command::AsyncInvocation;
use crate::decode::ValueDecoder;
use crate::flags::{Arg, FlagValues};
use crate::go::parse_int;
use crate::{other_api, output};

/// As the end of a range, this means that the range has no upper bound.
pub const OPEN_END: &[u8] = b"\0";

/// The end of the range of all keys that begin with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let kept = prefix.iter().rposition(|byte| *byte != u8::MAX);
    kept.map_or_else(|| OPEN_END.to_vec(), |at| [&prefix[..at], &[prefix[at] + 1]].concat())
}

/// The range in the arguments, `--prefix` or `--from-key`.
pub fn key_range(flags: &FlagValues, args: &[Arg]) -> Result<(Vec<u8>, Vec<u8>), V3Error> {
    let (prefix, from_key) = (flags.is_set("prefix"), flags.is_set("from-key"));
    if prefix && from_key {
        return Err(V3Error::arguments("`--prefix` and `--from-key` cannot be set at the same time, choose one"));
    }
    let key: &[u8] = args[0].as_ref();
    match args.get(1) {
        Some(_) if prefix || from_key => Err(V3Error::arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        )),
        Some(end) => Ok((key.to_vec(), AsRef::<[u8]>::as_ref(end).to_vec())),
        None if (prefix || from_key) && key.is_empty() => Ok((b"\0".to_vec(), OPEN_END.to_vec())),
        None if prefix => Ok((key.to_vec(), prefix_end(key))),
        None if from_key => Ok((key.to_vec(), OPEN_END.to_vec())),
        None => Ok((key.to_vec(), Vec::new())),
    }
}

/// The request of `put`. If the value isn't an argument, `input` returns it.
pub fn put_request(
    flags: &FlagValues,
    args: &[Arg],
    input: impl FnOnce() -> Option<Vec<u8>>,
) -> Result<PutRequest, V3Error> {
    const NEEDS: &str = "put command needs 1 argument and input from stdin or 2 arguments";
    let key = args.first().ok_or_else(|| V3Error::arguments(NEEDS))?;
    let value = match args.get(1) {
        Some(_) if flags.is_set("ignore-value") => {
            return Err(V3Error::arguments("put command needs only 1 argument when 'ignore-value' is set"));
        }
        None if flags.is_set("ignore-value") => Vec::new(),
        Some(value) => AsRef::<[u8]>::as_ref(value).to_vec(),
        None => input().ok_or_else(|| V3Error::arguments(NEEDS))?,
    };
    let lease = parse_int(flags.given("lease").unwrap_or("0"), 16)
        .map_err(|why| V3Error::arguments(format!("bad lease ID ({why}), expecting ID in Hex")))?;
    Ok(PutRequest {
        key: AsRef::<[u8]>::as_ref(key).to_vec(),
        value,
        lease,
        prev_kv: flags.is_set("prev-kv"),
        ignore_value: flags.is_set("ignore-value"),
        ignore_lease: flags.is_set("ignore-lease"),
    })
}

/// Whether `--consistency` allows an answer that can be older than the leader's.
pub fn is_serializable(flags: &FlagValues) -> Result<bool, V3Error> {
    match flags.given("consistency").unwrap_or("l") {
        "l" => Ok(false),
        "s" => Ok(true),
        other => Err(V3Error::new(V3Exit::BadFeature, format!("unknown consistency flag {other:?}"))),
    }
}

pub fn get_request(flags: &FlagValues, args: &[Arg]) -> Result<RangeRequest, V3Error> {
    if args.is_empty() {
        let needs = "get command needs one argument as key and an optional argument as range_end";
        return Err(V3Error::arguments(needs));
    }
    let bad = |text: String| V3Error::new(V3Exit::BadFeature, text);
    let serializable = is_serializable(flags)?;
    let (key, range_end) = key_range(flags, args)?;

    let order = flags.text("order").unwrap_or_default();
    let sort_order = match order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(bad(format!("bad sort order {order}"))),
    };

    let target = flags.text("sort-by").unwrap_or_default();
    let sort_target = match target.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(bad(format!("bad sort target {target}"))),
    };

    Ok(RangeRequest {
        key,
        range_end,
        limit: flags.int("limit"),
        revision: flags.int("rev"),
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable,
        keys_only: flags.is_set("keys-only"),
        count_only: flags.is_set("count-only"),
        min_mod_revision: flags.int("min-mod-rev"),
        max_mod_revision: flags.int("max-mod-rev"),
        min_create_revision: flags.int("min-create-rev"),
        max_create_revision: flags.int("max-create-rev"),
    })
}

pub fn del_request(flags: &FlagValues, args: &[Arg]) -> Result<DeleteRangeRequest, V3Error> {
    if !(1..=2).contains(&args.len()) {
        let needs = "del command needs one argument as key and an optional argument as range_end";
        return Err(V3Error::arguments(needs));
    }
    let (key, range_end) = key_range(flags, args)?;
    Ok(DeleteRangeRequest { key, range_end, prev_kv: flags.is_set("prev-kv") })
}

fn standard_input() -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = std::io::stdin().lock().read_to_end(&mut bytes);
    read.ok().filter(|_| !bytes.is_empty()).map(|_| bytes)
}

pub async fn put(call: &AsyncInvocation) -> V3Result {
    let request = put_request(&call.flags, &call.args, standard_input)?;
    let response: PutResponse = call.client().await?.call(Method::Put, &request).await?;
    call.printer.print(
        &response,
        &schema::PutResponse,
        |out| put_simple(out, call.printer, &response),
        |out| put_fields(out, &response),
    )
}

pub async fn get(call: &AsyncInvocation) -> V3Result {
    let request = get_request(&call.flags, &call.args)?;
    if call.flags.is_set("print-value-only") && !call.printer.is_simple() {
        return Err(V3Error::arguments("print-value-only is only for `--write-out=simple`"));
    }
    ValueDecoder::check(&call.flags, call.printer.is_simple()).map_err(V3Error::arguments)?;
    let client = call.client().await?;
    let response: RangeResponse = if call.flags.is_set("stream") {
        range_stream(&client, &request).await?
    } else {
        client.call(Method::Range, &request).await?
    };
    if call.flags.is_set("count-only") && call.printer.is_simple() {
        output::println(&response.count.to_string());
    } else {
        print_range(call, &response)?;
    }
    if response.count == 0 {
        other_api::print_if_nothing_found("3", "keys", "get ...");
    }
    Ok(())
}

/// Calls `RangeStream`, and joins the parts of the answer.
async fn range_stream(client: &RpcClient, request: &RangeRequest) -> Result<RangeResponse, RpcError> {
    let mut errors = Vec::new();
    let attempts = async {
        let mut backoff = Backoff::default();
        loop {
            match receive_range(client, request).await {
                Ok(response) => return Ok(response),
                Err(error) => {
                    errors = vec![error.to_string()];
                    client.recover(error, &mut backoff).await?;
                }
            }
        }
    };
    let result = timeout(client.settings().call_timeout, attempts).await;
    result.unwrap_or(Err(RpcError::Deadline(errors)))
}

async fn receive_range(client: &RpcClient, request: &RangeRequest) -> Result<RangeResponse, RpcError> {
    let mut stream = client.open_stream(Method::RangeStream, &[]).await?;
    stream.send(&prost::Message::encode_to_vec(request), true).await?;
    let mut response = RangeResponse::default();
    while let Some(part) = stream.next_message::<RangeStreamResponse>().await? {
        let RangeResponse { header, kvs, more, count } = part.range_response.unwrap_or_default();
        response.kvs.extend(kvs);
        response = RangeResponse { header: header.or(response.header), more, count, ..response };
    }
    Ok(response)
}

/// Prints keys like `get`.
pub fn print_range(call: &AsyncInvocation, response: &RangeResponse) -> V3Result {
    let mut decoder = ValueDecoder::new(&call.flags).filter(|_| !call.flags.is_set("keys-only"));
    let simple = |out: &mut ResponseText| {
        let Some(decoder) = &mut decoder else { return get_simple(out, call.printer, response) };
        for kv in &response.kvs {
            let value = decoder.text(&kv.key, &kv.value).into_bytes();
            call.printer.add_key_value(out, &KeyValue { key: kv.key.clone(), value, ..*kv });
        }
    };
    call.printer.print(response, &schema::RangeResponse, simple, |out| get_fields(out, response))?;

    if let Some(decoder) = decoder {
        decoder.finish();
    }
    Ok(())
}

pub async fn del(call: &AsyncInvocation) -> V3Result {
    let request = del_request(&call.flags, &call.args)?;
    let response: DeleteRangeResponse = call.client().await?.call(Method::DeleteRange, &request).await?;
    call.printer.print(
        &response,
        &schema::DeleteRangeResponse,
        |out| del_simple(out, call.printer, &response),
        |out| del_fields(out, &response),
    )
}

pub async fn compaction(call: &AsyncInvocation) -> V3Result {
    let [revision] = call.args.as_slice() else {
        return Err(V3Error::arguments("compaction command needs 1 argument"));
    };
    let revision = parse_int(revision, 10).map_err(V3Error::general)?;
    let request = CompactionRequest { revision, physical: call.flags.is_set("physical") };
    let _: HeadOnly = call.client().await?.call(Method::Compact, &request).await?;
    output::println(&format!("compacted revision {revision}"));
    Ok(())
}

pub fn put_simple(out: &mut ResponseText, printer: ResponsePrinter, response: &PutResponse) {
    out.line("OK");
    if let Some(kv) = &response.prev_kv {
        printer.add_key_value(out, kv);
    }
}

pub fn get_simple(out: &mut ResponseText, printer: ResponsePrinter, response: &RangeResponse) {
    response.kvs.iter().for_each(|kv| printer.add_key_value(out, kv));
}

pub fn del_simple(out: &mut ResponseText, printer: ResponsePrinter, response: &DeleteRangeResponse) {
    out.line(response.deleted.to_string());
    response.prev_kvs.iter().for_each(|kv| printer.add_key_value(out, kv));
}

pub fn put_fields(out: &mut ResponseText, response: &PutResponse) {
    out.header(&response.header);
    if let Some(kv) = &response.prev_kv {
        out.key_fields("Prev", kv);
    }
}

pub fn get_fields(out: &mut ResponseText, response: &RangeResponse) {
    out.header(&response.header);
    response.kvs.iter().for_each(|kv| out.key_fields("", kv));
    out.field("More", response.more);
    out.field("Count", response.count);
}

pub fn del_fields(out: &mut ResponseText, response: &DeleteRangeResponse) {
    out.header(&response.header);
    out.field("Deleted", response.deleted);
    response.prev_kvs.iter().for_each(|kv| out.key_fields("Prev", kv));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_prefix_is_the_first_key_after_it() {
        for (prefix, end) in
            [(&b"a"[..], &b"b"[..]), (b"a\xff", b"b"), (b"p/", b"p0"), (b"\xff\xff", b"\0"), (b"", b"\0")]
        {
            assert_eq!(prefix_end(prefix), end, "{prefix:?}");
        }
    }
}
