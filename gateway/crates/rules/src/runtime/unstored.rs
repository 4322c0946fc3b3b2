//! Runs the rules from memory while the store rejects writes, and saves their state once it accepts writes again.
//!
//! A store that is full or degraded takes the states and alarms at once. Saving holds the tenant's lock, so that the
//! states in memory are kept whether or not it succeeds.

use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::store_reaction;
use tidegate_core::reported::ValueReport;
use tidegate_engine::store_admission::StoreAdmission;
use tidegate_input::command::delete_statements;

use super::actions::StagedActions;
use super::live::LiveRules;
use super::store_outage::UnsavedWork;
use super::tenant::{StepState, TenantRules, own_request};

impl TenantRules {
    /// Runs a step for readings that will not be committed.
    pub(super) async fn react_unstored(&self, mut reports: Vec<ValueReport>) -> Result<(), ApiError> {
        let mut steps = self.steps.lock().await;
        let live = self.begin_step(&mut steps).await?;
        steps.outage.skip_handled(&mut reports, self.context.app.clock.now_ms());
        steps.outage.record_handled(&reports);
        let mut request = own_request();
        let reaction = self.finish_step(&mut steps, live, &self.committed(), Vec::new(), &mut request, reports).await?;
        // The store may have recovered in the meantime.
        if request.change.link.is_some() {
            store_reaction(&self.context.app, &self.caller, request, reaction).await?;
        }
        Ok(())
    }

    pub(super) async fn save_if_due(&self, steps: &mut StepState) {
        let is_due = steps.outage.is_save_due(self.context.app.clock.monotonic_ms());
        if let Some(mut live) = steps.live.take_if(|live| is_due && live.unsaved.is_some()) {
            // The writer logs the error, and `tidegate status` shows it.
            let _ = self.save(steps, &mut live).await;
            steps.live = Some(live);
        }
    }

    /// Commits what the steps in memory have changed, if anything.
    pub(super) async fn save(&self, steps: &mut StepState, live: &mut LiveRules) -> Result<(), ApiError> {
        let Some(unsaved) = &mut live.unsaved else { return Ok(()) };
        let app = &self.context.app;
        let mut request = own_request();
        let prepared = live.states.prepare_save(&mut request.change.statements);
        if request.change.statements.is_empty() && unsaved.is_empty() {
            steps.has_unsaved_commands = false;
            return Ok(());
        }
        request.change.statements.extend(delete_statements(unsaved.finished_commands.clone()));
        let started_ms = app.clock.monotonic_ms();
        let saved = async {
            let mut actions = StagedActions::new(&self.context, &self.caller, &mut request);
            actions.stage_unsaved(unsaved).await?;
            let reaction = actions.reaction;
            store_reaction(app, &self.caller, request, reaction).await
        };
        if let Err(error) = StoreAdmission::despite_faults().enter(saved).await {
            steps.outage.record_failed_save(started_ms, app.clock.monotonic_ms());
            return Err(error);
        }
        *unsaved = UnsavedWork::default();
        live.states.mark_saved(prepared);
        steps.has_unsaved_commands = false;
        self.record_commit();
        Ok(())
    }
}
