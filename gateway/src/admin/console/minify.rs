//! Removes indentation and whole-line comments from a JavaScript module. Line numbers stay, so that an error in the
//! browser still points into the source.
//!
//! This is not a parser. A line with an odd number of backticks may open a template literal, so the module is left as
//! it is from there on. The lint configuration lists the modules that may have such a literal of several lines.

pub(super) fn minify(source: &str) -> String {
    let mut output = String::new();
    let mut is_in_comment = false;
    let mut lines = source.split_inclusive('\n');
    for line in lines.by_ref() {
        let mut code = line.trim_start_matches(' ');
        if is_in_comment || code.starts_with("/*") {
            let after_comment = code.split_once("*/").map(|(_, rest)| rest);
            is_in_comment = after_comment.is_none();
            code = after_comment.unwrap_or("\n");
        } else if code.starts_with("//") {
            code = "\n";
        }
        output.push_str(code);
        if code.matches('`').count() % 2 == 1 {
            break;
        }
    }
    output.extend(lines);
    output
}

#[cfg(test)]
mod tests {
    use super::minify;

    #[test]
    fn comments_and_indentation_go_and_line_numbers_stay() {
        let source = "// A ` here.\n/**\n * Text.\n */\nlet a = 2\n  * 3;\n  /** @type {A} */ (a).b(`//`); // Stays.\n";
        assert_eq!(minify(source), "\n\n\n\nlet a = 2\n* 3;\n (a).b(`//`); // Stays.\n");
    }

    #[test]
    fn template_literals_of_several_lines_are_unchanged() {
        let literal = "let a = `first \n  // second\n  /* third\n`;\n";
        assert_eq!(minify(&format!("// Comment.\n{literal}")), format!("\n{literal}"));
    }
}
