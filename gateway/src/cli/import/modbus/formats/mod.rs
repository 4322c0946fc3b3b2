//! Recognizes a file's format by its contents.

mod home_assistant;
mod solarman;
mod telegraf;

use std::path::Path;

use anyhow::ensure;
use tidegate_base::text::file_kind::{ExpectedFile, FileKind};
use tidegate_base::text::text_encoding::{MAX_FILE_BYTES, read_text};

use super::conversion::{Conversion, REGISTER_TABLE_ADVICE};
use super::yaml::YamlLoader;

const CONFIGURATION_FILE: ExpectedFile = ExpectedFile {
    name: "a configuration of Home Assistant, Solarman or Telegraf",
    accepts: &[FileKind::Json, FileKind::Empty],
    advice: REGISTER_TABLE_ADVICE,
};
const NO_VARIANTS: &str = "--variant is only for Solarman profiles";

pub(super) fn convert(path: &Path, variant: Option<u8>) -> anyhow::Result<Conversion> {
    let text = read_text(path, MAX_FILE_BYTES, &CONFIGURATION_FILE)?;
    let is_toml = text.parse::<toml::Table>().is_ok_and(|table| !table.is_empty());
    if is_toml || telegraf::is_configuration(&text) {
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
