//! A thread for blocking work that must not wait for other blocking work. Executes the work in order, and ends when its
//! handle is dropped.

use std::io;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use futures_channel::oneshot;

type BlockingTask = Box<dyn FnOnce() + Send>;

/// The handle of a thread for blocking work.
#[derive(Debug)]
pub struct WorkerThread(Sender<BlockingTask>);

impl WorkerThread {
    /// Starts the thread. `name` can have up to 15 bytes.
    ///
    /// # Errors
    /// The thread can't be created.
    pub fn start(name: &str) -> io::Result<Self> {
        let (sender, work) = channel::<BlockingTask>();
        thread::Builder::new().name(name.to_owned()).spawn(move || work.into_iter().for_each(|work| work()))?;
        Ok(Self(sender))
    }

    /// Executes `work` on the thread, and waits for the result without blocking.
    ///
    /// # Panics
    /// This or earlier work has panicked.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, result) = oneshot::channel();
        let sent = self.0.send(Box::new(move || drop(sender.send(work()))));
        sent.expect("the thread runs as long as its worker");
        result.await.expect("the worker completes all work")
    }
}
