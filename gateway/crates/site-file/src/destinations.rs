//! `[destinations."HOST:PORT"]`: the allowed private destinations.

use tidegate_api::destinations::{MAX_DESTINATIONS, allowed, check_without_lookup, store};
use tidegate_base::net::allowed_destinations::Destination;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::Fields;
use tidegate_feature::site_file::{ItemKind, SiteFileItem};

use super::plan::Planner;

const KIND: ItemKind = ItemKind::Destination;

/// Destinations are never pruned, because other tenants may use them.
pub(super) fn plan(planner: &mut Planner<'_>, items: Vec<SiteFileItem>) {
    let (app, caller) = (planner.app, planner.caller);
    let mut count = allowed(app).count();
    for SiteFileItem { name, path, fields } in items {
        let destination = match name.parse::<Destination>() {
            Ok(destination) => destination,
            Err(reason) => {
                planner.errors.add(&path, format!("the name {reason}"));
                continue;
            }
        };
        if !fields.is_empty() {
            planner.errors.add(&path, "must be an empty table");
        }
        let current = allowed(app).get(&destination).map(|_| Fields::new());
        let Some(change) = planner.compare(KIND, &name, current.as_ref(), &Fields::new()) else { continue };
        if let Err(error) = check_without_lookup(app, &destination) {
            planner.errors.add(&path, error.to_string());
        }
        planner.count_new(&path, &mut count, MAX_DESTINATIONS, "allowed destinations");
        planner.new_destinations.insert(destination.clone());
        planner.add_step(change, async move { store(app, caller, &destination).await });
    }
}

pub(super) fn export(app: &Gateway) -> Vec<(String, Fields)> {
    allowed(app).list().iter().map(|destination| (destination.to_string(), Fields::new())).collect()
}
