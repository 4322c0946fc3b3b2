//! The alarm for a device that has been silent for longer than its `c8y_RequiredAvailability` allows. The alarm and the
//! device's status change in one commit, so a crash cannot leave them inconsistent.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};

use super::requests::Changes;
use crate::cumulocity::App;
use crate::cumulocity::error::ApiError;
use crate::http::caller::Caller;

const PERIOD: Duration = Duration::from_secs(1);
/// The interval after a failure is longer, because a full store stays full for a while.
const AFTER_FAILURE: Duration = Duration::from_secs(30);
/// Concurrent updates share commits. The limit leaves capacity for producers.
const AT_ONCE: usize = 32;
const KIND: &str = "c8y_UnavailabilityAlarm";
const TEXT: &str = "The device has been silent for longer than its c8y_RequiredAvailability allows.";

/// Monitors device availability until the gateway stops. Links in the resulting objects start with `base_url`.
pub(crate) async fn watch(app: Arc<App>, base_url: String) {
    let stopping = app.stopping.clone();
    let rounds = async {
        let mut pause = PERIOD;
        loop {
            tokio::time::sleep(pause).await;
            let outdated = stream::iter(app.availability.outdated(&app.clock));
            let updates = outdated.map(|(tenant, id)| update(app.clone(), Caller::internal(&tenant, &base_url), id));
            let failure = updates.buffer_unordered(AT_ONCE).fold(None, async |last, one| one.err().or(last)).await;
            pause = if failure.is_some() { AFTER_FAILURE } else { PERIOD };
            if let Some(error) = failure {
                tracing::warn!(?error, "the availability of some devices could not be stored");
            }
        }
    };
    stopping.run_until_cancelled(rounds).await;
}

/// Updates the managed object and the alarm of a device to match its availability.
async fn update(app: Arc<App>, caller: Caller, id: u64) -> Result<(), ApiError> {
    let _held = app.objects.lock(id).await;
    if !app.sources.exists(&caller.principal.tenant, id) {
        app.availability.forget(id);
        return Ok(());
    }
    let Some((before, now)) = app.availability.change(id, &app.clock) else { return Ok(()) };
    let mut changes = Changes::own(&app, &caller);
    match [before, now].map(|state| state.is_some_and(|state| state.is_silent())) {
        [false, true] => changes.raise_own(id, KIND, TEXT).await?,
        [true, false] => changes.clear(id, KIND).await?,
        _ => {}
    }
    if let Some(now) = now {
        changes.set_availability(id, now);
    }
    changes.submit().await?;
    app.availability.changed(id, now);
    Ok(())
}
