//! The whole site on a failing disk. With each fault, and again after a restart with it, the guide's thermostat, frost
//! guard and export limit must regulate, and the phone and the centre must be told. Afterwards all invariants must hold.
//!
//! `WHOLE_SITE_FAULTS` lists the faults to try, separated by commas. The default is all, which takes about ten minutes.

use std::time::{Duration, Instant};

use serde_json::json;

use super::invariants::control::MAX_GRID_WATTS;
use super::invariants::{Invariants, check_healthy, settle};
use super::log;
use super::site::{CENTRE_PREFIX, Site};
use crate::harness::{SeededRng, wait_for_cpu, with_timeout};

const ALL_FAULTS: &str = "failing-flush,hanging-flush,read-only,full";
const MAX_ALERT_DELAY: Duration = Duration::from_secs(120);
const ALERT: &str = "storage has failed";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; .ci/run runs it"]
async fn control_and_alarms_outlive_the_disk() {
    wait_for_cpu();
    let mut site = Site::install(&mut SeededRng::new("WHOLE_SITE_SEED")).await;
    let mut invariants = Invariants::default();
    invariants.check_all(&site).await;
    // The gateway's first alarm creates its own device.
    invariants.allow_new_items();
    for fault in std::env::var("WHOLE_SITE_FAULTS").unwrap_or_else(|_| ALL_FAULTS.to_owned()).split(',') {
        let pause = site.sensors.pause().await;
        log(&format!("disk fault begins: {fault}"));
        site.destinations.received.alerts.lock().clear();
        site.switches.set_disk_fault(fault);
        let pump = site.sensors.report_pump();
        check_degraded_site(&site, Instant::now()).await;

        log("Kill");
        site.gateway.kill9();
        site.destinations.received.alerts.lock().clear();
        let killed_at = Instant::now();
        site.start_gateway().await;
        check_degraded_site(&site, killed_at).await;
        assert!(!pump.is_finished(), "the gateway has acknowledged a reading that it could not store");

        log(&format!("disk fault ends: {fault}"));
        site.switches.set_disk_fault("");
        site.gateway.wait_until_ready().await;
        with_timeout("the pump's reading is acknowledged", pump).await.unwrap();
        drop(pause);
        // A rule that published before its subscriber had reconnected is failing until its sensor reports again.
        check_healthy(&site).await;
        invariants.check_all(&site).await;
        forget_alarm(&mut site).await;
    }
}

async fn check_degraded_site(site: &Site, since: Instant) {
    settle(site, "the phone gets the alarm", async || {
        let alerts = site.destinations.received.alerts.lock();
        if alerts.iter().any(|alert| alert.contains(ALERT)) { Vec::new() } else { vec![format!("it has {alerts:?}")] }
    })
    .await;
    assert!(since.elapsed() < MAX_ALERT_DELAY);
    log(&format!("the phone got the alarm after {:.0?}", since.elapsed()));

    for (is_cold, load_watts) in [(true, 500), (false, 3000)] {
        site.equipment.set_load(load_watts);
        settle(site, "the rules regulate", async || {
            site.sensors.report_once("inside", &json!({"temperature": if is_cold { 15.5 } else { 22.5 }}));
            site.sensors.report_once("cellar", &json!({"temperature": if is_cold { 1 } else { 9 }}));
            let wrong_plugs = ["radiator", "pipes"].into_iter().filter(|plug| site.plugs.is_on(plug) != is_cold);
            let mut violations: Vec<_> = wrong_plugs.map(|plug| format!("`{plug}` was not switched")).collect();
            if site.equipment.grid_watts().abs() > MAX_GRID_WATTS {
                violations.push(format!("the grid's power is {} W", site.equipment.grid_watts()));
            }
            violations
        })
        .await;
    }
    log("the rules regulate");

    site.centre.wait_for_status("sites", "failing").await;
    let freezer = site.centre.get(&format!("/tidegate/v1/devices/{CENTRE_PREFIX}freezer")).await.expect(200).text();
    assert!(freezer.contains("\"stale\""), "{freezer}");
    settle(site, "the centre has the site's alarm", async || {
        let alarms = site.centre.get("/alarm/alarms?pageSize=2000&status=ACTIVE").await.expect(200).text();
        if alarms.contains(ALERT) { Vec::new() } else { vec![alarms] }
    })
    .await;
}

/// The alarm would clear only after minutes, and until then the next fault would be no news.
async fn forget_alarm(site: &mut Site) {
    site.gateway.put("/alarm/alarms?type=tidegate_Problem_gateway&resolved=false", &json!({"status": "CLEARED"})).await;
    site.gateway.stop().await;
    site.start_gateway().await;
    check_healthy(site).await;
}
