//! Takes back the access that a failed revision has granted: its guest users and its allowed destinations. Pruning
//! removes neither, because an ordinary site file cannot know who else relies on them.

use tidegate_api::destinations;
use tidegate_api::users::{remove_user, user_table};
use tidegate_base::message::Tenant;
use tidegate_base::net::allowed_destinations::Destination;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::ItemKind;
use tidegate_server::access::accounts::AccountError;
use tidegate_server::access::{DEFAULT_TENANT, is_guest};
use tidegate_site_file::revision_steps::ItemHashes;

use super::state::Trial;

/// The guest users that applying these items would create.
pub(super) async fn new_guests(app: &Gateway, described: &ItemHashes) -> Result<Vec<String>, ApiError> {
    let mut guests = Vec::new();
    for (kind, name) in described.names() {
        if *kind == ItemKind::MqttPermissions && is_guest(name) && !has_user(app, name).await? {
            guests.push(name.clone());
        }
    }
    Ok(guests)
}

/// It can be repeated after an interruption.
pub(super) async fn revoke(app: &Gateway, trial: &Trial) -> Result<(), ApiError> {
    for name in &trial.new_guests {
        let is_edited = trial.kept.contains(&(ItemKind::MqttPermissions, name.clone()));
        if !is_edited && has_user(app, name).await? {
            remove_user(app, &Tenant::from(DEFAULT_TENANT), name).await?;
        }
    }
    for (kind, name) in trial.next.described.names() {
        // A file can spell a destination in other ways than an export.
        if *kind == ItemKind::Destination
            && let Ok(destination) = name.parse::<Destination>()
            && !trial.earlier_items.contains(&(*kind, destination.to_string()))
        {
            destinations::remove(app, &destination).await?;
        }
    }
    Ok(())
}

async fn has_user(app: &Gateway, name: &str) -> Result<bool, ApiError> {
    let tenant = Tenant::from(DEFAULT_TENANT);
    match user_table(app, &tenant).get(name).await {
        Ok(_) => Ok(true),
        Err(AccountError::NoSuchUser) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
