//! A central gateway and its sites. Each site is a tenant of one other gateway, with its own devices, queue, output
//! and TLS connections.

use std::hash::{BuildHasher as _, RandomState};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::proxy::CountingProxy;
use crate::admin_requests::{exchange, get};
use crate::gateway::{Gateway, PASSWORD};
use crate::http_client::{self, HttpClient};
use crate::testbed::Testbed;

pub(super) const READING_INTERVAL: Duration = Duration::from_secs(10);
const DEVICES_PER_SITE: usize = 5;
const VALUES_PER_DEVICE: usize = 10;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Fleet {
    pub(super) centre: Gateway,
    pub(super) link: CountingProxy,
    pub(super) site_count: usize,
    site_host: Gateway,
    /// The user of its site, and its id there.
    devices: Vec<(String, Value)>,
}

impl Fleet {
    /// Only the centre can have the slow disk.
    pub(super) fn start(testbed: &Testbed<'_>, site_count: usize) -> Result<Self> {
        let binary = &testbed.run.current;
        let centre_settings = [
            ("TIDEGATE_NETWORK__TLS", "true"),
            ("TIDEGATE_HTTP__HTTPS_ADDR", "127.0.0.1:0"),
            ("TIDEGATE_MQTT__MQTTS_ADDR", "off"),
        ];
        let centre = testbed.start_gateway(binary, &centre_settings)?;
        let link = testbed.runtime.block_on(CountingProxy::start(centre.https.context("the centre has no HTTPS")?))?;
        let site_settings = [
            ("TIDEGATE_MQTT__ADDR", "off"),
            ("TIDEGATE_LIMITS__TENANTS", "200"),
            ("TIDEGATE_PUSH__ALLOWED_NETWORKS", "127.0.0.1"),
            ("TIDEGATE_STORE__DURABILITY", "second"),
        ];
        let site_host = Gateway::start_precompiled(binary, &testbed.new_path(), &site_settings)?;
        let mut fleet = Self { centre, link, site_count, site_host, devices: Vec::new() };
        for number in 0..site_count {
            fleet.add_site(&format!("site{number}"))?;
        }
        // Spreads the messages of each site over the interval, so that each needs a request of its own.
        let in_turn = (0..DEVICES_PER_SITE).flat_map(|first| fleet.devices[first..].iter().step_by(DEVICES_PER_SITE));
        fleet.devices = in_turn.cloned().collect();
        Ok(fleet)
    }

    fn add_site(&mut self, name: &str) -> Result<()> {
        let enrolment = HttpClient::connect(self.centre.http)?.create("/tidegate/v1/sites", &json!({"name": name}))?;
        let mut client = HttpClient::connect(self.site_host.http)?;
        client.create("/tidegate/v1/tenants", &json!({"id": name, "adminName": "admin", "adminPassword": PASSWORD}))?;
        let user = format!("{name}/admin");
        for number in 0..DEVICES_PER_SITE {
            let id = format!("meter{number}");
            let body =
                json!({"name": id, "c8y_IsDevice": {}, "externalIds": [{"type": "c8y_Serial", "externalId": id}]});
            let device = post(&mut client, &user, "/inventory/managedObjects", &body)?;
            self.devices.push((user.clone(), device["id"].clone()));
        }
        let push = json!({
            "uri": format!("https://{}", self.link.addr), "format": "tidegate", "user": name,
            "password": enrolment["key"], "tls": {"ca": enrolment["ca"]}, "setValues": true,
        });
        post(&mut client, &user, "/tidegate/v1/consumers", &json!({"subscriber": "central", "push": push})).map(drop)
    }

    /// Lets each device report once in each of so many intervals.
    pub(super) fn send_readings(&self, intervals: u32) -> Result<()> {
        let mut client = HttpClient::connect(self.site_host.http)?;
        let mut due = Instant::now();
        for (user, device) in (0..intervals).flat_map(|_| &self.devices) {
            post(&mut client, user, "/measurement/measurements", &measurement(device))?;
            due += READING_INTERVAL / self.devices.len() as u32;
            sleep(due.saturating_duration_since(Instant::now()));
        }
        ensure!(due.elapsed() < READING_INTERVAL / 5, "the sites' gateway is too slow for this load");
        Ok(())
    }

    /// Fails unless all sites are connected, and the centre has each reading of so many intervals exactly once.
    pub(super) fn check_delivery(&self, intervals: u32) -> Result<()> {
        let mut client = HttpClient::connect(self.centre.http)?;
        let expected = self.devices.len() * intervals as usize;
        let started = Instant::now();
        loop {
            let page = get(&mut client, "/measurement/measurements?pageSize=1&withTotalPages=true")?;
            let stored = &page["statistics"]["totalPages"];
            if *stored == expected {
                break;
            }
            ensure!(
                started.elapsed() < DELIVERY_TIMEOUT,
                "{stored} of {expected} arrived: {}",
                self.site_host.log_tail()
            );
            sleep(Duration::from_millis(500));
        }
        for site in get(&mut client, "/tidegate/v1/sites")?["sites"].as_array().context("no list of sites")? {
            ensure!(site["state"] == "connected" && site["report"].is_object(), "a site does not report: {site}");
        }
        Ok(())
    }
}

/// The numbers have five random digits.
fn measurement(device: &Value) -> Value {
    let mut body = json!({"source": {"id": device}, "type": "telemetry", "time": format!("{:.3}", Timestamp::now())});
    for number in 0..VALUES_PER_DEVICE {
        let name = format!("power_{number}");
        let value = (RandomState::new().hash_one(number) % 100_000) as f64 / 100.0;
        body[&name][&name] = json!({"value": value, "unit": "W"});
    }
    body
}

fn post(client: &mut HttpClient, user: &str, path: &str, body: &Value) -> Result<Value> {
    let headers = "Content-Type: application/json\r\nAccept: application/json\r\n";
    let response = exchange(client, &http_client::post(user, path, headers, &body.to_string()));
    Ok(serde_json::from_str(&response.context(path.to_owned())?)?)
}
