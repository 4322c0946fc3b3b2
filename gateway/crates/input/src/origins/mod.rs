//! Remembers which input reads each value, so that a value whose source is gone becomes unavailable.
//!
//! This covers the inputs that *monitor* their source: drivers, polls and Sparkplug. They report failures, so rules
//! rely on their values without a `maxAge`. With other inputs, silence never says anything about a value.
//!
//! | Event | The values become unavailable |
//! |---|---|
//! | The input is disabled, a device's session ends, or its new session lacks them | At once |
//! | The input is deleted, or what it reads is changed | Unless they are reported again within a grace period |
//!
//! So editing or replacing an input switches nothing. The table `value_origin` is written only when an origin changes.

mod reports;
mod table;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tidegate_base::reading::DiscreteValue;
use tidegate_core::devices::pair::DevicePair;
use tidegate_core::discrete::ONLINE;
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::mixed_batch::{ParsedObject, reported};
use tidegate_store::{Statement, StoreError, Value};
use tokio::sync::Notify;
use tokio::time::sleep;

use self::table::{MAX_INPUT_BYTES, OriginTable};
use crate::context::InputContext;
use crate::queue::InputQueue;
use crate::spec::{ActiveInput, InputSpec};

const GRACE_MS: i64 = 30_000;
/// The number of polls that may fail before an outage is reported.
const GRACE_POLLS: i64 = 3;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const DEVICES_PER_COMMIT: usize = 32;

/// The origins of the values of all tenants.
pub(crate) struct ValueOrigins {
    context: Arc<InputContext>,
    table: Mutex<OriginTable>,
    /// Keeps an older row from overwriting a newer one.
    save_lock: tokio::sync::Mutex<()>,
    wakeup: Notify,
}

fn grace_ms(spec: &InputSpec) -> i64 {
    GRACE_MS + GRACE_POLLS * 1000 * i64::from(spec.source.poll_seconds().unwrap_or_default())
}

/// The grace period after an edit, or `None` if the edit does not call the input's values into question.
pub(crate) fn grace_after_edit(before: &InputSpec, after: &ActiveInput) -> Option<i64> {
    let spec = &after.spec;
    if !before.monitors_source() {
        return None;
    }
    if !spec.enabled {
        return Some(0);
    }
    // Sessions have their own timeout, and a script may report only changes.
    let keeps_script =
        spec.source.has_driver() && spec.decoder.plugin == before.decoder.plugin && after.decoder.plugin().is_script();
    if spec.discovery.is_some() || keeps_script {
        return None;
    }
    let is_changed =
        spec.decoder != before.decoder || spec.topic != before.topic || spec.source.differs_from(&*before.source);
    is_changed.then(|| grace_ms(spec))
}

impl ValueOrigins {
    pub(crate) async fn load(context: Arc<InputContext>) -> Result<Self, StoreError> {
        let mut table = OriginTable::default();
        let mut rows =
            sqlx::query_as::<_, (u64, String)>("SELECT device, body FROM value_origin").fetch(&context.app.store);
        while let Some((device, body)) = rows.try_next().await? {
            table.load_row(device, &body);
        }
        drop(rows);
        let origins = Self { context, table: table.into(), save_lock: ().into(), wakeup: Notify::new() };
        origins.prune();
        Ok(origins)
    }

    /// Starts the grace periods again that a restart has interrupted. `find` looks up an input by its id.
    pub(crate) fn resume(&self, find: &dyn Fn(u64) -> Option<Arc<ActiveInput>>) {
        let mut table = self.table.lock();
        for input in table.inputs() {
            match find(input).filter(|active| active.spec.monitors_source()) {
                Some(active) => table.start_grace(input, grace_ms(&active.spec)),
                None => table.expect_again(input, GRACE_MS, self.context.app.clock.now_ms()),
            }
        }
    }

    /// Call this once the input no longer confirms values with the messages from before the edit.
    pub(crate) async fn on_edited(&self, input: u64, grace_ms: i64) {
        self.table.lock().expect_again(input, grace_ms, self.context.app.clock.now_ms());
        self.wakeup.notify_one();
        self.save().await;
    }

    pub(crate) async fn on_deleted(&self, input: u64) {
        self.on_edited(input, GRACE_MS).await;
    }

    /// Gives each of two devices the origins of the other.
    pub(crate) fn exchange(&self, devices: DevicePair) {
        self.table.lock().exchange(devices);
    }

    /// Records the values of an input that monitors its source, from the message `first_seq` on.
    pub(crate) fn record(
        &self,
        queue: &InputQueue,
        first_seq: u64,
        objects: &[(u64, ParsedObject)],
        reports: &[(u64, DiscreteReport)],
    ) {
        let mut table = self.table.lock();
        if queue.sessions().is_some() {
            // A session starts with all values of its device.
            let starts = reports.iter().filter(|(_, report)| report.arrival.sequence >= first_seq && is_online(report));
            for device in starts.map(|(device, _)| *device).collect::<BTreeSet<_>>() {
                table.redefine(device, queue.clock.now_ms());
            }
        }
        let mut has_space = true;
        for (device, values) in reported(objects, reports).filter(|(_, values)| values.arrival().sequence >= first_seq)
        {
            values.for_each(|reading| {
                has_space &=
                    table.confirm(queue.id, &queue.tenant, device, &reading.name.displayed(), values.time_ms());
            });
        }
        if !has_space {
            let text = format!(
                "some values will not become unavailable when their source is gone, because their names exceed {} MiB \
                 for this input, or three times that for all; delete unused devices, or read fewer values",
                MAX_INPUT_BYTES >> 20
            );
            queue.notices.report("values:origins", &text, queue.clock.now_ms());
        }
        if !has_space || !table.unsaved.is_empty() {
            self.wakeup.notify_one();
        }
    }

    /// Adds a device's values, as unavailable, to the report that its session has ended.
    pub(crate) fn add_to_session_ends(&self, queue: &InputQueue, reports: &mut [(u64, DiscreteReport)]) {
        if queue.sessions().is_none() {
            return;
        }
        let table = self.table.lock();
        // Add them only to each device's last report, or a burst of short messages could fill the memory.
        let mut done = BTreeSet::new();
        for (device, report) in reports.iter_mut().rev().filter(|(_, report)| report.is_offline_report()) {
            if done.insert(*device) {
                let lost = table.names(queue.id, *device).map(|name| (name.to_owned(), DiscreteValue::Unavailable));
                report.values = report.values.iter().cloned().chain(lost).collect();
            }
        }
    }

    /// Reports lost values and writes changed rows, until the gateway stops.
    pub(crate) async fn run(&self) {
        let stopping = &self.context.stopping;
        let mut has_work = true;
        while !stopping.is_cancelled() {
            has_work |= self.wakeup.notified().now_or_never().is_some();
            has_work |= self.table.lock().expire(self.context.app.clock.monotonic_ms());
            if has_work {
                self.prune();
                let is_reported = self.report_lost().await;
                let is_saved = self.save().await;
                has_work = !is_reported || !is_saved;
            }
            stopping.run_until_cancelled(sleep(CHECK_INTERVAL)).await;
            if !has_work && !self.table.lock().has_deadlines() {
                stopping.run_until_cancelled(self.wakeup.notified()).await;
                has_work = true;
            }
        }
        self.save().await;
    }

    fn prune(&self) {
        self.table.lock().prune(&|tenant, device| self.context.app.inventory.exists(tenant, device));
    }

    /// Returns whether all commits have succeeded. The writer logs a failure.
    async fn report_lost(&self) -> bool {
        let lost = self.table.lock().lost();
        let by_tenant = lost.chunk_by(|left, right| left.tenant == right.tenant);
        let commits: Vec<_> = by_tenant.flat_map(|devices| devices.chunks(DEVICES_PER_COMMIT)).collect();
        let mut is_complete = true;
        for devices in commits {
            match reports::store(&self.context, devices).await {
                Ok(()) => devices.iter().for_each(|lost| self.table.lock().forget(lost)),
                Err(_) => is_complete = false,
            }
        }
        is_complete
    }

    /// Returns whether the changed rows are written.
    async fn save(&self) -> bool {
        let _guard = self.save_lock.lock().await;
        let devices = std::mem::take(&mut self.table.lock().unsaved);
        let statements: Vec<_> = devices.iter().map(|device| self.row_statement(*device)).collect();
        let is_saved = statements.is_empty() || self.context.app.writer.commit_bookkeeping(statements).await.is_ok();
        if !is_saved {
            self.table.lock().unsaved.extend(devices);
        }
        is_saved
    }

    fn row_statement(&self, device: u64) -> Statement {
        let id = Value::Int(device.cast_signed());
        let Some(body) = self.table.lock().to_row(device) else {
            return Statement { sql: "DELETE FROM value_origin WHERE device = ?", values: vec![id] };
        };
        let sql = "INSERT INTO value_origin(device, body) SELECT id, ?2 FROM managed_object WHERE id = ?1
                   ON CONFLICT DO UPDATE SET body = ?2 WHERE body != ?2";
        Statement { sql, values: vec![id, Value::Text(body)] }
    }
}

fn is_online(report: &DiscreteReport) -> bool {
    report.values.iter().any(|(name, value)| name == ONLINE && *value == DiscreteValue::OnOff(true))
}
