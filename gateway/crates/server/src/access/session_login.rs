//! Logins of long-lived connections. They are verified once, and stay valid until the user is removed or gets a new
//! password.

use std::sync::Arc;

use super::stored_hash::StoredHash;
use super::{Authenticator, Principal};

/// The login of a connection.
#[derive(Clone)]
pub struct SessionLogin {
    auth: Authenticator,
    /// The user at the time of the login.
    pub(super) principal: Principal,
    /// The user's password hash at the time of the login.
    pub(super) password_hash: Arc<StoredHash>,
}

impl SessionLogin {
    /// Returns `None` if the user was removed or got a new password after `principal` was verified.
    #[must_use]
    pub fn new(auth: &Authenticator, principal: Principal) -> Option<Self> {
        let user = auth.user(&principal.tenant, &principal.user)?;
        (user.password_version == principal.password_version).then(|| Self {
            auth: auth.clone(),
            principal,
            password_hash: user.hash,
        })
    }

    /// Returns the user with the current roles, or `None` if the user was removed or has a new password.
    #[must_use]
    pub fn principal(&self) -> Option<Principal> {
        self.auth.refresh(&self.principal)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::access::passwords::cheap_hash;
    use crate::access::{AccountId, Role, Roles, UserMap, UserRow};

    #[tokio::test]
    async fn login_tracks_changes_to_its_user() {
        let row = |hash: &str, roles| UserRow {
            id: AccountId(1),
            tenant: "edge".into(),
            name: "ann".into(),
            hash: hash.into(),
            roles,
            is_mqtt_only: false,
        };
        let (first, second) = (cheap_hash("x"), cheap_hash("y"));
        let auth = Authenticator::new(UserMap::load([row(&first, Roles::NONE)]).unwrap());
        let principal = auth.principal(&"edge".into(), "ann").unwrap();
        let login = SessionLogin::new(&auth, principal.clone()).unwrap();
        assert_eq!(login.principal(), Some(principal.clone()));
        let roles = Roles::NONE.with(Role::AlarmRead);
        auth.put_user(row(&first, roles)).unwrap();
        assert_eq!(login.principal().unwrap().roles, roles);
        auth.put_user(row(&second, roles)).unwrap();
        assert_eq!(login.principal(), None, "the password has changed");
        assert!(SessionLogin::new(&auth, principal).is_none(), "it was verified against the old password");
        auth.remove_user(&"edge".into(), "ann");
        assert_eq!(login.principal(), None);
    }
}
