//! `[site]`: the name, the time zone, the location, and whether problems raise alarms.

use serde_json::json;
use tidegate_api::rules::validation::{check_location, parse_settings};
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::site::{Calendar, SiteSettings};
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{Fields, into_fields, to_text};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};
use tidegate_rules::spec::Rule;

use super::document::SETTINGS_NAME;
use super::plan::Planner;

const KIND: ItemKind = ItemKind::Site;

/// Returns the calendar that rules will run with, or `None` if the table is invalid. The settings are not pruned while
/// there are rules, because that would move their times to another zone.
pub(super) fn plan_and_prune(
    planner: &mut Planner<'_>,
    item: Option<SiteFileItem>,
    kept_rules: &[&Rule],
    has_rules: bool,
) -> Result<Option<Calendar>, ApiError> {
    let user = &planner.caller.principal;
    let (app, tenant) = (planner.app, planner.tenant);
    let current = current_fields(app, tenant);
    let Some(SiteFileItem { path, fields, .. }) = item else {
        if !current.is_empty()
            && let Some(change) = planner.prune(KIND, SETTINGS_NAME, has_rules)
        {
            planner.add_to_control(change).site = Some(SiteSettings::initial());
        }
        return Ok(Some(app.rules.calendar(tenant)));
    };
    let stored = app.rules.site_settings(tenant);
    let parsed = parse_settings(&to_text(&fields), &stored);
    let Ok((settings, calendar)) = parsed.map_err(|error| planner.errors.add_invalid(&path, error)) else {
        return Ok(None);
    };
    app.rules.check_calendar_rights(user, &calendar)?;
    if let Some((old, new)) = stored.name.as_ref().zip(settings.name.as_ref()).filter(|(old, new)| old != new) {
        let warning = format!("renames this gateway from '{old}' to '{new}'; check that the variables are its own");
        planner.warnings.add(&path.join("name"), warning);
    }
    if let Err(error) = check_location(&calendar, kept_rules.iter().copied()) {
        planner.errors.add_invalid(&path, error);
    }
    if let Some(change) = planner.compare(KIND, SETTINGS_NAME, Some(&current), &to_fields(settings.clone())) {
        planner.add_to_control(change).site = Some(settings);
    }
    Ok(Some(calendar))
}

pub(super) fn export(app: &Gateway, tenant: &Tenant) -> Vec<(String, Fields)> {
    let fields = current_fields(app, tenant);
    if fields.is_empty() { Vec::new() } else { vec![(SETTINGS_NAME.to_owned(), fields)] }
}

fn current_fields(app: &Gateway, tenant: &Tenant) -> Fields {
    to_fields(app.rules.site_settings(tenant))
}

fn to_fields(settings: SiteSettings) -> Fields {
    into_fields(json!(settings.without_machine_zone()))
}
