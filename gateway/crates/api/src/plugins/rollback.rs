//! The checks before a roll or a promotion is undone, which subscriptions and inputs share.

use hyper::StatusCode;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_engine::plugin_registry::RegistryError;
use tidegate_engine::subscription_extension::{CanaryRollback, PluginRef};
use tidegate_feature::Gateway;

const ADVICE: &str = "Select a version with `tidegate plugin roll`.";

/// The state of the rollout of a subscription or an input.
pub(super) struct RolloutState<'a> {
    /// The prefix of error identifiers.
    pub(super) api: &'static str,
    /// `subscription` or `input`.
    pub(super) noun: &'static str,
    pub(super) has_canary: bool,
    pub(super) rolled_back: Option<&'a CanaryRollback>,
}

impl RolloutState<'_> {
    /// The error if there is no earlier plugin.
    pub(super) fn nothing_to_undo(&self) -> ApiError {
        ApiError::not_found(self.api, format!("The {} has no canary, and no roll to undo. {ADVICE}", self.noun))
    }

    /// Checks that no canary was started since the last roll, except for one that a user has removed.
    pub(super) fn check_no_canary(&self) -> Result<(), ApiError> {
        let noun = self.noun;
        if self.has_canary {
            return Err(self.conflict(format!("The {noun} has a canary. Remove or promote it first.")));
        }
        // The caller probably means that canary, and must not lose the good version before it.
        if let Some(CanaryRollback { plugin, .. }) = self.rolled_back {
            let text = format!("The {noun} has no canary: the gateway has already rolled back '{plugin}'. {ADVICE}");
            return Err(self.conflict(text));
        }
        Ok(())
    }

    /// Checks that the earlier version has not been deleted.
    pub(super) async fn check_exists(
        &self,
        app: &Gateway,
        tenant: &Tenant,
        previous: &PluginRef,
    ) -> Result<(), ApiError> {
        let PluginRef { plugin, version: Some(version), .. } = previous else { return Ok(()) };
        // Loading the plugin reports any other error.
        if matches!(app.registry.version(tenant, plugin, Some(*version)).await, Err(RegistryError::Missing { .. })) {
            let text = format!("The previous version, {version} of '{plugin}', has been deleted. {ADVICE}");
            return Err(self.conflict(text));
        }
        Ok(())
    }

    fn conflict(&self, message: String) -> ApiError {
        ApiError::new(StatusCode::CONFLICT, format!("{}/Conflict", self.api), message)
    }
}
