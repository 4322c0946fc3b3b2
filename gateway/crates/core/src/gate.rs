//! The gate: decides whether a user may make a change of the set-up, by what the change makes possible.
//!
//! A route admits a request, but does not know its effects. So each kind of item lists its [`Power`]s, and a change needs
//! the rights for those that the item has before it and afterwards. Taking a power away counts too: deleting a frost
//! guard does as much harm as overriding it.
//!
//! The function that prepares or commits an item calls the gate, so that all routes to it share the check. The site file
//! also asks it while planning, so that a missing right is found before anything changes. A kind of item without powers
//! needs only the role that its routes declare. `tests/access/permissions/changes/fields.txt` lists what each field needs.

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
    check_use(app, user, before)?;
    let is_new = |power: &&Power| is_ungrantable(&power.right) || before.iter().all(|old| old.right != power.right);
    after.iter().filter(is_new).try_for_each(|power| check(app, user, power))
}

/// Checks that a user may use, influence or delete an item that has these powers.
pub fn check_use(app: &App, user: &Principal, powers: &[Power]) -> Result<(), ApiError> {
    // A token may lock an outsider out. An item with a right that nobody has must still be removable.
    let is_needed = |power: &&Power| !matches!(power.right, Right::Password(_)) && !is_ungrantable(&power.right);
    powers.iter().filter(is_needed).try_for_each(|power| check(app, user, power))
}

fn is_ungrantable(right: &Right) -> bool {
    matches!(right, Right::Publish(filter) if is_reserved(filter))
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
