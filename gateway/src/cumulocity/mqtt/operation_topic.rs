//! Delivers operations to a connected device. They are read from the database on subscription, and again whenever there
//! are new ones.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::broadcast::{Receiver, Sender};
use tokio::time::{Instant, sleep_until};

use super::identity::{Identity, SERIAL};
use super::requests::{Failure, PAGE};
use super::smartrest::{ROWS, operation_row};
use super::topic_names::PERSISTENT;
use crate::base::json;
use crate::cumulocity::App;

/// The topics on which devices get operations as JSON.
pub(super) const JSON_TOPICS: [&str; 2] = ["devicecontrol/notifications", "notification/operations"];
/// How long to wait before reading again after a read that failed or needed more than one page.
const AGAIN: Duration = Duration::from_secs(30);
/// How many announcements a busy session may lag behind. Beyond that, it reads the database.
const BEHIND: usize = 256;

/// Creates the channel that announces the device of each new operation to sessions.
pub(crate) fn announcements() -> Sender<u64> {
    Sender::new(BEHIND)
}

/// A device's subscription to operations.
pub(super) struct OperationTopic {
    app: Arc<App>,
    device: Arc<Identity>,
    /// The topic name that the client subscribed to.
    pub(super) topic: Arc<str>,
    pub(super) acknowledged: bool,
    announced: Receiver<u64>,
    /// The pending operations that were already sent, mapped to their devices.
    sent: HashMap<u64, u64>,
    /// An announced device that has not yet been checked against this session.
    heard: Option<u64>,
    /// Whether there may be new operations.
    more: bool,
    /// When to read again without an announcement.
    again: Option<Instant>,
}

impl OperationTopic {
    /// Starts with all pending operations.
    pub(super) fn new(app: Arc<App>, device: Arc<Identity>, topic: &str, acknowledged: bool) -> Self {
        let announced = app.new_operations.subscribe();
        Self {
            app,
            device,
            topic: topic.into(),
            acknowledged,
            announced,
            sent: HashMap::new(),
            heard: None,
            more: true,
            again: None,
        }
    }

    /// Waits until there may be new operations. Cancel-safe.
    pub(super) async fn ready(&mut self) {
        while !self.more {
            if let Some(device) = self.heard {
                self.more = self.concerns(device).await;
                self.heard = None;
                continue;
            }
            tokio::select! {
                heard = self.announced.recv() => match heard {
                    Ok(device) => self.heard = Some(device),
                    Err(RecvError::Lagged(_)) => self.more = true,
                    Err(RecvError::Closed) => std::future::pending().await,
                },
                () = sleep_until(self.again.unwrap_or_else(Instant::now)), if self.again.is_some() => self.more = true,
            }
        }
    }

    /// Whether `device` is the client's device or one of its descendants.
    async fn concerns(&self, device: u64) -> bool {
        let Ok(Some(own)) = self.device.find().await else { return false };
        is_within(&self.app, device, own)
    }

    /// Resends the pending operations of a device and its children. Does nothing on `s/ds`, where they are sent as
    /// replies to the requesting row.
    pub(super) fn resend(&mut self, device: u64) {
        if &*self.topic != ROWS {
            self.sent.retain(|_, target| !is_within(&self.app, *target, device));
            self.more = true;
        }
    }

    /// Marks the currently pending operations as sent, because a SmartREST device requests them explicitly.
    pub(super) async fn skip(&mut self) -> Result<(), Failure> {
        self.read(false).await.map(drop)
    }

    /// Returns the next operations, in creation order.
    pub(super) async fn take(&mut self) -> Result<Vec<Operation>, Failure> {
        self.read(true).await
    }

    /// Formats an operation for this topic. Not every operation has a SmartREST row.
    pub(super) fn payload(&self, operation: &Operation) -> Option<Vec<u8>> {
        if &*self.topic != ROWS {
            return operation.to_json();
        }
        operation_row(&operation.parsed, operation.serial()?).map(String::into_bytes)
    }

    async fn read(&mut self, is_taken: bool) -> Result<Vec<Operation>, Failure> {
        if !std::mem::take(&mut self.more) {
            return Ok(Vec::new());
        }
        self.again = Some(Instant::now() + AGAIN);
        let Some(own) = self.device.find().await? else {
            self.again = None;
            return Ok(Vec::new());
        };
        let mut new = Vec::new();
        for page in 1.. {
            let path =
                format!("/devicecontrol/operations?agentId={own}&status=PENDING&pageSize={PAGE}&currentPage={page}");
            let answer = self.device.requests.read(PERSISTENT, &path).await?;
            let Page { operations } = serde_json::from_str(&answer).map_err(|_| Failure::unexpected())?;
            let mut operations: Vec<_> = operations.into_iter().map(Operation::new).collect();
            let read = operations.len();
            let listed: HashMap<_, _> = operations.iter().map(|one| (one.id("id"), one.id("deviceId"))).collect();
            // The highest id cannot serve as a watermark, because a lower id may be stored later.
            new.extend(
                operations.drain(..).filter(|operation| is_taken && !self.sent.contains_key(&operation.id("id"))),
            );
            let is_all = read < PAGE;
            if is_all && page == 1 {
                self.sent = listed;
            } else {
                // Keep the old entries, because pages shift as devices start operations.
                self.sent.extend(listed);
            }
            if is_all || !new.is_empty() {
                self.more = !is_all;
                // An operation may have shifted to a page that was already read.
                self.again = (page > 1).then(|| Instant::now() + AGAIN);
                break;
            }
        }
        Ok(new)
    }
}

/// Whether `device` is `ancestor` or one of its descendants.
fn is_within(app: &App, device: u64, ancestor: u64) -> bool {
    let max = app.config.limits.ancestors;
    device == ancestor || app.sources.above(device, max).is_ok_and(|above| above.contains(&ancestor))
}

#[derive(Deserialize)]
struct Page {
    operations: Vec<Box<RawValue>>,
}

/// A pending operation, as the REST API lists it.
pub(super) struct Operation {
    /// Keeps all digits of numbers, unlike `parsed`.
    text: Box<RawValue>,
    parsed: Value,
}

impl Operation {
    fn new(text: Box<RawValue>) -> Self {
        Self { parsed: serde_json::from_str(text.get()).unwrap_or_default(), text }
    }

    fn id(&self, field: &str) -> u64 {
        self.parsed[field].as_str().and_then(|id| id.parse().ok()).unwrap_or_default()
    }

    fn serial(&self) -> Option<&str> {
        let ids = self.parsed["deviceExternalIDs"]["externalIds"].as_array()?;
        ids.iter().find(|id| id["type"] == SERIAL)?["externalId"].as_str()
    }

    /// Adds `externalSource`, which shows a device whether an operation is for itself or for one of its children.
    fn to_json(&self) -> Option<Vec<u8>> {
        const SOURCE: &str = "externalSource";
        let (serial, mut fields) = (self.serial(), Vec::new());
        let copied = json::for_each_field(self.text.get(), |name, raw| {
            if name != "deviceExternalIDs" && (name != SOURCE || serial.is_none()) {
                json::push_field(&name, raw, &mut fields);
            }
            Ok(())
        });
        if let Some(serial) = serial {
            json::push_field(SOURCE, &json!({"externalId": serial, "type": SERIAL}).to_string(), &mut fields);
        }
        copied.ok().map(|()| [b"{", &*fields, b"}"].concat())
    }
}
