//! The alarm for a device that has been silent for longer than its `c8y_RequiredAvailability` allows. The alarm and the
//! device's status change in one commit, so a crash cannot leave them inconsistent.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tidegate_base::message::{Message, Tenant};
use tidegate_base::reading::DiscreteValue;
use tidegate_server::http::caller::Caller;

use super::alarm::find_open;
use super::transaction::AlarmTransaction;
use crate::App;
use crate::device_data::table_mapping::id_list;
use crate::devices::availability::AvailabilityStatus;
use crate::discrete::ONLINE;
use crate::discrete::messages::state_message;
use crate::error::ApiError;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval after a failure is longer, because a full store stays full for a while.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Concurrent updates share commits. The limit leaves capacity for producers.
const MAX_CONCURRENT_UPDATES: usize = 32;
/// How often to look for alarms that a user has cleared although their devices are still silent.
const RETURN_INTERVAL_MS: i64 = 15_000;
/// The type of the alarm.
pub const ALARM_TYPE: &str = "c8y_UnavailabilityAlarm";
const ALARM_TEXT: &str = "The device has been silent for longer than its c8y_RequiredAvailability allows.";

/// Monitors device availability until the gateway stops. Links in the resulting objects start with `base_url`.
pub async fn monitor_availability(app: Arc<App>, base_url: String) {
    let stopping = app.stopping.clone();
    let checks = async {
        let mut interval = CHECK_INTERVAL;
        let mut next_return_ms = app.clock.monotonic_ms() + RETURN_INTERVAL_MS;
        loop {
            tokio::time::sleep(interval).await;
            let outdated = stream::iter(app.availability.outdated_devices(&app.clock));
            let updates = outdated.map(|(tenant, id)| update(app.clone(), Caller::internal(&tenant, &base_url), id));
            let mut failure = updates
                .buffer_unordered(MAX_CONCURRENT_UPDATES)
                .fold(None, async |last_error, result| result.err().or(last_error))
                .await;
            if failure.is_none() && app.clock.monotonic_ms() >= next_return_ms {
                next_return_ms = app.clock.monotonic_ms() + RETURN_INTERVAL_MS;
                failure = raise_cleared_alarms(&app, &base_url).await.err();
            }
            interval = if failure.is_some() { RETRY_INTERVAL } else { CHECK_INTERVAL };
            if let Some(error) = failure {
                tracing::warn!(?error, "failed to store the availability of some devices");
            }
        }
    };
    stopping.run_until_cancelled(checks).await;
}

/// Raises the alarms again that users have cleared while their devices are still silent.
async fn raise_cleared_alarms(app: &Arc<App>, base_url: &str) -> Result<(), ApiError> {
    let devices = app.availability.devices_with_alarms();
    if devices.is_empty() {
        return Ok(());
    }
    let sql = "SELECT id, tenant FROM managed_object WHERE id IN (SELECT value FROM json_each(?)) AND NOT EXISTS (
                 SELECT 1 FROM alarm WHERE source = managed_object.id AND alarm.type = ? AND status <> 'CLEARED')";
    let cleared: Vec<(u64, String)> =
        sqlx::query_as(sql).bind(id_list(&devices)).bind(ALARM_TYPE).fetch_all(&app.store).await?;
    for (id, tenant) in cleared {
        let caller = Caller::internal(&tenant.as_str().into(), base_url);
        let _lock = app.object_locks.lock(id).await;
        let is_silent =
            app.inventory.exists(&caller.principal.tenant, id) && app.availability.is_unavailable(id, &app.clock);
        if is_silent && find_open(&app.store, id, ALARM_TYPE).await?.is_none() {
            let mut transaction = AlarmTransaction::internal(app, &caller);
            transaction.raise_internal(id, ALARM_TYPE, ALARM_TEXT).await?;
            transaction.submit().await?;
        }
    }
    Ok(())
}

/// The state message for a change of availability, if an output wants one.
async fn online_message(
    app: &App,
    tenant: &Tenant,
    id: u64,
    change: [AvailabilityStatus; 2],
) -> Result<Option<Arc<Message>>, ApiError> {
    use AvailabilityStatus::{Available, Maintenance, Unavailable};
    let is_online = match change {
        _ if !app.subscription_index.wants_states(tenant) => return Ok(None),
        [Available | Maintenance, Unavailable] => false,
        // What the device says about itself counts while it is not silent.
        [Unavailable | Maintenance, Available] => {
            let states = app.current_values.discrete.read(app, &[id]).await?;
            let reported = states.get(&id).and_then(|state| state.get(ONLINE));
            reported.is_none_or(|online| online.value != DiscreteValue::OnOff(false))
        }
        _ => return Ok(None),
    };
    Ok(Some(state_message(tenant, id, app.clock.now_ms(), &[(ONLINE, &DiscreteValue::OnOff(is_online))], None)))
}

/// Updates the managed object and the alarm of a device to match its availability.
async fn update(app: Arc<App>, caller: Caller, id: u64) -> Result<(), ApiError> {
    let _lock = app.object_locks.lock(id).await;
    if !app.inventory.exists(&caller.principal.tenant, id) {
        app.availability.forget(id);
        return Ok(());
    }
    let Some((before, after)) = app.availability.pending_change(id, &app.clock) else { return Ok(()) };
    let mut transaction = AlarmTransaction::internal(&app, &caller);
    match [before, after].map(|state| state.is_some_and(|state| state.is_unavailable())) {
        [false, true] => transaction.raise_internal(id, ALARM_TYPE, ALARM_TEXT).await?,
        [true, false] => transaction.clear(id, ALARM_TYPE).await?,
        _ => {}
    }
    if let Some((before, after)) = before.zip(after) {
        let message = online_message(&app, &caller.principal.tenant, id, [before.status, after.status]).await?;
        transaction.request.messages.extend(message);
    }
    if let Some(after) = after {
        transaction.set_availability(id, after);
    }
    transaction.submit().await?;
    app.availability.set_stored_state(id, after);
    Ok(())
}
