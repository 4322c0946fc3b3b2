//! Delivers operations to a connected device. They are read from the database on subscription, and again whenever there
//! are new ones.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;
use tidegate_base::json;
use tidegate_core::App;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_server::mqtt::codec::SubscriptionOptions;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep_until};

use super::device_identity::DeviceIdentity;
use super::rest_client::{MAX_OBJECT_NODES, MAX_PAGE_SIZE, RequestFailure};
use super::smartrest::{DOWNSTREAM_TOPIC, operation_row};
use super::topic_names::PERSISTENT;

/// The topics on which devices get operations as JSON.
pub(super) const JSON_TOPICS: [&str; 2] = ["devicecontrol/notifications", "notification/operations"];
/// How long to wait before reading again after a read that failed or needed more than one page.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// A device's subscription to operations.
pub(super) struct OperationTopic {
    app: Arc<App>,
    device: Arc<DeviceIdentity>,
    /// The topic name that the client subscribed to.
    pub(super) topic: Arc<str>,
    pub(super) options: SubscriptionOptions,
    announcements: Receiver<u64>,
    /// The pending operations that were already sent, mapped to their devices.
    sent_operations: HashMap<u64, u64>,
    /// A device with a new operation, until it is known whether the MQTT client receives its operations.
    announced_device: Option<u64>,
    /// Whether there may be new operations.
    needs_read: bool,
    /// When to read again without an announcement.
    next_poll: Option<Instant>,
}

impl OperationTopic {
    /// Starts with all pending operations.
    pub(super) fn new(app: Arc<App>, device: Arc<DeviceIdentity>, topic: &str, options: SubscriptionOptions) -> Self {
        let announcements = app.new_operations.subscribe();
        Self {
            app,
            device,
            topic: topic.into(),
            options,
            announcements,
            sent_operations: HashMap::new(),
            announced_device: None,
            needs_read: true,
            next_poll: None,
        }
    }

    /// Whether the client accepts more operations.
    pub(super) fn can_send(&self, send_quota: usize) -> bool {
        self.options.qos == 0 || send_quota > 0
    }

    /// Whether [`OperationTopic::take_new`] may return operations.
    pub(super) fn needs_read(&self) -> bool {
        self.needs_read
    }

    /// Waits until there may be new operations. Cancel-safe.
    pub(super) async fn ready(&mut self) {
        while !self.needs_read {
            if let Some(device) = self.announced_device {
                self.needs_read = self.is_own_device(device).await;
                self.announced_device = None;
                continue;
            }
            tokio::select! {
                announced_device = self.announcements.recv() => match announced_device {
                    Ok(device) => self.announced_device = Some(device),
                    Err(RecvError::Lagged(_)) => self.needs_read = true,
                    Err(RecvError::Closed) => std::future::pending().await,
                },
                () = sleep_until(self.next_poll.unwrap_or_else(Instant::now)), if self.next_poll.is_some() => {
                    self.needs_read = true;
                }
            }
        }
    }

    /// Whether `device` is the client's device or one of its descendants.
    async fn is_own_device(&self, device: u64) -> bool {
        let Ok(Some(client_device_id)) = self.device.find().await else { return false };
        is_within(&self.app, device, client_device_id)
    }

    /// Resends the pending operations of a device and its children. Does nothing on `s/ds`, where they are sent as
    /// replies to the requesting row.
    pub(super) fn resend(&mut self, device: u64) {
        if &*self.topic != DOWNSTREAM_TOPIC {
            self.sent_operations.retain(|_, target| !is_within(&self.app, *target, device));
            self.needs_read = true;
        }
    }

    /// Marks the currently pending operations as sent, because a SmartREST device requests them explicitly.
    pub(super) async fn skip_pending(&mut self) -> Result<(), RequestFailure> {
        self.read_pending(false).await.map(drop)
    }

    /// Returns the next operations, in creation order.
    pub(super) async fn take_new(&mut self) -> Result<Vec<PendingOperation>, RequestFailure> {
        self.read_pending(true).await
    }

    /// Formats an operation for this topic. Not every operation has a SmartREST row.
    pub(super) fn payload(&self, operation: &PendingOperation) -> Option<Vec<u8>> {
        if &*self.topic != DOWNSTREAM_TOPIC {
            return operation.to_json();
        }
        operation_row(&json::parse_pruned(operation.text.get(), MAX_OBJECT_NODES), operation.serial.as_deref()?)
            .map(String::into_bytes)
    }

    async fn read_pending(&mut self, deliver: bool) -> Result<Vec<PendingOperation>, RequestFailure> {
        if !std::mem::take(&mut self.needs_read) {
            return Ok(Vec::new());
        }
        self.next_poll = Some(Instant::now() + POLL_INTERVAL);
        let Some(client_device_id) = self.device.find().await? else {
            self.next_poll = None;
            return Ok(Vec::new());
        };
        let mut new_operations = Vec::new();
        for page in 1.. {
            let path = format!(
                "/devicecontrol/operations?agentId={client_device_id}&status=PENDING&pageSize={MAX_PAGE_SIZE}&currentPage={page}"
            );
            let body = self.device.rest_client.get_text(PERSISTENT, &path).await?;
            let OperationPage { operations } = serde_json::from_str(&body).map_err(|_| RequestFailure::unexpected())?;
            let mut operations: Vec<_> = operations.into_iter().map(PendingOperation::new).collect();
            let count = operations.len();
            let listed: HashMap<_, _> =
                operations.iter().map(|operation| (operation.id, operation.device_id)).collect();
            // The highest id cannot serve as a watermark, because a lower id may be stored later.
            new_operations.extend(
                operations.drain(..).filter(|operation| deliver && !self.sent_operations.contains_key(&operation.id)),
            );
            let is_last_page = count < MAX_PAGE_SIZE;
            if is_last_page && page == 1 {
                self.sent_operations = listed;
            } else {
                // Keep the old entries, because pages shift as devices start operations.
                self.sent_operations.extend(listed);
            }
            if is_last_page || !new_operations.is_empty() {
                self.needs_read = !is_last_page;
                // An operation may have shifted to a page that was already read.
                self.next_poll = (page > 1).then(|| Instant::now() + POLL_INTERVAL);
                break;
            }
        }
        Ok(new_operations)
    }
}

/// Whether `device` is `ancestor` or one of its descendants.
fn is_within(app: &App, device: u64, ancestor: u64) -> bool {
    let max_ancestors = app.config.limits.ancestors;
    device == ancestor
        || app.inventory.ancestor_ids(device, max_ancestors).is_ok_and(|ancestors| ancestors.contains(&ancestor))
}

#[derive(Deserialize)]
struct OperationPage {
    operations: Vec<Box<RawValue>>,
}

/// A pending operation, as the REST API lists it. It keeps no tree, because a page has thousands of operations.
pub(super) struct PendingOperation {
    text: Box<RawValue>,
    id: u64,
    device_id: u64,
    serial: Option<String>,
}

impl PendingOperation {
    fn new(text: Box<RawValue>) -> Self {
        let parsed = json::parse_pruned(text.get(), MAX_OBJECT_NODES);
        let id = |field: &str| parsed[field].as_str().and_then(|id| id.parse().ok()).unwrap_or_default();
        let mut external_ids = parsed["deviceExternalIDs"]["externalIds"].as_array().into_iter().flatten();
        let serial = external_ids.find(|id| id["type"] == SERIAL_TYPE).and_then(|id| id["externalId"].as_str());
        Self { text, id: id("id"), device_id: id("deviceId"), serial: serial.map(str::to_owned) }
    }

    /// Adds `externalSource`, which shows a device whether an operation is for itself or for one of its children.
    fn to_json(&self) -> Option<Vec<u8>> {
        const SOURCE: &str = "externalSource";
        let (serial, mut fields) = (self.serial.as_deref(), Vec::new());
        let copied = json::for_each_field(self.text.get(), |name, raw| {
            if name != "deviceExternalIDs" && (name != SOURCE || serial.is_none()) {
                json::write_field(&name, raw, &mut fields);
            }
            Ok(())
        });
        if let Some(serial) = serial {
            json::write_field(SOURCE, &json!({"externalId": serial, "type": SERIAL_TYPE}).to_string(), &mut fields);
        }
        copied.ok().map(|()| [b"{", &*fields, b"}"].concat())
    }
}
