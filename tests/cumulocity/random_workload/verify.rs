//! Compares the received notifications and the lists with the model.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::client::{CommonDeviceLog, WorkloadClient};
use super::model::{Api, Notification, device_of, parse_id, strip_generated};
use crate::harness::{Consumer, Frame, SeededRng, with_timeout};

/// The notifications that the clients of one consumer have received.
#[derive(Default)]
pub(super) struct Inbox {
    messages: HashMap<u64, Vec<Notification>>,
    pub(super) ids: HashSet<u64>,
    pub(super) redelivered: usize,
}

impl Inbox {
    fn record(&mut self, tenant: &str, frame: &Frame) {
        if !self.ids.insert(frame.message_id()) {
            self.redelivered += 1;
            return;
        }
        let parts: Vec<_> = frame.description.split('/').collect();
        let ["", message_tenant, kind, source] = parts[..] else { panic!("{}", frame.description) };
        assert_eq!(message_tenant, tenant, "a message of another tenant");
        let message = (kind.to_owned(), frame.action.clone(), strip_generated(frame.json()));
        self.messages.entry(source.parse().unwrap()).or_default().push(message);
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
    mut rng: SeededRng,
    stop: CancellationToken,
) {
    const UNACKNOWLEDGED: u64 = 20;
    loop {
        let mut consumer = with_timeout("the previous connection is released", connect(&url)).await;
        let mut remaining = 100 + rng.below(400);
        while remaining > 0 {
            let next = tokio::select! {
                next = stop.run_until_cancelled(consumer.try_next()) => next,
                // Unacknowledged messages block sources that have moved to another client, so nothing more may arrive.
                () = tokio::time::sleep(Duration::from_secs(1)), if remaining < UNACKNOWLEDGED => break,
            };
            let Some(frame) = next else { return consumer.close().await };
            let frame = frame.expect("the gateway ended the connection");
            inbox.lock().unwrap().record(tenant, &frame);
            if remaining > UNACKNOWLEDGED {
                consumer.ack(&frame).await;
            }
            remaining -= 1;
        }
    }
}

/// A tenant's topic, and the notifications that its consumer has received.
pub(super) struct TopicInbox {
    pub(super) tenant: &'static str,
    /// The tenant's common device.
    pub(super) common: u64,
    pub(super) name: &'static str,
    pub(super) inbox: Arc<Mutex<Inbox>>,
}

impl TopicInbox {
    /// Compares the received notifications with the expected ones.
    pub(super) fn verify(&self, clients: &[WorkloadClient], seed: u64) {
        let inbox = self.inbox.lock().unwrap();
        let mut expected: HashMap<u64, Vec<Notification>> = HashMap::new();
        for client in clients.iter().filter(|client| client.tenant == self.tenant) {
            for (device, changes) in &client.model.changes {
                let in_topic: Vec<_> = changes.iter().flat_map(|changes| changes.in_topic(self.name)).collect();
                if !in_topic.is_empty() {
                    expected.insert(*device, in_topic);
                }
            }
        }
        for (device, actual) in inbox.messages.iter().filter(|(device, _)| **device != self.common) {
            let expected = expected.get(device).map_or(&[][..], Vec::as_slice);
            let index = actual.iter().zip(expected).position(|(actual, expected)| actual != expected);
            let index = index.unwrap_or(actual.len().min(expected.len()));
            assert!(
                actual.len() == expected.len() && index == actual.len(),
                "seed {seed}: topic {}/{}, device {device}, message {index} of {} expected and {} \
                 received:\n{:#?}\n{:#?}",
                self.tenant,
                self.name,
                expected.len(),
                actual.len(),
                expected.get(index),
                actual.get(index),
            );
        }
        let devices = inbox.messages.keys().filter(|device| **device != self.common).count();
        assert_eq!(devices, expected.len(), "seed {seed}: devices in {}/{}", self.tenant, self.name);
    }

    /// Checks the notifications of the common device: no alarm occurrence is lost, no client's update overwrites
    /// another client's, and each client's requests are in order.
    pub(super) fn verify_common_notifications(&self, clients: &[WorkloadClient], seed: u64) {
        let inbox = self.inbox.lock().unwrap();
        let (mut count, mut object) = (0, json!({}));
        let mut numbers: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for (kind, action, body) in &inbox.messages[&self.common] {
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
        for client in clients.iter().filter(|client| client.tenant == self.tenant) {
            let CommonDeviceLog { name, numbers: sent, last, .. } = &client.common_log;
            assert_eq!(numbers.get(name).map_or(&[][..], Vec::as_slice), sent, "seed {seed}: {}, {name}", self.tenant);
            assert_eq!(object[name].as_u64(), *last, "seed {seed}: {}, {name}", self.tenant);
        }
        assert_eq!(count, self.sum_common(clients, |crowd| crowd.alarms), "seed {seed}: {}", self.tenant);
    }

    fn sum_common(&self, clients: &[WorkloadClient], count: impl Fn(&CommonDeviceLog) -> usize) -> usize {
        clients.iter().filter(|client| client.tenant == self.tenant).map(|client| count(&client.common_log)).sum()
    }

    pub(super) fn expected_count(&self, clients: &[WorkloadClient]) -> usize {
        let tenant_clients = clients.iter().filter(|client| client.tenant == self.tenant);
        let changes = tenant_clients.flat_map(|client| client.model.changes.values().flatten());
        let (alarms, puts) = (self.sum_common(clients, |log| log.alarms), self.sum_common(clients, |log| log.puts));
        let measurements = self.sum_common(clients, |log| log.numbers.len()) - puts;
        let log = match self.name {
            "all" => measurements + alarms,
            // The first alarm also updates the device's alarm counts.
            "own" => measurements + 2 * alarms + puts + alarms.min(1),
            _ => 0,
        };
        log + changes.map(|changes| changes.in_topic(self.name).len()).sum::<usize>()
    }
}

/// Reads all pages of a list.
async fn list_all(client: &WorkloadClient, api: Api, filter: &str) -> BTreeMap<u64, Value> {
    let mut all = BTreeMap::new();
    for page in 1.. {
        let path = format!("{}?{filter}&pageSize=100&currentPage={page}", api.path());
        let mut list = client.expect(200, Method::GET, &path, "PERSISTENT", None).await;
        let Value::Array(objects) = list[api.list_field()].take() else { panic!("{path}: {list}") };
        if objects.is_empty() {
            break;
        }
        for object in objects {
            let id = parse_id(&object["id"]);
            assert!(all.insert(id, strip_generated(object)).is_none(), "{path}: {id} is on two pages");
        }
    }
    all
}

/// Compares a tenant's lists with the models of its clients, both unfiltered and for some devices.
pub(super) async fn verify_lists(clients: &[WorkloadClient], tenant: &str, seed: u64) {
    let tenant_clients: Vec<_> = clients.iter().filter(|client| client.tenant == tenant).collect();
    let expected = |api: Api, keep: &dyn Fn(&Value) -> bool| -> BTreeMap<u64, Value> {
        let mut all = BTreeMap::new();
        for client in &tenant_clients {
            let stored =
                client.model.stored.iter().filter(|((stored_api, _), object)| *stored_api == api && keep(object));
            all.extend(stored.map(|((_, id), object)| (*id, client.model.client_view(api, object))));
            if api == Api::Objects {
                all.extend(client.model.devices.iter().map(|(id, device)| (*id, device.object.clone())));
            }
        }
        all
    };
    let common = tenant_clients[0].common;
    let assert_same = |api: Api, what: &str, mut actual: BTreeMap<u64, Value>, mut expected: BTreeMap<u64, Value>| {
        actual.retain(|_, object| device_of(api, object) != common);
        let same_len = actual.len() == expected.len();
        actual.retain(|id, object| expected.get(id) != Some(object) || expected.remove(id).is_none());
        assert!(
            same_len && actual.is_empty(),
            "seed {seed}: {tenant}, {what}: got {actual:#?}\nexpected {expected:#?}"
        );
    };
    for api in [Api::Measurements, Api::Events, Api::Alarms, Api::Operations, Api::Objects] {
        assert_same(api, api.list_field(), list_all(tenant_clients[0], api, "").await, expected(api, &|_| true));
    }
    for device in tenant_clients.iter().filter_map(|client| client.model.devices.keys().next()) {
        for api in [Api::Measurements, Api::Events, Api::Alarms] {
            let matches_filter = |object: &Value| device_of(api, object) == *device && object["type"] == "t1";
            let filter = format!("source={device}&type=t1");
            assert_same(api, &filter, list_all(tenant_clients[0], api, &filter).await, expected(api, &matches_filter));
        }
        let open = |alarm: &Value| device_of(Api::Alarms, alarm) == *device && alarm["status"] != "CLEARED";
        let filter = format!("source={device}&resolved=false");
        assert_same(
            Api::Alarms,
            &filter,
            list_all(tenant_clients[0], Api::Alarms, &filter).await,
            expected(Api::Alarms, &open),
        );
    }
}

/// Checks that the common device reflects the requests of all clients.
pub(super) async fn verify_common_device(clients: &[WorkloadClient], tenant: &str, seed: u64) {
    let tenant_clients: Vec<_> = clients.iter().filter(|client| client.tenant == tenant).collect();
    let object = format!("{}/{}", Api::Objects.path(), tenant_clients[0].common);
    let object = tenant_clients[0].expect(200, Method::GET, &object, "PERSISTENT", None).await;
    for client in &tenant_clients {
        assert_eq!(
            object[&client.common_log.name].as_u64(),
            client.common_log.last,
            "seed {seed}: {}",
            client.common_log.name
        );
    }
    assert_eq!(object["c8y_ActiveAlarmsStatus"]["major"], 1, "seed {seed}");
    let alarms = list_all(tenant_clients[0], Api::Alarms, &format!("source={}", tenant_clients[0].common)).await;
    let counts: Vec<_> = alarms.values().map(|alarm| alarm["count"].as_u64().unwrap()).collect();
    assert_eq!(
        counts,
        [tenant_clients.iter().map(|client| client.common_log.alarms as u64).sum::<u64>()],
        "seed {seed}"
    );
}
