//! Joins the console's ES modules into one script, which compresses far better than its parts and takes one request.
//!
//! Each module becomes a function that runs at its first import and returns its exports. Indentation, type casts,
//! lines that have only a comment, and spaces and line breaks that cannot matter are left out.
//!
//! This works on lines and is not a parser, so the modules follow these rules:
//!
//! - Imports are named, and form no cycle. Exports are declarations of one function, class or constant. Both start at
//!   the beginning of a line.
//! - Only [`ENTRY`] has `import()` or a top-level `await`.
//! - A template literal of several lines is a top-level constant, and its closing backtick starts a line.
//!
//! `tests/console/shell.test.js` checks with a parser that each module keeps its imports, statements and exports.

/// The module that `index.html` loads. The bundle is served under its name.
pub(super) const ENTRY: &str = "app.js";

/// These need no spaces around them.
const SPACED_TOKENS: [&str; 15] =
    [" = ", " => ", " === ", " !== ", " && ", " || ", " ?? ", " ? ", " : ", ", ", ": ", " {", "{ ", " }", " ("];

const LOADER: &str = r#"const $exports = {};
const $importer = (base) => (specifier) => {
  const path = new URL(specifier, `file:///${base}`).pathname.slice(1);
  return ($exports[path] ??= $modules[path]($importer(path)));
};
"#;

/// Takes the path and source of each module.
pub(super) fn bundle<'a>(modules: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let functions: String = modules.map(|(path, source)| module_function(path, source)).collect();
    format!("const $modules = {{\n{functions}}};\n{LOADER}await $importer(\"\")(\"{ENTRY}\");\n")
}

fn module_function(path: &str, source: &str) -> String {
    let body = function_body(source);
    if path == ENTRY {
        format!("\"{path}\": async ($import) => {{\n{}}},\n", body.replace("import(`", "$import(`"))
    } else {
        format!("\"{path}\": ($import) => {{\n{body}}},\n")
    }
}

fn function_body(mut source: &str) -> String {
    let mut body = String::new();
    let mut exports = Vec::new();
    while !source.is_empty() {
        let piece;
        (piece, source) = source.split_at(piece_length(source));
        if let Some(import) = piece.strip_prefix("import ") {
            body.push_str("const ");
            body.push_str(&import.replace(" as ", ": ").replace("} from ", "} = $import(").replace("\";", "\");"));
        } else if let Some(declaration) = piece.strip_prefix("export ") {
            // A module that has only types ends with `export {};`.
            let Some(name) = declared_name(declaration) else { continue };
            exports.push(name);
            body.push_str(&compact(declaration));
        } else if !is_comment(piece) {
            body.push_str(&compact(piece.trim_start()));
        }
    }
    format!("{body}return {{ {} }};\n", exports.join(", "))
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
    if !may_end_in_comment && line.trim_end().ends_with(['{', '(', '[', ',', ';']) {
        line.truncate(line.trim_end().len());
    }
    line
}

/// Removes spaces up to the first thing that needs a parser: a template, a regular expression, a comment or an escape.
fn remove_spaces(mut line: &str) -> String {
    let mut result = String::new();
    loop {
        let (code, rest) = line.split_at(line.find(['"', '\'', '`', '/']).unwrap_or(line.len()));
        result += &SPACED_TOKENS.iter().fold(code.to_owned(), |code, spaced| code.replace(spaced, spaced.trim()));
        let string = rest.strip_prefix('"').and_then(|rest| rest.split_once('"'));
        let Some((text, after)) = string.filter(|(text, _)| !text.contains('\\')) else { return result + rest };
        result.extend(["\"", text, "\""]);
        line = after;
    }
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
    use super::function_body;

    #[test]
    fn imports_become_constants_and_exports_are_returned() {
        let source = "import {\n  a as b,\n} from \"./a.js\";\nexport async function c() {}\nexport const D = 1;\n";
        let body = "const {\n  a: b,\n} = $import(\"./a.js\");\nasync function c(){}\nconst D=1;";
        assert_eq!(function_body(source), format!("{body}return {{ c, D }};\n"));
    }

    #[test]
    fn comments_go_and_the_code_after_them_stays() {
        let source = "// A ` here.\n/**\n * Text.\n */\nlet a = 2\n  * 3;\n\n  /** @type {A} */ (a).b();\nexport {};\n";
        assert_eq!(function_body(source), "let a=2\n* 3;(a).b();return {  };\n");
    }

    #[test]
    fn casts_go_and_a_comment_keeps_its_line_break() {
        let source = "f(\n  /** @type {A} */ (a), g(/** @type {B} */ (b)), // One,\n  2,\n);\n";
        assert_eq!(function_body(source), "f((a),g((b)),// One,\n2,);return {  };\n");
    }

    #[test]
    fn strings_keep_their_spaces() {
        assert_eq!(function_body(r#"f("a, b", "c\", d", e);"#), "f(\"a, b\",\"c\\\", d\", e);return {  };\n");
    }

    #[test]
    fn template_literals_of_several_lines_are_unchanged() {
        let source = "const A = `// First.\nexport function b() {\n\n  // Second.\n}\n`;\n";
        assert_eq!(function_body(source), format!("{source}return {{  }};\n"));
    }
}
