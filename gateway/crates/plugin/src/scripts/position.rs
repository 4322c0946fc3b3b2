//! Finds the position in a script that an error of the script runner refers to.

use schemars::JsonSchema;
use serde::Serialize;

/// A position in a script as its author wrote it. Both numbers start at 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct ScriptPosition {
    /// The number of a line in the script.
    #[schemars(range(min = 1))]
    pub(crate) line: usize,
    /// The column. It is 1 if the JavaScript engine does not know it.
    #[schemars(range(min = 1))]
    pub(crate) column: usize,
}

impl ScriptPosition {
    /// Parses the `(line 2, column 10)` that the runner puts after an exception's message. Returns `None` if the error
    /// has no position, or one outside of `script`.
    #[must_use]
    pub fn from_error(error: &str, script: &str) -> Option<Self> {
        // The message itself may quote a payload, so only the last position counts.
        let (position, _) = error.rsplit_once(" (line ")?.1.split_once(')')?;
        let (line, column) = position.split_once(", column ")?;
        let position = Self { line: line.parse().ok()?, column: column.parse().ok()? };
        (position.column > 0 && (1..=script.lines().count()).contains(&position.line)).then_some(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_position_inside_the_script_counts() {
        for (error, expected) in [
            ("TypeError: not a function (line 2, column 10)", Some((2, 10))),
            ("SyntaxError: expecting ';' (line 1, column 3); write `(message, settings) => …`", Some((1, 3))),
            ("Error: bad (line 1, column 1) (line 2, column 5)", Some((2, 5))),
            ("SyntaxError: unexpected token (line -1, column 1)", None),
            ("Error: (line 3, column 1)", None),
            ("Error: (line 1, column 0)", None),
            ("Error: cut off (line 1, col", None),
            ("the script threw 5", None),
        ] {
            let position = ScriptPosition::from_error(error, "first\nsecond\n");
            assert_eq!(position.map(|ScriptPosition { line, column }| (line, column)), expected, "{error}");
        }
    }
}
