//! The TOML syntax of a site file and of a variables file.

use std::path::Path;

use anyhow::Context as _;
use serde_json::{Number, Value};
use tidegate_base::text::file_kind::ExpectedFile;
use tidegate_base::text::text_encoding::read_text;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::syntax_slips::describe_syntax_error;

/// The default of `limits.bulk_bytes`.
const MAX_SITE_FILE_BYTES: u64 = 16 << 20;

/// The text of a file, which may not be valid yet.
pub struct TomlFile {
    /// The path as the user gave it.
    pub name: String,
    /// Its lines end in `\n`.
    pub text: String,
}

impl TomlFile {
    /// Reads a site file.
    pub fn read_site_file(path: &Path) -> anyhow::Result<Self> {
        Self::read(path, MAX_SITE_FILE_BYTES)
    }

    pub(super) fn read(path: &Path, max_bytes: u64) -> anyhow::Result<Self> {
        let name = path.display().to_string();
        let text = read_text(path, max_bytes, &ExpectedFile::TOML).with_context(|| format!("cannot read {name}"))?;
        Ok(Self { name, text: text.replace("\r\n", "\n") })
    }

    /// Fails with a line for each syntax error.
    pub(super) fn parse(&self) -> Result<DeTable<'_>, Vec<String>> {
        let (document, errors) = DeTable::parse_recoverable(&self.text);
        if errors.is_empty() {
            Ok(document.into_inner())
        } else {
            Err(syntax_error_lines(&self.name, &self.text, &errors))
        }
    }
}

/// Converts a value of the document `text` as it is written, without resolving anything.
pub(super) fn to_json(text: &str, value: &Spanned<DeValue<'_>>) -> Result<Value, String> {
    Ok(match value.get_ref() {
        DeValue::String(text) => Value::String(text.to_string()),
        DeValue::Boolean(flag) => Value::Bool(*flag),
        // JSON has no dates.
        DeValue::Datetime(_) => text[value.span()].into(),
        DeValue::Integer(integer) => {
            let number = i128::from_str_radix(integer.as_str(), integer.radix()).ok().and_then(Number::from_i128);
            Value::Number(number.ok_or("the number exceeds 64 bits; put it in quotes or in settingsJson")?)
        }
        DeValue::Float(float) => {
            let number = float.as_str().parse().ok().and_then(Number::from_f64);
            Value::Number(number.ok_or("must be a finite number")?)
        }
        DeValue::Array(items) => items.iter().map(|item| to_json(text, item)).collect::<Result<_, _>>()?,
        DeValue::Table(table) => {
            let fields = table.iter().map(|(key, value)| Ok((key.get_ref().to_string(), to_json(text, value)?)));
            fields.collect::<Result<_, String>>()?
        }
    })
}

/// Describes the first error of each line. The parser's later errors in a line follow from the first.
fn syntax_error_lines(name: &str, text: &str, errors: &[toml::de::Error]) -> Vec<String> {
    let line_index = LineIndex::new(text);
    let mut errors: Vec<_> =
        errors.iter().map(|error| (line_index.line_of(error.span().map_or(0, |span| span.start)), error)).collect();
    errors.sort_by_key(|(line, _)| *line);
    errors.dedup_by_key(|(line, _)| *line);
    let source_lines: Vec<_> = text.split('\n').collect();
    let describe = |(line, error): (usize, &toml::de::Error)| {
        format!("{name}:{line}: {}", describe_syntax_error(source_lines[line - 1], error.message()))
    };
    errors.into_iter().map(describe).collect()
}

/// The offsets of a text's line feeds.
pub(super) struct LineIndex(Vec<usize>);

impl LineIndex {
    pub(super) fn new(text: &str) -> Self {
        Self(text.match_indices('\n').map(|(offset, _)| offset).collect())
    }

    pub(super) fn line_of(&self, offset: usize) -> usize {
        self.0.partition_point(|&line_feed| line_feed < offset) + 1
    }
}
