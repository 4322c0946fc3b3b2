//! `/tidegate/v1/site`: one document that describes a tenant's plugins, inputs, subscriptions, topic settings, outputs,
//! streams, MQTT permissions, bridges, device settings and rules. `docs/reference/site-file.md` describes it.
//!
//! ```text
//! document ─▶ plan: validate, compare ─▶ secure lost targets ─▶ store the journal ─▶ run the steps ─▶ delete it
//! ```
//!
//! Each kind of item has a module that plans and exports it, with the parser and the effects of the item's own route.
//! Planning changes nothing. The gateway does it and not the command, because only the gateway can compare secrets, and
//! validate settings against a plugin that is not uploaded yet.
//!
//! All that rules depend on is one step and one commit (`control.rs`), and so are the tables with the plugins that read
//! them (`table_step.rs`). The other items have a step each, receivers before senders.
//!
//! A step is never undone, because that could delete messages that have arrived since. The journal lets the gateway
//! finish the file instead (`journal.rs`).

mod apply;
mod bridges;
mod charts;
mod control;
mod destinations;
mod devices;
mod document;
mod export;
pub(crate) mod field_errors;
mod filter_units;
pub(super) mod handlers;
mod hash;
mod input_naming;
mod inputs;
mod item_records;
mod journal;
mod mqtt_permissions;
mod occasion;
mod output_queues;
mod output_series;
mod outputs;
mod plan;
mod planned_plugin;
mod plugin_refs;
mod plugin_secrets;
mod plugins;
pub(crate) mod queue_policy;
#[cfg(test)]
mod reference_page;
mod references;
mod report;
mod retention;
pub(crate) mod revision_steps;
mod rules;
pub mod schema;
mod secrets;
mod settings;
pub mod source;
mod stateful_uses;
mod streams;
mod subscription_source;
mod subscriptions;
mod table_step;
mod tables;
pub mod toml_writer;
mod topics;
mod unfinished;
mod upgrade_defaults;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_json::Value;
use tidegate_base::message::Tenant;
use tidegate_core::reported::{TARGET_UNCONFIRMED, TargetLossPolicy};
use tidegate_engine::audit::Actor;
use tidegate_server::access::{DEFAULT_TENANT, Roles};
use tidegate_server::http::caller::Caller;

pub use self::document::ItemKind;
pub use self::export::has_stored_setup;
use self::field_errors::DocumentError;
pub use self::field_errors::{DocumentErrors, FieldError};
pub use self::hash::ShortHash;
pub(crate) use self::hash::{file_hash, setup_hash};
pub use self::item_records::Leftovers;
pub(crate) use self::item_records::prepare_manual_change;
use self::journal::ApplyOptions;
use self::occasion::Occasion;
pub use self::references::{can_be_reference, is_in_plugin_settings};
pub use self::report::{ChangeAction, ReportedChange, SiteFileReport, UndescribedItem};
pub use self::unfinished::{UnfinishedSiteFiles, finish_at_startup, retry_unfinished};
use crate::AdminState;

/// The path of the tenant's site file.
pub const SITE_FILE_PATH: &str = "/tidegate/v1/site";
/// The field that carries the file of a plugin or a lookup table in the JSON form.
pub const PLUGIN_CONTENT: &str = "contentBase64";
/// The sections whose items have that field.
pub const FILE_SECTIONS: [&str; 2] = ["plugins", "tables"];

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
    app: &Arc<AdminState>,
    document: Value,
    file_hash: Option<ShortHash>,
) -> BoxFuture<'_, Result<SiteFileReport, SiteFileError>> {
    Box::pin(async move {
        let tenant = Tenant::from(DEFAULT_TENANT);
        let mut caller = Caller::internal(&tenant, &app.inputs.context.base_url);
        caller.principal.roles = Roles::all_for_tenant(&tenant);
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
        app.audited(Actor::startup(&tenant), applying).await.map_err(|error| match error {
            DocumentError::Invalid(errors) => SiteFileError::Invalid(errors),
            DocumentError::Failed(error) if error.identifier == TARGET_UNCONFIRMED => SiteFileError::Postponed,
            DocumentError::Failed(error) if error.identifier == apply::BLOCKED_BY_UPLOAD => {
                SiteFileError::BlockedByUpload(error.to_string())
            }
            DocumentError::Failed(error) => SiteFileError::Failed(error.to_string()),
        })
    })
}
