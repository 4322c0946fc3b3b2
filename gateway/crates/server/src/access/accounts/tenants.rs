//! Creates, lists and removes tenants.
//!
//! The name of a removed tenant is never reused, because old tokens contain it and would give access to the new
//! tenant's topics.

use serde_json::json;
use sqlx::{Row as _, SqlitePool};
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_engine::audit;
use tidegate_store::{Statement, StoreError, Value, audit_rows};

use super::{Account, AccountError};
use crate::access::{AccountId, DEFAULT_TENANT};

/// Length of a tenant's name in characters.
const NAME_CHARS: std::ops::RangeInclusive<usize> = 2..=32;

/// Values of the column `rest`, which holds the pending cleanup of a removed tenant: delete its topics once they have
/// drained, or delete its topics and objects at once. 0 means that nothing is pending.
const CLEANUP_TOPICS: i64 = 1;
const CLEANUP_ALL: i64 = 2;

/// A tenant that exists and has not been removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantRow {
    /// The tenant's name.
    pub name: Tenant,
    /// Creation time, in ms since the epoch.
    pub created_ms: i64,
}

/// A removed tenant whose data has not been fully deleted yet.
#[derive(Clone, Debug)]
pub struct RemovedTenant {
    /// The tenant's name.
    pub name: Tenant,
    /// Removal time, in ms since the epoch.
    pub removed_ms: i64,
    /// Whether to delete its topics and objects at once.
    pub purge: bool,
}

/// Lists the removed tenants whose data has not been fully deleted yet.
pub async fn pending_tenant_cleanups(store: &SqlitePool) -> Result<Vec<RemovedTenant>, StoreError> {
    let rows: Vec<(String, i64, i64)> =
        sqlx::query_as("SELECT name, removed, rest FROM tenant WHERE removed IS NOT NULL AND rest > 0")
            .fetch_all(store)
            .await?;
    let to_removed_tenant = |(name, removed_ms, cleanup): (String, i64, i64)| RemovedTenant {
        name: name.as_str().into(),
        removed_ms,
        purge: cleanup == CLEANUP_ALL,
    };
    Ok(rows.into_iter().map(to_removed_tenant).collect())
}

/// Remembers the users that a tenant has at its removal, because only their consumer tokens stay valid.
fn keep_accounts_statement(tenant: &Tenant) -> Statement {
    let sql = "INSERT INTO kept_account SELECT tenant, account_id FROM user WHERE tenant = ? AND NOT mqtt_only";
    Statement { sql, values: vec![Value::Text(tenant.to_string())] }
}

fn forget_accounts_statement(tenant: &Tenant) -> Statement {
    Statement { sql: "DELETE FROM kept_account WHERE tenant = ?", values: vec![Value::Text(tenant.to_string())] }
}

/// The accounts that the removed tenants had at their removal.
pub(super) async fn load_kept_accounts(store: &SqlitePool) -> sqlx::Result<Vec<(Tenant, AccountId)>> {
    let query = sqlx::query_as("SELECT tenant, account_id FROM kept_account");
    let rows: Vec<(String, i64)> = query.fetch_all(store).await?;
    Ok(rows.iter().map(|(tenant, id)| (tenant.as_str().into(), AccountId(*id))).collect())
}

impl RemovedTenant {
    /// The statement that marks the cleanup as done. It has no effect if a purge was requested in the meantime.
    #[must_use]
    pub fn mark_cleaned_up(&self) -> Statement {
        let cleanup = if self.purge { CLEANUP_ALL } else { CLEANUP_TOPICS };
        let values = vec![Value::Text(self.name.to_string()), Value::Int(cleanup)];
        Statement { sql: "UPDATE tenant SET rest = 0 WHERE name = ? AND rest = ?", values }
    }
}

/// Access to the `tenant` table.
#[derive(Clone, Copy)]
pub struct TenantTable<'a> {
    /// The connection pool for reads.
    pub store: &'a SqlitePool,
    /// `limits.tenants`.
    pub limit: usize,
}

impl TenantTable<'_> {
    /// Creates a tenant with its first administrator.
    ///
    /// # Errors
    /// If the name is invalid or has been used before, or the limit is reached.
    pub async fn add(&self, name: &Tenant, admin: &Account, now_ms: i64) -> Result<Vec<Statement>, AccountError> {
        check_name(name.as_str())?;
        match self.removal_time(name).await? {
            Some(None) => return Err(AccountError::NameTaken(format!("Tenant '{name}' already exists."))),
            Some(Some(_)) => {
                let message =
                    format!("Tenant '{name}' was removed, and the name of a removed tenant cannot be reused.");
                return Err(AccountError::NameTaken(message));
            }
            None => {}
        }
        let count: i64 = sqlx::query_scalar("SELECT count(*) FROM tenant").fetch_one(self.store).await?;
        if count.cast_unsigned() >= self.limit as u64 {
            return Err(AccountError::TooMany {
                what: "tenants, removed ones included",
                key: "limits.tenants",
                limit: self.limit,
            });
        }
        audit::action("create", "tenant", name.as_str(), || json!({"adminName": admin.row.name}));
        let values = vec![Value::Text(name.to_string()), Value::Int(now_ms)];
        Ok(vec![Statement { sql: "INSERT INTO tenant(name, created) VALUES (?, ?)", values }, admin.insert_statement()])
    }

    /// Removes a tenant with its users, subscriptions, plugins and retained MQTT messages. Messages in its topics
    /// remain available to consumers that have tokens, unless `purge` is set, which also deletes the topics and all
    /// objects. A tenant that was removed earlier can still be purged.
    ///
    /// # Errors
    /// If the tenant does not exist, or is the default tenant.
    pub async fn remove(&self, name: &Tenant, purge: bool, now_ms: i64) -> Result<Vec<Statement>, AccountError> {
        if name.as_str() == DEFAULT_TENANT {
            return Err(InvalidInput::new(
                "",
                format!("Tenant '{DEFAULT_TENANT}' is the default tenant and cannot be removed."),
            )
            .into());
        }
        let removal_time = self.removal_time(name).await?.ok_or(AccountError::NoSuchTenant)?;
        if removal_time.is_some() && !purge {
            return Err(AccountError::NoSuchTenant);
        }
        audit::action("delete", "tenant", name.as_str(), || json!({"purge": purge}));
        let tenant = || Value::Text(name.to_string());
        Ok(vec![
            audit_rows::keep_ids_statement(),
            Statement {
                sql: "DELETE FROM audit WHERE tenant = ? AND ?",
                values: vec![tenant(), Value::Int(purge.into())],
            },
            if purge { forget_accounts_statement(name) } else { keep_accounts_statement(name) },
            Statement { sql: "DELETE FROM user WHERE tenant = ?", values: vec![tenant()] },
            Statement { sql: "DELETE FROM new_device WHERE tenant = ?", values: vec![tenant()] },
            Statement { sql: "DELETE FROM input WHERE tenant = ?", values: vec![tenant()] },
            Statement { sql: "DELETE FROM subscription WHERE tenant = ?", values: vec![tenant()] },
            Statement { sql: "DELETE FROM ngsi_subscription WHERE tenant = ?", values: vec![tenant()] },
            Statement { sql: "DELETE FROM mqtt_retained WHERE tenant = ?", values: vec![tenant()] },
            Statement {
                sql: "DELETE FROM former_address WHERE tenant = ? AND ?",
                values: vec![tenant(), Value::Int(purge.into())],
            },
            Statement {
                sql: "DELETE FROM vacated_address WHERE tenant = ? AND ?",
                values: vec![tenant(), Value::Int(purge.into())],
            },
            Statement { sql: "DELETE FROM plugin WHERE tenant = ?", values: vec![tenant()] },
            Statement { sql: "DELETE FROM plugin_name WHERE tenant = ?", values: vec![tenant()] },
            Statement {
                sql: "UPDATE tenant SET removed = ifnull(removed, ?), rest = ? WHERE name = ?",
                values: vec![
                    Value::Int(now_ms),
                    Value::Int(if purge { CLEANUP_ALL } else { CLEANUP_TOPICS }),
                    tenant(),
                ],
            },
        ])
    }

    /// Returns `None` if the tenant never existed, `Some(None)` if it exists, and otherwise the time of its removal.
    async fn removal_time(&self, name: &Tenant) -> Result<Option<Option<i64>>, StoreError> {
        let query = sqlx::query_scalar("SELECT removed FROM tenant WHERE name = ?");
        Ok(query.bind(name.as_str()).fetch_optional(self.store).await?)
    }

    /// Whether the tenant exists or has been removed.
    pub async fn ever_existed(&self, name: &Tenant) -> Result<bool, StoreError> {
        Ok(self.removal_time(name).await?.is_some())
    }

    /// Looks up a tenant that has not been removed.
    ///
    /// # Errors
    /// [`AccountError::NoSuchTenant`].
    pub async fn get(&self, name: &Tenant) -> Result<TenantRow, AccountError> {
        let created_ms: Option<i64> =
            sqlx::query_scalar("SELECT created FROM tenant WHERE name = ? AND removed IS NULL")
                .bind(name.as_str())
                .fetch_optional(self.store)
                .await?;
        match created_ms {
            Some(created_ms) => Ok(TenantRow { name: name.clone(), created_ms }),
            None => Err(AccountError::NoSuchTenant),
        }
    }

    /// Lists up to `count` existing tenants in name order, skipping the first `offset`.
    pub async fn list(&self, offset: u64, count: u64) -> Result<Vec<TenantRow>, StoreError> {
        let rows = sqlx::query("SELECT name, created FROM tenant WHERE removed IS NULL ORDER BY name LIMIT ? OFFSET ?")
            .bind(i64::try_from(count).unwrap_or(i64::MAX))
            .bind(i64::try_from(offset).unwrap_or(i64::MAX))
            .fetch_all(self.store)
            .await?;
        rows.iter()
            .map(|row| Ok(TenantRow { name: row.try_get::<&str, _>(0)?.into(), created_ms: row.try_get(1)? }))
            .collect()
    }

    /// The number of tenants that have not been removed.
    pub async fn count(&self) -> Result<u64, StoreError> {
        let count: i64 =
            sqlx::query_scalar("SELECT count(*) FROM tenant WHERE removed IS NULL").fetch_one(self.store).await?;
        Ok(count.cast_unsigned())
    }
}

/// `roles` would collide with the REST paths of a tenant's users, and `dsh` with the origin of stream records.
const RESERVED_NAMES: [&str; 2] = ["roles", "dsh"];

/// Validates a tenant name. As in Cumulocity, it is a lowercase letter followed by lowercase letters and digits.
///
/// # Errors
/// Describes the format of a valid name.
pub fn check_name(name: &str) -> Result<(), InvalidInput> {
    let is_valid = NAME_CHARS.contains(&name.len())
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
        && !RESERVED_NAMES.contains(&name);
    if is_valid {
        return Ok(());
    }
    let (min, max) = (NAME_CHARS.start(), NAME_CHARS.end());
    Err(InvalidInput::new(
        "id",
        format!(
            "must have {min} to {max} lowercase letters and digits, start with a letter, and not be 'roles' or 'dsh'"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_lowercase_letters_and_digits() {
        for good in ["edge", "t1", "t07007007", &"a".repeat(32)] {
            assert_eq!(check_name(good), Ok(()), "{good}");
        }
        for bad in ["", "a", "1a", "Plant", "a-b", "a_b", "a/b", "a b", "plänt", "roles", "dsh", &"a".repeat(33)] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }
}
