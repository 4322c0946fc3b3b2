//! Makes the calls of slow rules outside the tenant's lock, and keeps their results for the next step.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::process::fault_points;
use tidegate_base::process::supervisor::supervised;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use crate::logic::{Event, SandboxEvaluator, SlowCall};
use crate::spec::Name;

/// When a call is repeated that the sandbox has not made.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The calls of one engine. Dropping it cancels them, so no result reaches an engine that is loaded later.
pub(super) struct SlowCalls {
    /// The latest call of each rule, and the latest for its review.
    tasks: HashMap<(Name, bool), AbortOnDropHandle<()>>,
    results: Arc<Mutex<Vec<Event>>>,
    /// Asks for a step.
    wakeup: Arc<Notify>,
}

impl SlowCalls {
    pub(super) fn new(wakeup: Arc<Notify>) -> Self {
        Self { tasks: HashMap::new(), results: Arc::default(), wakeup }
    }

    pub(super) fn start(&mut self, call: SlowCall, evaluator: &SandboxEvaluator) {
        let key = (call.rule.name.clone(), call.is_review);
        let mut evaluator = evaluator.in_background(&call.rule.name, &call.instance);
        let results = self.results.clone();
        let wakeup = self.wakeup.clone();
        let task = tokio::spawn(supervised("slow rule", async move {
            fault_points::async_point("slow-rule-call").await;
            loop {
                if let Some(result) = call.run(&mut evaluator).await {
                    results.lock().push(Event::SlowCallFinished(Box::new(result)));
                    return wakeup.notify_one();
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }));
        self.tasks.insert(key, AbortOnDropHandle::new(task));
    }

    pub(super) fn take_results(&mut self) -> Vec<Event> {
        self.tasks.retain(|_, task| !task.is_finished());
        std::mem::take(&mut *self.results.lock())
    }
}
