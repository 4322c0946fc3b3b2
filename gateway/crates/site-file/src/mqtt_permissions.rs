//! `[mqtt.permissions.USER]`.

use std::collections::BTreeMap;

use serde_json::json;
use tidegate_api::mqtt::permissions::{parse_permissions, store_permissions};
use tidegate_api::users::{add_users, check_account_change, user_table};
use tidegate_base::message::Tenant;
use tidegate_broker::TopicPermissions;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, Fields, into_fields, to_text};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};
use tidegate_server::access::accounts::{Account, AccountError, device_user_name};
use tidegate_server::access::{AccountId, Role, Roles, UserRow, is_guest, unusable_password_hash};
use tidegate_server::http::request::json_limits;

use super::plan::Planner;

const KIND: ItemKind = ItemKind::MqttPermissions;

/// Also prunes, because nothing refers to permissions. Users are never deleted.
pub(super) async fn plan(planner: &mut Planner<'_>, items: Vec<SiteFileItem>) -> Result<(), ApiError> {
    let (app, tenant) = (planner.app, planner.tenant);
    let mut undescribed: BTreeMap<_, _> = app.broker.permissions(tenant).into_iter().collect();
    let mut user_count = usize::try_from(user_table(app, tenant).count("").await?).unwrap_or(usize::MAX);
    for SiteFileItem { name, path, fields } in items {
        let current = undescribed.remove(name.as_str());
        let parse = |fields: &Fields| parse_permissions(to_text(fields).as_bytes(), &name, &json_limits(&app.config));
        let Some(permissions) = planner.errors.parse(&path, fields, parse) else { continue };
        let desired = render(&permissions);
        // Empty permissions are not stored.
        let current = current.as_ref().map(render).or_else(|| desired.is_empty().then(Fields::new));
        let Some(mut change) = planner.compare(KIND, &name, current.as_ref(), &desired) else { continue };
        let new_user = match user_table(app, tenant).get(&name).await {
            Ok(_) => None,
            Err(AccountError::NoSuchUser) => plan_user(planner, &path, &name, &permissions)?,
            Err(error) => return Err(error.into()),
        };
        if let Some(account) = &new_user {
            planner.count_new(&path, &mut user_count, app.config.limits.users_per_tenant, "limits.users_per_tenant");
            change.add_note(if account.is_guest() {
                "creates the guest user, so MQTT clients can connect without a password"
            } else {
                "creates the user, who cannot log in until a password is set"
            });
        }
        let caller = planner.caller.principal.clone();
        planner.add_step(change, async move {
            match new_user {
                Some(account) => add_users(app, &caller, vec![(account, permissions)]).await,
                None => store_permissions(app, tenant, &name, permissions).await,
            }
        });
    }
    for name in undescribed.into_keys() {
        let Some(change) = planner.prune(KIND, &name, false) else { continue };
        planner
            .add_step(change, async move { store_permissions(app, tenant, &name, TopicPermissions::default()).await });
    }
    Ok(())
}

/// Permissions need a user, and a new gateway has none but its administrator. The new user has no roles.
fn plan_user(
    planner: &mut Planner<'_>,
    path: &DocumentPath,
    name: &str,
    permissions: &TopicPermissions,
) -> Result<Option<Account>, ApiError> {
    // A slash after a tenant's name is a mistake.
    let has_own_slash = name.split_once('/').is_some_and(|(prefix, _)| !planner.app.auth.has_tenant(&prefix.into()));
    let is_mqtt_only = is_guest(name) || has_own_slash || !permissions.acl.is_empty();
    // Creating this user would keep the device from registering.
    if !is_mqtt_only && name.starts_with(&device_user_name("")) {
        planner.errors.add(path, "there is no such user; register the device first");
        return Ok(None);
    }
    planner.caller.require(Role::UserManagementAdmin)?;
    let account = Account::from_row(UserRow {
        id: AccountId::random(),
        tenant: planner.tenant.clone(),
        name: name.to_owned(),
        hash: unusable_password_hash(),
        roles: Roles::NONE,
        is_mqtt_only,
    });
    if let Ok(account) = &account {
        check_account_change(&planner.caller.principal, None, account)?;
    }
    Ok(account.map_err(|error| planner.errors.add(path, error.to_string())).ok())
}

pub(super) fn export(app: &Gateway, tenant: &Tenant) -> Vec<(String, Fields)> {
    app.broker.permissions(tenant).iter().map(|(user, permissions)| (user.to_string(), render(permissions))).collect()
}

fn render(permissions: &TopicPermissions) -> Fields {
    let mut fields = into_fields(json!(permissions));
    fields.retain(|_, filters| *filters != json!([]));
    fields
}
