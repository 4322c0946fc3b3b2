//! What a user can say about a table's file.

use serde_json::{Map, Value};
use tidegate_base::json::InvalidInput;
use tidegate_base::text::text_encoding::TextEncoding;
use tidegate_csv::DecimalMark;

/// How to read the file of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableOptions {
    /// The column that has the keys, by default the first.
    pub key: Option<String>,
    /// The encoding of a file without a byte order mark, by default UTF-8.
    pub encoding: Option<TextEncoding>,
    /// How to read a number such as `1.234`. By default, the file has to settle that.
    pub decimal_mark: Option<DecimalMark>,
    /// Whether to read the file as version 0.5 did, which had only the option `key`.
    pub is_legacy: bool,
}

impl TableOptions {
    /// The names of the options in the API and in a site file.
    pub const NAMES: [&'static str; 3] = ["key", "encoding", "decimalMark"];

    /// Parses the values of [`TableOptions::NAMES`].
    ///
    /// # Errors
    /// Names the option that is invalid.
    pub fn parse([key, encoding, decimal_mark]: [Option<String>; 3]) -> Result<Self, InvalidInput> {
        let encoding = encoding.map(|label| label.parse::<TextEncoding>()).transpose();
        let decimal_mark = decimal_mark.map(|name| name.parse::<DecimalMark>()).transpose();
        Ok(Self {
            key,
            encoding: encoding.map_err(|reason| InvalidInput::new("encoding", reason))?,
            decimal_mark: decimal_mark.map_err(|reason| InvalidInput::new("decimalMark", reason))?,
            is_legacy: false,
        })
    }

    /// The values of [`TableOptions::NAMES`].
    #[must_use]
    pub fn values(&self) -> [Option<&str>; 3] {
        [self.key.as_deref(), self.encoding.map(TextEncoding::name), self.decimal_mark.map(DecimalMark::name)]
    }

    /// The names and values of the options that are set.
    pub fn pairs(&self) -> impl Iterator<Item = (&'static str, &str)> {
        Self::NAMES.into_iter().zip(self.values()).filter_map(|(name, value)| Some((name, value?)))
    }

    /// [`TableOptions::pairs`] as the fields of an object.
    #[must_use]
    pub fn to_fields(&self) -> Map<String, Value> {
        self.pairs().map(|(name, value)| (name.to_owned(), value.into())).collect()
    }
}
