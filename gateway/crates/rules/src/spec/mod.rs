//! The definition of a rule: [`RuleSpec`] as users write it, and [`Rule`] as the engine runs it.
//!
//! A rule declares everything that it reads and writes, also if a plugin decides for it. So rights and loops are
//! checked without running any code. Checks that need the gateway, such as whether a value can be set or an expression
//! compiles, are left to the caller.

mod action;
mod conflicts;
mod fields;
mod loops;
mod powers;
mod rule;
mod safety;
mod scene;
mod template;
#[cfg(test)]
pub(super) mod tests;
mod trigger;
mod units;
mod values;

pub use self::action::{Action, Upkeep, Write};
pub(crate) use self::action::{ActionKind, FALLBACK_DEVICE, Operand};
pub use self::conflicts::{SharedTarget, find_shared_targets};
pub(crate) use self::fields::Severity;
pub use self::fields::{Branch, RuleSpec};
pub use self::loops::find_loop;
pub use self::rule::{Rule, check_name};
pub use self::safety::SafeState;
pub(crate) use self::template::TextTemplate;
pub(crate) use self::trigger::Trigger;
pub(crate) use self::values::{Derivation, ValueSource, ValueUnit, WILDCARD, convert, is_off, name_as_text};
pub use self::values::{Name, ValueRef};
