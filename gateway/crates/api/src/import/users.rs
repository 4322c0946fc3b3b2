//! Imports MQTT-only users with their password hashes and permissions. An existing user is never changed.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_base::json::InvalidInput;
use tidegate_broker::{TopicPermissions, denied_filter};
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_server::access::accounts::{Account, AccountError};
use tidegate_server::access::{Role, is_guest, unusable_password_hash};
use tidegate_server::http::caller::Caller;

use super::document::{ImportOutcome, ImportedUser, ItemResult};
use crate::users::{add_users, user_table};

pub(super) async fn import(
    app: &Gateway,
    caller: &Caller,
    users: Vec<ImportedUser>,
    is_dry_run: bool,
) -> Result<Vec<ItemResult>, ApiError> {
    let tenant = &caller.principal.tenant;
    let table = user_table(app, tenant);
    let capacity = table.limit.saturating_sub(usize::try_from(table.count("").await?).unwrap_or(usize::MAX));
    let mut current_permissions: BTreeMap<_, _> = app.broker.permissions(tenant).into_iter().collect();
    let mut names = BTreeSet::new();
    let mut new_users = Vec::new();
    let mut results = Vec::new();
    for user in users {
        if !names.insert(user.name.clone()) {
            results.push(ImportOutcome::Refused.with_note("the request has this name twice"));
            continue;
        }
        let result = match table.get(&user.name).await {
            Ok(existing) => {
                let permissions = current_permissions.remove(user.name.as_str()).unwrap_or_default();
                compare(&user, &existing, &permissions)
            }
            Err(AccountError::NoSuchUser) if new_users.len() >= capacity => ImportOutcome::Refused
                .with_note(format!("a tenant can have {} users; raise limits.users_per_tenant", table.limit)),
            Err(AccountError::NoSuchUser) => match new_account(caller, &user) {
                Ok(account) => {
                    new_users.push((account, user.permissions));
                    ImportOutcome::Created.into()
                }
                Err(error) => ImportOutcome::Refused.with_note(error.to_string()),
            },
            Err(error) => return Err(error.into()),
        };
        results.push(result);
    }
    if !is_dry_run && !new_users.is_empty() {
        add_users(app, &caller.principal, new_users).await?;
    }
    Ok(results)
}

fn new_account(caller: &Caller, user: &ImportedUser) -> Result<Account, InvalidInput> {
    user.permissions.check()?;
    let hash = match (&user.password_hash, is_guest(&user.name)) {
        (Some(hash), false) => hash.clone(),
        (None, false) => return Err(InvalidInput::new("passwordHash", "is required")),
        (Some(_), true) => return Err(InvalidInput::new("name", "is reserved for clients without a password")),
        (None, true) if caller.principal.allows(Role::TidegateOperator) => unusable_password_hash(),
        (None, true) => {
            let reason = format!("admitting clients without a password needs {}", Role::TidegateOperator);
            return Err(InvalidInput::new("", reason));
        }
    };
    Account::for_mqtt(&caller.principal.tenant, user.name.clone(), hash)
}

/// Hashes are salted, so an equal one shows that the existing user came from an earlier import.
fn compare(user: &ImportedUser, existing: &Account, permissions: &TopicPermissions) -> ItemResult {
    let has_same_login = user.password_hash.as_ref().map_or(is_guest(&user.name), |hash| *hash == existing.row.hash);
    if has_same_login && *permissions == user.permissions {
        return ImportOutcome::Unchanged.into();
    }
    let wanted = &user.permissions;
    let lacks_line = wanted.acl.iter().any(|line| denied_filter(line).is_some() && !permissions.acl.contains(line));
    let lacks_filter = wanted.deny.iter().any(|filter| !permissions.deny.contains(filter));
    if has_same_login && (lacks_line || lacks_filter) {
        return ImportOutcome::Conflict.with_note(
            "it keeps its current permissions, which lack a denial; add that in the console, or remove the user and \
             import again",
        );
    }
    if has_same_login {
        return ImportOutcome::Unchanged
            .with_note("it keeps its current permissions, which differ; to replace them, remove it and import again");
    }
    ImportOutcome::Conflict.with_note(if existing.row.roles.contains(Role::UserManagementAdmin) {
        "an administrator of the gateway has this name. To free it, add another administrator ('tidegate user create \
         operator --roles all', or in the console), log in as that one, remove this user, and import again with \
         --user operator. Or give the devices another login"
    } else {
        "the gateway has another user of this name. Give the devices its password, or remove it ('tidegate user \
         delete', or in the console) and import again"
    })
}
