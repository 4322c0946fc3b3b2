//! Runs compiled templates, and decides what their results mean.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use minijinja::machinery::{self, Instruction, Instructions};
use minijinja::value::Object;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, Value};
use readings::document::{self, Kind};

use super::datum::{Datum, MAX_TEXT_BYTES};
use super::fields::{Converter, scalar};
use super::path::{quote_keys, require_json};
use super::trace::{self, Field, Trace};
use super::{budget, compile, environment, limits};

const MAX_OUTPUT_BYTES: usize = 20 << 10;
/// An eighth of the plugin's default memory. It holds about 1,500 ordinary templates.
const MAX_CACHE_BYTES: usize = 2 << 20;

thread_local! {
    static ENVIRONMENT: RefCell<Environment<'static>> = RefCell::new(environment::create());
    static CACHE: RefCell<Cache> = RefCell::default();
}

#[derive(Default)]
struct Cache {
    /// With the failures, so that invalid templates do not use up the budget of every message.
    programs: BTreeMap<String, Result<Rc<Program>, String>>,
    bytes: usize,
}

type Code<'a> = Vec<Instruction<'a>>;

self_cell::self_cell!(
    /// Instructions, with the source that they refer to.
    struct OwnedCode {
        owner: String,
        #[covariant]
        dependent: Code,
    }
);

/// What becomes of the result of a template that has not found a field.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fallback {
    IsNoReading,
    Applies,
}

pub(super) struct Program {
    code: OwnedCode,
    facts: Facts,
}

/// What is known of a template before it runs. `compile` explains the fields.
#[derive(Default)]
struct Facts {
    paths: Vec<Vec<String>>,
    free_variables: Vec<String>,
    has_default_on_plain_path: bool,
    has_quoted_expression: bool,
}

#[derive(Debug)]
struct Variables {
    value: Field,
    json: Option<Field>,
    others: Vec<(String, Value)>,
}

impl Object for Variables {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        match key.as_str()? {
            "value" => trace::with(|trace| trace.read(Some(&self.value))),
            "value_json" => trace::with(|trace| trace.read(self.json.as_ref())),
            name => self.others.iter().find(|(other, _)| other == name).map(|(_, value)| value.clone()),
        }
    }
}

impl Variables {
    fn new(value: Field, json: Option<Field>, others: &[(&str, Datum)]) -> Self {
        let others = others.iter().map(|(name, datum)| ((*name).to_owned(), scalar(datum.kind, &datum.text).value));
        Self { value, json, others: others.collect() }
    }
}

impl Program {
    /// Compiles a template, unless it is in the cache. The error completes the sentence "the template ...".
    pub(super) fn load(source: &str) -> Result<Rc<Self>, String> {
        if let Some(program) = CACHE.with_borrow(|cache| cache.programs.get(source).cloned()) {
            return program;
        }
        if !budget::admit_compilation(source) {
            return Err("is not compiled yet, because the message has too many long, new templates".to_owned());
        }
        let program = Self::compile(source).or_else(|reason| Self::compile(&quote_keys(source)).map_err(|_| reason));
        let program = program.map(Rc::new);
        let code_bytes = program.as_ref().map_or(0, |program| size_of_val(&program.code.borrow_dependent()[..]));
        let bytes = 256 + 4 * source.len() + 2 * code_bytes;
        CACHE.with_borrow_mut(|cache| {
            if cache.bytes + bytes > MAX_CACHE_BYTES {
                *cache = Cache::default();
            }
            cache.bytes += bytes;
            cache.programs.insert(source.to_owned(), program.clone());
        });
        program
    }

    fn compile(source: &str) -> Result<Self, String> {
        let mut facts = Facts::default();
        let code = OwnedCode::try_new(compile::prepare(source)?, |source| {
            let code = compile::compile(source)?;
            facts = Facts {
                paths: compile::paths(&code),
                free_variables: compile::free_variables(&code),
                has_default_on_plain_path: compile::has_default_on_plain_path(&code),
                has_quoted_expression: compile::has_quoted_expression(&code),
            };
            Ok::<_, String>(compile::instrument(&code))
        })?;
        Ok(Self { code, facts })
    }

    pub(super) fn read(
        &self,
        text: &str,
        root: document::Value<'_>,
        others: &[(&str, Datum)],
        fallback: Fallback,
    ) -> Result<Option<Datum>, String> {
        let is_json = self.facts.paths.is_empty() || require_json(root).is_ok();
        let fuel = budget::available_fuel();
        let mut converter = Converter { fuel };
        let mut json = None;
        if is_json && !self.facts.paths.is_empty() {
            let paths: Vec<_> = self.facts.paths.iter().map(Vec::as_slice).collect();
            json = converter.select(root, &paths);
            if json.is_none() {
                budget::spend_all();
                return Err(describe(&ErrorKind::OutOfFuel.into()));
            }
        }
        let variables = Variables::new(scalar(Kind::Unquoted, text), json, others);
        let (output, trace) = self.run(variables, fuel - converter.fuel);
        let fallback = if self.facts.has_default_on_plain_path && is_json { Fallback::Applies } else { fallback };
        let result = interpret(output, &trace, fallback);
        if !is_json && matches!(result, Ok(None)) {
            require_json(root)?;
        }
        if matches!(result, Ok(None)) {
            self.require_variables(others)?;
        }
        result
    }

    /// Returns `None` if the template writes an undefined value.
    pub(super) fn write(&self, value: &Datum, others: &[(&str, Datum)]) -> Result<Option<String>, String> {
        // Jinja does not escape, so such a text could add fields to a JSON payload.
        let needs_escapes =
            |datum: &Datum| datum.text.contains(|char: char| matches!(char, '"' | '\\') || char.is_control());
        if self.facts.has_quoted_expression
            && (needs_escapes(value) || others.iter().any(|(_, other)| needs_escapes(other)))
        {
            return Err("the device's template cannot take quotes, backslashes or control characters".to_owned());
        }
        let (output, trace) = self.run(Variables::new(scalar(value.kind, &value.text), None, others), 0);
        match output {
            Err(error) if error.kind() == ErrorKind::UndefinedError => self.require_variables(others).map(|()| None),
            Err(error) => Err(describe(&error)),
            Ok(_) if trace.has_cut_text => {
                Err(format!("its template writes a value of more than {MAX_TEXT_BYTES} bytes"))
            }
            Ok(payload) => Ok(Some(payload)),
        }
    }

    /// A template may test for a variable that it does not get, so this only explains why it has given nothing.
    fn require_variables(&self, given: &[(&str, Datum)]) -> Result<(), String> {
        let is_given = |name: &String| given.iter().any(|(other, _)| other == name);
        match self.facts.free_variables.iter().find(|name| !is_given(name)) {
            Some(name) => Err(format!("its template uses the unknown variable `{name}`")),
            None => Ok(()),
        }
    }

    /// `prepaid` is the fuel that the variables have cost.
    fn run(&self, variables: Variables, prepaid: u64) -> (Result<String, Error>, Trace) {
        let fuel = budget::available_fuel() - prepaid;
        let mut instructions = Instructions::new("", "");
        for instruction in self.code.borrow_dependent() {
            instructions.add(instruction.clone());
        }
        let mut text = String::new();
        let result = ENVIRONMENT.with_borrow_mut(|environment| {
            environment.set_fuel(Some(fuel));
            let root = Value::from_object(variables);
            let blocks = BTreeMap::new();
            let mut output = machinery::make_string_output(&mut text);
            let (_, state) = machinery::eval(environment, &instructions, root, &blocks, &mut output, AutoEscape::None)?;
            limits::charge(&state, 0)
        });
        let trace = trace::take();
        let is_exhausted = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::OutOfFuel);
        if is_exhausted {
            budget::spend_all();
        } else {
            budget::spend(prepaid + trace.fuel_used);
        }
        let output = match result {
            Err(error) => Err(error),
            Ok(()) if text.len() > MAX_OUTPUT_BYTES => Err(ErrorKind::OutOfFuel.into()),
            Ok(()) => Ok(text.trim().to_owned()),
        };
        (output, trace)
    }
}

fn interpret(output: Result<String, Error>, trace: &Trace, fallback: Fallback) -> Result<Option<Datum>, String> {
    // After filters and operators, a field without a value looks like a missing one.
    let no_value = || trace.recent.iter().find_map(Field::no_value);
    let text = match output {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::OutOfFuel => return Err(describe(&error)),
        Err(error) if error.kind() == ErrorKind::UndefinedError => return Ok(no_value()),
        Err(_) if trace.has_missed => return Ok(None),
        Err(error) => return no_value().map(Some).ok_or_else(|| describe(&error)),
    };
    // Jinja would take the second branch of a condition, and so show a switch as off that has never reported.
    if fallback == Fallback::IsNoReading {
        if trace.is_missing || trace.has_written_default {
            return Ok(None);
        }
        let has_used_null = trace.has_null_condition || trace.has_null_default;
        if has_used_null && trace.recent.iter().any(|field| field.value.is_none()) {
            return Ok(Some(Datum::null()));
        }
    }
    Ok(match &trace.written {
        _ if text.is_empty() => trace.recent.last().and_then(Field::no_value),
        _ if text == "None" => Some(Datum::null()),
        Some(only) if only.text.trim() == text => Some(Datum { kind: only.kind, text }),
        _ => Some(Datum { kind: Kind::Unquoted, text }),
    })
}

fn describe(error: &Error) -> String {
    match (error.kind(), error.detail()) {
        (ErrorKind::OutOfFuel, _) if budget::was_cut_short() => {
            "the templates of its message together need too much time or memory".to_owned()
        }
        (ErrorKind::OutOfFuel, _) => "its template needs too much time or memory".to_owned(),
        (_, Some(detail)) => format!("its template fails: {}", &detail[..detail.floor_char_boundary(120)]),
        (kind, None) => format!("its template fails: {kind}"),
    }
}
