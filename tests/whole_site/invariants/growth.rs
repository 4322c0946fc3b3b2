//! With no new sources, the numbers of devices, series and retained messages do not change.

use std::collections::BTreeSet;
use std::fmt;

use super::devices;
use crate::harness::Gateway;
use crate::whole_site::peers::{DATABASES, is_series};
use crate::whole_site::site::{CENTRE_PREFIX, Site};

pub(super) struct ItemSnapshot {
    /// The names of all items, by kind.
    items: [(&'static str, BTreeSet<String>); 4],
    retained_messages: f64,
}

impl ItemSnapshot {
    pub(super) async fn take(site: &Site) -> Self {
        let items = [
            ("devices", device_ids(&site.gateway).await),
            ("devices at the centre", device_ids(&site.centre).await),
            ("series", series(&site.gateway).await),
            ("entities in Home Assistant", site.home_assistant.entities().into_keys().collect()),
        ];
        let retained_messages = site.gateway.metric("tidegate_mqtt_retained_messages").await;
        assert!(retained_messages > 0.0, "the metric does not count the retained messages");
        Self { items, retained_messages }
    }

    pub(super) fn changes(&self, first: &Self) -> Vec<String> {
        let mut changes = Vec::new();
        if self.retained_messages != first.retained_messages {
            changes.push(format!("{} retained messages became {}", first.retained_messages, self.retained_messages));
        }
        for ((kind, now), (_, before)) in self.items.iter().zip(&first.items) {
            changes.extend(now.difference(before).map(|name| format!("new among the {kind}: {name}")));
            changes.extend(before.difference(now).map(|name| format!("gone from the {kind}: {name}")));
        }
        changes
    }
}

impl fmt::Display for ItemSnapshot {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, names) in &self.items {
            write!(formatter, "{} {kind}, ", names.len())?;
        }
        write!(formatter, "{} retained messages", self.retained_messages)
    }
}

/// Panics if an InfluxDB series is announced to Home Assistant. The resulting feedback loop would overload the gateway,
/// and show only as timeouts of other checks.
pub(super) fn assert_no_feedback(site: &Site) {
    let announced: Vec<_> = site.home_assistant.entities().into_keys().filter(|address| is_series(address)).collect();
    assert!(
        announced.is_empty(),
        "violated: nothing grows without a new source\n  {} values of InfluxDB series are announced to Home Assistant, \
         which writes them back as further series. One is {}",
        announced.len(),
        announced[0]
    );
}

/// Leaves out the site's own device, which the centre gets with the first alarm about a lasting problem.
async fn device_ids(gateway: &Gateway) -> BTreeSet<String> {
    let own_device = format!("{CENTRE_PREFIX}tidegate");
    let devices = devices(gateway).await;
    devices.iter().filter(|device| device["id"] != own_device).map(|device| device["id"].to_string()).collect()
}

async fn series(gateway: &Gateway) -> BTreeSet<String> {
    let mut series = BTreeSet::new();
    for database in DATABASES {
        let response = gateway.get(&format!("/influx/query?db={database}&q=SHOW SERIES")).await.expect(200).json();
        let rows = response["results"][0]["series"][0]["values"].as_array().unwrap();
        series.extend(rows.iter().map(|row| row[0].to_string()));
    }
    series
}
