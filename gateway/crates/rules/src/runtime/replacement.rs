//! Replaces the hardware of a device between two steps, so that the desired values are committed with the replacement.

use tidegate_core::devices::replacement::Replacement;
use tidegate_core::error::ApiError;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::problem::Problem;

use super::registry::Rules;
use super::tenant::{TenantRules, own_request};
use super::uncommitted::ControlledValues;

impl Rules {
    /// Commits a replacement. The caller has checked the user's rights. It must run to completion.
    pub async fn replace_device(&self, caller: &Caller, replacement: &Replacement) -> Result<(), ApiError> {
        let tenant = &caller.principal.tenant;
        self.context.app.deferred_data.commit(tenant).await;
        match self.of_tenant(tenant) {
            Some(rules) => rules.replace_device(caller, replacement).await,
            None => self.context.commands.replace_device(caller, replacement, own_request()).await.map(drop),
        }
    }
}

impl TenantRules {
    async fn replace_device(&self, caller: &Caller, replacement: &Replacement) -> Result<(), ApiError> {
        let mut steps = self.steps.lock().await;
        self.flush(&mut steps).await?;
        let mut live = self.begin_step(&mut steps).await?;
        if live.unsaved.is_some() {
            steps.live = Some(live);
            let message = "A device cannot be replaced while the store is full or failing. See `tidegate status`.";
            return Err(Problem::unavailable(message).into());
        }
        // After an error, the next step loads the rules again.
        let mut request = own_request();
        live.replace_hardware(replacement.devices, &mut request.change.statements).await?;
        let reports = self.context.commands.replace_device(caller, replacement, request).await?;
        steps.controlled = ControlledValues::default();
        // The replacement is committed, so an error here only makes the rules load it from the store.
        if live.forget_removed_devices().await.is_ok() && live.add_reports(reports).await.is_ok() {
            steps.live = Some(live);
        }
        self.wake();
        Ok(())
    }
}
