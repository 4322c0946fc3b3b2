//! Removes comments and unneeded spaces from JavaScript and CSS. Line numbers stay, so that an error in the browser
//! still points into the source.
//!
//! This is not a parser, so it stops where it would need one:
//!
//! - From a backtick, or a slash that may open a regular expression, the rest of the line stays as it is.
//! - A line with an odd number of backticks may open a template literal, so the rest of the file stays as it is. The
//!   lint configuration lists the modules that may have such a literal of several lines.
//!
//! `tests/console/shell.test.js` checks that each served file parses to the same result as its source.

#[derive(Clone, Copy)]
pub(super) enum Language {
    JavaScript,
    Css,
}

impl Language {
    fn needs_space_between(self, before: char, after: char) -> bool {
        let is_word = |character: char| character.is_alphanumeric() || "_$".contains(character);
        match self {
            // `a - -b` must not become `a--b`.
            Self::JavaScript => (is_word(before) && is_word(after)) || (before == after && "+-".contains(after)),
            Self::Css => !"{};,:".contains(before) && !"{}".contains(after),
        }
    }
}

pub(super) fn minify(source: &str, language: Language) -> String {
    let mut output = String::new();
    let mut rest = source;
    let mut follows_space = false;
    while let Some(first) = rest.chars().next() {
        let token;
        (token, rest) = rest.split_at(token_length(rest, first));
        if first.is_ascii_whitespace() || token.starts_with("//") || token.starts_with("/*") {
            output.extend(token.matches('\n'));
            follows_space = true;
            continue;
        }
        let before = output.chars().next_back().filter(|before| *before != '\n');
        if follows_space && before.is_some_and(|before| language.needs_space_between(before, first)) {
            output.push(' ');
        }
        output.push_str(token);
        follows_space = false;
    }
    output
}

/// The length of what `text` starts with: a comment, a string, a part that must stay as it is, or just `first`.
fn token_length(text: &str, first: char) -> usize {
    let line = || text.lines().next().unwrap_or(text);
    match first {
        '/' if text.starts_with("/*") => text.find("*/").map_or(text.len(), |end| end + "*/".len()),
        '/' | '`' if text.starts_with("//") || line().matches('`').count().is_multiple_of(2) => line().len(),
        '/' | '`' => text.len(),
        '"' | '\'' => string_length(text, first),
        _ => first.len_utf8(),
    }
}

fn string_length(text: &str, quote: char) -> usize {
    let mut characters = text.char_indices().skip(1);
    while let Some((index, character)) = characters.next() {
        if character == quote {
            return index + 1;
        }
        if character == '\\' {
            characters.next();
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::Language::{Css, JavaScript};
    use super::minify;

    #[test]
    fn comments_and_spaces_go_and_line_numbers_stay() {
        let source = "// A ` here.\n/**\n * Text.\n */\nlet a = 2\n  * 3 - -1;\n  return /** @type {A} */ a; // Why.\n";
        assert_eq!(minify(source, JavaScript), "\n\n\n\nlet a=2\n*3- -1;\nreturn a;\n");
    }

    #[test]
    fn literals_are_unchanged() {
        for literal in [r#""é, \" // \\""#, r#"'" /* ` '"#, r#"/ = "/"#, "`a, ${b ? `c, //` : d}`"] {
            assert_eq!(minify(&format!("a = {literal};\nb = 1;"), JavaScript), format!("a={literal};\nb=1;"));
        }
    }

    #[test]
    fn template_literals_of_several_lines_are_unchanged() {
        let literal = "`first \n  // second\n  /* third\n`;\n";
        assert_eq!(minify(&format!("// Comment.\nlet a = {literal}"), JavaScript), format!("\nlet a={literal}"));
    }

    #[test]
    fn style_sheets_keep_the_spaces_in_selectors_and_values() {
        let source = "/* Text. */\n.a :is(b, c) { width: calc(1px + 2%); content: \"; \"; }\n";
        assert_eq!(minify(source, Css), "\n.a :is(b,c){width:calc(1px + 2%);content:\"; \";}\n");
    }
}
