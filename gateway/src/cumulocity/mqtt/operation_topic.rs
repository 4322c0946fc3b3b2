//! Operations for a device that is connected: read from their table, and again whenever there are new ones.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use serde_json::{Value, json};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::broadcast::{Receiver, Sender};
use tokio::time::{Instant, sleep_until};

use super::identity::{Identity, SERIAL};
use super::requests::{Failure, PAGE};
use super::smartrest::{ROWS, operation_row};
use super::topic_names::PERSISTENT;
use crate::cumulocity::App;

/// The topics on which devices get operations as JSON.
pub(super) const JSON_TOPICS: [&str; 2] = ["devicecontrol/notifications", "notification/operations"];
/// Pause after operations could not be read, or not on one page.
const AGAIN: Duration = Duration::from_secs(30);
/// Devices with new operations that a busy session may be behind; then it reads the table.
const BEHIND: usize = 256;

/// Tells sessions for which device there is a new operation.
pub(crate) fn announcements() -> Sender<u64> {
    Sender::new(BEHIND)
}

/// A topic that a device has subscribed to.
pub(super) struct OperationTopic {
    app: Arc<App>,
    device: Arc<Identity>,
    /// As the client names it.
    pub(super) topic: Arc<str>,
    pub(super) acknowledged: bool,
    announced: Receiver<u64>,
    /// The pending operations that were sent.
    sent: HashSet<u64>,
    /// A device that has a new one, and may be this one.
    heard: Option<u64>,
    /// Whether there may be new ones.
    more: bool,
    /// When to look again unasked.
    again: Option<Instant>,
}

impl OperationTopic {
    /// Begins with all operations that no device has begun with.
    pub(super) fn new(app: Arc<App>, device: Arc<Identity>, topic: &str, acknowledged: bool) -> Self {
        let announced = app.new_operations.subscribe();
        Self {
            app,
            device,
            topic: topic.into(),
            acknowledged,
            announced,
            sent: HashSet::new(),
            heard: None,
            more: true,
            again: None,
        }
    }

    /// Waits until there may be new operations. Can be dropped and called again at any point.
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

    /// Whether the device is this one, or below it.
    async fn concerns(&self, device: u64) -> bool {
        let Ok(Some(own)) = self.device.find().await else { return false };
        let most = self.app.config.limits.ancestors;
        device == own || self.app.sources.above(device, most).is_ok_and(|above| above.contains(&own))
    }

    /// Begins with new operations: a device that gets rows asks for those that wait.
    pub(super) async fn skip(&mut self) -> Result<(), Failure> {
        self.read(false).await.map(drop)
    }

    /// The next operations, in the order of their creation.
    pub(super) async fn take(&mut self) -> Result<Vec<Value>, Failure> {
        self.read(true).await
    }

    /// An operation as the topic has it. Not every one can be a row.
    pub(super) fn payload(&self, operation: &Value) -> Option<Vec<u8>> {
        if &*self.topic != ROWS {
            return Some(operation.to_string().into());
        }
        operation_row(operation, operation["externalSource"]["externalId"].as_str()?).map(String::into_bytes)
    }

    async fn read(&mut self, is_taken: bool) -> Result<Vec<Value>, Failure> {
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
            let mut answer = self.device.requests.send(PERSISTENT, Method::GET, &path, Vec::new()).await?;
            let Some(operations) = answer["operations"].as_array_mut() else { return Err(Failure::unexpected()) };
            let read = operations.len();
            let listed: HashSet<u64> = operations.iter().map(id).collect();
            // Not by their ids: a lower one may be stored later.
            new.extend(operations.drain(..).filter(|operation| is_taken && !self.sent.contains(&id(operation))));
            let is_all = read < PAGE;
            if is_all && page == 1 {
                self.sent = listed;
            } else {
                // The pages move while operations are begun.
                self.sent.extend(listed);
            }
            if is_all || !new.is_empty() {
                self.more = !is_all;
                // One may have moved to a page that was read already.
                self.again = (page > 1).then(|| Instant::now() + AGAIN);
                break;
            }
        }
        new.iter_mut().for_each(name_device);
        Ok(new)
    }
}

fn id(operation: &Value) -> u64 {
    operation["id"].as_str().and_then(|id| id.parse().ok()).unwrap_or_default()
}

/// Adds `externalSource`, from which devices know whether an operation is for them or for one of their children.
fn name_device(operation: &mut Value) {
    let ids = operation["deviceExternalIDs"]["externalIds"].as_array();
    let serial = ids.and_then(|ids| ids.iter().find(|id| id["type"] == SERIAL)).cloned();
    if let Some(serial) = serial {
        operation["externalSource"] = json!({"externalId": serial["externalId"], "type": SERIAL});
    }
    if let Some(members) = operation.as_object_mut() {
        members.remove("deviceExternalIDs");
    }
}
