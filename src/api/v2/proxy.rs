//! The v2 proxy's list of endpoints, the file that caches the member list, and the answer of `/v2/config/local/proxy`.

use std::time::Duration;

use serde_json::Value;

use crate::api::json;
use crate::core::cluster::membership::Member;

/// If no endpoint is available and the refresh interval is at least `LAZY_REFRESH`, the list is refreshed after
/// `EAGER_REFRESH` instead, as in etcd.
const LAZY_REFRESH: Duration = Duration::from_secs(30);
const EAGER_REFRESH: Duration = Duration::from_secs(1);
/// The proxy doesn't read larger cluster files.
pub const CLUSTER_FILE_BYTES_MAX: u64 = 1 << 20;

/// The time until the next refresh of the member list.
#[must_use]
pub fn refresh_after(interval: Duration, is_any_available: bool) -> Duration {
    if !is_any_available && interval >= LAZY_REFRESH { EAGER_REFRESH } else { interval }
}

/// The body of `/v2/config/local/proxy`.
pub fn render_endpoints(out: &mut Vec<u8>, available: &[&str]) {
    out.extend_from_slice(b"{\"endpoints\":");
    json::push_strings(out, available);
    out.extend_from_slice(b"}\n");
}

fn sorted<'a>(urls: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut urls: Vec<String> = urls.cloned().collect();
    urls.sort();
    urls
}

/// The client URLs of all members. `random` selects the first one, so that proxies choose different members.
#[must_use]
pub fn client_urls(members: &[Member], random: u64) -> Vec<String> {
    let mut urls = sorted(members.iter().flat_map(|member| &member.client_urls));
    urls.dedup();
    let first = random.checked_rem(urls.len() as u64).unwrap_or(0);
    urls.rotate_left(usize::try_from(first).expect("an index of the list"));
    urls
}

/// The peer URLs of all members. The member list is requested there.
#[must_use]
pub fn peer_urls(members: &[Member]) -> Vec<String> {
    sorted(members.iter().flat_map(|member| &member.peer_urls))
}

/// The content of `<data-dir>/proxy/cluster`, in etcd's format.
#[must_use]
pub fn render_cluster_file(peer_urls: &[String]) -> Vec<u8> {
    let mut out = b"{\"PeerURLs\":".to_vec();
    json::push_strings(&mut out, peer_urls);
    out.push(b'}');
    out
}

/// Reads the peer URLs in a cluster file.
///
/// # Errors
/// A description of the mistake.
pub fn parse_cluster_file(bytes: &[u8]) -> Result<Vec<String>, String> {
    let file: Value = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    let urls = match file.get("PeerURLs") {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(urls) => urls.as_array().ok_or("PeerURLs is not an array")?,
    };
    let texts = urls.iter().map(|url| url.as_str().map(str::to_owned).ok_or("a URL is not a string"));
    Ok(texts.collect::<Result<_, _>>()?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn without_endpoints_the_list_is_refreshed_soon() {
        let [second, quick, lazy] = [1, 2, 30].map(Duration::from_secs);
        assert_eq!((refresh_after(lazy, false), refresh_after(quick, false)), (second, quick));
        assert_eq!(refresh_after(lazy, true), lazy);
    }

    #[test]
    fn the_file_and_the_response_equal_etcds() {
        let shown = |available: &[&str]| {
            let mut out = Vec::new();
            render_endpoints(&mut out, available);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(shown(&[]), "{\"endpoints\":[]}\n");
        assert_eq!(shown(&["http://h:0"]), "{\"endpoints\":[\"http://h:0\"]}\n");
        let file = render_cluster_file(&["http://127.0.0.1:22380".to_owned()]);
        assert_eq!(file, br#"{"PeerURLs":["http://127.0.0.1:22380"]}"#);
        assert_eq!(parse_cluster_file(&file), Ok(vec!["http://127.0.0.1:22380".to_owned()]));
        assert_eq!(parse_cluster_file(b"{\"PeerURLs\":null}"), Ok(Vec::new()));
        for bad in ["", "{\"PeerURLs\":1}", "{\"PeerURLs\":[1]}", "{"] {
            assert!(parse_cluster_file(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn any_file_is_parsed_or_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = parse_cluster_file(&bytes);
        }
    }
}
