//! Collects the changes to alarms and their devices that go into one commit.
//!
//! Alarms change only under the lock of their device. The lock protects de-duplication by type and the device's counts
//! of open alarms. Within a commit, the device's update comes before the alarms.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde_json::{Value as JsonValue, json};
use tidegate_base::json::{JsonFields, JsonLimits};
use tidegate_base::message::{Action, Tenant};
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::WriteError;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;
use tidegate_store::{Statement, Value, WriteEffect};
use tokio::sync::broadcast;

use super::alarm;
use super::alarm::{Alarm, NewAlarm};
use super::open_counts::OpenAlarmCounts;
use super::origin::MirroredAlarm;
use crate::App;
use crate::device_data::object_kind::DeviceObject;
use crate::devices::availability::with_fragments;
use crate::devices::managed_object::ManagedObject;
use crate::devices::site_deletions::{DeletedKind, SiteDeletion};
use crate::devices::{availability, storage};
use crate::error::ApiError;
use crate::processing_mode::ProcessingOptions;

/// The changes to alarms and their devices that go into one commit. The caller holds the device locks.
pub struct AlarmTransaction<'a> {
    pub(super) app: &'a Arc<App>,
    caller: &'a Caller,
    tenant: &'a Tenant,
    mode: ProcessingOptions,
    /// The time of all changes in this commit, in ms since the epoch.
    pub now_ms: i64,
    /// Open alarms by device and type, including the pending changes. `None` means that no such alarm is open.
    pub(super) open_alarms: HashMap<(u64, Box<str>), Option<Alarm>>,
    /// The pending changes of the table `site_alarm`.
    pub(super) mirrored: HashMap<(u64, Box<str>), Option<MirroredAlarm>>,
    /// The change in the counts of open alarms, by device.
    count_deltas: BTreeMap<u64, OpenAlarmCounts>,
    /// The new availability of the device, if this commit changes it.
    availability: Option<availability::AvailabilityState>,
    pub(super) rows: BTreeMap<u64, Alarm>,
    deleted: Vec<u64>,
    /// Total size of the message bodies to publish.
    message_bytes: usize,
    /// Callers may add other objects to the commit.
    pub(crate) request: PipelineRequest,
    /// Dropped once the request is queued, or else after the request.
    pub(crate) order_guard: Option<Box<dyn Send + Sync>>,
    /// The devices whose alarms a client acknowledges, clears or deletes.
    handled_devices: BTreeSet<u64>,
    /// The types of the alarms that a client acknowledges.
    acknowledged: Vec<Box<str>>,
    /// The devices and types of the open alarms that a client clears or deletes.
    cleared: Vec<(u64, Box<str>)>,
    /// The devices whose alarms change.
    changed_devices: BTreeSet<u64>,
}

/// A committed change of a device's alarms.
#[derive(Clone)]
pub struct AlarmChange {
    /// The tenant of the device.
    pub tenant: Tenant,
    /// The id of the device.
    pub device: u64,
    /// Whether a client has acknowledged, cleared or deleted one.
    pub is_by_client: bool,
}

/// The channel for [`App::alarm_changes`]. A receiver that lags must assume that all alarms have changed.
pub fn change_channel() -> broadcast::Sender<AlarmChange> {
    broadcast::Sender::new(256)
}

impl<'a> AlarmTransaction<'a> {
    /// Starts without changes, at the current time.
    pub fn new(app: &'a Arc<App>, caller: &'a Caller, tenant: &'a Tenant, mode: ProcessingOptions) -> Self {
        Self {
            app,
            caller,
            tenant,
            request: mode.clone().into_request(),
            mode,
            now_ms: app.clock.now_ms(),
            open_alarms: HashMap::new(),
            mirrored: HashMap::new(),
            count_deltas: BTreeMap::new(),
            availability: None,
            rows: BTreeMap::new(),
            deleted: Vec::new(),
            message_bytes: 0,
            order_guard: None,
            handled_devices: BTreeSet::new(),
            acknowledged: Vec::new(),
            cleared: Vec::new(),
            changed_devices: BTreeSet::new(),
        }
    }

    /// Starts a transaction for the gateway's own changes, which must succeed even if a topic is full.
    pub(super) fn internal(app: &'a Arc<App>, caller: &'a Caller) -> Self {
        let mut transaction = Self::new(app, caller, &caller.principal.tenant, ProcessingOptions::persistent());
        transaction.request.change.skip_full = true;
        transaction
    }

    /// Adds a new alarm, or another occurrence of an open one. Returns the resulting id and body.
    pub(crate) async fn raise(&mut self, id: u64, new: &NewAlarm) -> Result<(u64, Bytes), ApiError> {
        let key = (new.object.source, new.object.kind.clone());
        let open = match self.open_alarms.remove(&key) {
            Some(open) => open,
            // Only de-duplicate if the processing mode stores the alarm.
            None if !self.mode.stores() => None,
            None => alarm::find_open(&self.app.store, key.0, &key.1).await?,
        };
        let after = match &open {
            Some(open) if new.updates_open_alarm => {
                open.with_occurrence(&new.object, self.now_ms)?.with_text_and_severity(new)?
            }
            Some(open) => open.with_occurrence(&new.object, self.now_ms)?,
            None => Alarm::new(id, new.clone(), self.now_ms),
        };
        if self.mode.stores() {
            self.open_alarms.insert(key, Some(after.clone()).filter(Alarm::is_open));
        }
        let id = after.id;
        Ok((id, self.stage(open.as_ref(), after)?))
    }

    /// Raises an alarm that originates in the gateway.
    pub(super) async fn raise_internal(&mut self, source: u64, kind: &str, text: &str) -> Result<(), ApiError> {
        let body = json!({"source": {"id": source.to_string()}, "type": kind, "text": text}).to_string();
        let new =
            alarm::parse_upsert(&JsonFields::parse(body.as_bytes(), &json_limits(&self.app.config))?, self.now_ms)?;
        let id = self.app.ids.allocate(1, &self.app.writer).await?;
        self.raise(id, &new).await?;
        Ok(())
    }

    /// Raises an alarm that originates in the gateway, or sets `fields` in the open one. Unlike a repetition, it does
    /// nothing if the fields are unchanged. A change makes an acknowledged alarm active again.
    pub(super) async fn put_internal(
        &mut self,
        source: u64,
        kind: &str,
        mut fields: JsonValue,
    ) -> Result<(), ApiError> {
        fields["source"] = json!({"id": source.to_string()});
        fields["type"] = kind.into();
        let body = fields.to_string();
        let limits = JsonLimits::default();
        let fields = JsonFields::parse(body.as_bytes(), &limits)?;
        let Some(before) = alarm::find_open(&self.app.store, source, kind).await? else {
            let id = self.app.ids.allocate(1, &self.app.writer).await?;
            self.stage(None, Alarm::new(id, alarm::parse_upsert(&fields, self.now_ms)?, self.now_ms))?;
            return Ok(());
        };
        if let Some(changed) = before.apply_upsert(&fields, false, self.now_ms, &limits, usize::MAX)? {
            let after = changed.with_status(alarm::ACTIVE, self.now_ms)?.unwrap_or(changed);
            self.stage(Some(&before), after)?;
        }
        Ok(())
    }

    /// Clears the alarm of this type, if one is open.
    pub(crate) async fn clear(&mut self, source: u64, kind: &str) -> Result<(), ApiError> {
        let open = match self.open_alarms.insert((source, kind.into()), None) {
            Some(open) => open,
            None => alarm::find_open(&self.app.store, source, kind).await?,
        };
        if let Some(before) = open
            && let Some(after) = before.with_status(alarm::CLEARED, self.now_ms)?
        {
            self.stage(Some(&before), after)?;
        }
        Ok(())
    }

    /// Sets the device's availability. The transaction must not touch any other device.
    pub(super) fn set_availability(&mut self, device: u64, state: availability::AvailabilityState) {
        self.count_deltas.entry(device).or_default();
        self.availability = Some(state);
    }

    /// Adds an alarm that a client has created or edited, and returns its body.
    pub fn put(&mut self, before: Option<&Alarm>, after: Alarm) -> Result<Bytes, ApiError> {
        let is_acknowledged = |before: &Alarm| before.is_open() && before.status != after.status;
        if self.mode.stores() && before.is_some_and(is_acknowledged) && &*after.status != alarm::ACTIVE {
            self.handled_devices.insert(after.source);
            if after.is_open() {
                self.acknowledged.push(after.kind.clone());
            } else {
                self.cleared.push((after.source, after.kind.clone()));
            }
        }
        self.stage(before, after)
    }

    pub(super) fn stage(&mut self, before: Option<&Alarm>, after: Alarm) -> Result<Bytes, ApiError> {
        let body = after.to_json(self.app, self.caller);
        self.charge_bytes(body.len())?;
        let action = if before.is_some() { Action::Update } else { Action::Create };
        let kind = Some(after.kind.clone());
        self.request.messages.push(Alarm::KIND.build_message(
            self.tenant,
            action,
            after.source,
            kind,
            after.time(),
            body.clone(),
        ));
        self.adjust_counts(before, Some(&after));
        self.rows.insert(after.id, after);
        Ok(body)
    }

    /// Counts `bytes` against the fan-out limit. A small request can produce large messages: repeating an alarm
    /// publishes the whole stored alarm, and a change in the alarm counts publishes the whole managed object.
    pub(crate) fn charge_bytes(&mut self, bytes: usize) -> Result<(), ApiError> {
        self.message_bytes += bytes;
        let limits = &self.app.config.limits;
        if self.message_bytes > limits.fan_out_bytes {
            let (messages, bytes) = (limits.fan_out_messages, limits.fan_out_bytes);
            return Err(WriteError::FanOut { messages, bytes }.into());
        }
        Ok(())
    }

    /// Deletes an alarm without a notification.
    pub fn delete(&mut self, alarm: &Alarm) {
        self.adjust_counts(Some(alarm), None);
        self.deleted.push(alarm.id);
        if alarm.is_open() {
            self.handled_devices.insert(alarm.source);
            self.cleared.push((alarm.source, alarm.kind.clone()));
        }
        let times = alarm.first_occurrence_ms..=alarm.first_occurrence_ms;
        let deletion = SiteDeletion { device: Some(alarm.source), kind: DeletedKind::Alarms, times };
        self.request.change.statements.extend(deletion.statement(self.app, self.tenant));
    }

    fn adjust_counts(&mut self, before: Option<&Alarm>, after: Option<&Alarm>) {
        if let Some(alarm) = after.or(before) {
            self.count_deltas.entry(alarm.source).or_default().record_change(before, after);
            self.changed_devices.insert(alarm.source);
        }
    }

    /// Commits all changes.
    pub fn submit(self) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move { self.submit_after_updates(&BTreeMap::new()).await })
    }

    /// Commits all changes. `updated` has the devices that the caller has changed in the request.
    pub(crate) async fn submit_after_updates(mut self, updated: &BTreeMap<u64, ManagedObject>) -> Result<(), ApiError> {
        if self.mode.stores() {
            let mut messages = Vec::new();
            for (device, delta) in std::mem::take(&mut self.count_deltas) {
                if delta == OpenAlarmCounts::default() && self.availability.is_none() {
                    continue;
                }
                let counts = OpenAlarmCounts::load(&self.app.store, device).await?.plus(delta);
                let before = match updated.get(&device) {
                    Some(updated) => updated.clone(),
                    None => storage::load(self.app, self.tenant, Some(device)).await?,
                };
                self.charge_bytes(before.body.len())?;
                // The counts are updated even if the device is already at its size limit.
                let patch = counts.to_patch();
                // Alarms do not count as a change of the device, so its `lastUpdated` stays.
                let after = before.merge(patch.as_bytes(), before.updated_ms, &JsonLimits::UNLIMITED, usize::MAX)?;
                let mut after = after.unwrap_or_else(|| before.clone());
                if self.availability.is_some() {
                    after.body = with_fragments(&after.body, self.availability);
                }
                if after.body != before.body {
                    let body = storage::render(&after, self.caller);
                    // The last message about a device must show its final state.
                    let messages =
                        if updated.contains_key(&device) { &mut self.request.messages } else { &mut messages };
                    messages.push(storage::build_message(self.tenant, &after, Action::Update, body));
                    self.request.change.statements.push(storage::update_statement(&after));
                }
            }
            messages.append(&mut self.request.messages);
            self.request.messages = messages;
            if !self.rows.is_empty() {
                let rows: Vec<_> = self.rows.values().map(|alarm| alarm.to_row(self.tenant.as_str())).collect();
                let values = vec![Value::Text(serde_json::Value::from(rows).to_string())];
                self.request.change.statements.push(Statement { sql: alarm::REPLACE_SQL, values });
            }
            if !self.deleted.is_empty() {
                self.request.change.effect = if self.rows.is_empty() { WriteEffect::Frees } else { WriteEffect::Grows };
                self.request.change.statements.push(Alarm::KIND.delete_statement(&self.deleted));
            }
        }
        self.app.pipeline.submit_in_order(self.tenant, self.request, self.order_guard).await?;
        if let Some(observer) = self.app.observer() {
            self.acknowledged.iter().for_each(|kind| observer.on_alarm_acknowledged(self.tenant, kind));
            self.cleared.iter().for_each(|(device, kind)| observer.on_alarm_cleared(self.tenant, *device, kind));
        }
        for device in self.changed_devices {
            let is_by_client = self.handled_devices.contains(&device);
            // Only gateways with a link have receivers.
            let _ = self.app.alarm_changes.send(AlarmChange { tenant: self.tenant.clone(), device, is_by_client });
        }
        Ok(())
    }
}
