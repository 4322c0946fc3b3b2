//! Marks the devices of a driver that is down as offline. The driver cannot, because it may have crashed.
//!
//! Only a device whose value `online` is on is changed. Nothing would switch that value on again for another device.

use std::time::Duration;

use tidegate_base::reading::DiscreteValue;
use tidegate_broker::DurableSubscriber as _;
use tidegate_core::current_values::value_names::reported_online;
use tidegate_core::discrete::ONLINE;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{BatchOrigin, store_objects};
use tidegate_core::reported::Arrival;
use tidegate_engine::writer::{Change, WriteError};
use tidegate_server::http::caller::Caller;
use tokio::time::sleep;

use crate::context::InputContext;
use crate::queue::InputQueue;

const QUEUE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Cancel-safe. The driver must add no messages in the meantime.
pub(super) async fn mark_devices_offline(context: &InputContext, queue: &InputQueue) -> Result<(), ApiError> {
    // The last messages may still create devices, or report them as online.
    queue.expedite();
    while queue.inspect(|state| !state.waiting().is_empty() && state.statistics.store_error.is_none()) {
        sleep(QUEUE_CHECK_INTERVAL).await;
    }
    let app = context.app.clone();
    let query = sqlx::query_scalar("SELECT device FROM input_device WHERE input = ?").bind(queue.id.cast_signed());
    let mut devices: Vec<u64> = query.fetch_all(&app.store).await?;
    let online = reported_online(&app, &devices).await?;
    devices.retain(|device| online.get(device) == Some(&true));
    if devices.is_empty() {
        return Ok(());
    }
    let now_ms = app.clock.now_ms();
    let mut reports: Vec<_> = devices.into_iter().map(|device| (device, offline_report(now_ms))).collect();
    let caller = Caller::internal(&queue.tenant, &context.base_url);
    // The commit must run to completion.
    let commit = tokio::spawn(async move {
        let change = Change::default();
        store_objects(&app, &caller, Vec::new(), &mut reports, change, BatchOrigin::Decoded, now_ms).await.map(drop)
    });
    commit.await.map_err(|_| WriteError::Stopping)?
}

fn offline_report(time_ms: i64) -> DiscreteReport {
    DiscreteReport {
        time_ms,
        values: [(ONLINE.to_owned(), DiscreteValue::OnOff(false))].into(),
        has_objects: false,
        arrival: Arrival { received_ms: time_ms, ..Arrival::default() },
    }
}
