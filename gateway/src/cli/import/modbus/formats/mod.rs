//! Recognizes a file's format by its contents.

mod home_assistant;
mod solarman;
mod telegraf;

use std::path::Path;

use anyhow::ensure;
use tidegate_base::text::file_kind::{ExpectedFile, FileKind};
use tidegate_base::text::text_encoding::{MAX_FILE_BYTES, read_text};

use super::conversion::Conversion;
use super::yaml::YamlLoader;

const CONFIGURATION_FILE: ExpectedFile = ExpectedFile {
    name: "a configuration of Home Assistant, Solarman or Telegraf",
    accepts: &[FileKind::Yaml, FileKind::Json, FileKind::Toml, FileKind::Empty],
    advice: "a table of registers needs no import: save it as CSV, and give it to `tidegate input create --map`",
};
const NO_VARIANTS: &str = "--variant is only for Solarman profiles";

pub(super) fn convert(path: &Path, variant: Option<u8>) -> anyhow::Result<Conversion> {
    let text = read_text(path, MAX_FILE_BYTES, &CONFIGURATION_FILE)?;
    if telegraf::is_configuration(&text) || FileKind::of(text.as_bytes()) == Some(FileKind::Toml) {
        ensure!(variant.is_none(), NO_VARIANTS);
        return telegraf::convert(&text);
    }
    let mut loader = YamlLoader::default();
    let root = loader.parse(&text, path)?;
    let mut conversion = if root["parameters"].is_array() {
        solarman::convert(&root, &path.file_stem().unwrap_or_default().to_string_lossy(), variant)?
    } else {
        ensure!(variant.is_none(), NO_VARIANTS);
        home_assistant::convert(root, &mut loader)?
    };
    conversion.notes.extend(loader.repeated_key);
    Ok(conversion)
}
