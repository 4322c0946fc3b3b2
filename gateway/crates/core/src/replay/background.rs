//! Runs the work of replays on threads that give way to live messages.

use tidegate_base::process::background::lower_priority;
use tidegate_base::process::supervisor::supervised_thread;
use tidegate_engine::writer::WriteError;
use tidegate_server::http::problem::Problem;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::App;
use crate::error::ApiError;

/// Starts `work` at once on a new low-priority thread. Dropping the returned future ends the work at its next `await`.
///
/// # Errors
/// Fails if the gateway is stopping, or cannot start a thread.
pub fn run_at_low_priority<T: Send + 'static, F: AsyncFnOnce() -> T + Send + 'static>(
    app: &App,
    work: F,
) -> impl Future<Output = Result<T, ApiError>> + use<T, F> {
    let runtime = Handle::current();
    let stopping = app.stopping.clone();
    let tracked = app.tasks.token();
    let (mut sender, result) = oneshot::channel();
    let run = move || {
        let _tracked = tracked;
        // If the system forbids this, the replay merely competes with the other threads.
        let _ = lower_priority();
        let output = runtime.block_on(async {
            tokio::select! {
                biased;
                () = stopping.cancelled() => None,
                () = sender.closed() => None,
                output = work() => Some(output),
            }
        });
        if let Some(output) = output.filter(|_| !stopping.is_cancelled()) {
            let _ = sender.send(output);
        }
    };
    let spawned = std::thread::Builder::new().name("tidegate-replay".into()).spawn(|| supervised_thread("replay", run));
    let spawned = spawned.map(drop);
    async move {
        spawned.map_err(|error| Problem::unavailable(format!("The replay cannot start a thread: {error}.")))?;
        result.await.map_err(|_| WriteError::Stopping.into())
    }
}
