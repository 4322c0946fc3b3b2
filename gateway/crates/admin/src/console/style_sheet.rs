//! Joins the console's style sheets into one, without comments and without the spaces that cannot matter.
//!
//! This is not a parser: a string must not contain a comment, two spaces in a row, or a space next to punctuation.
//! `tests/console/shell.test.js` checks that a browser reads the same rules from the result as from the sources.

/// The style sheet that `index.html` loads. It has only imports, and no other has any.
pub(super) const ENTRY: &str = "app.css";

const REPLACEMENTS: [(&str, &str); 9] = [
    (" {", "{"),
    ("{ ", "{"),
    (" }", "}"),
    ("} ", "}"),
    ("; ", ";"),
    (": ", ":"),
    (", ", ","),
    (" > ", ">"),
    (";}", "}"),
];

/// `files` has the path and source of each file of the console.
pub(super) fn bundle(entry: &str, files: &[(&str, &str)]) -> String {
    let imports = entry.lines().filter_map(|line| line.strip_prefix("@import \"")?.strip_suffix("\";"));
    let sheets = imports.filter_map(|import| files.iter().find(|(path, _)| *path == import));
    let code = sheets.flat_map(|(_, source)| source.split("*/")).filter_map(|piece| piece.split("/*").next());
    let words: Vec<_> = code.flat_map(str::split_ascii_whitespace).collect();
    REPLACEMENTS.iter().fold(words.join(" "), |text, (from, to)| text.replace(from, to))
}
