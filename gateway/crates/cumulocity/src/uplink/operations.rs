//! Relays operations from the cloud to local devices, and their status back.
//!
//! Both directions compare stored state instead of following notifications, so a restart or an outage loses nothing,
//! and the uplink's subscription plays no part.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hyper::Method;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::value::RawValue;
use tidegate_base::json::{InvalidInput, JsonLimits};
use tidegate_base::locks::KeyedLocks;
use tidegate_base::process::fault_points;
use tidegate_base::time::timestamps;
use tidegate_client::failure::without_response_body;
use tidegate_core::App;
use tidegate_core::api::Api;
use tidegate_core::device_data::list;
use tidegate_core::device_data::object::with_braces;
use tidegate_core::error::ApiError;
use tidegate_core::operations::executor::{COMMAND_FRAGMENT, Requester, SET_VALUE_FRAGMENT, executor};
use tidegate_core::operations::operation;
use tidegate_core::operations::operation::{FAILED, Operation, PENDING};
use tidegate_core::operations::storage::{store_new, store_update};
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_engine::audit::Actor;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::json_limits;
use tidegate_store::Statement;
use tokio::time::Instant;

use super::agent::Agent;
use super::cloud_client::{CloudClient, CloudId, UplinkError, UplinkResult, if_found};
use super::devices::DeviceDirectory;
use super::item::{Item, RequestBody};
use super::mappings::{Mapping, MappingKind, MappingStore, SentState};

const PATH: &str = "/devicecontrol/operations";
const EXECUTING: &str = "EXECUTING";
const FAILURE_REASON: &str = "failureReason";
/// How often the local operations are checked for a new status.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
const PAGE_SIZE: usize = 100;
/// Ends a poll even if the cloud ignores the page number.
const MAX_PAGES: usize = 1000;
/// Further operations fail, so that an offline device does not make every poll longer.
const MAX_OPEN_PER_DEVICE: i64 = 100;

#[derive(Deserialize)]
struct OperationPage {
    operations: Vec<Box<RawValue>>,
}

/// The standard fields of an operation in the cloud.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CloudOperation {
    id: CloudId,
    device_id: CloudId,
    status: String,
    #[serde(default)]
    creation_time: String,
    #[serde(default, rename = "deviceExternalIDs")]
    device_external_ids: ExternalIdList,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ExternalIdList {
    external_ids: Vec<ExternalIdValue>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExternalIdValue {
    external_id: String,
}

/// The background work of one uplink.
pub(super) struct OperationRelay {
    pub(super) app: Weak<App>,
    pub(super) caller: Caller,
    pub(super) output_id: u64,
    /// An uplink's lock is held from the check that an operation is new until its commit.
    pub(super) locks: Arc<KeyedLocks<u64>>,
    pub(super) poll_interval: Duration,
    /// The name under which the uplink sets values, if it may.
    pub(super) command_author: Option<String>,
    pub(super) cloud: CloudClient,
    pub(super) agent: Arc<Agent>,
    pub(super) devices: Arc<DeviceDirectory>,
    pub(super) mappings: Arc<MappingStore>,
    /// Why the latest exchange failed.
    pub(super) error: Mutex<Option<String>>,
}

impl OperationRelay {
    /// Runs until it is dropped, which is safe at any point.
    pub(super) async fn run(&self) {
        let (mut next_poll, mut has_old_mappings) = (Instant::now(), true);
        while let Some(app) = self.app.upgrade() {
            let mut outcome = self.report_changes(&app).await;
            if Instant::now() >= next_poll {
                let polled = self.poll(&app).await;
                next_poll =
                    Instant::now() + if matches!(polled, Ok(true)) { Duration::ZERO } else { self.poll_interval };
                // Not before the new target has worked, so that correcting a mistyped URI loses nothing.
                if has_old_mappings && polled.is_ok() {
                    has_old_mappings = self.mappings.delete_other_scopes().await.is_err();
                }
                outcome = outcome.and(polled.map(drop));
            }
            drop(app);
            let failure = outcome.err().map(|error| error.failure);
            let reason = failure.as_ref().map(|failure| failure.reason.clone());
            let previous = std::mem::replace(&mut *self.error.lock(), reason);
            let Some(failure) = failure else {
                tokio::time::sleep_until(next_poll.min(Instant::now() + STATUS_INTERVAL)).await;
                continue;
            };
            if previous.is_none() {
                let reason = without_response_body(&failure.reason);
                tracing::warn!(id = self.output_id, reason, "an uplink cannot exchange operations");
            }
            tokio::time::sleep(self.poll_interval.max(failure.retry_after.unwrap_or_default())).await;
        }
        // The gateway is stopping.
        std::future::pending::<()>().await;
    }

    /// Sends the status of each operation that has a new one.
    async fn report_changes(&self, app: &App) -> UplinkResult<()> {
        let mut outcome = Ok(());
        for mapping in self.mappings.changed_operations().await? {
            defer_error(self.report_change(app, mapping).await, &mut outcome)?;
        }
        outcome
    }

    async fn report_change(&self, app: &App, mut mapping: Mapping) -> UplinkResult<()> {
        let (status, reason, results) = match self.load(app, &mapping).await? {
            Some(operation) => {
                let body = with_braces(&operation.body);
                let item = Item::parse(Api::Operations, &body)?;
                let results = item.changes_since(&mapping.sent.fields, &[COMMAND_FRAGMENT]);
                mapping.sent.fields = item.hashes();
                let reason = item.text(FAILURE_REASON).map(String::from);
                (String::from(operation.status), reason, results)
            }
            None => {
                let reason = "The operation or its device was deleted on the gateway.";
                (FAILED.to_owned(), Some(reason.to_owned()), RequestBody::default())
            }
        };
        self.report(&mapping.cloud, &status, reason.as_deref(), results).await?;
        fault_points::point("uplink-operation-reported");
        let kind = if is_open(&status) { MappingKind::Operation } else { MappingKind::FinishedOperation };
        mapping.sent.status = status;
        self.mappings.commit(self.mappings.operation_statements(kind, &mapping)).await
    }

    /// Sets the status of an operation in the cloud. Gives up on one that is gone or cannot be changed, because it
    /// would block the others.
    async fn report(&self, id: &CloudId, status: &str, reason: Option<&str>, results: RequestBody) -> UplinkResult<()> {
        let path = format!("{PATH}/{}", id.0);
        // The status still counts if the cloud refuses the device's results.
        let without_results = (!results.is_empty()).then(RequestBody::default);
        for body in [Some(results), without_results].into_iter().flatten() {
            let mut body = body.with_text("status", status);
            if let Some(reason) = reason.filter(|_| status == FAILED) {
                body = body.with_text(FAILURE_REASON, reason);
            }
            match if_found(self.cloud.write(Method::PUT, &path, body.finish()).await) {
                Err(error) if error.failure.is_message_specific => {
                    let reason = without_response_body(&error.failure.reason);
                    tracing::warn!(reason, "the cloud refused the update of an operation");
                }
                outcome => return outcome.map(drop),
            }
        }
        Ok(())
    }

    /// Relays the new pending operations, and cancels those that are no longer pending. Returns whether to poll again
    /// at once.
    async fn poll(&self, app: &Arc<App>) -> UplinkResult<bool> {
        let agent = self.agent.id().await?;
        let open = self.mappings.open_operations().await?;
        let mut unlisted: HashMap<&str, &Mapping> = open.iter().map(|mapping| (&*mapping.cloud.0, mapping)).collect();
        // Nothing is changed before the last page, because that would shift the later pages.
        let (mut new, mut is_complete) = (Vec::new(), false);
        for number in 1..=MAX_PAGES {
            let query = format!("agentId={}&status={PENDING}&pageSize={PAGE_SIZE}&currentPage={number}", agent.0);
            let page: OperationPage = self.cloud.get(&format!("{PATH}?{query}")).await?;
            is_complete = page.operations.len() < PAGE_SIZE;
            for body in page.operations {
                let operation: CloudOperation = serde_json::from_str(body.get())
                    .map_err(|_| UplinkError::unavailable(format!("GET {PATH}: the list has an invalid operation")))?;
                let mapping = unlisted.remove(&*operation.id.0);
                let is_waiting = |mapping: &Mapping| {
                    mapping.sent.status == PENDING && mapping.sent.created == operation.creation_time
                };
                if !mapping.is_some_and(is_waiting) {
                    new.push((operation, body));
                }
            }
            if is_complete || new.len() >= PAGE_SIZE {
                break;
            }
        }
        let mut has_progress = false;
        let mut outcome = Ok(());
        for (operation, body) in &new {
            let relayed = self.relay(app, &agent, operation, body.get()).await;
            has_progress |= matches!(relayed, Ok(true));
            defer_error(relayed.map(drop), &mut outcome)?;
        }
        if is_complete {
            for mapping in unlisted.into_values() {
                defer_error(self.cancel_if_withdrawn(app, mapping).await, &mut outcome)?;
            }
        }
        outcome.map(|()| has_progress && !is_complete)
    }

    /// Creates a local operation unless there is one, or else fails the operation in the cloud. Returns whether it has
    /// created one.
    async fn relay(&self, app: &Arc<App>, agent: &CloudId, pending: &CloudOperation, body: &str) -> UplinkResult<bool> {
        let guard = self.locks.lock(self.output_id).await;
        for kind in [MappingKind::Operation, MappingKind::FinishedOperation] {
            let mappings = self.mappings.find(kind, &pending.id).await?;
            if let Some(mut mapping) = mappings.into_iter().find(|known| known.sent.created == pending.creation_time) {
                // The list is outdated, or somebody has reset the status. Report it again, without a second execution.
                mapping.sent.status = PENDING.to_owned();
                self.mappings.commit(self.mappings.operation_statements(MappingKind::Operation, &mapping)).await?;
                return Ok(false);
            }
        }
        let device = match self.choose_device(agent, pending).await? {
            Ok(device) => device,
            Err(reason) => return self.fail(pending, &reason).await,
        };
        let id = app.ids.allocate(1, &app.writer).await?;
        let operation = match local_operation(app, id, device, body) {
            Ok(operation) => operation,
            Err(error) => return self.fail(pending, &format!("The gateway refused the operation: {error}")).await,
        };
        let requester = match self.command_requester(app, pending, &operation) {
            Ok(requester) => requester,
            Err(reason) => return self.fail(pending, reason).await,
        };
        let sent = SentState {
            fields: Item::parse(Api::Operations, &with_braces(&operation.body))?.hashes(),
            status: PENDING.to_owned(),
            created: pending.creation_time.clone(),
            ..SentState::default()
        };
        let mapping = Mapping { local: id.cast_signed(), cloud: pending.id.clone(), sent };
        let statements = vec![self.mappings.save_statement(MappingKind::Operation, &mapping)];
        let (task_app, caller) = (app.clone(), self.caller.clone());
        let tenant = &caller.principal.tenant;
        let output = app.outputs.get(tenant, self.output_id);
        let actor = Actor::output(tenant, output.as_ref().map_or("uplink", |output| &output.consumer), None);
        // In its own task, so that the lock is held and the device is notified even if this future is dropped.
        let task = app.tasks.spawn(async move {
            let _guard = guard;
            task_app.audited(actor, store_local(&task_app, &caller, &operation, requester, statements)).await
        });
        match task.await.map_err(|error| UplinkError::unavailable(error.to_string()))? {
            Ok(()) => {
                fault_points::point("uplink-operation-created");
                Ok(true)
            }
            Err(error) if error.is_temporary() => Err(store_error(&error)),
            Err(error) => self.fail(pending, &format!("The gateway refused the operation: {error}")).await,
        }
    }

    /// Returns the requester of an operation that sets a value, or the reason why it must not be executed.
    fn command_requester(
        &self,
        app: &App,
        pending: &CloudOperation,
        operation: &Operation,
    ) -> Result<Option<Requester>, &'static str> {
        if operation.fragment(SET_VALUE_FRAGMENT).is_none() {
            return Ok(None);
        }
        let name = self.command_author.clone().ok_or("The uplink may not set values. Enable its option setValues.")?;
        if !app.clock.is_trusted() {
            return Err("The gateway's clock is not set, so the operation may have timed out.");
        }
        let created_ms = timestamps::parse(&pending.creation_time).map_err(|_| "The creationTime is invalid.")?;
        let age_ms = (app.clock.now_ms() - created_ms).max(0);
        Ok(Some(Requester::Uplink { name, age_ms }))
    }

    /// Returns the local device for an operation, or the reason why none can execute it.
    async fn choose_device(&self, agent: &CloudId, pending: &CloudOperation) -> UplinkResult<Result<u64, String>> {
        if pending.device_id == *agent {
            return Ok(Err("The gateway itself executes no operations. Address one of its child devices.".to_owned()));
        }
        let external_ids: Vec<_> =
            pending.device_external_ids.external_ids.iter().map(|id| id.external_id.clone()).collect();
        let Some(device) = self.devices.find_local(&pending.device_id, &external_ids).await? else {
            return Ok(Err("The gateway does not have this device.".to_owned()));
        };
        if self.mappings.count_open_operations(device).await? >= MAX_OPEN_PER_DEVICE {
            return Ok(Err(format!("The device already has {MAX_OPEN_PER_DEVICE} unfinished operations.")));
        }
        Ok(Ok(device))
    }

    async fn fail(&self, pending: &CloudOperation, reason: &str) -> UplinkResult<bool> {
        self.report(&pending.id, FAILED, Some(reason), RequestBody::default()).await.map(|()| false)
    }

    /// Fails a local operation that has not started, if it was cancelled or deleted in the cloud.
    async fn cancel_if_withdrawn(&self, app: &App, mapping: &Mapping) -> UplinkResult<()> {
        if mapping.sent.status != PENDING {
            return Ok(());
        }
        let current: Option<CloudOperation> = if_found(self.cloud.get(&format!("{PATH}/{}", mapping.cloud.0)).await)?;
        if current.is_some_and(|current| is_open(&current.status)) {
            return Ok(());
        }
        let _lock = app.object_locks.lock(mapping.local.cast_unsigned()).await;
        let Some(before) = self.load(app, mapping).await?.filter(|operation| &*operation.status == PENDING) else {
            return Ok(());
        };
        if before.fragment(COMMAND_FRAGMENT).is_some() {
            let commands = executor(app).map_err(|error| store_error(&error.into()))?;
            return commands.cancel(&[before.id], "the cloud").await.map(drop).map_err(|error| store_error(&error));
        }
        let patch = RequestBody::default().with_text("status", FAILED);
        let patch = patch.with_text(FAILURE_REASON, "The operation was cancelled in the cloud.").finish();
        let after =
            before.merge(&patch, &JsonLimits::UNLIMITED, usize::MAX).map_err(|error| store_error(&error.into()))?;
        let statements = self.mappings.operation_statements(MappingKind::FinishedOperation, mapping);
        let stored = store_update(app, &self.caller, ProcessingOptions::skipping_full_topics(), &after, statements);
        stored.await.map(drop).map_err(|error| store_error(&error))
    }

    async fn load(&self, app: &App, mapping: &Mapping) -> UplinkResult<Option<Operation>> {
        Ok(list::get(&app.store, self.caller.principal.tenant.as_str(), mapping.local.cast_unsigned()).await?)
    }
}

/// Builds the local copy of an operation, within the limits for operations from clients.
fn local_operation(app: &App, id: u64, device: u64, body: &str) -> Result<Operation, InvalidInput> {
    let item = Item::parse(Api::Operations, body.as_bytes());
    let item = item.map_err(|_| InvalidInput::new("", "it is not a valid JSON object"))?;
    let body = item.to_body(&[]).with_text("deviceId", &device.to_string()).finish();
    let max_bytes = app.config.limits.body_bytes;
    if body.len() > max_bytes {
        return Err(InvalidInput::new("", format!("it has more than {max_bytes} bytes (limits.body_bytes)")));
    }
    operation::parse(&body, id, app.clock.now_ms(), &json_limits(&app.config))
}

/// Stores the local copy of an operation. With a requester, the gateway executes it as a command.
async fn store_local(
    app: &App,
    caller: &Caller,
    operation: &Operation,
    requester: Option<Requester>,
    statements: Vec<Statement>,
) -> Result<(), ApiError> {
    let tenant = &caller.principal.tenant;
    match requester {
        Some(requester) => executor(app)?.create(tenant, operation, requester, statements).await.map(drop),
        None => {
            store_new(app, caller, ProcessingOptions::skipping_full_topics(), operation, statements).await.map(drop)
        }
    }
}

/// Moves an error that may concern only one operation into `outcome`, so that it does not block the others.
fn defer_error(result: UplinkResult<()>, outcome: &mut UplinkResult<()>) -> UplinkResult<()> {
    if result.as_ref().is_err_and(UplinkError::may_concern_one_object) {
        *outcome = result;
        return Ok(());
    }
    result
}

fn is_open(status: &str) -> bool {
    matches!(status, PENDING | EXECUTING)
}

fn store_error(error: &ApiError) -> UplinkError {
    UplinkError::unavailable(format!("cannot store an operation on the gateway: {error}"))
}
