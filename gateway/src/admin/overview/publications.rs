//! Counts each tenant's publications on ordinary MQTT topics, by following the broker's table of recent messages.

use std::collections::HashMap;

use parking_lot::Mutex;

use crate::base::message::Tenant;
use crate::broker::{Broker, RecentCursor};

#[derive(Default)]
pub(super) struct PublicationCounts(Mutex<HashMap<Tenant, (RecentCursor, u64)>>);

impl PublicationCounts {
    /// The number of publications since the first call for this tenant.
    pub(super) fn get(&self, broker: &Broker, tenant: &Tenant) -> u64 {
        let mut counts = self.0.lock();
        let (cursor, count) = counts.entry(tenant.clone()).or_insert_with(|| (broker.recent_cursor(tenant, "#"), 0));
        let (messages, skipped) = broker.poll_recent(cursor);
        *count += messages.len() as u64 + skipped;
        *count
    }

    pub(super) fn retain_tenants(&self, exists: impl Fn(&Tenant) -> bool) {
        self.0.lock().retain(|tenant, _| exists(tenant));
    }
}
