//! The set-up at a start: what the last run has left unfinished, and the file that `serve --site` names.

use std::sync::Arc;

use anyhow::anyhow;
use futures_util::future::BoxFuture;
use serde_json::Value;
use tidegate_api::outputs::queues::changes::remove_leftovers;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::reported::{TARGET_UNCONFIRMED, TargetLossPolicy};
use tidegate_engine::audit::Actor;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentError, FieldError};
use tidegate_server::access::DEFAULT_TENANT;

use super::apply;
use super::hash::ShortHash;
use super::journal::ApplyOptions;
use super::occasion::Occasion;
use super::report::SiteFileReport;
use super::unfinished::finish_at_startup;

/// The state that a feature adds if its own site files can take the place of the startup file.
pub trait SetupSource: Send + Sync {
    /// Whether the configuration lets it change the set-up.
    fn is_in_use(&self, app: &Gateway) -> bool;

    /// Continues where the last run has stopped. Returns whether its set-up takes the place of the startup file.
    fn resume<'a>(&self, app: &'a Gateway) -> BoxFuture<'a, Result<bool, ApiError>>;

    /// Remembers the items of the startup file, which its first file will replace.
    fn record_startup_file<'a>(&self, app: &'a Gateway, document: &'a Value) -> BoxFuture<'a, Result<(), ApiError>>;
}

/// Finishes the changes that the last run has left. Returns whether the startup file is to be applied.
pub fn resume_setup(app: &Arc<Gateway>) -> BoxFuture<'_, anyhow::Result<bool>> {
    Box::pin(async move {
        remove_leftovers(app).await?;
        finish_at_startup(app).await?;
        let Some(source) = app.find_state::<dyn SetupSource>() else { return Ok(true) };
        Ok(!source.resume(app).await.map_err(|error| anyhow!("cannot read the revision: {error}"))?)
    })
}

/// Why a site file could not be applied at startup.
#[derive(Debug)]
pub enum SiteFileError {
    /// Nothing was changed.
    Invalid(Vec<FieldError>),
    /// Nothing was changed, because the file does not fit the plugins or tables that have been uploaded.
    BlockedByUpload(String),
    /// The text says whether nothing was changed, or the gateway will finish the file.
    Failed(String),
    /// Rules must first switch equipment off. The gateway has stored the file, and applies it once devices can connect.
    Postponed,
}

/// Applies a site file to the default tenant, with all roles and without pruning.
pub fn apply_at_startup(
    app: &Arc<Gateway>,
    document: Value,
    file_hash: Option<ShortHash>,
) -> BoxFuture<'_, Result<SiteFileReport, SiteFileError>> {
    Box::pin(async move {
        let tenant = Tenant::from(DEFAULT_TENANT);
        let caller = app.administrator(&tenant);
        let recorded = app.find_state::<dyn SetupSource>().filter(|source| source.is_in_use(app));
        let recorded = recorded.map(|source| (source, document.clone()));
        let applying = apply::apply(
            app,
            &caller,
            document,
            ApplyOptions {
                file_hash,
                occasion: Occasion::Startup,
                target_loss: TargetLossPolicy::Unattended,
                ..ApplyOptions::default()
            },
            None,
        );
        let result = app.audited(Actor::startup(&tenant), applying).await.map_err(|error| match error {
            DocumentError::Invalid(errors) => SiteFileError::Invalid(errors),
            DocumentError::Failed(error) if error.identifier == TARGET_UNCONFIRMED => SiteFileError::Postponed,
            DocumentError::Failed(error) if error.identifier == apply::BLOCKED_BY_UPLOAD => {
                SiteFileError::BlockedByUpload(error.to_string())
            }
            DocumentError::Failed(error) => SiteFileError::Failed(error.to_string()),
        });
        if let (Some((source, document)), Ok(_) | Err(SiteFileError::Postponed)) = (recorded, &result) {
            let recording = source.record_startup_file(app, &document);
            recording.await.map_err(|error| SiteFileError::Failed(format!("it cannot be recorded: {error}")))?;
        }
        result
    })
}
