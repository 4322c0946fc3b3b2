//! A client that sends random requests and updates its model.

use std::net::SocketAddr;

use hyper::Method;
use serde_json::{Value, json};

use super::model::{Api, Device, MODES, Model, bare, device_of, merge, number};
use super::{DEVICES_EACH, FIRST, KEPT, OTHER, SEVERITIES, STATUSES, TYPES};
use crate::harness::{Body, Dice, Http, PASSWORD, basic, in_time};

/// What one client did to the common device.
#[derive(Default)]
pub(super) struct Crowd {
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
pub(super) struct Author {
    pub(super) tenant: &'static str,
    pub(super) user: String,
    pub(super) http: Http,
    pub(super) addr: SocketAddr,
    pub(super) dice: Dice,
    pub(super) model: Model,
    /// A device of the other tenant.
    pub(super) alien: u64,
    /// The device that all clients of the tenant share.
    pub(super) common: u64,
    pub(super) crowd: Crowd,
    /// Makes each text unique.
    pub(super) texts: u64,
}

impl Author {
    async fn send(&self, method: Method, path: &str, mode: &str, body: Option<&Value>) -> (u16, Value) {
        let (name, credentials) = basic(&self.user, PASSWORD);
        let mut headers =
            vec![(name, &*credentials), ("Accept", "application/json"), ("X-Cumulocity-Processing-Mode", mode)];
        headers.extend(body.map(|_| ("Content-Type", "application/json")));
        let body = body.map_or_else(|| Body::from(""), |body| body.to_string().into());
        let url = format!("http://{}{path}", self.addr);
        let answer = in_time(path, self.http.send(method, &url, &headers, body)).await.unwrap();
        (answer.status.as_u16(), serde_json::from_slice(&answer.body).unwrap_or_default())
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
        let (came, answer) = self.send(method.clone(), path, mode, body).await;
        assert_eq!(came, status, "{} {method} {path} {mode}: {answer}\n{body:?}", self.tenant);
        answer
    }

    /// Picks a processing mode, usually the default.
    fn mode(&mut self) -> (&'static str, bool) {
        if self.dice.one_in(3) { *self.dice.one_of(&MODES) } else { MODES[0] }
    }

    fn device(&mut self) -> u64 {
        let devices: Vec<_> = self.model.devices.keys().copied().collect();
        *self.dice.one_of(&devices)
    }

    /// Picks a stored object of one API.
    fn any(&mut self, api: Api) -> Option<(u64, Value)> {
        let ids: Vec<_> = self.model.stored.keys().filter(|(of, _)| *of == api).map(|(_, id)| *id).collect();
        let id = *ids.get(usize::try_from(self.dice.below(ids.len().max(1) as u64)).unwrap())?;
        Some((id, self.model.stored[&(api, id)].clone()))
    }

    fn text(&mut self) -> String {
        self.texts += 1;
        let strange = *self.dice.one_of(&["", "\n", "\u{2028}", "\\\"", "ä€𝄞", "\u{85}\t", "message-id:1\n\n"]);
        format!("{strange} {}", self.texts)
    }

    fn time(&mut self) -> String {
        let mut below = |end| self.dice.below(end);
        format!("2026-03-{:02}T{:02}:{:02}:{:02}.{:03}Z", 1 + below(28), below(24), below(60), below(60), below(1000))
    }

    /// Builds a random object to post.
    fn new_object(&mut self, api: Api) -> Value {
        let mut object = json!({"source": {"id": self.device().to_string()}, "type": self.dice.one_of(&TYPES)});
        object["time"] = json!(self.time());
        if api == Api::Measurements {
            let value = self.dice.below(1_000_000);
            object[KEPT] = json!({"R": {"value": value, "unit": "C"}});
            object[OTHER] = json!({"S": {"value": -0.5}});
            return object;
        }
        object["text"] = json!(self.text());
        object[KEPT] = json!(self.text());
        object[OTHER] = json!([{"a": null}, 1.25, true]);
        if api == Api::Alarms {
            object["severity"] = json!(self.dice.one_of(&SEVERITIES));
            if self.dice.one_in(4) {
                object["status"] = json!(self.dice.one_of(&STATUSES));
            }
        }
        object
    }

    /// Sends one random request, or a few related ones.
    pub(super) async fn act(&mut self) {
        match self.dice.below(100) {
            0..22 => self.create(Api::Measurements).await,
            22..35 => self.create(Api::Events).await,
            35..38 => self.crowd().await,
            38..52 => self.raise().await,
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
            94..98 => self.look().await,
            98 => self.trespass().await,
            _ => self.blunder().await,
        }
    }

    /// Posts one object or several in bulk. Returns pairs of the object sent and the object in the response.
    async fn post(&mut self, api: Api, mode: &str) -> Vec<(Value, Value)> {
        if !self.dice.one_in(6) {
            let new = self.new_object(api);
            let made = self.expect(201, Method::POST, api.path(), mode, Some(&new)).await;
            return vec![(new, made)];
        }
        let new: Vec<_> = (0..2 + self.dice.below(4)).map(|_| self.new_object(api)).collect();
        let mut made = self.expect(201, Method::POST, api.path(), mode, Some(&json!({api.many(): new}))).await;
        let Value::Array(made) = made[api.many()].take() else { panic!("no {} in the response", api.many()) };
        assert_eq!(made.len(), new.len());
        new.into_iter().zip(made).collect()
    }

    async fn create(&mut self, api: Api) {
        let (mode, stores) = self.mode();
        for (mut object, made) in self.post(api, mode).await {
            object["id"] = made["id"].clone();
            assert_eq!(bare(made), self.model.shown(api, &object));
            self.model.tell_object(api, "CREATE", &object);
            if stores {
                self.model.stored.insert((api, number(&object["id"])), object);
            }
        }
    }

    /// Posts a measurement, an alarm or an update to the common device.
    pub(super) async fn crowd(&mut self) {
        let (device, time) = (self.common, self.time());
        let number = (self.crowd.numbers.len() + self.crowd.alarms) as u64;
        let mut object = json!({"source": {"id": device.to_string()}, "type": "crowd", "time": time});
        let name = self.crowd.name.clone();
        match self.dice.below(3) {
            0 => {
                object["c8y_Crowd"] = json!({name: {"value": number}});
                self.expect(201, Method::POST, Api::Measurements.path(), "PERSISTENT", Some(&object)).await;
                self.crowd.numbers.push(number);
            }
            1 => {
                object["text"] = json!("too many");
                object["severity"] = json!("MAJOR");
                self.expect(201, Method::POST, Api::Alarms.path(), "PERSISTENT", Some(&object)).await;
                self.crowd.alarms += 1;
            }
            _ => {
                let path = format!("{}/{device}", Api::Objects.path());
                let changed =
                    self.expect(200, Method::PUT, &path, "PERSISTENT", Some(&json!({name.as_str(): number}))).await;
                assert_eq!(changed[&name], number);
                self.crowd.numbers.push(number);
                self.crowd.last = Some(number);
                self.crowd.puts += 1;
            }
        }
    }

    async fn raise(&mut self) {
        let (mode, stores) = self.mode();
        let before = self.model.all_open();
        let mut told = Vec::new();
        for (new, made) in self.post(Api::Alarms, mode).await {
            let again = self.model.again(device_of(Api::Alarms, &new), &new["type"]).filter(|_| stores);
            let (action, alarm) = if let Some(id) = again {
                let mut alarm = self.model.stored[&(Api::Alarms, id)].clone();
                alarm["count"] = json!(alarm["count"].as_u64().unwrap() + 1);
                // All timestamps have the same format, so they can be compared as strings.
                let time = new["time"].as_str().unwrap();
                if time > alarm["time"].as_str().unwrap() {
                    alarm["time"] = json!(time);
                }
                if time < alarm[FIRST].as_str().unwrap() {
                    alarm[FIRST] = json!(time);
                }
                ("UPDATE", alarm)
            } else {
                let mut alarm = new;
                alarm["id"] = made["id"].clone();
                alarm["count"] = json!(1);
                alarm[FIRST] = alarm["time"].clone();
                if alarm.get("status").is_none() {
                    alarm["status"] = json!("ACTIVE");
                }
                ("CREATE", alarm)
            };
            assert_eq!(bare(made), self.model.shown(Api::Alarms, &alarm));
            told.push((action, alarm.clone()));
            if stores {
                self.model.stored.insert((Api::Alarms, number(&alarm["id"])), alarm);
            }
        }
        self.model.tell_open(before);
        told.iter().for_each(|(action, alarm)| self.model.tell_object(Api::Alarms, action, alarm));
    }

    async fn update_event(&mut self) {
        let Some((id, mut event)) = self.any(Api::Events) else { return };
        let (mode, stores) = self.mode();
        let patch = match self.dice.below(4) {
            0 => json!({"text": self.text()}),
            1 => json!({KEPT: {"n": self.text()}, OTHER: null}),
            2 => json!({OTHER: self.text()}),
            _ => json!({"id": id.to_string()}),
        };
        merge(&mut event, &patch);
        let path = format!("{}/{id}", Api::Events.path());
        let answer = self.expect(200, Method::PUT, &path, mode, Some(&patch)).await;
        assert_eq!(bare(answer), self.model.shown(Api::Events, &event));
        self.model.tell_object(Api::Events, "UPDATE", &event);
        if stores {
            self.model.stored.insert((Api::Events, id), event);
        }
    }

    async fn delete(&mut self, api: Api) {
        let Some((id, object)) = self.any(api) else { return };
        let (mode, stores) = self.mode();
        self.expect(204, Method::DELETE, &format!("{}/{id}", api.path()), mode, None).await;
        self.model.tell_object(api, "DELETE", &object);
        if stores {
            self.model.stored.remove(&(api, id));
        }
    }

    async fn update_alarm(&mut self) {
        let Some((id, before)) = self.any(Api::Alarms) else { return };
        let (mode, stores) = self.mode();
        let patch = match self.dice.below(4) {
            0 => json!({"status": self.dice.one_of(&STATUSES)}),
            1 => json!({"severity": self.dice.one_of(&SEVERITIES), "text": self.text()}),
            2 => json!({OTHER: null}),
            _ => json!({"status": before["status"], "text": before["text"]}),
        };
        let mut alarm = before.clone();
        merge(&mut alarm, &patch);
        let answer = self.expect(200, Method::PUT, &format!("{}/{id}", Api::Alarms.path()), mode, Some(&patch)).await;
        assert_eq!(bare(answer), self.model.shown(Api::Alarms, &alarm));
        let open = self.model.all_open();
        if stores {
            self.model.stored.insert((Api::Alarms, id), alarm.clone());
        }
        self.model.tell_open(open);
        if alarm != before {
            self.model.tell_object(Api::Alarms, "UPDATE", &alarm);
        }
    }

    /// Updates the status of all of a device's alarms that have a given status.
    async fn clear_alarms(&mut self) {
        let device = self.device();
        let (from, to) = (*self.dice.one_of(&STATUSES), *self.dice.one_of(&STATUSES));
        let path = format!("{}?source={device}&status={from}", Api::Alarms.path());
        let mut alarms: Vec<_> = self.model.alarms(device).map(|(id, alarm)| (id, alarm.clone())).collect();
        alarms.retain(|(_, alarm)| alarm["status"] == from && from != to);
        // More than 50 alarms are updated in several commits, and the device's alarm counts are notified after each
        // one.
        if alarms.len() > 50 {
            return;
        }
        self.expect(200, Method::PUT, &path, "PERSISTENT", Some(&json!({"status": to}))).await;
        let open = self.model.all_open();
        for (id, alarm) in &mut alarms {
            alarm["status"] = json!(to);
            self.model.stored.insert((Api::Alarms, *id), alarm.clone());
        }
        self.model.tell_open(open);
        alarms.iter().for_each(|(_, alarm)| self.model.tell_object(Api::Alarms, "UPDATE", alarm));
    }

    async fn create_operation(&mut self) {
        let (mode, stores) = self.mode();
        let mut operation = json!({"deviceId": self.device().to_string(), "description": self.text(), KEPT: {}});
        let made = self.expect(201, Method::POST, Api::Operations.path(), mode, Some(&operation)).await;
        operation["id"] = made["id"].clone();
        operation["status"] = json!("PENDING");
        assert_eq!(bare(made), self.model.shown(Api::Operations, &operation));
        self.model.tell_object(Api::Operations, "CREATE", &operation);
        if stores {
            self.model.stored.insert((Api::Operations, number(&operation["id"])), operation);
        }
    }

    async fn update_operation(&mut self) {
        let Some((id, mut operation)) = self.any(Api::Operations) else { return };
        let (mode, stores) = self.mode();
        let mut patch = json!({"status": self.dice.one_of(&["EXECUTING", "SUCCESSFUL", "FAILED"])});
        // The next status update removes the failure reason.
        operation.as_object_mut().unwrap().remove("failureReason");
        if patch["status"] == "FAILED" {
            patch["failureReason"] = json!(self.text());
        } else {
            patch[OTHER] = json!({"result": self.text()});
        }
        merge(&mut operation, &patch);
        let path = format!("{}/{id}", Api::Operations.path());
        let answer = self.expect(200, Method::PUT, &path, mode, Some(&patch)).await;
        assert_eq!(bare(answer), self.model.shown(Api::Operations, &operation));
        self.model.tell_object(Api::Operations, "UPDATE", &operation);
        if stores {
            self.model.stored.insert((Api::Operations, id), operation);
        }
    }

    /// Creates a device. Half of the devices get their own subscription.
    pub(super) async fn create_device(&mut self, mode: Option<(&'static str, bool)>) {
        let (mode, stores) = mode.unwrap_or_else(|| *self.dice.one_of(&MODES));
        let mut object = json!({"name": self.text(), "type": self.dice.one_of(&TYPES), "c8y_IsDevice": {}});
        let made = self.expect(201, Method::POST, Api::Objects.path(), mode, Some(&object)).await;
        object["id"] = made["id"].clone();
        object["owner"] = json!(self.user.rsplit('/').next().unwrap());
        assert_eq!(bare(made), object);
        let id = number(&object["id"]);
        self.model.tell(id, Api::Objects, "CREATE", &object["type"], object.clone());
        if stores {
            let followed = self.dice.one_in(2);
            if followed {
                let own = json!({"context": "mo", "source": {"id": id.to_string()}, "subscription": "own"});
                self.expect(201, Method::POST, "/notification2/subscriptions", "PERSISTENT", Some(&own)).await;
            }
            self.model.devices.insert(id, Device { object, followed });
        }
    }

    async fn update_device(&mut self) {
        let id = self.device();
        let (mode, stores) = self.mode();
        let patch = match self.dice.below(4) {
            0 => json!({"name": self.text()}),
            1 => json!({KEPT: self.text(), OTHER: null}),
            2 => json!({OTHER: [self.text()], "type": self.dice.one_of(&TYPES)}),
            _ => json!({}),
        };
        let path = format!("{}/{id}", Api::Objects.path());
        let answer = bare(self.expect(200, Method::PUT, &path, mode, Some(&patch)).await);
        if patch == json!({}) {
            assert_eq!(answer, json!({"id": id.to_string()}), "a heartbeat");
            return;
        }
        let mut object = self.model.devices[&id].object.clone();
        merge(&mut object, &patch);
        assert_eq!(answer, object);
        self.model.tell(id, Api::Objects, "UPDATE", &object["type"], object.clone());
        if stores {
            self.model.devices.get_mut(&id).unwrap().object = object;
        }
    }

    /// Deleting a device also deletes its data, without notifications for that data.
    async fn delete_device(&mut self) {
        let id = self.device();
        if self.model.devices.len() <= DEVICES_EACH {
            return;
        }
        let (mode, stores) = self.mode();
        self.expect(204, Method::DELETE, &format!("{}/{id}", Api::Objects.path()), mode, None).await;
        let object = self.model.devices[&id].object.clone();
        self.model.tell_object(Api::Objects, "DELETE", &object);
        if stores {
            self.model.devices.remove(&id);
            self.model.stored.retain(|(api, _), object| device_of(*api, object) != id);
        }
    }

    /// A bulk deletion causes no notifications.
    async fn delete_events(&mut self) {
        let (device, kind) = (self.device(), *self.dice.one_of(&TYPES));
        let path = format!("{}?source={device}&type={kind}", Api::Events.path());
        self.expect(204, Method::DELETE, &path, "PERSISTENT", None).await;
        self.model.stored.retain(|(api, _), object| {
            *api != Api::Events || device_of(*api, object) != device || object["type"] != kind
        });
    }

    /// Checks that a stored object can be read back.
    async fn look(&mut self) {
        let api = *self.dice.one_of(&[Api::Measurements, Api::Events, Api::Alarms, Api::Operations]);
        let Some((id, object)) = self.any(api) else { return };
        let found = self.expect(200, Method::GET, &format!("{}/{id}", api.path()), "PERSISTENT", None).await;
        assert_eq!(bare(found), self.model.shown(api, &object));
    }

    /// Checks that another tenant's device is invisible.
    async fn trespass(&mut self) {
        let path = format!("{}/{}", Api::Objects.path(), self.alien);
        for method in [Method::GET, Method::PUT, Method::DELETE] {
            self.expect(404, method, &path, "PERSISTENT", Some(&json!({"name": "mine"}))).await;
        }
        for api in [Api::Measurements, Api::Events, Api::Alarms] {
            let mut object = self.new_object(api);
            object["source"]["id"] = json!(self.alien.to_string());
            let refused = if api == Api::Alarms { 404 } else { 422 };
            self.expect(refused, Method::POST, api.path(), "PERSISTENT", Some(&object)).await;
            let list = format!("{}?source={}", api.path(), self.alien);
            let list = self.expect(200, Method::GET, &list, "PERSISTENT", None).await;
            assert_eq!(list[api.many()], json!([]));
        }
    }

    /// Checks that a rejected request has no effect.
    async fn blunder(&mut self) {
        for api in [Api::Measurements, Api::Events, Api::Alarms] {
            let mut wrong = self.new_object(api);
            wrong.as_object_mut().unwrap().remove("type");
            let many = json!({api.many(): [self.new_object(api), wrong]});
            self.expect(422, Method::POST, api.path(), "PERSISTENT", Some(&many)).await;
        }
    }
}
