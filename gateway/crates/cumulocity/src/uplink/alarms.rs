//! Forwards alarms with their occurrences and changes.
//!
//! The cloud de-duplicates a POST into the open alarm of the same device and type, so several local alarms can map to
//! one alarm there. Only the latest of them may change it.

use hyper::Method;
use serde::Deserialize;
use tidegate_core::alarms::alarm::CLEARED;

use super::cloud_client::{CloudClient, CloudId, UplinkResult, if_found};
use super::events::IMMUTABLE_FIELDS;
use super::item::{Item, Marker, RequestBody};
use super::mappings::{FieldHashes, Mapping, MappingKind, MappingStore, SentState};

const PATH: &str = "/alarm/alarms";
const ACTIVE: &str = "ACTIVE";
const STATUS: &str = "status";

/// An alarm in a response.
#[derive(Deserialize)]
struct CloudAlarm {
    /// Absent if the device is in maintenance, and the alarm was therefore not stored.
    id: Option<CloudId>,
    #[serde(default)]
    status: String,
    #[serde(default)]
    count: u64,
}

/// One message about an alarm.
pub(super) struct AlarmMessage<'a> {
    pub(super) cloud: &'a CloudClient,
    pub(super) mappings: &'a MappingStore,
    pub(super) device: &'a CloudId,
    pub(super) item: &'a Item<'a>,
    pub(super) marker: Marker<'a>,
    pub(super) is_update: bool,
}

impl AlarmMessage<'_> {
    pub(super) async fn forward(&self) -> UplinkResult<()> {
        let Self { mappings, item, marker, .. } = self;
        let local = item.local_id(marker.message_id);
        let state = SentState {
            revision: item.revision(marker.message_id),
            fields: item.hashes(),
            status: item.text(STATUS).as_deref().unwrap_or(ACTIVE).to_owned(),
            count: item.get("count").and_then(|count| count.parse().ok()),
            ..SentState::default()
        };
        let mapping = mappings.get(MappingKind::Alarm, local).await?;
        if let Some(mapping) = &mapping {
            if self.is_superseded(&mapping.cloud, &state).await? {
                return Ok(());
            }
            // A plugin may have made several alarms with the same id.
            let is_occurrence = state.count > mapping.sent.count || !self.is_update;
            if !self.is_update && state.fields == mapping.sent.fields {
                return Ok(());
            }
            // If the alarm was deleted in the cloud, it is raised again unless it is over.
            if !is_occurrence && (self.update(mapping, &state).await? || state.status == CLEARED) {
                return mappings.save(MappingKind::Alarm, &Mapping { sent: state, ..mapping.clone() }).await;
            }
        }
        self.raise(local, mapping, state).await
    }

    /// Whether the cloud's alarm already reflects this message or a later one, possibly of another local alarm.
    async fn is_superseded(&self, alarm: &CloudId, state: &SentState) -> UplinkResult<bool> {
        let mappings = self.mappings.find(MappingKind::Alarm, alarm).await?;
        Ok(mappings.iter().any(|mapping| mapping.sent.revision.includes(&state.revision)))
    }

    /// Sends an occurrence. The cloud creates an alarm, or counts it for the open one.
    async fn raise(&self, local: i64, previous: Option<Mapping>, state: SentState) -> UplinkResult<()> {
        // Only an open alarm is certain to be merged with the one that this message is meant to clear.
        let status = if self.is_update && state.status == CLEARED { ACTIVE } else { &state.status };
        let body = self.item.to_body(&[STATUS]).with_text(STATUS, status).with_source(self.device);
        let raised: CloudAlarm =
            self.cloud.exchange(Method::POST, PATH, body.with_marker(self.marker).finish()).await?;
        let Some(id) = raised.id else { return Ok(()) };
        if self.is_superseded(&id, &state).await? {
            return Ok(());
        }
        // A merge changes only the count and the time, so other differences need an update.
        let sent = match previous {
            Some(previous) if previous.cloud == id => previous.sent,
            _ => {
                let fields = if raised.count > 1 { FieldHashes::new() } else { state.fields.clone() };
                // An acknowledgement in the cloud outlasts an update, but must not hide a new alarm.
                let status = if self.is_update && state.status == ACTIVE { ACTIVE.to_owned() } else { raised.status };
                SentState { fields, status, ..SentState::default() }
            }
        };
        let mapping = Mapping { local, cloud: id, sent };
        self.update(&mapping, &state).await?;
        self.mappings.save(MappingKind::Alarm, &Mapping { sent: state, ..mapping }).await
    }

    /// Sends the changes since the mapping's state. Returns false if the cloud does not have the alarm.
    async fn update(&self, mapping: &Mapping, state: &SentState) -> UplinkResult<bool> {
        let omitted = [IMMUTABLE_FIELDS.as_slice(), &[STATUS]].concat();
        let changes = self.item.changes_since(&mapping.sent.fields, &omitted);
        let (before, after) = (&mapping.sent.status, &state.status);
        if before == after {
            return Ok(changes.is_empty() || self.put(mapping, changes).await?.is_some());
        }
        if before == CLEARED || after == CLEARED {
            return Ok(self.put(mapping, changes.with_text(STATUS, after)).await?.is_some());
        }
        // An acknowledgement must not reopen an alarm that a user has cleared in the cloud.
        let Some(current) = self.put(mapping, changes).await? else { return Ok(false) };
        if current.status != CLEARED && current.status != *after {
            self.put(mapping, RequestBody::default().with_text(STATUS, after)).await?;
        }
        Ok(true)
    }

    async fn put(&self, mapping: &Mapping, changes: RequestBody) -> UplinkResult<Option<CloudAlarm>> {
        let path = format!("{PATH}/{}", mapping.cloud.0);
        if_found(self.cloud.exchange(Method::PUT, &path, changes.with_marker(self.marker).finish()).await)
    }
}
