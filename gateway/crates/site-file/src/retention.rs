//! `[retention]`: how long history is kept.

use serde_json::json;
use tidegate_api::storage::retention::{RetentionSpec, apply, preview};
use tidegate_base::spec;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{Fields, into_fields, to_text};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};

use super::document::SETTINGS_NAME;
use super::plan::Planner;

/// `--prune` does not reset the retention time, because all tenants share it. An empty table resets it.
pub(super) async fn plan(planner: &mut Planner<'_>, item: Option<SiteFileItem>) -> Result<(), ApiError> {
    let (app, caller) = (planner.app, planner.caller);
    let Some(SiteFileItem { path, fields, .. }) = item else { return Ok(()) };
    let spec: RetentionSpec = match spec::parse(&to_text(&fields)) {
        Ok(spec) => spec,
        Err(error) => {
            planner.errors.add_invalid(&path, error);
            return Ok(());
        }
    };
    let desired = into_fields(json!(spec));
    if let Some(mut change) = planner.compare(ItemKind::Retention, SETTINGS_NAME, Some(&current_fields(app)), &desired)
    {
        if let Some(expiring) = preview(app, spec).await? {
            let effect = format!("deletes {expiring}");
            if !planner.deletes_data() {
                planner.warnings.add(&path, format!("is applied only with --prune, because it {effect}"));
                return Ok(());
            }
            change.add_note(&effect);
        }
        planner.add_step(change, apply(app, caller, spec));
    }
    Ok(())
}

pub(super) fn export(app: &Gateway) -> Vec<(String, Fields)> {
    let fields = current_fields(app);
    if fields.is_empty() { Vec::new() } else { vec![(SETTINGS_NAME.to_owned(), fields)] }
}

fn current_fields(app: &Gateway) -> Fields {
    let spec = RetentionSpec { measurements_days: app.retention.operator_days() };
    into_fields(json!(spec))
}
