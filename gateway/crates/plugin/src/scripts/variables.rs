//! Recognizes a script that changes one of its module's variables, so that its uses do not share an instance.
//!
//! This finds the usual counters and caches, but not a change through an alias. It is no security boundary: items with
//! different readers never share an instance (`Audience`).

use std::collections::HashSet;

use super::tokens::{Token, TokenKind};

const DECLARATIONS: [&str; 5] = ["const", "let", "var", "function", "class"];
const ASSIGNMENTS: [&str; 17] =
    ["++", "--", "+=", "-=", "*=", "/=", "%=", "**=", "|=", "&=", "^=", "||=", "&&=", "??=", "<<=", ">>=", ">>>="];
const CHANGING_METHODS: [&str; 10] =
    ["add", "set", "delete", "clear", "push", "pop", "shift", "unshift", "splice", "fill"];

pub(super) fn changes_module_variables(text: &str, tokens: &[Token<'_>]) -> bool {
    let before = |index: usize| index.checked_sub(1).map_or("", |previous| tokens[previous].text);
    let is_declared =
        |index: usize| DECLARATIONS.contains(&before(index)) || (tokens[index].depth == 0 && before(index) == ",");
    let words = || (0..tokens.len()).filter(|index| tokens[*index].kind == TokenKind::Word && before(*index) != ".");
    let declared = words().filter(|index| tokens[*index].depth == 0 && is_declared(*index));
    let variables: HashSet<&str> = declared.map(|index| tokens[index].text).chain(["globalThis"]).collect();
    words()
        .filter(|index| variables.contains(tokens[*index].text) && !is_declared(*index))
        .any(|index| is_changed(text, tokens, index))
}

/// Whether the variable at `index`, or one of its properties, is changed there.
fn is_changed(text: &str, tokens: &[Token<'_>], index: usize) -> bool {
    let preceding = text[..tokens[index].start].trim_end();
    if ["++", "--", "delete", "Object.assign("].iter().any(|operator| preceding.ends_with(operator)) {
        return true;
    }
    let mut last = index;
    while let Some(next) = tokens.get(last + 1) {
        let end = match next.text {
            "." => Some(last + 2).filter(|name| *name < tokens.len()),
            "[" => (last + 2..tokens.len()).find(|close| tokens[*close].depth <= next.depth),
            _ => None,
        };
        let Some(end) = end else { break };
        last = end;
    }
    let following = text[tokens[last].end()..].trim_start();
    let is_assigned = following.strip_prefix('=').is_some_and(|rest| !rest.starts_with(['=', '>']));
    let is_changing_call = last > index && CHANGING_METHODS.contains(&tokens[last].text) && following.starts_with('(');
    is_assigned || is_changing_call || ASSIGNMENTS.iter().any(|operator| following.starts_with(operator))
}

#[cfg(test)]
mod tests {
    use crate::ScriptModule;

    #[test]
    fn finds_changes_of_module_variables_but_not_reads_or_local_changes() {
        for (script, changes) in [
            ("let n = 0; export default () => ++n > 1", true),
            ("let a = 0, last; export default m => { last = m.body; return true }", true),
            ("const seen = new Set(); export default m => seen.add(m.source).size > 1", true),
            ("const totals = {}; export default m => (totals[m.source].sum += 1) > 1", true),
            ("m => { globalThis.last ??= m; return true }", true),
            ("function f(m) { f.last = m; return true }", true),
            ("const LIMIT = 5, names = ['a']; export default m => names.includes(m.type) && LIMIT >= 4", false),
            (
                "var table = {a: 1}; export default m => { let n = 0; n++; m.table = 1; return table[m.type] == 1 }",
                false,
            ),
        ] {
            assert_eq!(ScriptModule::parse(script).changes_variables, changes, "{script}");
        }
    }
}
