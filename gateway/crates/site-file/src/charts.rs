//! `[charts.NAME]`.

use serde_json::json;
use tidegate_core::devices::pinned_charts;
use tidegate_core::devices::pinned_charts::{ChartSpec, MAX_CHARTS};
use tidegate_core::error::ApiError;
use tidegate_feature::site_file::field_errors::{Fields, into_fields, to_text};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};

use super::plan::Planner;

const KIND: ItemKind = ItemKind::Chart;

pub(super) async fn plan_and_prune(planner: &mut Planner<'_>, items: Vec<SiteFileItem>) -> Result<(), ApiError> {
    let (app, tenant) = (planner.app, planner.tenant);
    let mut undescribed = pinned_charts::load(app, tenant).await?;
    let mut count = undescribed.len();
    for SiteFileItem { name, path, fields } in items {
        let current = undescribed.remove(&name);
        planner.errors.check_name(&path, pinned_charts::check_name(&name));
        let parse = |fields: &Fields| ChartSpec::parse(&to_text(fields));
        let Some(chart) = planner.errors.parse(&path, fields, parse) else { continue };
        let Some(change) = planner.compare(KIND, &name, current.as_ref(), &into_fields(json!(chart))) else { continue };
        if current.is_none() {
            planner.count_new(&path, &mut count, MAX_CHARTS, "pinned charts");
        }
        planner.add_step(change, pinned_charts::store(app, tenant, name, chart));
    }
    for name in undescribed.into_keys() {
        let Some(change) = planner.prune(KIND, &name, false) else { continue };
        planner.add_step(change, pinned_charts::remove(app, tenant, name));
    }
    Ok(())
}
