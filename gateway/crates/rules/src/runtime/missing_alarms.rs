//! Finds the alarms that the rules count as open, but the store does not.
//!
//! A user's request clears an alarm in one commit, and the rules plan its return in a later one. A crash or a failed
//! step between the two would silence the alarm, so the rules compare whenever they are loaded.

use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::alarms::alarm::find_open;
use tidegate_core::error::ApiError;

use super::devices::find;
use crate::logic::{ClearedAlarm, Event};
use crate::spec::{FALLBACK_DEVICE, Name};

/// `expected` has the type and the device's address of each alarm.
pub(super) async fn find_missing(
    app: &App,
    tenant: &Tenant,
    expected: Vec<(String, Name)>,
) -> Result<Vec<Event>, ApiError> {
    let mut events = Vec::new();
    for (kind, address) in expected {
        // The device may have appeared since the alarm was raised.
        if !is_open(app, tenant, &address, &kind).await? && !is_open(app, tenant, FALLBACK_DEVICE, &kind).await? {
            events.push(Event::AlarmCleared(ClearedAlarm { kind, addresses: vec![address] }));
        }
    }
    Ok(events)
}

async fn is_open(app: &App, tenant: &Tenant, address: &str, kind: &str) -> Result<bool, ApiError> {
    // An ambiguous address must not keep the rules from loading.
    let Ok(Some(device)) = find(app, tenant, address).await else { return Ok(false) };
    Ok(find_open(&app.store, device, kind).await?.is_some())
}
