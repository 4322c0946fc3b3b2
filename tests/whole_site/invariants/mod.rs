//! What must hold once the site has settled. Each invariant is a function that lists its violations in plain words.

pub(super) mod alarms;
pub(super) mod control;
mod delivery;
mod growth;
mod status;
pub(super) mod values;

use std::time::{Duration, Instant};

use serde_json::Value;

use self::delivery::FirstUnchecked;
use self::growth::ItemSnapshot;
use super::log;
use super::outages::Outage;
use super::site::Site;
use crate::harness::Gateway;

/// Allows for a driver's longest backoff and a command's timeout, one after the other, on a busy machine.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(300);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
const MAX_SHOWN_VIOLATIONS: usize = 20;

/// What the checks remember from earlier rounds.
#[derive(Default)]
pub(super) struct Invariants {
    delivered: FirstUnchecked,
    first_snapshot: Option<ItemSnapshot>,
}

impl Invariants {
    /// Lets the next check take the items that it finds as the normal ones.
    pub(super) fn allow_new_items(&mut self) {
        self.first_snapshot = None;
    }

    /// Leaves the readings so far unchecked.
    pub(super) async fn skip_readings(&mut self, site: &Site) {
        let _pause = site.sensors.pause().await;
        self.delivered = FirstUnchecked::now(site);
    }

    pub(super) async fn check_all(&mut self, site: &Site) {
        let _pause = site.sensors.pause().await;
        settle(site, "every receiver has its readings", async || delivery::violations(site, self.delivered).await)
            .await;
        // These are checked together, because a late command changes both.
        settle(site, "all agree on the current values, and equipment is where its rules want it", async || {
            [values::violations(site).await, control::violations(site).await].concat()
        })
        .await;
        settle(site, "the centre has the open alarms", async || alarms::violations(site).await).await;
        check_healthy(site).await;

        if let Some(first) = &self.first_snapshot {
            settle(site, "nothing grows without a new source", async || ItemSnapshot::take(site).await.changes(first))
                .await;
        } else {
            let snapshot = ItemSnapshot::take(site).await;
            log(&snapshot.to_string());
            self.first_snapshot = Some(snapshot);
        }
        self.delivered = FirstUnchecked::now(site);
        log(&format!("all invariants hold after {} readings", site.ledger.next_serial()));
    }
}

/// A round checks only its own readings, so that it takes constant time. This finds those that were lost afterwards.
pub(super) async fn check_all_readings(site: &Site) {
    let _pause = site.sensors.pause().await;
    let violations = async || delivery::violations(site, FirstUnchecked::default()).await;
    settle(site, "every receiver has the readings of all rounds", violations).await;
    delivery::assert_all_receivers_were_used(site);
    log("every receiver has the readings of all rounds");
}

pub(super) async fn check_healthy(site: &Site) {
    settle(site, "the site is healthy", async || status::violations(&site.gateway, &[], &[]).await).await;
    settle(site, "the centre is healthy", async || status::violations(&site.centre, &[], &[]).await).await;
}

/// Checks the status of both gateways. Call it before the centre restarts, which gives its sites a grace period.
pub(super) async fn check_both_gateways_report_outage(site: &Site, outage: Outage) {
    check_site_reports_outage(site, outage).await;
    let violations = async || status::violations(&site.centre, outage.problems_at_centre(), &[]).await;
    settle(site, "the centre's status names exactly what is wrong", violations).await;
}

pub(super) async fn check_site_reports_outage(site: &Site, outage: Outage) {
    let violations = async || status::violations(&site.gateway, outage.problems(), outage.possible_problems()).await;
    settle(site, "the site's status names exactly what is wrong", violations).await;
}

/// Waits until there are no violations. Panics with the remaining ones after [`SETTLE_TIMEOUT`].
pub(super) async fn settle(site: &Site, invariant: &str, violations: impl AsyncFn() -> Vec<String>) {
    let started = Instant::now();
    let mut next_progress = PROGRESS_INTERVAL;
    loop {
        growth::assert_no_feedback(site);
        let poll_started = Instant::now();
        let found = violations().await;
        if found.is_empty() {
            return;
        }
        if started.elapsed() > SETTLE_TIMEOUT {
            let shown = found[..found.len().min(MAX_SHOWN_VIOLATIONS)].join("\n  ");
            let problems = status::problems(&site.gateway).await;
            panic!("violated: {invariant}\n  {shown}\n{} in all. The site's status lists {problems:#?}", found.len());
        }
        if started.elapsed() > next_progress {
            log(&format!("still waiting until {invariant}: {} ({} in all)", found[0], found.len()));
            next_progress += PROGRESS_INTERVAL;
        }
        // A check that is slow must leave the gateways time to catch up.
        tokio::time::sleep((poll_started.elapsed() * 3).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
    }
}

async fn devices(gateway: &Gateway) -> Vec<Value> {
    let mut page = gateway.get("/tidegate/v1/devices?pageSize=2000").await.expect(200).json();
    serde_json::from_value(page["devices"].take()).unwrap()
}
