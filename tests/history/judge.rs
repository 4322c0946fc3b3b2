//! Compares the received notifications and the lists with the model.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::author::{Author, Crowd};
use super::model::{Api, Heard, bare, device_of, number};
use crate::harness::{Consumer, Dice, Frame, in_time};

/// The notifications that the clients of one consumer have received.
#[derive(Default)]
pub(super) struct Inbox {
    heard: HashMap<u64, Vec<Heard>>,
    pub(super) ids: HashSet<u64>,
    pub(super) redelivered: usize,
}

impl Inbox {
    fn take(&mut self, tenant: &str, frame: &Frame) {
        if !self.ids.insert(frame.message_id()) {
            self.redelivered += 1;
            return;
        }
        let parts: Vec<_> = frame.description.split('/').collect();
        let ["", of, kind, source] = parts[..] else { panic!("{}", frame.description) };
        assert_eq!(of, tenant, "a message of another tenant");
        let heard = (kind.to_owned(), frame.action.clone(), bare(frame.json()));
        self.heard.entry(source.parse().unwrap()).or_default().push(heard);
    }
}

/// Connects as soon as the gateway has released the previous connection.
async fn connect(url: &str) -> Consumer {
    loop {
        match Consumer::connect(url).await {
            Ok(consumer) => return consumer,
            Err(409) => tokio::time::sleep(Duration::from_millis(10)).await,
            Err(status) => panic!("the upgrade was refused with {status}"),
        }
    }
}

/// Receives and acknowledges notifications. Now and then it drops the connection with some of them unacknowledged.
pub(super) async fn receive(
    url: String,
    tenant: &'static str,
    inbox: Arc<Mutex<Inbox>>,
    mut dice: Dice,
    over: CancellationToken,
) {
    const UNACKNOWLEDGED: u64 = 20;
    loop {
        let mut consumer = in_time("the previous connection is released", connect(&url)).await;
        let mut left = 100 + dice.below(400);
        while left > 0 {
            let next = tokio::select! {
                next = over.run_until_cancelled(consumer.try_next()) => next,
                // Unacknowledged messages block sources that have moved to another client, so nothing more may arrive.
                () = tokio::time::sleep(Duration::from_secs(1)), if left < UNACKNOWLEDGED => break,
            };
            let Some(frame) = next else { return consumer.close().await };
            let frame = frame.expect("the gateway ended the connection");
            inbox.lock().unwrap().take(tenant, &frame);
            if left > UNACKNOWLEDGED {
                consumer.ack(&frame).await;
            }
            left -= 1;
        }
    }
}

/// A tenant's topic, and the notifications that its consumer has received.
pub(super) struct Topic {
    pub(super) tenant: &'static str,
    /// The tenant's common device.
    pub(super) common: u64,
    pub(super) name: &'static str,
    pub(super) inbox: Arc<Mutex<Inbox>>,
}

impl Topic {
    /// Compares the received notifications with the expected ones.
    pub(super) fn judge(&self, authors: &[Author], seed: u64) {
        let inbox = self.inbox.lock().unwrap();
        let mut expected: HashMap<u64, Vec<Heard>> = HashMap::new();
        for author in authors.iter().filter(|author| author.tenant == self.tenant) {
            for (device, told) in &author.model.told {
                let heard: Vec<_> = told.iter().flat_map(|told| told.in_topic(self.name)).collect();
                if !heard.is_empty() {
                    expected.insert(*device, heard);
                }
            }
        }
        for (device, came) in inbox.heard.iter().filter(|(device, _)| **device != self.common) {
            let expected = expected.get(device).map_or(&[][..], Vec::as_slice);
            let at = came.iter().zip(expected).position(|(came, expected)| came != expected);
            let at = at.unwrap_or(came.len().min(expected.len()));
            assert!(
                came.len() == expected.len() && at == came.len(),
                "seed {seed}: topic {}/{}, device {device}, message {at} of {} expected and {} received:\n{:#?}\n{:#?}",
                self.tenant,
                self.name,
                expected.len(),
                came.len(),
                expected.get(at),
                came.get(at),
            );
        }
        let devices = inbox.heard.keys().filter(|device| **device != self.common).count();
        assert_eq!(devices, expected.len(), "seed {seed}: devices in {}/{}", self.tenant, self.name);
    }

    /// Checks the notifications of the common device: no alarm occurrence is lost, no client's update overwrites
    /// another client's, and each client's requests are in order.
    pub(super) fn judge_crowd(&self, authors: &[Author], seed: u64) {
        let inbox = self.inbox.lock().unwrap();
        let (mut count, mut object) = (0, json!({}));
        let mut numbers: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for (kind, action, body) in &inbox.heard[&self.common] {
            match kind.as_str() {
                "alarms" => {
                    count += 1;
                    let expected = if count == 1 { "CREATE" } else { "UPDATE" };
                    assert_eq!((&body["count"], action.as_str()), (&json!(count), expected), "seed {seed}");
                }
                "measurements" => {
                    let (name, series) = body["c8y_Crowd"].as_object().unwrap().iter().next().unwrap();
                    numbers.entry(name.clone()).or_default().push(series["value"].as_u64().unwrap());
                }
                "managedobjects" => {
                    for (name, value) in body.as_object().unwrap().iter().filter(|(name, _)| name.starts_with("client"))
                    {
                        if object[name] != *value {
                            numbers.entry(name.clone()).or_default().push(value.as_u64().unwrap());
                        }
                    }
                    object = body.clone();
                }
                _ => {}
            }
        }
        for author in authors.iter().filter(|author| author.tenant == self.tenant) {
            let Crowd { name, numbers: sent, last, .. } = &author.crowd;
            assert_eq!(numbers.get(name).map_or(&[][..], Vec::as_slice), sent, "seed {seed}: {}, {name}", self.tenant);
            assert_eq!(object[name].as_u64(), *last, "seed {seed}: {}, {name}", self.tenant);
        }
        assert_eq!(count, self.crowd(authors, |crowd| crowd.alarms), "seed {seed}: {}", self.tenant);
    }

    fn crowd(&self, authors: &[Author], count: impl Fn(&Crowd) -> usize) -> usize {
        authors.iter().filter(|author| author.tenant == self.tenant).map(|author| count(&author.crowd)).sum()
    }

    pub(super) fn owed(&self, authors: &[Author]) -> usize {
        let own = authors.iter().filter(|author| author.tenant == self.tenant);
        let told = own.flat_map(|author| author.model.told.values().flatten());
        let (alarms, puts) = (self.crowd(authors, |crowd| crowd.alarms), self.crowd(authors, |crowd| crowd.puts));
        let measurements = self.crowd(authors, |crowd| crowd.numbers.len()) - puts;
        let crowd = match self.name {
            "all" => measurements + alarms,
            // The first alarm also updates the device's alarm counts.
            "own" => measurements + 2 * alarms + puts + alarms.min(1),
            _ => 0,
        };
        crowd + told.map(|told| told.in_topic(self.name).len()).sum::<usize>()
    }
}

/// Reads all pages of a list.
async fn listed(author: &Author, api: Api, filter: &str) -> BTreeMap<u64, Value> {
    let mut all = BTreeMap::new();
    for page in 1.. {
        let path = format!("{}?{filter}&pageSize=100&currentPage={page}", api.path());
        let mut list = author.expect(200, Method::GET, &path, "PERSISTENT", None).await;
        let Value::Array(objects) = list[api.many()].take() else { panic!("{path}: {list}") };
        if objects.is_empty() {
            break;
        }
        for object in objects {
            let id = number(&object["id"]);
            assert!(all.insert(id, bare(object)).is_none(), "{path}: {id} is on two pages");
        }
    }
    all
}

/// Compares a tenant's lists with the models of its clients, both unfiltered and for some devices.
pub(super) async fn judge_lists(authors: &[Author], tenant: &str, seed: u64) {
    let own: Vec<_> = authors.iter().filter(|author| author.tenant == tenant).collect();
    let expected = |api: Api, keep: &dyn Fn(&Value) -> bool| -> BTreeMap<u64, Value> {
        let mut all = BTreeMap::new();
        for author in &own {
            let stored = author.model.stored.iter().filter(|((of, _), object)| *of == api && keep(object));
            all.extend(stored.map(|((_, id), object)| (*id, author.model.shown(api, object))));
            if api == Api::Objects {
                all.extend(author.model.devices.iter().map(|(id, device)| (*id, device.object.clone())));
            }
        }
        all
    };
    let common = own[0].common;
    let differ = |api: Api, what: &str, mut came: BTreeMap<u64, Value>, mut expected: BTreeMap<u64, Value>| {
        came.retain(|_, object| device_of(api, object) != common);
        let both = came.len() == expected.len();
        came.retain(|id, object| expected.get(id) != Some(object) || expected.remove(id).is_none());
        assert!(both && came.is_empty(), "seed {seed}: {tenant}, {what}: got {came:#?}\nexpected {expected:#?}");
    };
    for api in [Api::Measurements, Api::Events, Api::Alarms, Api::Operations, Api::Objects] {
        differ(api, api.many(), listed(own[0], api, "").await, expected(api, &|_| true));
    }
    for device in own.iter().filter_map(|author| author.model.devices.keys().next()) {
        for api in [Api::Measurements, Api::Events, Api::Alarms] {
            let of_device = |object: &Value| device_of(api, object) == *device && object["type"] == "t1";
            let filter = format!("source={device}&type=t1");
            differ(api, &filter, listed(own[0], api, &filter).await, expected(api, &of_device));
        }
        let open = |alarm: &Value| device_of(Api::Alarms, alarm) == *device && alarm["status"] != "CLEARED";
        let filter = format!("source={device}&resolved=false");
        differ(Api::Alarms, &filter, listed(own[0], Api::Alarms, &filter).await, expected(Api::Alarms, &open));
    }
}

/// Checks that the common device reflects the requests of all clients.
pub(super) async fn judge_common(authors: &[Author], tenant: &str, seed: u64) {
    let own: Vec<_> = authors.iter().filter(|author| author.tenant == tenant).collect();
    let object = format!("{}/{}", Api::Objects.path(), own[0].common);
    let object = own[0].expect(200, Method::GET, &object, "PERSISTENT", None).await;
    for author in &own {
        assert_eq!(object[&author.crowd.name].as_u64(), author.crowd.last, "seed {seed}: {}", author.crowd.name);
    }
    assert_eq!(object["c8y_ActiveAlarmsStatus"]["major"], 1, "seed {seed}");
    let alarms = listed(own[0], Api::Alarms, &format!("source={}", own[0].common)).await;
    let counts: Vec<_> = alarms.values().map(|alarm| alarm["count"].as_u64().unwrap()).collect();
    assert_eq!(counts, [own.iter().map(|author| author.crowd.alarms as u64).sum::<u64>()], "seed {seed}");
}
