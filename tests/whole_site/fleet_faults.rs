//! The whole site through an outage beyond its queue's life, restores of either end, good and bad revisions, and a clone.
//! After each, both ends must agree on values, alarms, history and revision.

use std::fs;

use serde_json::json;

use super::guide::{Recipe, shell};
use super::invariants::{Invariants, alarms, settle, values};
use super::log;
use super::outages::Outage;
use super::site::{CENTRE_PREFIX, Site};
use crate::harness::{Gateway, SeededRng, eventually, wait_for_cpu};
use crate::operation::link::disk_image::DiskImage;
use crate::rules::wait_for_json;

const NORTH: &str = "/tidegate/v1/sites/north";
/// One sensor for each kind of input.
const COMPARED_DEVICES: [&str; 4] = ["inside", "freezer", "pump", "meter-1"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; .ci/run runs it"]
async fn the_centre_agrees_with_its_site() {
    wait_for_cpu();
    // Each repair replays the imported readings too.
    let mut site = Site::install_with_history(&mut SeededRng::new("WHOLE_SITE_SEED"), 500).await;
    let mut invariants = Invariants::default();
    invariants.check_all(&site).await;
    log("copying the centre");
    let centre_image = DiskImage::take_during_restart(&mut site.centre).await;

    restore_site(&mut site).await;
    check_all(&site, &mut invariants).await;
    outlast_queue(&mut site).await;
    check_all(&site, &mut invariants).await;
    log("restoring the centre");
    centre_image.restore(&mut site.centre).await;
    check_histories(&site).await;
    // The readings that the centre has got as the office's broker are gone.
    invariants.skip_readings(&site).await;
    check_all(&site, &mut invariants).await;

    roll_out_faulty_filter(&site).await;
    log("rolling out a new threshold");
    set_threshold(&mut site, 24);
    create_revision(&site, "--trial 3s --wait").await;
    wait_for_revision(&site, 2).await;
    check_all(&site, &mut invariants).await;
    run_clone(&mut site).await;
}

async fn check_all(site: &Site, invariants: &mut Invariants) {
    // The gateway's first alarm creates its own device.
    invariants.allow_new_items();
    invariants.check_all(site).await;
    check_histories(site).await;
}

/// The image has a backlog that the centre gets before the restore.
async fn restore_site(site: &mut Site) {
    // The restore would lose what these peers report after the copy.
    let outages = [Outage::Programs, Outage::Plugs];
    let pause = site.sensors.pause().await;
    settle(site, "all peers have reported", async || values::violations(site).await).await;
    for outage in outages {
        outage.begin(site).await;
    }
    drop(pause);
    Outage::Link.begin(site).await;
    site.sensors.start_burst().await;
    let _pause = site.sensors.pause().await;
    site.gateway.stop().await;
    let image = DiskImage::take(&site.gateway);
    site.start_gateway().await;
    Outage::Link.end(site).await;
    settle(site, "the centre has the backlog", async || history_violations(site).await).await;
    log("restoring the site");
    image.write_to(&mut site.gateway);
    site.start_gateway().await;
    for outage in outages {
        outage.end(site).await;
    }
}

async fn outlast_queue(site: &mut Site) {
    set_queue_life(site, 2).await;
    Outage::Link.begin(site).await;
    site.sensors.start_burst().await;
    let before = site.gateway.metric("tidegate_messages_dropped_total").await;
    eventually("readings expire", async || {
        (site.gateway.metric("tidegate_messages_dropped_total").await > before + 40.0).then_some(())
    })
    .await;
    set_queue_life(site, 3600).await;
    Outage::Link.end(site).await;
}

async fn set_queue_life(site: &mut Site, seconds: i64) {
    site.file["outputs"]["central"].as_table_mut().unwrap().insert("ttlSeconds".to_owned(), seconds.into());
    site.apply_file().await;
}

fn set_threshold(site: &mut Site, threshold: u32) {
    site.file["rules"]["heat"]["when"] = format!("t < {threshold}").into();
    site.file["rules"]["heat"]["until"] = format!("t > {}", threshold + 2).into();
}

/// The revision gets a folder of its own, so that the site's startup file stays as it is.
async fn create_revision_with(site: &Site, filter: &str, options: &str) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("site.toml"), site.file.to_string()).unwrap();
    fs::write(folder.path().join("low-battery.js"), filter).unwrap();
    let command = Recipe::line("rollouts.md", "rollout create site.toml");
    let command = command.text().split("site.toml").next().unwrap();
    shell(&site.centre, folder.path(), &format!("{command} site.toml --site north {options}")).await;
}

async fn create_revision(site: &Site, options: &str) {
    create_revision_with(site, &fs::read_to_string(site.folder.path().join("low-battery.js")).unwrap(), options).await;
}

async fn roll_out_faulty_filter(site: &Site) {
    log("rolling out a faulty filter");
    create_revision_with(site, "export default function filter(message) { return message.valeus.battery; }", "").await;
    wait_for_json(&site.centre, NORTH, "/revision", &json!({"state": "failed", "running": null})).await;
}

async fn wait_for_revision(site: &Site, number: u32) {
    wait_for_json(&site.centre, NORTH, "/revision", &json!({"state": "current", "running": number})).await;
    let rule = site.gateway.get("/tidegate/v1/rules/heat").await.expect(200).json();
    assert_eq!(rule["when"].as_str(), site.file["rules"]["heat"]["when"].as_str());
}

/// The clone has the site's key, but none of its equipment.
async fn run_clone(site: &mut Site) {
    log("starting a clone");
    let mut clone = Gateway::with_config("push.allowed_networks = '127.0.0.0/8'").await;
    let folder = tempfile::tempdir().unwrap();
    let file = format!("{}heartbeatSeconds = 3", Recipe::block("many-sites.md", "[outputs.central]").text());
    fs::write(folder.path().join("site.toml"), file).unwrap();
    fs::copy(site.folder.path().join("north.toml"), folder.path().join("north.toml")).unwrap();
    Recipe::line("many-sites.md", "apply site.toml").run(&clone, folder.path()).await;
    wait_for_json(&site.centre, NORTH, "", &json!({"isKeyShared": true})).await;
    set_threshold(site, 19);
    create_revision(site, "--trial 0").await;
    site.sensors.start_burst().await;
    check_histories(site).await;
    assert_eq!(site.gateway.get("/tidegate/v1/rules/heat").await.json()["when"], "t < 24");

    log("stopping the clone");
    clone.kill9();
    wait_for_revision(site, 3).await;
    let _pause = site.sensors.pause().await;
    settle(site, "both ends agree", async || {
        [values::violations(site).await, alarms::violations(site).await, history_violations(site).await].concat()
    })
    .await;
}

async fn check_histories(site: &Site) {
    let _pause = site.sensors.pause().await;
    settle(site, "the centre has each reading once", async || history_violations(site).await).await;
}

async fn history_violations(site: &Site) -> Vec<String> {
    let mut violations = Vec::new();
    for device in COMPARED_DEVICES {
        let at_site = stored_times(&site.gateway, device).await;
        let at_centre = stored_times(&site.centre, &format!("{CENTRE_PREFIX}{device}")).await;
        if at_site.is_empty() || at_site != at_centre {
            violations.push(format!("{device} has {} readings, but {} at the centre", at_site.len(), at_centre.len()));
        }
    }
    violations
}

async fn stored_times(gateway: &Gateway, device: &str) -> Vec<String> {
    let device = gateway.get(&format!("/tidegate/v1/devices/{device}")).await.json();
    let Some(source) = device["objectId"].as_str() else { return Vec::new() };
    let page = gateway.get(&format!("/measurement/measurements?pageSize=2000&source={source}")).await.json();
    page["measurements"].as_array().into_iter().flatten().map(|measurement| measurement["time"].to_string()).collect()
}
