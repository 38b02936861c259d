//! The keys of a run.

/// Number of watches of each worker.
pub const WATCHES: usize = 5;

pub struct Keys {
    /// Ends with a slash. No other run has it, so the run may delete all keys below it.
    pub root: String,
    group_size: usize,
    /// Number of watched keys.
    pub watched: usize,
}

impl Keys {
    pub fn new(prefix: &str, run: u64, workers: usize, group_size: usize) -> Self {
        Self {
            root: format!("{prefix}/fleet-{run:016x}/"),
            group_size,
            watched: workers.div_ceil(group_size) * WATCHES,
        }
    }

    /// The first key and the end of the range with all keys.
    pub fn range(&self) -> (Vec<u8>, Vec<u8>) {
        // `0` is the character after the slash.
        (self.root.clone().into(), format!("{}0", self.root.trim_end_matches('/')).into())
    }

    pub fn of_worker(&self, worker: usize) -> Vec<u8> {
        format!("{}workers/{worker}", self.root).into()
    }

    /// The number of the first key that a worker watches. Its other keys follow.
    pub fn first_watched_by(&self, worker: usize) -> usize {
        worker / self.group_size * WATCHES
    }

    pub fn watched_key(&self, number: usize) -> Vec<u8> {
        format!("{}watched/{number}", self.root).into()
    }
}
