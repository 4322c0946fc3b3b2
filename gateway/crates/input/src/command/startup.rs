//! Restores the outbox from the store.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use futures_util::future::LocalBoxFuture;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_core::device_data::table_mapping::StoredObject as _;
use tidegate_core::operations::executor::CommandExecutor;
use tidegate_core::operations::operation::Operation;
use tidegate_store::{PreviousRun, StoreError};
use tokio::time::Instant;

use super::Commands;
use super::device_memory::DeviceMemory;
use super::lifecycle::outcome_at_restart;
use super::limits::CommandLimits;
use super::model::{Command, CommandOutcome, CommandState, FIRST_UNSTORED_ID, delete_statements};
use super::outbox::PendingCommand;
use super::record::recorded_outcome;
use crate::Inputs;

const FROM_COPY: &str =
    "the database was restored, recovered or degraded, and the command may have finished before that";

impl Commands {
    /// Loads the stored commands. Nothing is sent before [`Commands::run`].
    pub fn load<'a>(
        app: &'a Arc<App>,
        inputs: Arc<Inputs>,
        base_url: &'a str,
    ) -> LocalBoxFuture<'a, Result<Arc<Self>, StoreError>> {
        Box::pin(async move {
            let start_ms = app.clock.now_ms();
            let commands = Arc::new(Self {
                app: app.clone(),
                inputs,
                base_url: base_url.to_owned(),
                limits: CommandLimits::new(app.config.commands.max_pending, app.config.commands.per_second),
                outbox: Arc::default(),
                next_unstored_id: AtomicU64::new(first_unstored_id(start_ms)),
            });
            commands.outbox.state.lock().memory = DeviceMemory::new(start_ms);
            let stored = load_commands(app).await?;
            if !stored.is_empty() {
                let is_outdated = app.previous_run == PreviousRun::Degraded;
                let first_valid_id = if is_outdated { u64::MAX } else { first_id_after_copy(app).await? };
                commands.restore(stored, load_outcomes(app).await?, first_valid_id);
            }
            let executor: Arc<dyn CommandExecutor> = commands.clone();
            app.commands.get_or_init(|| Arc::downgrade(&executor));
            Ok(commands)
        })
    }

    fn restore(&self, stored: Vec<Command>, mut recorded: HashMap<u64, CommandOutcome>, first_valid_id: u64) {
        let now = Instant::now();
        let now_ms = self.app.clock.now_ms();
        let trusted_now_ms = self.app.clock.is_trusted().then_some(now_ms);
        let mut ended = Vec::new();
        for command in stored {
            let outcome = match recorded.remove(&command.id) {
                Some(outcome) if outcome.state != CommandState::Pending => {
                    // The operation does not record how far a failed command got.
                    let was_received = outcome.is_success() || command.body.policy.is_for_driver;
                    self.outbox.update(|outbox| outbox.report(command.rule_result(&outcome, was_received)));
                    continue;
                }
                None if command.target().is_some() => {
                    Some(CommandOutcome::new(CommandState::Cancelled, "its operation was deleted"))
                }
                // An at-most-once command becomes unknown instead, so that no rule repeats it.
                _ if command.id < first_valid_id && !command.body.policy.is_sent_once() => {
                    Some(CommandOutcome::new(CommandState::Discarded, FROM_COPY))
                }
                _ => outcome_at_restart(command.body.policy, trusted_now_ms),
            };
            if let Some(outcome) = outcome {
                ended.push((command.id, outcome));
            }
            let permit = self.limits.readmit(&command);
            self.outbox.update(|outbox| outbox.insert(PendingCommand::new(command, permit, now, now_ms)));
        }
        // Replacement comes first, so that a command that was already replaced does not fail and raise an alarm.
        for (id, outcome) in ended {
            self.outbox.update(|outbox| outbox.finish(id, outcome));
        }
    }
}

/// Depends on the time, so that a late answer or request does not match a command of a later run.
fn first_unstored_id(start_ms: i64) -> u64 {
    const IDS_PER_MS: u64 = 1000;
    let offset = start_ms.unsigned_abs().saturating_mul(IDS_PER_MS);
    FIRST_UNSTORED_ID + offset % (FIRST_UNSTORED_ID / 2)
}

/// Reads the outbox in the order of creation, and deletes damaged rows.
async fn load_commands(app: &App) -> Result<Vec<Command>, StoreError> {
    let sql = "SELECT id, tenant, body FROM command ORDER BY id";
    let rows: Vec<(i64, String, String)> = sqlx::query_as(sql).fetch_all(&app.store).await?;
    let mut commands = Vec::with_capacity(rows.len());
    for (id, tenant, body) in rows {
        let id = id.cast_unsigned();
        match serde_json::from_str(&body) {
            Ok(body) => commands.push(Command { id, tenant: Tenant::from(tenant.as_str()), body }),
            Err(error) => {
                tracing::warn!(id, %error, "a stored command is damaged, and is not sent");
                // If this fails, the next start tries again.
                let _ = app.writer.delete_rows(delete_statements(vec![id])).await;
            }
        }
    }
    Ok(commands)
}

/// Commands with lower ids come from a backup or a recovery, which may lack their results.
async fn first_id_after_copy(app: &App) -> Result<u64, StoreError> {
    let sql = "SELECT v FROM meta WHERE k = 'first_id_after_copy'";
    let id: Option<i64> = sqlx::query_scalar(sql).fetch_optional(&app.store).await?;
    Ok(id.map_or(0, i64::cast_unsigned))
}

/// Reads the states that the operations of the commands in the outbox have recorded.
async fn load_outcomes(app: &App) -> Result<HashMap<u64, CommandOutcome>, StoreError> {
    let sql = "SELECT * FROM operation WHERE id IN (SELECT id FROM command)";
    let mut outcomes = HashMap::new();
    for row in sqlx::query(sql).fetch_all(&app.store).await? {
        let operation = Operation::from_row(&row)?;
        if let Some(outcome) = recorded_outcome(&operation) {
            outcomes.insert(operation.id, outcome);
        }
    }
    Ok(outcomes)
}
