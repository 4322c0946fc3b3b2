//! Every receiver has every acknowledged reading that it asked for, and none that its filter excludes. Delivery is at
//! least once, so duplicates are allowed.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use crate::harness::Gateway;
use crate::whole_site::ledger::{Inbox, Reading};
use crate::whole_site::site::{CENTRE_PREFIX, Site};

type Readings = BTreeMap<u64, Reading>;

/// Marks the first unchecked reading. The default selects all readings.
#[derive(Clone, Copy, Default)]
pub(super) struct FirstUnchecked {
    serial: u64,
    time: Timestamp,
}

impl FirstUnchecked {
    /// The sensors must be paused.
    pub(super) fn now(site: &Site) -> Self {
        // The gateway's clock need not match this one to the millisecond.
        Self { serial: site.ledger.next_serial(), time: Timestamp::now() - SignedDuration::from_secs(5) }
    }
}

pub(super) async fn violations(site: &Site, from: FirstUnchecked) -> Vec<String> {
    let readings = site.ledger.readings_from(from.serial);
    let mut violations: Vec<_> = inboxes(site).flat_map(|inbox| check_inbox(inbox, &readings)).collect();
    violations.extend(check_windows(site, &readings, from));
    // Spare the gateways the queries while they are still delivering.
    if !violations.is_empty() {
        return violations;
    }
    let histories = [
        (Inbox::new("the site's history", |_| true), &site.gateway, ""),
        (Inbox::new("the centre's history", |_| true), &site.centre, CENTRE_PREFIX),
        (Inbox::new("the bridge's broker", |reading| reading.device == "pump"), &site.centre, ""),
    ];
    for (inbox, gateway, prefix) in histories {
        let selected = readings.values().filter(|reading| (inbox.selection)(reading));
        let addresses = selected.map(|reading| format!("{prefix}{}", serial_address(reading))).collect();
        match read_history(gateway, &addresses, from, &inbox).await {
            Ok(()) => violations.extend(check_inbox(&inbox, &readings)),
            Err(error) => violations.push(format!("{} cannot be read: {error}", inbox.receiver)),
        }
    }
    violations
}

/// A receiver whose filter selects no reading would pass every check.
pub(super) fn assert_all_receivers_were_used(site: &Site) {
    let readings = site.ledger.readings_from(0);
    for inbox in inboxes(site) {
        assert!(readings.values().any(inbox.selection), "no sensor has sent a reading for {}", inbox.receiver);
    }
}

fn inboxes(site: &Site) -> impl Iterator<Item = &Inbox> {
    site.consumers.inboxes.iter().chain(site.destinations.inboxes())
}

fn check_inbox(inbox: &Inbox, readings: &Readings) -> Vec<String> {
    let mut violations = Vec::new();
    for (&serial, reading) in readings {
        let is_selected = (inbox.selection)(reading);
        if inbox.contains(serial) != is_selected {
            let verb = if is_selected { "lacks" } else { "should not have" };
            violations.push(format!("{} {verb} {} of {}", inbox.receiver, reading.values, reading.device));
        }
    }
    violations
}

/// InfluxDB gets only aggregates. Each reading must lie within one, and their counts must add up.
fn check_windows(site: &Site, readings: &Readings, from: FirstUnchecked) -> Vec<String> {
    let mut uncovered = readings.clone();
    let mut counts = BTreeMap::<&str, u64>::new();
    let windows = site.destinations.received.windows.lock();
    for window in windows.values().filter(|window| *window.serials.end() >= from.serial) {
        *counts.entry(&window.device).or_default() += window.count;
        for (serial, reading) in readings.range(window.serials.clone()) {
            if reading.device == window.device {
                uncovered.remove(serial);
            }
        }
    }
    let describe = |reading: &Reading| format!("no average in InfluxDB has {} of {}", reading.values, reading.device);
    let mut violations: Vec<_> = uncovered.values().map(describe).collect();
    for (device, count) in counts {
        let sent = readings.values().filter(|reading| reading.device == device).count() as u64;
        if count < sent {
            violations.push(format!("the averages in InfluxDB count {count} of {sent} readings of {device}"));
        }
    }
    violations
}

fn serial_address(reading: &Reading) -> String {
    let name = reading.values.as_object().unwrap().keys().find(|name| name.ends_with("serial")).unwrap();
    format!("{}/{name}", reading.device)
}

async fn read_history(
    gateway: &Gateway,
    addresses: &BTreeSet<String>,
    from: FirstUnchecked,
    inbox: &Inbox,
) -> Result<(), String> {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("format", "csv").append_pair("from", &format!("{:.3}", from.time));
    query.extend_pairs(addresses.iter().map(|address| ("value", address)));
    let response = gateway.get(&format!("/tidegate/v1/history?{}", query.finish())).await;
    if response.status != 200 {
        return Err(response.text());
    }
    for row in response.text().lines().skip(1) {
        for cell in row.split(',').skip(1).filter(|cell| !cell.is_empty()) {
            inbox.receive(&json!({"serial": cell.parse::<f64>().unwrap()}));
        }
    }
    Ok(())
}
