//! A client that sends random requests and updates its model.

use std::net::SocketAddr;

use hyper::Method;
use serde_json::{Value, json};

use super::model::{Api, Device, MODES, Model, device_of, merge, parse_id, strip_generated};
use super::{COPIED_FRAGMENT, DEVICES_PER_CLIENT, FIRST_OCCURRENCE, OTHER_FRAGMENT, SEVERITIES, STATUSES, TYPES};
use crate::harness::{Body, HttpClient, PASSWORD, SeededRng, basic_auth, with_timeout};

/// What one client did to the common device.
#[derive(Default)]
pub(super) struct CommonDeviceLog {
    /// The name of this client's field in the common device.
    pub(super) name: String,
    /// The sequence numbers of this client's measurements and field updates.
    pub(super) numbers: Vec<u64>,
    /// The last value written to the field.
    pub(super) last: Option<u64>,
    pub(super) puts: usize,
    pub(super) alarms: usize,
}

/// One client of a tenant.
pub(super) struct WorkloadClient {
    pub(super) tenant: &'static str,
    pub(super) user: String,
    pub(super) http: HttpClient,
    pub(super) addr: SocketAddr,
    pub(super) rng: SeededRng,
    pub(super) model: Model,
    /// A device of the other tenant.
    pub(super) foreign_device: u64,
    /// The device that all clients of the tenant share.
    pub(super) common: u64,
    pub(super) common_log: CommonDeviceLog,
    /// Makes each text unique.
    pub(super) text_counter: u64,
}

impl WorkloadClient {
    async fn send(&self, method: Method, path: &str, mode: &str, body: Option<&Value>) -> (u16, Value) {
        let (name, credentials) = basic_auth(&self.user, PASSWORD);
        let mut headers =
            vec![(name, &*credentials), ("Accept", "application/json"), ("X-Cumulocity-Processing-Mode", mode)];
        headers.extend(body.map(|_| ("Content-Type", "application/json")));
        let body = body.map_or_else(|| Body::from(""), |body| body.to_string().into());
        let url = format!("http://{}{path}", self.addr);
        let response = with_timeout(path, self.http.send(method, &url, &headers, body)).await.unwrap();
        (response.status.as_u16(), serde_json::from_slice(&response.body).unwrap_or_default())
    }

    /// Sends a request, asserts its status, and returns the response body.
    pub(super) async fn expect(
        &self,
        status: u16,
        method: Method,
        path: &str,
        mode: &str,
        body: Option<&Value>,
    ) -> Value {
        let (actual, response) = self.send(method.clone(), path, mode, body).await;
        assert_eq!(actual, status, "{} {method} {path} {mode}: {response}\n{body:?}", self.tenant);
        response
    }

    /// Picks a processing mode, usually the default.
    fn random_mode(&mut self) -> (&'static str, bool) {
        if self.rng.one_in(3) { *self.rng.choose(&MODES) } else { MODES[0] }
    }

    fn random_device(&mut self) -> u64 {
        let devices: Vec<_> = self.model.devices.keys().copied().collect();
        *self.rng.choose(&devices)
    }

    /// Picks a stored object of one API.
    fn random_object(&mut self, api: Api) -> Option<(u64, Value)> {
        let ids: Vec<_> =
            self.model.stored.keys().filter(|(stored_api, _)| *stored_api == api).map(|(_, id)| *id).collect();
        let id = *ids.get(usize::try_from(self.rng.below(ids.len().max(1) as u64)).unwrap())?;
        Some((id, self.model.stored[&(api, id)].clone()))
    }

    fn random_text(&mut self) -> String {
        self.text_counter += 1;
        let prefix = *self.rng.choose(&["", "\n", "\u{2028}", "\\\"", "ä€𝄞", "\u{85}\t", "message-id:1\n\n"]);
        format!("{prefix} {}", self.text_counter)
    }

    fn random_time(&mut self) -> String {
        let mut below = |end| self.rng.below(end);
        format!("2026-03-{:02}T{:02}:{:02}:{:02}.{:03}Z", 1 + below(28), below(24), below(60), below(60), below(1000))
    }

    /// Builds a random object to post.
    fn new_object(&mut self, api: Api) -> Value {
        let mut object = json!({"source": {"id": self.random_device().to_string()}, "type": self.rng.choose(&TYPES)});
        object["time"] = json!(self.random_time());
        if api == Api::Measurements {
            let value = self.rng.below(1_000_000);
            object[COPIED_FRAGMENT] = json!({"R": {"value": value, "unit": "C"}});
            object[OTHER_FRAGMENT] = json!({"S": {"value": -0.5}});
            return object;
        }
        object["text"] = json!(self.random_text());
        object[COPIED_FRAGMENT] = json!(self.random_text());
        object[OTHER_FRAGMENT] = json!([{"a": null}, 1.25, true]);
        if api == Api::Alarms {
            object["severity"] = json!(self.rng.choose(&SEVERITIES));
            if self.rng.one_in(4) {
                object["status"] = json!(self.rng.choose(&STATUSES));
            }
        }
        object
    }

    /// Sends one random request, or a few related ones.
    pub(super) async fn step(&mut self) {
        match self.rng.below(100) {
            0..22 => self.create(Api::Measurements).await,
            22..35 => self.create(Api::Events).await,
            35..38 => self.use_common_device().await,
            38..52 => self.raise_alarm().await,
            52..62 => self.update_event().await,
            62..66 => self.delete(Api::Events).await,
            66..69 => self.delete(Api::Measurements).await,
            69..77 => self.update_alarm().await,
            77..79 => self.clear_alarms().await,
            79..83 => self.create_operation().await,
            83..87 => self.update_operation().await,
            87..89 => self.create_device(None).await,
            89..92 => self.update_device().await,
            92 => self.delete_device().await,
            93 => self.delete_events().await,
            94..98 => self.read_back().await,
            98 => self.access_other_tenant().await,
            _ => self.send_invalid().await,
        }
    }

    /// Posts one object or several in bulk. Returns pairs of the object sent and the object in the response.
    async fn post(&mut self, api: Api, mode: &str) -> Vec<(Value, Value)> {
        if !self.rng.one_in(6) {
            let new = self.new_object(api);
            let created = self.expect(201, Method::POST, api.path(), mode, Some(&new)).await;
            return vec![(new, created)];
        }
        let new: Vec<_> = (0..2 + self.rng.below(4)).map(|_| self.new_object(api)).collect();
        let mut created = self.expect(201, Method::POST, api.path(), mode, Some(&json!({api.list_field(): new}))).await;
        let Value::Array(created) = created[api.list_field()].take() else {
            panic!("no {} in the response", api.list_field())
        };
        assert_eq!(created.len(), new.len());
        new.into_iter().zip(created).collect()
    }

    async fn create(&mut self, api: Api) {
        let (mode, stores) = self.random_mode();
        for (mut object, created) in self.post(api, mode).await {
            object["id"] = created["id"].clone();
            assert_eq!(strip_generated(created), self.model.client_view(api, &object));
            self.model.record_object(api, "CREATE", &object);
            if stores {
                self.model.stored.insert((api, parse_id(&object["id"])), object);
            }
        }
    }

    /// Posts a measurement, an alarm or an update to the common device.
    pub(super) async fn use_common_device(&mut self) {
        let (device, time) = (self.common, self.random_time());
        let number = (self.common_log.numbers.len() + self.common_log.alarms) as u64;
        let mut object = json!({"source": {"id": device.to_string()}, "type": "crowd", "time": time});
        let name = self.common_log.name.clone();
        match self.rng.below(3) {
            0 => {
                object["c8y_Crowd"] = json!({name: {"value": number}});
                self.expect(201, Method::POST, Api::Measurements.path(), "PERSISTENT", Some(&object)).await;
                self.common_log.numbers.push(number);
            }
            1 => {
                object["text"] = json!("too many");
                object["severity"] = json!("MAJOR");
                self.expect(201, Method::POST, Api::Alarms.path(), "PERSISTENT", Some(&object)).await;
                self.common_log.alarms += 1;
            }
            _ => {
                let path = format!("{}/{device}", Api::Objects.path());
                let changed =
                    self.expect(200, Method::PUT, &path, "PERSISTENT", Some(&json!({name.as_str(): number}))).await;
                assert_eq!(changed[&name], number);
                self.common_log.numbers.push(number);
                self.common_log.last = Some(number);
                self.common_log.puts += 1;
            }
        }
    }

    async fn raise_alarm(&mut self) {
        let (mode, stores) = self.random_mode();
        let before = self.model.all_open_alarm_counts();
        let mut notifications = Vec::new();
        for (new, created) in self.post(Api::Alarms, mode).await {
            let duplicate = self.model.duplicate_of(device_of(Api::Alarms, &new), &new["type"]).filter(|_| stores);
            let (action, alarm) = if let Some(id) = duplicate {
                let mut alarm = self.model.stored[&(Api::Alarms, id)].clone();
                alarm["count"] = json!(alarm["count"].as_u64().unwrap() + 1);
                // All timestamps have the same format, so they can be compared as strings.
                let time = new["time"].as_str().unwrap();
                if time > alarm["time"].as_str().unwrap() {
                    alarm["time"] = json!(time);
                }
                if time < alarm[FIRST_OCCURRENCE].as_str().unwrap() {
                    alarm[FIRST_OCCURRENCE] = json!(time);
                }
                ("UPDATE", alarm)
            } else {
                let mut alarm = new;
                alarm["id"] = created["id"].clone();
                alarm["count"] = json!(1);
                alarm[FIRST_OCCURRENCE] = alarm["time"].clone();
                if alarm.get("status").is_none() {
                    alarm["status"] = json!("ACTIVE");
                }
                ("CREATE", alarm)
            };
            assert_eq!(strip_generated(created), self.model.client_view(Api::Alarms, &alarm));
            notifications.push((action, alarm.clone()));
            if stores {
                self.model.stored.insert((Api::Alarms, parse_id(&alarm["id"])), alarm);
            }
        }
        self.model.record_alarm_counts(before);
        notifications.iter().for_each(|(action, alarm)| self.model.record_object(Api::Alarms, action, alarm));
    }

    async fn update_event(&mut self) {
        let Some((id, mut event)) = self.random_object(Api::Events) else { return };
        let (mode, stores) = self.random_mode();
        let patch = match self.rng.below(4) {
            0 => json!({"text": self.random_text()}),
            1 => json!({COPIED_FRAGMENT: {"n": self.random_text()}, OTHER_FRAGMENT: null}),
            2 => json!({OTHER_FRAGMENT: self.random_text()}),
            _ => json!({"id": id.to_string()}),
        };
        merge(&mut event, &patch);
        let path = format!("{}/{id}", Api::Events.path());
        let response = self.expect(200, Method::PUT, &path, mode, Some(&patch)).await;
        assert_eq!(strip_generated(response), self.model.client_view(Api::Events, &event));
        self.model.record_object(Api::Events, "UPDATE", &event);
        if stores {
            self.model.stored.insert((Api::Events, id), event);
        }
    }

    async fn delete(&mut self, api: Api) {
        let Some((id, object)) = self.random_object(api) else { return };
        let (mode, stores) = self.random_mode();
        self.expect(204, Method::DELETE, &format!("{}/{id}", api.path()), mode, None).await;
        self.model.record_object(api, "DELETE", &object);
        if stores {
            self.model.stored.remove(&(api, id));
        }
    }

    async fn update_alarm(&mut self) {
        let Some((id, before)) = self.random_object(Api::Alarms) else { return };
        let (mode, stores) = self.random_mode();
        let patch = match self.rng.below(4) {
            0 => json!({"status": self.rng.choose(&STATUSES)}),
            1 => json!({"severity": self.rng.choose(&SEVERITIES), "text": self.random_text()}),
            2 => json!({OTHER_FRAGMENT: null}),
            _ => json!({"status": before["status"], "text": before["text"]}),
        };
        let mut alarm = before.clone();
        merge(&mut alarm, &patch);
        let response = self.expect(200, Method::PUT, &format!("{}/{id}", Api::Alarms.path()), mode, Some(&patch)).await;
        assert_eq!(strip_generated(response), self.model.client_view(Api::Alarms, &alarm));
        let open = self.model.all_open_alarm_counts();
        if stores {
            self.model.stored.insert((Api::Alarms, id), alarm.clone());
        }
        self.model.record_alarm_counts(open);
        if alarm != before {
            self.model.record_object(Api::Alarms, "UPDATE", &alarm);
        }
    }

    /// Updates the status of all of a device's alarms that have a given status.
    async fn clear_alarms(&mut self) {
        let device = self.random_device();
        let (from, to) = (*self.rng.choose(&STATUSES), *self.rng.choose(&STATUSES));
        let path = format!("{}?source={device}&status={from}", Api::Alarms.path());
        let mut alarms: Vec<_> = self.model.alarms(device).map(|(id, alarm)| (id, alarm.clone())).collect();
        alarms.retain(|(_, alarm)| alarm["status"] == from && from != to);
        // More than 50 alarms are updated in several commits, and the device's alarm counts are notified after each
        // one.
        if alarms.len() > 50 {
            return;
        }
        self.expect(200, Method::PUT, &path, "PERSISTENT", Some(&json!({"status": to}))).await;
        let open = self.model.all_open_alarm_counts();
        for (id, alarm) in &mut alarms {
            alarm["status"] = json!(to);
            self.model.stored.insert((Api::Alarms, *id), alarm.clone());
        }
        self.model.record_alarm_counts(open);
        alarms.iter().for_each(|(_, alarm)| self.model.record_object(Api::Alarms, "UPDATE", alarm));
    }

    async fn create_operation(&mut self) {
        let (mode, stores) = self.random_mode();
        let mut operation = json!({"deviceId": self.random_device().to_string(), "description": self.random_text(), COPIED_FRAGMENT: {}});
        let created = self.expect(201, Method::POST, Api::Operations.path(), mode, Some(&operation)).await;
        operation["id"] = created["id"].clone();
        operation["status"] = json!("PENDING");
        assert_eq!(strip_generated(created), self.model.client_view(Api::Operations, &operation));
        self.model.record_object(Api::Operations, "CREATE", &operation);
        if stores {
            self.model.stored.insert((Api::Operations, parse_id(&operation["id"])), operation);
        }
    }

    async fn update_operation(&mut self) {
        let Some((id, mut operation)) = self.random_object(Api::Operations) else { return };
        let (mode, stores) = self.random_mode();
        let mut patch = json!({"status": self.rng.choose(&["EXECUTING", "SUCCESSFUL", "FAILED"])});
        // The next status update removes the failure reason.
        operation.as_object_mut().unwrap().remove("failureReason");
        if patch["status"] == "FAILED" {
            patch["failureReason"] = json!(self.random_text());
        } else {
            patch[OTHER_FRAGMENT] = json!({"result": self.random_text()});
        }
        merge(&mut operation, &patch);
        let path = format!("{}/{id}", Api::Operations.path());
        let response = self.expect(200, Method::PUT, &path, mode, Some(&patch)).await;
        assert_eq!(strip_generated(response), self.model.client_view(Api::Operations, &operation));
        self.model.record_object(Api::Operations, "UPDATE", &operation);
        if stores {
            self.model.stored.insert((Api::Operations, id), operation);
        }
    }

    /// Creates a device. Half of the devices get their own subscription.
    pub(super) async fn create_device(&mut self, mode: Option<(&'static str, bool)>) {
        let (mode, stores) = mode.unwrap_or_else(|| *self.rng.choose(&MODES));
        let mut object = json!({"name": self.random_text(), "type": self.rng.choose(&TYPES), "c8y_IsDevice": {}});
        let created = self.expect(201, Method::POST, Api::Objects.path(), mode, Some(&object)).await;
        object["id"] = created["id"].clone();
        object["owner"] = json!(self.user.rsplit('/').next().unwrap());
        assert_eq!(strip_generated(created), object);
        let id = parse_id(&object["id"]);
        self.model.record(id, Api::Objects, "CREATE", &object["type"], object.clone());
        if stores {
            let has_subscription = self.rng.one_in(2);
            if has_subscription {
                let subscription = json!({"context": "mo", "source": {"id": id.to_string()}, "subscription": "own"});
                self.expect(201, Method::POST, "/notification2/subscriptions", "PERSISTENT", Some(&subscription)).await;
            }
            self.model.devices.insert(id, Device { object, has_subscription });
        }
    }

    async fn update_device(&mut self) {
        let id = self.random_device();
        let (mode, stores) = self.random_mode();
        let patch = match self.rng.below(4) {
            0 => json!({"name": self.random_text()}),
            1 => json!({COPIED_FRAGMENT: self.random_text(), OTHER_FRAGMENT: null}),
            2 => json!({OTHER_FRAGMENT: [self.random_text()], "type": self.rng.choose(&TYPES)}),
            _ => json!({}),
        };
        let path = format!("{}/{id}", Api::Objects.path());
        let response = strip_generated(self.expect(200, Method::PUT, &path, mode, Some(&patch)).await);
        if patch == json!({}) {
            assert_eq!(response, json!({"id": id.to_string()}), "a heartbeat");
            return;
        }
        let mut object = self.model.devices[&id].object.clone();
        merge(&mut object, &patch);
        assert_eq!(response, object);
        self.model.record(id, Api::Objects, "UPDATE", &object["type"], object.clone());
        if stores {
            self.model.devices.get_mut(&id).unwrap().object = object;
        }
    }

    /// Deleting a device also deletes its data, without notifications for that data.
    async fn delete_device(&mut self) {
        let id = self.random_device();
        if self.model.devices.len() <= DEVICES_PER_CLIENT {
            return;
        }
        let (mode, stores) = self.random_mode();
        self.expect(204, Method::DELETE, &format!("{}/{id}", Api::Objects.path()), mode, None).await;
        let object = self.model.devices[&id].object.clone();
        self.model.record_object(Api::Objects, "DELETE", &object);
        if stores {
            self.model.devices.remove(&id);
            self.model.stored.retain(|(api, _), object| device_of(*api, object) != id);
        }
    }

    /// A bulk deletion causes no notifications.
    async fn delete_events(&mut self) {
        let (device, kind) = (self.random_device(), *self.rng.choose(&TYPES));
        let path = format!("{}?source={device}&type={kind}", Api::Events.path());
        self.expect(204, Method::DELETE, &path, "PERSISTENT", None).await;
        self.model.stored.retain(|(api, _), object| {
            *api != Api::Events || device_of(*api, object) != device || object["type"] != kind
        });
    }

    /// Checks that a stored object can be read back.
    async fn read_back(&mut self) {
        let api = *self.rng.choose(&[Api::Measurements, Api::Events, Api::Alarms, Api::Operations]);
        let Some((id, object)) = self.random_object(api) else { return };
        let found = self.expect(200, Method::GET, &format!("{}/{id}", api.path()), "PERSISTENT", None).await;
        assert_eq!(strip_generated(found), self.model.client_view(api, &object));
    }

    /// Checks that another tenant's device is invisible.
    async fn access_other_tenant(&mut self) {
        let path = format!("{}/{}", Api::Objects.path(), self.foreign_device);
        for method in [Method::GET, Method::PUT, Method::DELETE] {
            self.expect(404, method, &path, "PERSISTENT", Some(&json!({"name": "mine"}))).await;
        }
        for api in [Api::Measurements, Api::Events, Api::Alarms] {
            let mut object = self.new_object(api);
            object["source"]["id"] = json!(self.foreign_device.to_string());
            let status = if api == Api::Alarms { 404 } else { 422 };
            self.expect(status, Method::POST, api.path(), "PERSISTENT", Some(&object)).await;
            let list = format!("{}?source={}", api.path(), self.foreign_device);
            let list = self.expect(200, Method::GET, &list, "PERSISTENT", None).await;
            assert_eq!(list[api.list_field()], json!([]));
        }
    }

    /// Checks that a rejected request has no effect.
    async fn send_invalid(&mut self) {
        for api in [Api::Measurements, Api::Events, Api::Alarms] {
            let mut invalid = self.new_object(api);
            invalid.as_object_mut().unwrap().remove("type");
            let bulk = json!({api.list_field(): [self.new_object(api), invalid]});
            self.expect(422, Method::POST, api.path(), "PERSISTENT", Some(&bulk)).await;
        }
    }
}
