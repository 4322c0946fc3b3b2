//! Recognizes a file's format by its contents.

mod home_assistant;
mod solarman;
mod telegraf;

use std::path::Path;

use tidegate_base::text::text_encoding::{MAX_FILE_BYTES, read_text};

use super::conversion::Conversion;
use super::yaml::YamlLoader;

pub(super) fn convert(path: &Path, variant: Option<u8>) -> anyhow::Result<Conversion> {
    let text = read_text(path, MAX_FILE_BYTES)?;
    if telegraf::is_configuration(&text) {
        return telegraf::convert(&text);
    }
    let mut loader = YamlLoader::default();
    let root = loader.parse(&text, path)?;
    if root["parameters"].is_array() {
        return solarman::convert(&root, &path.file_stem().unwrap_or_default().to_string_lossy(), variant);
    }
    home_assistant::convert(root, &mut loader)
}
