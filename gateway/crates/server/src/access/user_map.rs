//! The users of all tenants, in memory.

use std::collections::HashMap;
use std::sync::Arc;

use siphasher::sip::SipHasher24;
use tidegate_base::message::Tenant;
use tidegate_base::random::random;
use tokio_util::sync::CancellationToken;

use super::roles::{Role, Roles};
use super::stored_hash::StoredHash;

/// Maximum length of a tenant or user name, in characters.
pub(crate) const MAX_USER_CHARS: usize = 255;

/// If the default tenant has an MQTT-only user of this name, MQTT clients without credentials connect as that user.
pub const ANONYMOUS_USER: &str = "(anonymous)";
/// The same for MQTT clients that name a user that does not exist.
pub const UNKNOWN_USER: &str = "(unknown)";

/// Whether an MQTT-only user of this name admits clients without checking a password.
#[must_use]
pub fn is_guest(name: &str) -> bool {
    matches!(name, ANONYMOUS_USER | UNKNOWN_USER)
}

/// Identifies a user from its creation to its removal, whatever its password. It has 48 bits, to fit into a token's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AccountId(pub(super) i64);

impl AccountId {
    /// The id for a new user.
    #[must_use]
    pub fn random() -> Self {
        Self(i64::from_be_bytes(random()) & 0xffff_ffff_ffff)
    }
}

/// A user as stored.
#[derive(Clone, PartialEq, Eq)]
pub struct UserRow {
    /// Distinguishes the user from an earlier one with the same name.
    pub id: AccountId,
    /// The tenant that the user belongs to.
    pub tenant: Tenant,
    /// The user name, unique within the tenant.
    pub name: String,
    /// The hash of the password, in one of the formats of `stored_hash.rs`.
    pub hash: String,
    /// The user's roles.
    pub roles: Roles,
    /// Whether the user can log in only over MQTT. It then has no roles, and its password may be weak.
    pub is_mqtt_only: bool,
}

impl UserRow {
    /// Other brokers allow slashes in names, so an MQTT-only user may have them.
    pub(super) fn check_name(&self) -> Result<(), UserError> {
        if self.is_mqtt_only { check_name(&self.name.replace('/', "_")) } else { check_name(&self.name) }
    }
}

/// Why a user row is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UserError {
    /// The named field is empty, too long, or contains a character that Basic credentials cannot carry.
    #[error("{0} must have 1 to {MAX_USER_CHARS} characters and no slash, colon or control character")]
    InvalidName(&'static str),
    /// The stored hash is damaged, or of an unknown kind.
    #[error("the password hash of user {0:?} is damaged; set a new password")]
    InvalidHash(String),
}

/// Changes whenever a user's password is set, even to the same text. The default value matches no user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PasswordVersion(u64);

/// The in-memory record of one user.
#[derive(Clone)]
pub(super) struct UserRecord {
    id: AccountId,
    pub(super) hash: Arc<StoredHash>,
    pub(super) password_version: PasswordVersion,
    pub(super) roles: Roles,
    pub(super) is_mqtt_only: bool,
}

/// Users by tenant and name. Callers enforce the limit on their number.
#[derive(Default)]
pub struct UserMap {
    by_name: HashMap<Tenant, HashMap<Arc<str>, UserRecord>>,
    /// The accounts whose consumer tokens are valid: those of users who may request one, and those that removed tenants
    /// had at the end. Each has the signal of its revocation.
    accounts: HashMap<(Tenant, AccountId), CancellationToken>,
}

impl UserMap {
    /// Builds the map from rows. If two rows have the same tenant and name, the last one wins.
    ///
    /// # Errors
    /// As for [`UserMap::put`].
    pub(crate) fn load(rows: impl IntoIterator<Item = UserRow>) -> Result<Self, UserError> {
        let mut users = Self::default();
        for row in rows {
            users.put(row)?;
        }
        Ok(users)
    }

    /// Adds or replaces one user.
    ///
    /// # Errors
    /// [`UserError`]. The map is unchanged in that case.
    pub(crate) fn put(&mut self, row: UserRow) -> Result<(), UserError> {
        check_field("tenant", row.tenant.as_str())?;
        row.check_name()?;
        let Ok(hash) = StoredHash::parse(&row.hash) else {
            return Err(UserError::InvalidHash(row.name));
        };
        // The stored hash contains a random salt, so each new hash gives a different version.
        let password_version = PasswordVersion(SipHasher24::new().hash(row.hash.as_bytes()));
        let UserRow { id, roles, is_mqtt_only, .. } = row;
        let user = UserRecord { id, hash: Arc::new(hash), password_version, roles, is_mqtt_only };
        if roles.contains(Role::Notification2Admin) {
            self.add_account(row.tenant.clone(), id);
        } else {
            self.revoke_account(&row.tenant, id);
        }
        self.by_name.entry(row.tenant).or_default().insert(row.name.into(), user);
        Ok(())
    }

    /// Makes the consumer tokens of an account valid.
    pub(super) fn add_account(&mut self, tenant: Tenant, id: AccountId) {
        self.accounts.entry((tenant, id)).or_default();
    }

    /// Removes one user. Returns `false` if the user did not exist.
    pub(crate) fn remove(&mut self, tenant: &Tenant, name: &str) -> bool {
        let Some(user) = self.by_name.get_mut(tenant).and_then(|users| users.remove(name)) else { return false };
        self.revoke_account(tenant, user.id);
        true
    }

    fn revoke_account(&mut self, tenant: &Tenant, id: AccountId) {
        if let Some(revocation) = self.accounts.remove(&(tenant.clone(), id)) {
            revocation.cancel();
        }
    }

    /// Signals that a user is removed, or loses the role for consumer tokens. `None` if that has happened already.
    pub(super) fn removal_of(&self, tenant: &Tenant, id: AccountId) -> Option<CancellationToken> {
        self.accounts.get(&(tenant.clone(), id)).map(CancellationToken::child_token)
    }

    /// Removes all users of a tenant, but revokes none of their consumer tokens.
    pub(crate) fn remove_tenant(&mut self, tenant: &Tenant) {
        self.by_name.remove(tenant);
    }

    /// Whether the tenant has users.
    #[must_use]
    pub(crate) fn has_tenant(&self, tenant: &Tenant) -> bool {
        self.by_name.contains_key(tenant)
    }

    pub(crate) fn tenants(&self) -> impl Iterator<Item = &Tenant> {
        self.by_name.keys()
    }

    /// The number of tenants that have users.
    #[must_use]
    pub(crate) fn tenant_count(&self) -> usize {
        self.by_name.len()
    }

    /// Whether there is no user at all.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub(super) fn account_id(&self, tenant: &Tenant, name: &str) -> Option<AccountId> {
        self.get(tenant, name).map(|user| user.id)
    }

    pub(super) fn get(&self, tenant: &Tenant, name: &str) -> Option<&UserRecord> {
        self.by_name.get(tenant)?.get(name)
    }
}

/// Validates a user name.
///
/// # Errors
/// [`UserError::InvalidName`].
pub fn check_name(name: &str) -> Result<(), UserError> {
    check_field("userName", name)
}

fn check_field(field: &'static str, name: &str) -> Result<(), UserError> {
    let is_valid = !name.is_empty()
        && name.chars().count() <= MAX_USER_CHARS
        && !name.contains(|c: char| matches!(c, '/' | ':') || c.is_control());
    if is_valid { Ok(()) } else { Err(UserError::InvalidName(field)) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::access::passwords::cheap_hash;
    use crate::access::roles::Role;

    fn row(tenant: &str, name: &str, hash: &str) -> UserRow {
        UserRow {
            id: AccountId::random(),
            tenant: tenant.into(),
            name: name.into(),
            hash: hash.into(),
            roles: Roles::NONE,
            is_mqtt_only: false,
        }
    }

    #[test]
    fn tenants_have_separate_users() {
        let hash = cheap_hash("x");
        let mut users = UserMap::load([row("a", "ann", &hash), row("b", "bob", &hash)]).unwrap();
        assert!(users.get(&"a".into(), "ann").is_some());
        assert!(users.get(&"b".into(), "ann").is_none());
        assert!(!users.remove(&"b".into(), "ann"));
        assert!(users.remove(&"a".into(), "ann"));
        assert!(users.get(&"b".into(), "bob").is_some());
        users.remove_tenant(&"b".into());
        assert!(users.get(&"b".into(), "bob").is_none() && !users.has_tenant(&"b".into()));
    }

    #[test]
    fn last_row_wins() {
        let hash = cheap_hash("x");
        let mut users = UserMap::default();
        users.put(row("a", "ann", &hash)).unwrap();
        let roles = Roles::NONE.with(Role::AlarmRead);
        users.put(UserRow { roles, ..row("a", "ann", &hash) }).unwrap();
        assert_eq!(users.get(&"a".into(), "ann").unwrap().roles, roles);
    }

    #[test]
    fn invalid_names_are_rejected() {
        let hash = cheap_hash("x");
        let long_name = "é".repeat(MAX_USER_CHARS);
        assert!(UserMap::load([row(&long_name, &long_name, &hash)]).is_ok());
        for bad in ["", "a/b", "a:b", "a\nb", &"é".repeat(MAX_USER_CHARS + 1)] {
            assert_eq!(
                UserMap::load([row("a", bad, &hash)]).err(),
                Some(UserError::InvalidName("userName")),
                "{bad:?}"
            );
            assert_eq!(UserMap::load([row(bad, "a", &hash)]).err(), Some(UserError::InvalidName("tenant")), "{bad:?}");
        }
    }

    #[test]
    fn damaged_hash_error_names_the_user() {
        let error = UserMap::load([row("a", "ann", "plain")]).err().unwrap();
        assert_eq!(error.to_string(), "the password hash of user \"ann\" is damaged; set a new password");
    }
}
