//! The definition of a rule: [`RuleSpec`] as users write it, and [`Rule`] as the engine runs it.
//!
//! A rule declares everything that it reads and writes, also if a plugin decides for it. So rights and loops are
//! checked without running any code. Checks that need the gateway, such as whether a value can be set or an expression
//! compiles, are left to the caller.

mod action;
mod fields;
mod loops;
mod rule;
mod template;
#[cfg(test)]
pub(super) mod tests;
mod trigger;
mod values;

pub(crate) use self::action::{Action, ActionKind, Branch, FALLBACK_DEVICE, Operand, Write};
pub(crate) use self::fields::{RuleSpec, Severity};
pub(crate) use self::loops::find_loop;
pub(crate) use self::rule::{Rule, check_name};
pub(crate) use self::template::TextTemplate;
pub(crate) use self::trigger::Trigger;
pub(crate) use self::values::{Derivation, Name, ValueRef, ValueSource, WILDCARD, is_off, name_as_text};
