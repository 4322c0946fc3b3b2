//! Home Assistant's templates, run by `minijinja`.
//!
//! The results differ from Jinja's where that would store a wrong reading: a missing field gives no reading, even if
//! the template has a fallback for it, and `null` makes the value unavailable, even in a condition.

mod arguments;
mod budget;
mod compile;
mod datum;
mod environment;
mod fields;
mod limits;
mod numbers;
mod path;
mod program;
mod texts;
mod times;
mod trace;

use std::rc::Rc;

use readings::document::Value;
use readings::text::excerpt;

pub(crate) use self::budget::{evaluate_fairly, release_share, start_message};
pub(crate) use self::datum::{Datum, MAX_TEXT_BYTES};
use self::path::Path;
use self::program::{Fallback, Program};

/// The template of an entity that has none.
pub(crate) const IDENTITY: &str = "{{value}}";

/// A template that is known to be supported.
pub(crate) struct Template<'a>(Form<'a>);

enum Form<'a> {
    /// Most templates only name a field. They need neither the engine nor a place in its cache.
    Path(Path<'a>),
    Program(Rc<Program>),
}

impl<'a> Template<'a> {
    pub(crate) fn parse(source: &'a str) -> Result<Self, String> {
        let source = source.trim();
        if let Some(path) = Path::parse(source) {
            return Ok(Self(Form::Path(path)));
        }
        let program = Program::load(source);
        let program = program.map_err(|reason| format!("the template {} {reason}", excerpt(source)))?;
        Ok(Self(Form::Program(program)))
    }

    /// Fails for an unsupported template. In a very large announcement, that is left to the template's first use.
    pub(crate) fn check(source: &'a str) -> Result<(), String> {
        if budget::can_check(source) {
            Self::parse(source)?;
        }
        Ok(())
    }

    /// Returns the value in a state message, or `None` if the message does not have it. The template gets further
    /// `variables`, such as `position_open`.
    pub(crate) fn read_with(
        &self,
        text: &str,
        json: Value<'_>,
        variables: &[(&str, Datum)],
    ) -> Result<Option<Datum>, String> {
        match &self.0 {
            Form::Path(path) => path.read(text, json),
            Form::Program(program) => program.read(text, json, variables, Fallback::IsNoReading),
        }
    }

    /// Like [`Self::read_with`], but a missing field gives the template's fallback, which is how it says "offline".
    pub(crate) fn read_availability(&self, text: &str, json: Value<'_>) -> Result<Option<Datum>, String> {
        match &self.0 {
            Form::Path(path) => path.read(text, json),
            Form::Program(program) => program.read(text, json, &[], Fallback::Applies),
        }
    }

    /// Returns the payload of a command.
    pub(crate) fn write(&self, value: &Datum) -> Result<String, String> {
        self.write_with(value, &[])
    }

    /// Like [`Self::write`], with further variables such as `position` or `red`.
    pub(crate) fn write_with(&self, value: &Datum, variables: &[(&str, Datum)]) -> Result<String, String> {
        let payload = match &self.0 {
            Form::Path(Path::Value) => Some(value.text.clone()),
            Form::Path(Path::Field(_)) => None,
            Form::Program(program) => program.write(value, variables)?,
        };
        payload.ok_or_else(|| "the template of a command cannot use `value_json` or an undefined value".to_owned())
    }
}
