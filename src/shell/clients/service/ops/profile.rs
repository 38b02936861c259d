//! `/debug/pprof/`: CPU profiles for `go tool pprof` and flame graphs, if `--enable-pprof` is set.
//!
//! Only one profile is recorded at a time. It ends early if the client leaves or the process stops.

use std::sync::mpsc;
use std::time::Duration;

use crate::config::flags::shown_command_line;
use crate::shell::clients::call::calls::{Calls, Next};
use crate::shell::clients::call::long::Lifetime;
use crate::shell::clients::call::responder::ResponseContext;
use crate::shell::clients::call::state::HttpCall;
use crate::shell::clients::frontend::Frontend;
use crate::shell::host::profiler;
use crate::wire::http_response::{HTML, TEXT};

/// Longer profiles are probably a mistake.
const SECONDS_MAX: i64 = 300;
/// The same as in Go.
const SECONDS_DEFAULT: i64 = 30;
/// Go's message.
const BUSY: &str = "Could not enable CPU profiling: cpu profiling already in use";
const COMPRESSED: &str = "application/octet-stream";

const INDEX: &[u8] = b"<html>\n<head><title>/debug/pprof/</title></head>\n<body>\n<p>/debug/pprof/</p>\n<ul>\n\
    <li><a href=\"cmdline\">cmdline</a>: the command line, its words separated by NUL</li>\n\
    <li><a href=\"profile?seconds=10\">profile</a>: processor time for <code>go tool pprof</code>; seconds=1 to 300</li>\n\
    <li><a href=\"profile?seconds=10&amp;debug=1\">profile?debug=1</a>: the same as text, one stack per line, as flame \
    graph tools read it</li>\n</ul>\n</body>\n</html>\n";

/// Serves a path below `/debug/pprof/`. Returns `None` if there is no such page.
pub fn serve(calls: &mut Calls, call: &HttpCall<'_>, path: &[u8], query: &[u8], out: &mut Vec<u8>) -> Option<Next> {
    let (front, context) = (calls.front, call.context);
    match path {
        b"" => front.responder.page(out, 200, HTML, INDEX, context),
        b"cmdline" => {
            let words = shown_command_line(std::env::args_os());
            front.responder.page(out, 200, TEXT, &words.join(&0), context);
        }
        b"profile" if front.profiler.is_busy() => error(front, out, 500, BUSY, context),
        b"profile" => match seconds(query) {
            Ok(seconds) => {
                let as_text = query.split(|&byte| byte == b'&').any(|pair| pair == b"debug=1");
                begin(calls, call, seconds, as_text, out);
            }
            Err(why) => error(front, out, 400, &why, context),
        },
        _ => return None,
    }
    Some(Next::Served)
}

fn error(front: &Frontend, out: &mut Vec<u8>, status: u16, why: &str, context: ResponseContext) {
    front.responder.page(out, status, TEXT, format!("{why}\n").as_bytes(), context);
}

/// Parses `seconds=N`. As in Go, invalid numbers and numbers below 1 are replaced by the default.
fn seconds(query: &[u8]) -> Result<u32, String> {
    let given = query.split(|&byte| byte == b'&').find_map(|pair| pair.strip_prefix(b"seconds="));
    let given = given.and_then(|text| std::str::from_utf8(text).ok()?.parse::<i64>().ok());
    match given.filter(|&seconds| seconds > 0).unwrap_or(SECONDS_DEFAULT) {
        seconds if seconds > SECONDS_MAX => Err(format!("a profile may take at most {SECONDS_MAX} seconds")),
        seconds => Ok(u32::try_from(seconds).expect("the number is limited")),
    }
}

/// Starts to record a profile.
fn begin(calls: &mut Calls, call: &HttpCall<'_>, seconds: u32, as_text: bool, out: &mut Vec<u8>) {
    let (client, client_left) = mpsc::channel();
    let duration = Duration::from_secs(seconds.into());
    let recording = match profiler::begin(&calls.front.profiler, duration, as_text, client_left) {
        Ok(recording) => recording,
        Err(why) => {
            return error(calls.front, out, 500, &format!("Could not enable CPU profiling: {why}"), call.context);
        }
    };
    tracing::info!("taking a profile of {duration:?}");

    let (front, context) = (calls.front, call.context);
    calls.respond_after(call, Lifetime::Expensive, recording, move |profile, out| {
        // The closure owns the sender, so that the recording ends with the call.
        drop(client);
        match profile {
            Ok(bytes) => front.responder.page(out, 200, if as_text { TEXT } else { COMPRESSED }, &bytes, context),
            Err(why) => error(front, out, 500, &format!("Could not enable CPU profiling: {why}"), context),
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_read_as_go_reads_them_and_bounded() {
        for (query, expected) in [
            (&b""[..], Ok(30)),
            (b"seconds=", Ok(30)),
            (b"seconds=0", Ok(30)),
            (b"seconds=-5", Ok(30)),
            (b"seconds=x", Ok(30)),
            (b"debug=1&seconds=7", Ok(7)),
            (b"seconds=300", Ok(300)),
            (b"seconds=301", Err(())),
            (b"seconds=9223372036854775807", Err(())),
        ] {
            assert_eq!(seconds(query).map_err(|_| ()), expected, "{}", String::from_utf8_lossy(query));
        }
    }
}
