//! The gate: decides whether a user may make a change of the set-up, by what the change makes possible.
//!
//! A route admits a request, but does not know its effects. So each kind of item lists its [`Power`]s, and a change needs
//! the rights for those that the item has before it and afterwards. Taking a power away counts too: deleting a frost
//! guard does as much harm as overriding it.
//!
//! The function that commits an item calls the gate, so that no route can go around it. The site file also asks it
//! while planning, so that a missing right is found before anything changes.

use hyper::StatusCode;
use tidegate_broker::is_reserved;
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::problem::{Problem, ProblemKind};

use crate::App;
use crate::error::ApiError;

/// What a user needs for a [`Power`].
#[derive(Clone, PartialEq, Eq)]
pub enum Right {
    /// The user holds this role.
    Role(Role),
    /// The user may publish to all topics of this filter.
    Publish(String),
    /// The user has logged in with the password, because a stolen token must not give an outsider lasting control. The
    /// text identifies the outsider and its reach. It is only compared, so it may contain secrets.
    Password(String),
}

/// Something that an item of the set-up can do or influence.
#[derive(Clone)]
pub struct Power {
    /// Completes "Access is denied for".
    pub effect: String,
    /// What it needs.
    pub right: Right,
}

impl Power {
    /// A power that needs a role.
    pub fn of_role(effect: impl Into<String>, role: Role) -> Self {
        Self { effect: effect.into(), right: Right::Role(role) }
    }
}

/// Checks a change of an item. An item that does not exist has no powers.
pub fn check_change(app: &App, user: &Principal, before: &[Power], after: &[Power]) -> Result<(), ApiError> {
    for power in after {
        let is_admitted =
            matches!(power.right, Right::Password(_)) && before.iter().any(|old| old.right == power.right);
        if !is_admitted {
            check(app, user, power)?;
        }
    }
    for power in before {
        match &power.right {
            // Locking an outsider out must stay easy.
            Right::Password(_) => {}
            // Nobody has this right, so the item could never be removed.
            Right::Publish(filter) if is_reserved(filter) => {}
            _ => check(app, user, power)?,
        }
    }
    Ok(())
}

/// Checks that a user may use or influence the powers of an item that stays as it is.
pub fn check_use(app: &App, user: &Principal, powers: &[Power]) -> Result<(), ApiError> {
    check_change(app, user, powers, &[])
}

fn check(app: &App, user: &Principal, Power { effect, right }: &Power) -> Result<(), ApiError> {
    let denial = |reason: &str| format!("Access is denied for {effect}. {reason}");
    let reason = match right {
        Right::Role(role) if user.allows(*role) => return Ok(()),
        Right::Role(role) => format!("This needs the role {role}."),
        Right::Publish(filter) => match app.broker.check_publish_right(user, filter) {
            Ok(()) => return Ok(()),
            Err(reason) => format!("It publishes, but {reason}"),
        },
        Right::Password(_) if !user.uses_token => return Ok(()),
        Right::Password(_) => {
            // The console asks for the password when it sees this identifier.
            let message = denial("This needs your password, because a token must not give lasting control.");
            return Err(ApiError::new(StatusCode::FORBIDDEN, "security/PasswordRequired", message));
        }
    };
    Err(Problem::new(ProblemKind::Forbidden, denial(&reason)).into())
}
