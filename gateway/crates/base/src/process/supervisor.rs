//! Ends the process when a long-running task panics.
//!
//! If such a task died, the gateway would keep passing health checks while part of its work is never done. Exiting is
//! as safe as `kill -9`, and the service manager starts a new process. Tasks that serve a single request or connection
//! are not supervised: their panic only fails that client.

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_util::FutureExt as _;

/// Wraps a long-running task. `name` identifies it in the log.
pub async fn supervised<T>(name: &'static str, task: impl Future<Output = T>) -> T {
    AssertUnwindSafe(task).catch_unwind().await.unwrap_or_else(|_| exit(name))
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
