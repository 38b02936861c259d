//! Threads for system calls that wait for the disk, used instead of io_uring.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use rustix::event::{EventfdFlags, eventfd};

use super::calls::{DurableWrite, OpId, SystemCall};

/// Maximum number of threads. At most one writes the log, and the others read values from snapshot files.
pub(super) const THREADS_MAX: usize = 8;

#[derive(Clone, Copy, Debug)]
pub enum Job {
    Call(OpId, SystemCall),
    /// It overtakes queued calls, because all writes of clients wait for the log.
    Write(DurableWrite),
}

impl Job {
    fn run(&self) -> (OpId, i32) {
        match self {
            Self::Call(id, call) => (*id, call.run()),
            Self::Write(write) => (DurableWrite::ID, write.run()),
        }
    }
}

#[derive(Debug)]
struct DiskThread {
    jobs: Sender<Job>,
    is_busy: bool,
}

#[derive(Debug)]
struct Bell {
    eventfd: OwnedFd,
    /// Whether the executor thread sleeps, or is about to.
    is_wanted: AtomicBool,
}

/// The threads of one executor. They are created when they are needed.
#[derive(Debug)]
pub struct Workers {
    threads: Vec<DiskThread>,
    queue: VecDeque<Job>,
    sender: Sender<(usize, OpId, i32)>,
    results: Receiver<(usize, OpId, i32)>,
    bell: Arc<Bell>,
}

impl Workers {
    /// Creates the state without threads.
    ///
    /// # Errors
    /// The process has no free file descriptor.
    pub fn new() -> io::Result<Self> {
        let eventfd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let (sender, results) = channel();
        let bell = Arc::new(Bell { eventfd, is_wanted: AtomicBool::new(false) });
        Ok(Self { threads: Vec::new(), queue: VecDeque::new(), sender, results, bell })
    }

    /// Becomes readable with each result that arrives while the executor thread sleeps.
    pub fn bell(&self) -> BorrowedFd<'_> {
        self.bell.eventfd.as_fd()
    }

    /// Executes a job on one of the threads.
    ///
    /// # Errors
    /// There is no thread, and none can be created.
    pub fn start(&mut self, job: Job) -> io::Result<()> {
        if self.threads.iter().all(|worker| worker.is_busy) && self.threads.len() < THREADS_MAX {
            // If no further thread can be created, the existing ones execute the job later.
            self.add_thread().or_else(|error| if self.threads.is_empty() { Err(error) } else { Ok(()) })?;
        }
        match self.threads.iter_mut().find(|worker| !worker.is_busy) {
            Some(idle) => idle.start(job),
            None if matches!(job, Job::Write(_)) => self.queue.push_front(job),
            None => self.queue.push_back(job),
        }
        Ok(())
    }

    fn add_thread(&mut self) -> io::Result<()> {
        let (number, sender, bell) = (self.threads.len(), self.sender.clone(), Arc::clone(&self.bell));
        let (jobs, receiver) = channel::<Job>();
        thread::Builder::new().name("ring-worker".to_owned()).spawn(move || {
            for job in receiver {
                let (id, result) = job.run();
                if sender.send((number, id, result)).is_err() {
                    return;
                }
                if bell.is_wanted.load(Ordering::SeqCst) {
                    // Writing fails if the counter is full. The eventfd is readable in this case, too.
                    let _ = rustix::io::write(&bell.eventfd, &1u64.to_ne_bytes());
                }
            }
        })?;
        self.threads.push(DiskThread { jobs, is_busy: false });
        Ok(())
    }

    /// Takes the identifier and the result of a completed job.
    pub fn result(&mut self) -> Option<(OpId, i32)> {
        let (number, id, result) = self.results.try_recv().ok()?;
        self.threads[number].is_busy = false;
        if let Some(next) = self.queue.pop_front() {
            self.threads[number].start(next);
        }
        Some((id, result))
    }

    /// Announces whether the executor thread is about to sleep. Results that arrived before don't signal [`Self::bell`].
    pub fn will_sleep(&self, sleeps: bool) {
        self.bell.is_wanted.store(sleeps, Ordering::SeqCst);
    }
}

impl DiskThread {
    fn start(&mut self, job: Job) {
        self.is_busy = true;
        self.jobs.send(job).expect("the thread runs as long as its sender exists");
    }
}
