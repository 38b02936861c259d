//! Host name resolution on separate threads, so that a slow resolver doesn't block the thread pool for files.

use std::cell::Cell;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::rc::Rc;
use std::time::Duration;

use glommio::sync::Semaphore;

use super::transfer::limited;

/// Time limit for a lookup.
const RESOLVE_LIMIT: Duration = Duration::from_secs(5);
/// Maximum number of simultaneous lookups. Further ones wait. After its time limit, a lookup continues to occupy a
/// thread until the resolver gives up, which takes up to half a minute.
const LOOK_UPS_MAX: u64 = 32;
/// Time limit for a comparison of URLs, which can need several lookups.
const COMPARE_LIMIT: Duration = Duration::from_secs(60);

thread_local!(static LOOK_UPS: Rc<Semaphore> = Rc::new(Semaphore::new(LOOK_UPS_MAX)));

/// Resolves a host name.
///
/// # Errors
/// The error of the resolver, or `TimedOut`.
pub async fn look_up(host: String, port: u16) -> io::Result<Vec<SocketAddr>> {
    let ask = move || (host.as_str(), port).to_socket_addrs().map(Iterator::collect);
    ask_on_a_thread(&LOOK_UPS.with(Rc::clone), RESOLVE_LIMIT, ask).await
}

/// The host names of an address.
///
/// # Errors
/// The error of the resolver, or `TimedOut`.
pub async fn names_of(address: IpAddr) -> io::Result<Vec<String>> {
    let ask = move || ringd_dns::names_of(address).map_err(io::Error::other);
    ask_on_a_thread(&LOOK_UPS.with(Rc::clone), RESOLVE_LIMIT, ask).await
}

/// [`ringd_dns::find_urls`] without blocking.
///
/// # Errors
/// The error of the resolver, or `TimedOut`.
pub async fn find_urls(wanted: Vec<String>, candidates: Vec<Vec<String>>) -> io::Result<Option<usize>> {
    let ask = move || ringd_dns::find_urls(&wanted, &candidates).map_err(io::Error::other);
    ask_on_a_thread(&LOOK_UPS.with(Rc::clone), COMPARE_LIMIT, ask).await
}

/// Runs `ask` on a new thread as soon as `permits` allows. The permit is held until `ask` ends, even after the time
/// limit.
async fn ask_on_a_thread<T: Send + 'static>(
    permits: &Rc<Semaphore>,
    limit: Duration,
    ask: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let has_permit = Cell::new(false);
    let responded = async {
        let permit = permits.acquire_static_permit(1).await?;
        has_permit.set(true);
        let (sender, receiver) = futures_channel::oneshot::channel();
        std::thread::Builder::new().name("resolve".to_owned()).spawn(move || sender.send(ask()))?;
        let ended = glommio::spawn_local(async move {
            let response = receiver.await;
            drop(permit);
            response
        });
        // Detached, because the thread continues when the caller's time limit has passed.
        let response = ended.detach().await.and_then(Result::ok);
        response.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into()))
    };
    limited(limit, responded).await.map_err(|error| {
        if has_permit.get() {
            return error;
        }
        io::Error::new(error.kind(), format!("{LOOK_UPS_MAX} earlier lookups are still waiting for the resolver"))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn a_resolver_that_does_not_answer_occupies_few_threads() {
        let (lookups, responses) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let ask = || {
            let (lookups, responses) = (Arc::clone(&lookups), Arc::clone(&responses));
            move || {
                lookups.fetch_add(1, Ordering::SeqCst);
                while !responses.load(Ordering::SeqCst) {
                    std::thread::sleep(Duration::from_millis(1));
                }
                Ok(())
            }
        };
        glommio::LocalExecutorBuilder::default().make().expect("an executor").run(async {
            let permits = Rc::new(Semaphore::new(2));
            for attempt in 0..6 {
                let error = ask_on_a_thread(&permits, Duration::from_millis(20), ask()).await.unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::TimedOut);
                assert_eq!(error.to_string().contains("still waiting for the resolver"), attempt >= 2, "{error}");
            }
            responses.store(true, Ordering::SeqCst);
            // The earlier lookups, for which no task waits any longer, end now and release their permits.
            for _ in 0..4 {
                ask_on_a_thread(&permits, Duration::from_secs(60), ask()).await.expect("an answer");
            }
            let _all_ended = permits.acquire_permit(2).await.expect("the semaphore is never closed");
        });
        assert_eq!(lookups.load(Ordering::SeqCst), 2 + 4);
    }
}
