//! Keeps one user from creating all of a tenant's managed objects.
//!
//! An object is never deleted to make room, so the last tenth of the limit is reserved for users that have created few.
//! `user.created_objects` counts what a user has created, directly or by publishing to an input. It does not go down
//! when objects are deleted, which at worst keeps a user out of the reserve.

use std::collections::HashMap;

use parking_lot::Mutex;
use sqlx::SqlitePool;
use tidegate_base::message::Tenant;
use tidegate_store::{Statement, Value};

/// The part of a limit that is reserved.
pub fn reserve_of(limit: usize) -> usize {
    limit / 10
}

/// Whether a user that has created `created` objects may create the next one, if `used` of `limit` exist. Each user
/// can take at most half of what is left of the reserve.
pub fn is_within_share(created: usize, used: usize, limit: usize) -> bool {
    let free = limit.saturating_sub(used);
    free > reserve_of(limit) || created < free
}

/// How many objects each user has created.
#[derive(Debug, Default)]
pub struct ObjectShares(Mutex<HashMap<Tenant, HashMap<String, usize>>>);

impl ObjectShares {
    pub(super) async fn load(&self, store: &SqlitePool) -> sqlx::Result<()> {
        let query = sqlx::query_as("SELECT tenant, name, created_objects FROM user WHERE created_objects > 0");
        let rows: Vec<(String, String, i64)> = query.fetch_all(store).await?;
        for (tenant, user, count) in rows {
            self.add(&tenant.as_str().into(), &user, usize::try_from(count).unwrap_or_default());
        }
        Ok(())
    }

    /// The count for `user`, including objects that were deleted since.
    pub fn created_by(&self, tenant: &Tenant, user: &str) -> usize {
        self.0.lock().get(tenant).and_then(|users| users.get(user)).copied().unwrap_or_default()
    }

    /// Call this once [`ObjectShares::add_statement`] is committed.
    pub fn add(&self, tenant: &Tenant, user: &str, count: usize) {
        let mut tenants = self.0.lock();
        let created = tenants.entry(tenant.clone()).or_default().entry(user.to_owned()).or_default();
        *created = created.saturating_add(count);
    }

    /// Raises the stored count of `user`, but not the one in memory.
    pub fn add_statement(tenant: &Tenant, user: &str, count: usize) -> Statement {
        Statement {
            sql: "UPDATE user SET created_objects = created_objects + ? WHERE tenant = ? AND name = ?",
            values: vec![Value::Int(count as i64), Value::Text(tenant.to_string()), Value::Text(user.to_owned())],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_user_leaves_something_to_the_next() {
        let mut used = 0;
        let take_all = |_| {
            let before = used;
            while is_within_share(used - before, used, 10_000) {
                used += 1;
            }
            used - before
        };
        assert_eq!([(); 4].map(take_all), [9_000, 500, 250, 125]);
    }
}
