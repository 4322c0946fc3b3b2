//! Joins the console's ES modules into one script, which compresses far better than its parts and takes one request.
//!
//! Each module becomes a function that runs at its first import and returns its exports. Imports name a module by its
//! index. Indentation, type casts, lines that have only a comment, and spaces, line breaks and trailing separators that
//! cannot matter are left out.
//!
//! This works on lines and is not a parser, so the modules follow these rules:
//!
//! - Imports are named, and form no cycle. Exports are declarations of one function, class or constant. Both start at
//!   the beginning of a line.
//! - No statement relies on automatic semicolon insertion.
//! - Only [`ENTRY`] has `import()` or a top-level `await`.
//! - A template literal of several lines is a top-level constant, and its closing backtick starts a line.
//!
//! `tests/console/shell.test.js` checks with a parser that each module keeps its imports, statements and exports.

/// The module that `index.html` loads. The bundle is served under its name.
pub(super) const ENTRY: &str = "app.js";

/// These need no spaces around them.
const SPACED_TOKENS: [&str; 23] = [
    " = ", " => ", " === ", " !== ", " && ", " || ", " ?? ", " ? ", " : ", ", ", ": ", " {", "{ ", " }", " (", ") ",
    " < ", " > ", " <= ", " >= ", " + ", " - ", " * ",
];

/// `$import` takes an index, or the path that [`ENTRY`] passes to `import()`.
const LOADER: &str = r#"const $exports = {};
const $paths = Object.keys($modules);
const $import = (key) => {
  const path = $paths[key] ?? key.replace("./", "");
  return ($exports[path] ??= $modules[path]());
};
"#;

/// Takes the path and source of each module.
pub(super) fn bundle<'a>(modules: impl Iterator<Item = (&'a str, &'a str)> + Clone) -> String {
    let paths: Vec<_> = modules.clone().map(|(path, _)| path).collect();
    let functions: String = modules.map(|(path, source)| module_function(path, source, &paths)).collect();
    format!("const $modules = {{\n{functions}}};\n{LOADER}await $import(\"{ENTRY}\");\n")
}

fn module_function(path: &str, source: &str, paths: &[&str]) -> String {
    let body = function_body(path, source, paths);
    if path == ENTRY {
        format!("\"{path}\":async()=>{{{}}},\n", body.replace("import(`", "$import(`"))
    } else {
        format!("\"{path}\":()=>{{{body}}},\n")
    }
}

fn function_body(path: &str, mut source: &str, paths: &[&str]) -> String {
    let mut body = String::new();
    let mut exports = Vec::new();
    while !source.is_empty() {
        let piece;
        (piece, source) = source.split_at(piece_length(source));
        if let Some(import) = piece.strip_prefix("import ") {
            // An import of a file that is not embedded stays as it is, so that the browser reports it.
            body.push_str(import_statement(path, import, paths).as_deref().unwrap_or(piece));
        } else if let Some(declaration) = piece.strip_prefix("export ") {
            // A module that has only types ends with `export {};`.
            let Some(name) = declared_name(declaration) else { continue };
            exports.push(name);
            body.push_str(&compact(declaration));
        } else if !is_comment(piece) {
            let line = compact(piece.trim_start());
            if line.starts_with(['}', ')', ']']) && body.ends_with([',', ';']) {
                body.pop();
            }
            body.push_str(&line);
        }
    }
    format!("{body}return{{{}}}", exports.join(","))
}

/// Turns `{ a as b } from "./a.js";` in the module `importer` into `const{a:b}=$import(7);`.
fn import_statement(importer: &str, import: &str, paths: &[&str]) -> Option<String> {
    let (names, rest) = import.split_once(" from \"")?;
    let (specifier, _) = rest.split_once('"')?;
    let imported = resolve(importer, specifier);
    let index = paths.iter().position(|path| *path == imported)?;
    let names = names.replace(" as ", ":").replace([' ', '\n'], "");
    Some(format!("const{names}=$import({index});"))
}

fn resolve(importer: &str, specifier: &str) -> String {
    let mut segments: Vec<_> = importer.split('/').collect();
    segments.pop();
    for segment in specifier.split('/') {
        if segment == ".." {
            segments.pop();
        } else if segment != "." {
            segments.push(segment);
        }
    }
    segments.join("/")
}

/// Shortens one line of code. A piece of several lines is returned as it is.
fn compact(piece: &str) -> String {
    let mut line = piece.to_owned();
    if piece.lines().count() > 1 {
        return line;
    }
    while let Some(start) = line.find("/** @type ")
        && let Some(length) = line[start..].find("*/ ")
    {
        line.replace_range(start..start + length + "*/ ".len(), "");
    }
    let mut line = remove_spaces(&line);
    let may_end_in_comment = line.contains("//");
    if !may_end_in_comment && line.trim_end().ends_with(['{', '(', '[', ',', ';', '>', '&', '|', '=', '+', '?', '}']) {
        line.truncate(line.trim_end().len());
    }
    line
}

/// Removes spaces up to the first thing that needs a parser: a slash, a nested template or an escaped quote.
fn remove_spaces(mut line: &str) -> String {
    let mut result = String::new();
    loop {
        let (code, rest) = line.split_at(line.find(['"', '\'', '`', '/']).unwrap_or(line.len()));
        result += &SPACED_TOKENS.iter().fold(code.to_owned(), |code, spaced| code.replace(spaced, spaced.trim()));
        let Some(literal) = leading_literal(rest) else { return result + rest };
        result += literal;
        line = &rest[literal.len()..];
    }
}

/// The string or template that `text` starts with, if the next quote is certain to end it.
fn leading_literal(text: &str) -> Option<&str> {
    let quote = text.chars().next().filter(|quote| "\"'`".contains(*quote))?;
    let (content, _) = text[1..].split_once(quote)?;
    let is_nested = quote == '`' && content.matches('{').count() != content.matches('}').count();
    (!is_nested && !content.ends_with('\\')).then(|| &text[..content.len() + 2])
}

/// The length of what `text` starts with: a comment, an import, a constant with a long template literal, or a line.
fn piece_length(text: &str) -> usize {
    let through = |end: &str| text.find(end).map_or(text.len(), |index| index + end.len());
    if is_comment(text) {
        return through(if text.trim_start().starts_with("/*") { "*/" } else { "\n" });
    }
    if text.starts_with("import ") {
        return through(";\n");
    }
    let line = &text[..through("\n")];
    let opens_template = line.starts_with("const ") && line.contains(" = `") && line.matches('`').count() == 1;
    if opens_template { through("\n`;\n") } else { line.len() }
}

fn is_comment(text: &str) -> bool {
    let text = text.trim_start_matches(' ');
    text.starts_with("//") || text.starts_with("/*")
}

fn declared_name(declaration: &str) -> Option<&str> {
    declaration.trim_start_matches("async ").split([' ', '(']).nth(1)
}

#[cfg(test)]
mod tests {
    fn function_body(source: &str) -> String {
        super::function_body("pages/b.js", source, &["app.js", "lib/a.js"])
    }

    #[test]
    fn imports_become_constants_and_exports_are_returned() {
        let source =
            "import {\n  a as b,\n} from \"../lib/a.js\";\nexport async function c() {}\nexport const D = 1;\n";
        let body = "const{a:b,}=$import(1);async function c(){}const D=1;";
        assert_eq!(function_body(source), format!("{body}return{{c,D}}"));
    }

    #[test]
    fn comments_go_and_the_code_after_them_stays() {
        let source = "// A ` here.\n/**\n * Text.\n */\nlet a = 2\n  * 3;\n\n  /** @type {A} */ (a).b();\nexport {};\n";
        assert_eq!(function_body(source), "let a=2\n* 3;(a).b();return{}");
    }

    #[test]
    fn casts_go_and_a_comment_keeps_its_line_break() {
        let source = "f(\n  /** @type {A} */ (a), g(/** @type {B} */ (b)), // One,\n  2,\n);\n";
        assert_eq!(function_body(source), "f((a),g((b)),// One,\n2);return{}");
    }

    #[test]
    fn strings_keep_their_spaces() {
        assert_eq!(function_body(r#"f("a, b", "c\", d", e);"#), "f(\"a, b\",\"c\\\", d\", e);return{}");
        assert_eq!(function_body("f(`a, ${b}`, `${c(`d, e`)}`, g);"), "f(`a, ${b}`,`${c(`d, e`)}`, g);return{}");
    }

    #[test]
    fn template_literals_of_several_lines_are_unchanged() {
        let source = "const A = `// First.\nexport function b() {\n\n  // Second.\n}\n`;\n";
        assert_eq!(function_body(source), format!("{source}return{{}}"));
    }
}
