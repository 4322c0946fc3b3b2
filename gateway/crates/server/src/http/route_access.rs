//! Who may call a route. The router enforces this before the handler runs, and the OpenAPI document is derived from it.
//!
//! It only admits a request. The rights for the effects of a change are checked by the gate, and those for an item's data
//! by the guard, both in the crate `core`.

use axum::extract::FromRequestParts as _;
use axum::response::Response;
use hyper::http::request::Parts;
use serde_json::{Value, json};
use tidegate_base::config::Config;

use super::caller::Caller;
use super::problem::Problem;
use super::shared_state::HandlerState;
use crate::access::{AuthError, Principal, Role};

/// Who may call one method of a path.
#[derive(Clone, Copy)]
pub enum Access {
    /// Anyone, without a login.
    Public,
    /// The handler verifies a key or a token. The names are those of `securitySchemes` in the OpenAPI document.
    Credentials(&'static [&'static str]),
    /// Like [`Access::Credentials`], but the handler also accepts any user.
    UserOrCredentials(&'static [&'static str]),
    /// Any user.
    AnyUser,
    /// A user with this role.
    Role(Role),
    /// A user with this role, or with `ROLE_TIDEGATE_CONFIG_READ`.
    ConfigReader(Role),
    /// A user with one of these roles. A refusal names the first.
    AnyRole(&'static [Role]),
    /// A user with all of these roles.
    AllRoles(&'static [Role]),
    /// Like [`Access::AnyRole`], unless the function finds that the configuration opens the route to anyone.
    AnyRoleUnless(fn(&Config) -> bool, &'static [Role]),
    /// A user with this role, or the owner of the devices. Only the handler knows the devices, so it must check this.
    RoleOrOwner(Role),
    /// Some resources at this path are public. For the others, the handler must check this role.
    RoleUnlessPublic(Role),
}

impl Access {
    /// Checks the roles of a user.
    pub fn check(self, user: &Principal) -> Result<(), AuthError> {
        match self {
            Self::Public | Self::Credentials(_) | Self::UserOrCredentials(_) | Self::AnyUser | Self::RoleOrOwner(_) => {
                Ok(())
            }
            Self::Role(role) | Self::RoleUnlessPublic(role) => user.require(role),
            Self::ConfigReader(role) => user.require_any(&[role, Role::TidegateConfigRead]),
            Self::AnyRole(roles) | Self::AnyRoleUnless(_, roles) => user.require_any(roles),
            Self::AllRoles(roles) => roles.iter().try_for_each(|role| user.require(*role)),
        }
    }

    /// The `security` of the operation in the OpenAPI document.
    pub fn to_openapi(self) -> Value {
        let user = |roles: &[Role]| json!({"basic": Vec::from_iter(roles.iter().map(|role| role.as_str()))});
        let schemes = |names: &'static [&'static str]| names.iter().map(|name| json!({*name: []}));
        match self {
            Self::Public => json!([]),
            Self::Credentials(names) => schemes(names).collect(),
            Self::UserOrCredentials(names) => [user(&[])].into_iter().chain(schemes(names)).collect(),
            Self::AnyUser => json!([user(&[])]),
            Self::Role(role) | Self::RoleOrOwner(role) | Self::RoleUnlessPublic(role) => json!([user(&[role])]),
            Self::ConfigReader(role) => json!([user(&[role]), user(&[Role::TidegateConfigRead])]),
            Self::AnyRole(roles) | Self::AnyRoleUnless(_, roles) => roles.iter().map(|role| user(&[*role])).collect(),
            Self::AllRoles(roles) => json!([user(roles)]),
        }
    }

    /// Whether the router must authenticate a user.
    pub(super) fn needs_user(self, config: &Config) -> bool {
        match self {
            Self::Public | Self::Credentials(_) | Self::UserOrCredentials(_) | Self::RoleUnlessPublic(_) => false,
            Self::AnyRoleUnless(is_open, _) => !is_open(config),
            _ => true,
        }
    }

    /// Authenticates the user and checks the roles. The handler's [`Caller`] then comes from the request's extensions.
    pub(super) async fn admit<S: HandlerState>(self, parts: &mut Parts, state: &S) -> Result<Principal, Response> {
        S::translate_credentials(parts).map_err(|problem| S::refuse(parts, None, problem.into()))?;
        let caller = Caller::from_request_parts(parts, state).await.map_err(|error| S::refuse(parts, None, error))?;
        let user = caller.principal.clone();
        self.check(&user).map_err(|error| S::refuse(parts, Some(&user), Problem::from(error).into()))?;
        parts.extensions.insert(caller);
        Ok(user)
    }
}
