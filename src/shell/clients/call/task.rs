//! Tasks for long calls, and the long call that only waits for one task.

use std::cell::Cell;
use std::rc::Rc;

use super::calls::Calls;
use super::long::{Flow, Lifetime, LongCall, Wakeup};
use super::results::WorkResult;
use super::state::HttpCall;
use crate::shell::clients::CallId;

/// The result of a future, which is available at [`Wakeup::Task`]. The future continues if the call ends.
pub struct Task<T>(Rc<Cell<Option<T>>>);

impl<T: 'static> Task<T> {
    pub fn spawn(calls: &Calls, id: CallId, future: impl Future<Output = T> + 'static) -> Self {
        let result = Rc::<Cell<Option<T>>>::default();
        let task = Self(Rc::clone(&result));
        calls.start_work(id, async move {
            result.set(Some(future.await));
            WorkResult::Task
        });
        task
    }

    pub fn take_result(&self) -> T {
        self.0.take().expect("a call has one task at a time, which wakes it once")
    }
}

impl Calls {
    /// Serves an HTTP request with the result of `future`, from which `render` writes the whole response. If the call ends
    /// earlier, `render` is dropped.
    pub fn respond_after<T: 'static>(
        &mut self,
        call: &HttpCall<'_>,
        lifetime: Lifetime,
        future: impl Future<Output = T> + 'static,
        render: impl FnOnce(T, &mut Vec<u8>) + 'static,
    ) {
        let task = Task::spawn(self, call.id, future);
        self.begin_http(
            call.id,
            Box::new(PendingResponse { task, render, lifetime, keep_alive: call.context.keep_alive }),
        );
    }
}

struct PendingResponse<T, F> {
    task: Task<T>,
    render: F,
    lifetime: Lifetime,
    keep_alive: bool,
}

impl<T: 'static, F: FnOnce(T, &mut Vec<u8>) + 'static> LongCall for PendingResponse<T, F> {
    fn lifetime(&self) -> Lifetime {
        self.lifetime
    }

    fn resume(self: Box<Self>, calls: &mut Calls, id: CallId, wakeup: Wakeup, out: &mut Vec<u8>) -> Flow {
        match wakeup {
            Wakeup::Task => {
                let Self { task, render, keep_alive, .. } = *self;
                calls.write_text(id, out, |out| render(task.take_result(), out));
                calls.end_text(id, keep_alive, out);
                Flow::Done
            }
            // An interrupt is ignored, because the task doesn't return keys, and ends by itself.
            _ => Flow::Wait(self),
        }
    }
}
