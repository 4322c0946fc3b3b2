//! Compiles a template, refuses what is not supported, and adds the calls that trace and limit it.
//!
//! The engine has no hooks for operators, so this works on its instructions. They are not a stable interface, which is
//! why its version is pinned.

use minijinja::machinery::{self, CodeGenerator, Instruction, Token};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::ValueKind;
use minijinja::{Error, Value};

use super::environment::{self, CONDITION, JOIN, VARIABLE, WEIGH, WRITE};
use super::limits::MAX_DEPTH;

/// The parser and the compiler recurse for each operator of a tag, and for each `elif` or nested block.
const MAX_OPERATORS: usize = 100;
const MAX_BRANCHES: usize = 64;
/// `map` can call itself for each of its arguments.
const MAX_ARGUMENTS: u16 = 16;
/// A variable with the value 1.
const ONE: &str = "__one";
/// Tells the engine to look a filter up by its name.
const NO_SLOT: u8 = !0;

/// The errors of this module complete the sentence "the template ...".
pub(super) fn compile(source: &str) -> Result<Vec<Instruction<'_>>, String> {
    let tree = machinery::parse(source, "", SyntaxConfig::default()).map_err(|error| invalid(&error))?;
    let mut generator = CodeGenerator::new("", source);
    generator.compile_stmt(&tree);
    let (instructions, _) = generator.finish();
    let code: Vec<_> = (0..).map_while(|index| instructions.get(index)).cloned().collect();
    check_support(&code)?;
    Ok(code)
}

fn invalid(error: &Error) -> String {
    format!("is not valid: {}", error.detail().unwrap_or("syntax error"))
}

/// Returns the source to compile, in which `a * b` is `a * __one * b`. The compiler would otherwise evaluate
/// `[0] * 10**8 ~ ''`, without fuel.
pub(super) fn prepare(source: &str) -> Result<String, String> {
    let mut checked = String::new();
    let mut copied = 0;
    let mut depth = 0_usize;
    let mut operators = 0;
    let mut branches = 0;
    for token in machinery::tokenize(source, false, SyntaxConfig::default()) {
        let (token, span) = token.map_err(|error| invalid(&error))?;
        match token {
            Token::VariableStart | Token::BlockStart => operators = 0,
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => {
                depth += 1;
                operators += 1;
            }
            Token::ParenClose | Token::BracketClose | Token::BraceClose => depth = depth.saturating_sub(1),
            Token::Ident("if" | "elif" | "for" | "with" | "filter" | "set" | "autoescape") => branches += 1,
            Token::Ident("not" | "and" | "or" | "is" | "in") => operators += 1,
            Token::Ident(_) | Token::Str(_) | Token::String(_) | Token::Int(_) | Token::Float(_) => {}
            Token::Comma | Token::Colon => {}
            Token::Mul => {
                let end = span.end_offset as usize;
                checked.extend([&source[copied..end], ONE, "*"]);
                copied = end;
                operators += 2;
            }
            _ => operators += 1,
        }
        if depth > MAX_DEPTH || operators > MAX_OPERATORS || branches > MAX_BRANCHES {
            return Err("has too many operators, brackets or branches".to_owned());
        }
    }
    Ok(checked + &source[copied..])
}

fn check_support(code: &[Instruction<'_>]) -> Result<(), String> {
    let mut namespaces = vec!["loop", "namespace"];
    for pair in code.windows(2) {
        if let [Instruction::CallFunction("namespace", _), Instruction::StoreLocal(name)] = pair {
            namespaces.push(name);
        }
    }
    for (index, instruction) in code.iter().enumerate() {
        let next = code.get(index + 1);
        let is_attribute = matches!(next, Some(Instruction::GetAttr(_) | Instruction::SetAttr(_)));
        let unsupported = match *instruction {
            // A namespace that is passed around could contain itself, and would never be freed.
            Instruction::Lookup(name) if namespaces.contains(&name) && !is_attribute => name,
            Instruction::CallFunction("namespace", _) if !matches!(next, Some(Instruction::StoreLocal(_))) => {
                "namespace"
            }
            Instruction::CallFunction(name, _) if !environment::has_function(name) => name,
            Instruction::ApplyFilter(name, ..) if !environment::has_filter(name) => name,
            Instruction::PerformTest(name, ..) if !environment::has_test(name) => name,
            Instruction::ApplyFilter(_, Some(count), _) | Instruction::CallFunction(_, Some(count))
                if count > MAX_ARGUMENTS =>
            {
                return Err(format!("has a call with more than {MAX_ARGUMENTS} arguments"));
            }
            Instruction::UnpackLists(_) | Instruction::MergeKwargs(_) => "*arguments",
            Instruction::FastRecurse => "loop()",
            Instruction::PushWith => "with",
            Instruction::PushAutoEscape => "autoescape",
            Instruction::BeginCapture(_) => return Err("captures a block, which is not supported".to_owned()),
            _ => continue,
        };
        return Err(format!("uses `{unsupported}`, which is not supported"));
    }
    Ok(())
}

/// Returns the code to run.
pub(super) fn instrument<'a>(code: &[Instruction<'a>]) -> Vec<Instruction<'a>> {
    let call = |name, count| Instruction::ApplyFilter(name, Some(count), NO_SLOT);
    let mut result = Vec::new();
    let mut new_indexes = Vec::new();
    for (index, instruction) in code.iter().enumerate() {
        new_indexes.push(result.len() as u32);
        let original = instruction.clone();
        let is_attribute = matches!(code.get(index + 1), Some(Instruction::GetAttr(_) | Instruction::SetAttr(_)));
        match instruction {
            Instruction::Lookup(ONE) => result.push(Instruction::LoadConst(Value::from(1))),
            // An `if` without `else` writes nothing, but is not a missing field.
            Instruction::LoadConst(value) if value.is_undefined() => {
                result.push(Instruction::LoadConst(Value::from("")));
            }
            Instruction::LoadConst(value) if value.as_object().is_some() => result.extend([original, call(WEIGH, 1)]),
            Instruction::Lookup(name) if *name == "value_json" || !is_attribute => {
                result.extend([original, call(VARIABLE, 1)]);
            }
            Instruction::CallFunction("namespace", _) => result.push(original),
            Instruction::GetAttr(_)
            | Instruction::Mul
            | Instruction::Iterate(_)
            | Instruction::ApplyFilter(..)
            | Instruction::CallFunction(..)
            | Instruction::CallMethod(..)
            | Instruction::CallObject(_) => result.extend([original, call(WEIGH, 1)]),
            Instruction::JumpIfFalse(_) | Instruction::CompareAndPreserve(_) => {
                result.extend([call(CONDITION, 1), original]);
            }
            Instruction::Emit => result.extend([call(WRITE, 1), original]),
            Instruction::StringConcat => result.push(call(JOIN, 2)),
            Instruction::Lt => result.push(call("<", 2)),
            Instruction::Lte => result.push(call("<=", 2)),
            Instruction::Gt => result.push(call(">", 2)),
            Instruction::Gte => result.push(call(">=", 2)),
            _ => result.push(original),
        }
    }
    let end = result.len() as u32;
    for instruction in &mut result {
        if let Instruction::Jump(target)
        | Instruction::JumpIfFalse(target)
        | Instruction::JumpIfFalseOrPop(target)
        | Instruction::JumpIfTrueOrPop(target)
        | Instruction::Iterate(target) = instruction
        {
            *target = new_indexes.get(*target as usize).copied().unwrap_or(end);
        }
    }
    result
}

/// Returns the constant keys that follow each use of `value_json`.
pub(super) fn paths(code: &[Instruction<'_>]) -> Vec<Vec<String>> {
    let mut paths = Vec::new();
    for (index, instruction) in code.iter().enumerate() {
        if !matches!(instruction, Instruction::Lookup("value_json")) {
            continue;
        }
        let mut keys = Vec::new();
        let mut rest = &code[index + 1..];
        while let Some((key, tail)) = split_key(rest) {
            keys.push(key);
            rest = tail;
        }
        paths.push(keys);
    }
    paths
}

fn split_key<'a, 'b>(code: &'a [Instruction<'b>]) -> Option<(String, &'a [Instruction<'b>])> {
    match code {
        [Instruction::GetAttr(name), tail @ ..] => Some(((*name).to_owned(), tail)),
        [Instruction::LoadConst(key), Instruction::GetItem, tail @ ..] => {
            (key.as_str().is_some() || key.as_usize().is_some()).then(|| (key.to_string(), tail))
        }
        _ => None,
    }
}

/// Returns the variables that the template uses, but does not set.
pub(super) fn free_variables(code: &[Instruction<'_>]) -> Vec<String> {
    let mut known = vec![ONE, "value", "value_json", "loop", "dict", "this"];
    let mut free = Vec::new();
    for instruction in code {
        match *instruction {
            Instruction::StoreLocal(name) => known.push(name),
            Instruction::Lookup(name) if !known.contains(&name) => free.push(name.to_owned()),
            _ => {}
        }
    }
    free
}

/// Whether the template uses `default`, and otherwise only writes paths and converts their values. A calculation would
/// turn the default into a number that looks like a reading.
pub(super) fn has_default_on_plain_path(code: &[Instruction<'_>]) -> bool {
    const FILTERS: &[&str] = &[
        "default",
        "is_defined",
        "float",
        "int",
        "round",
        "string",
        "lower",
        "upper",
        "truncate",
        "tojson",
        "to_json",
    ];
    let is_plain = |instruction: &Instruction<'_>| match instruction {
        Instruction::EmitRaw(_) | Instruction::Emit | Instruction::GetAttr(_) | Instruction::GetItem => true,
        Instruction::Lookup(name) => matches!(*name, "value" | "value_json"),
        Instruction::LoadConst(value) => value.as_object().is_none(),
        Instruction::ApplyFilter(name, ..) => FILTERS.contains(name),
        _ => false,
    };
    let is_default = |instruction: &Instruction<'_>| matches!(instruction, Instruction::ApplyFilter("default", ..));
    code.iter().all(is_plain) && code.iter().any(is_default)
}

/// Whether the template can write a value between double quotes of its own.
pub(super) fn has_quoted_expression(code: &[Instruction<'_>]) -> bool {
    let leaves_quote_open = |text: &str| text.matches('"').count() % 2 == 1 || text.contains("\\\"");
    let Some(last) = code.iter().rposition(|instruction| matches!(instruction, Instruction::Emit)) else {
        return false;
    };
    code[..last].iter().any(|instruction| match instruction {
        Instruction::EmitRaw(text) => leaves_quote_open(text),
        Instruction::LoadConst(value) => contains_quote(value),
        _ => false,
    })
}

fn contains_quote(constant: &Value) -> bool {
    if let Some(text) = constant.as_str() {
        return text.contains('"');
    }
    let is_map = constant.kind() == ValueKind::Map;
    let mut items = constant.try_iter().into_iter().flatten();
    items.any(|item| contains_quote(&if is_map { constant.get_item(&item).unwrap_or_default() } else { item }))
}
