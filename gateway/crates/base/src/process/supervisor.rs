//! Ends the process when a long-running task panics.
//!
//! If such a task died, the gateway would keep passing health checks while part of its work is never done. Exiting is
//! as safe as `kill -9`, and the service manager starts a new process. Tasks that serve a single request or connection
//! are not supervised: their panic only fails that client.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;

/// Wraps a long-running task. `name` identifies it in the log.
///
/// The task is boxed, so that all tasks have one type. tokio would otherwise compile its task code for each of them.
pub fn supervised<T>(name: &'static str, task: impl Future<Output = T> + Send + 'static) -> SupervisedTask<T> {
    SupervisedTask { name, task: Box::pin(task) }
}

/// The future that [`supervised`] returns.
#[must_use = "a task does nothing until it is spawned"]
pub struct SupervisedTask<T> {
    name: &'static str,
    task: BoxFuture<'static, T>,
}

impl<T> Future for SupervisedTask<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        supervised_thread(self.name, || self.task.as_mut().poll(context))
    }
}

/// Like [`supervised`], for the body of a thread.
pub fn supervised_thread<T>(name: &'static str, body: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|_| exit(name))
}

/// Logs the task's name and exits. The panic hook has already printed the panic message and its location.
fn exit(task: &'static str) -> ! {
    tracing::error!(task, "a background task panicked; the gateway exits so that it can be restarted");
    std::process::exit(1)
}
