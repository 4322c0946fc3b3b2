//! Turns an ES module into the body of a function, because the JavaScript engine cannot load a module at run time.
//!
//! `import` and `export` keywords are replaced with spaces, so every other token keeps its line and column. What this
//! module does not recognize stays as it is, and the engine reports it as a syntax error.

use std::ops::Range;

use super::source_map::SourceMap;
use super::tokens::{Token, TokenKind, tokenize};
use super::variables::changes_module_variables;

/// The only module that a script can import.
const GATEWAY_MODULE: &str = "tidegate";
/// The variable for a default export without a name.
const DEFAULT_VARIABLE: &str = "$main";
const DECLARATION_KEYWORDS: [&str; 5] = ["const", "let", "var", "function", "class"];

/// A script in the form that the script runner takes.
#[derive(Debug, Default)]
pub struct ScriptModule {
    pub(crate) body: String,
    /// Each exported name, with its variable.
    pub(crate) exports: Vec<(String, String)>,
    /// Each name that is imported from the gateway's module, or `*`, with its variable.
    pub(crate) imports: Vec<(String, String)>,
    pub(crate) source_map: Option<SourceMap>,
    /// Whether the script is seen to change one of its module's variables.
    pub(crate) changes_variables: bool,
}

impl ScriptModule {
    /// Finds the imports and exports of a script.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let (text, source_map) = SourceMap::split_off(text);
        let tokens = tokenize(text);
        let mut rewriter = Rewriter { text, tokens: &tokens, edits: Vec::new(), module: Self::default() };
        if text.starts_with("#!") {
            rewriter.edits.push((0..2, "//".to_owned()));
        }
        for (index, token) in tokens.iter().enumerate() {
            let is_property = index > 0 && tokens[index - 1].text == ".";
            match token.text {
                "export" if !is_property => rewriter.rewrite_export(index),
                "import" if !is_property => rewriter.rewrite_import(index),
                _ => None,
            };
        }
        let changes_variables = changes_module_variables(text, &tokens);
        Self { body: rewriter.apply_edits(), source_map, changes_variables, ..rewriter.module }
    }

    /// The name of the function or variable that the script exports under `name`.
    #[must_use]
    pub fn exported_variable(&self, name: &str) -> Option<&str> {
        self.exports.iter().find(|(exported, _)| exported == name).map(|(_, variable)| variable.as_str())
    }

    /// Describes a position in the body for the script's author.
    pub(crate) fn locate(&self, line: u32, column: u32) -> String {
        let original = self.source_map.as_ref().and_then(|map| map.locate(line, column));
        original.unwrap_or_else(|| format!("line {line}, column {column}"))
    }
}

/// The methods that return an `Option` change nothing if they return `None`.
struct Rewriter<'a> {
    text: &'a str,
    tokens: &'a [Token<'a>],
    /// Ranges to blank out, in order, each with the text that it then starts with.
    edits: Vec<(Range<usize>, String)>,
    module: ScriptModule,
}

impl<'a> Rewriter<'a> {
    fn text_at(&self, index: usize) -> &'a str {
        self.tokens.get(index).map_or("", |token| token.text)
    }

    fn word_at(&self, index: usize) -> Option<&'a str> {
        self.tokens.get(index).filter(|token| token.kind == TokenKind::Word).map(|token| token.text)
    }

    /// The index of the bracket that closes the one at `open`.
    fn closing_bracket(&self, open: usize) -> Option<usize> {
        let depth = self.tokens.get(open)?.depth;
        (open + 1..self.tokens.len()).find(|index| self.tokens[*index].depth <= depth)
    }

    fn replace(&mut self, first: usize, last: usize, replacement: &str) {
        self.edits.push((self.tokens[first].start..self.tokens[last].end(), replacement.to_owned()));
    }

    fn add_export(&mut self, name: &str, variable: &str) {
        self.module.exports.push((name.to_owned(), variable.to_owned()));
    }

    fn rewrite_export(&mut self, export: usize) -> Option<()> {
        let keyword = export + 1;
        match self.text_at(keyword) {
            "default" => self.rewrite_default_export(export),
            "{" => {
                let (names, close) = self.name_list(keyword)?;
                if self.text_at(close + 1) == "from" {
                    return None;
                }
                names.into_iter().for_each(|(variable, name)| self.add_export(name, variable));
                self.replace(export, close, ";");
            }
            // The engine never runs the callbacks of promises. Nothing in the sandbox is asynchronous, so an exported
            // function has no need for `await`, and works without `async`.
            "async" | "function" | "class" => {
                let last_blanked = if self.text_at(keyword) == "async" { keyword } else { export };
                let name = self.word_at(last_blanked + 2).or_else(|| self.word_at(last_blanked + 3))?;
                self.add_export(name, name);
                self.replace(export, last_blanked, "");
            }
            "const" | "let" | "var" => {
                self.declared_names(keyword).into_iter().for_each(|name| self.add_export(name, name));
                self.replace(export, export, "");
                if (self.text_at(keyword + 2), self.text_at(keyword + 3)) == ("=", "async") {
                    self.replace(keyword + 3, keyword + 3, "");
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn rewrite_default_export(&mut self, export: usize) {
        let keyword = export + 2;
        if self.is_function_declaration(keyword) {
            let is_on_one_line = !self.text[self.tokens[export].start..self.tokens[keyword].end()].contains('\n');
            match self.word_at(keyword + 1) {
                Some(name) if !self.is_declared_elsewhere(name, keyword) => {
                    self.add_export("default", name);
                    return self.replace(export, export + 1, "");
                }
                None if is_on_one_line => {
                    self.add_export("default", DEFAULT_VARIABLE);
                    return self.replace(export, keyword, &format!("function {DEFAULT_VARIABLE}"));
                }
                _ => {}
            }
        }
        self.add_export("default", DEFAULT_VARIABLE);
        self.replace(export, export, "const");
        self.replace(export + 1, export + 1, &format!("{DEFAULT_VARIABLE} ="));
    }

    /// False for a function that is part of an expression, such as one that is called at once. That is not valid in a
    /// module, but earlier releases accepted it.
    fn is_function_declaration(&self, keyword: usize) -> bool {
        let open = keyword + if self.word_at(keyword + 1).is_some() { 2 } else { 1 };
        if self.text_at(keyword) != "function" || self.text_at(open) != "(" {
            return false;
        }
        let Some(end) = self.closing_bracket(open).and_then(|close| self.closing_bracket(close + 1)) else {
            return true;
        };
        let is_called = self.text_at(end + 1) == "(" && self.tokens[end + 1].start == self.tokens[end].end();
        !is_called && self.text_at(end + 1) != "."
    }

    /// Earlier releases allowed the default function to have the name of another declaration.
    fn is_declared_elsewhere(&self, name: &str, own_keyword: usize) -> bool {
        self.tokens.windows(2).enumerate().any(|(index, pair)| {
            pair[1].text == name
                && index != own_keyword
                && pair[0].depth == 0
                && DECLARATION_KEYWORDS.contains(&pair[0].text)
        })
    }

    /// The variables of a declaration such as `const a = 1, { b, c: d } = e`.
    fn declared_names(&self, keyword: usize) -> Vec<&'a str> {
        let depth = self.tokens[keyword].depth;
        let mut names = Vec::new();
        for index in keyword + 1..self.tokens.len() {
            let token = &self.tokens[index];
            if token.depth > depth {
                continue;
            }
            if matches!(token.text, ";" | "export" | "import" | "const" | "let" | "var") {
                break;
            }
            if index != keyword + 1 && self.text_at(index - 1) != "," {
                continue;
            }
            let pattern_end = if token.kind == TokenKind::Word { Some(index) } else { self.closing_bracket(index) };
            let is_bound =
                |inner: &usize| *inner == index || (self.text_at(inner - 1) != "=" && self.text_at(inner + 1) != ":");
            let words = (index..=pattern_end.unwrap_or(index)).filter(is_bound).filter_map(|inner| self.word_at(inner));
            names.extend(words.filter(|word| !word.starts_with(|first: char| first.is_ascii_digit())));
        }
        names
    }

    /// Parses `{ a, b as c }` into pairs of the names before and after `as`, and the index of the closing brace.
    fn name_list(&self, open: usize) -> Option<(Vec<(&'a str, &'a str)>, usize)> {
        let close = self.closing_bracket(open)?;
        let entries = self.tokens[open + 1..close].split(|token| token.text == ",").filter(|entry| !entry.is_empty());
        let parse = |entry: &[Token<'a>]| match entry {
            [name] if name.kind == TokenKind::Word => Some((name.text, name.text)),
            [before, separator, after] if separator.text == "as" && before.kind == TokenKind::Word => {
                Some((before.text, unquote(after.text)))
            }
            _ => None,
        };
        Some((entries.map(parse).collect::<Option<_>>()?, close))
    }

    fn rewrite_import(&mut self, import: usize) -> Option<()> {
        let (names, last) = match self.text_at(import + 1) {
            "{" => self.name_list(import + 1)?,
            "*" if self.text_at(import + 2) == "as" => (vec![("*", self.word_at(import + 3)?)], import + 3),
            _ => match self.word_at(import + 1) {
                Some(variable) => (vec![("default", variable)], import + 1),
                None => (Vec::new(), import),
            },
        };
        // `import "tidegate"` has no `from`.
        let specifier = if last == import { import + 1 } else { last + 2 };
        let has_from = last == import || self.text_at(last + 1) == "from";
        if !has_from || unquote(self.text_at(specifier)) != GATEWAY_MODULE {
            return None;
        }
        self.module.imports.extend(names.into_iter().map(|(name, variable)| (name.to_owned(), variable.to_owned())));
        self.replace(import, specifier, ";");
        Some(())
    }

    fn apply_edits(&self) -> String {
        let mut body = String::with_capacity(self.text.len());
        let mut copied = 0;
        for (range, replacement) in &self.edits {
            // Only text that is not valid JavaScript has overlapping declarations.
            let Some(unchanged) = self.text.get(copied..range.start) else { continue };
            body.push_str(unchanged);
            body.push_str(replacement);
            let blanked = self.text[range.clone()].chars().skip(replacement.len());
            body.extend(blanked.map(|char| if char == '\n' { char } else { ' ' }));
            copied = range.end;
        }
        body + &self.text[copied..]
    }
}

fn unquote(text: &str) -> &str {
    text.trim_matches(['"', '\''])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(names: &[(String, String)]) -> String {
        names.iter().map(|(name, variable)| format!("{name}={variable}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn exports_are_found_and_positions_kept() {
        for (text, body, exports) in [
            ("export default function f(){}", "               function f(){}", "default=f"),
            ("export default function(){}let a", "function $main         (){}let a", "default=$main"),
            ("export default m => m", "const  $main = m => m", "default=$main"),
            ("export default function(){}()", "const  $main = function(){}()", "default=$main"),
            ("let f;export default function f(){}", "let f;const  $main = function f(){}", "default=$main"),
            ("var f;export{\nf as default,g}", "var f;;      \n               ", "default=f g=g"),
            ("export async function f(){}", "             function f(){}", "f=f"),
            ("export const f = async () => 1", "       const f =       () => 1", "f=f"),
            ("export let a=f(1,x),{b,c:d=e}=g;h,i", "       let a=f(1,x),{b,c:d=e}=g;h,i", "a=a b=b d=d"),
            ("#!/bin/node\nexport class A {}", "///bin/node\n       class A {}", "A=A"),
        ] {
            let module = ScriptModule::parse(text);
            assert_eq!((module.body.as_str(), pairs(&module.exports).as_str()), (body, exports), "{text}");
        }
    }

    #[test]
    fn only_declarations_are_changed() {
        for text in [
            "a.export; ({ export: 1, import() {} })",
            "// export default f\n`\nexport const a = 1`",
            "export { a } from 'b'; export * from 'c'; import d from 'e'; import('tidegate')",
        ] {
            let module = ScriptModule::parse(text);
            assert_eq!((module.body.as_str(), module.exports.len() + module.imports.len()), (text, 0));
        }
    }

    #[test]
    fn the_gateways_module_can_be_imported() {
        let module = ScriptModule::parse("import { keys, lookup as l } from 'tidegate';import*as t from\"tidegate\"");
        assert_eq!(pairs(&module.imports), "keys=keys lookup=l *=t");
        assert_eq!(module.body.replace(' ', ""), ";;;");
    }

    #[test]
    fn any_prefix_of_a_script_keeps_its_lines() {
        let text = "import {keys as ä} from 'tidegate'\nexport const {a=1}=`${/x/}ü`,b\nexport default\nfunction(c){}\
                    export{a as 'ö'};export async function*d(){}/* é */";
        for (end, _) in text.char_indices() {
            for part in [&text[..end], &text[end..]] {
                assert_eq!(ScriptModule::parse(part).body.matches('\n').count(), part.matches('\n').count(), "{part}");
            }
        }
    }
}
