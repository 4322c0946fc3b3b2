//! `tidegate schema`.

use tidegate_assets::api_schemas;
use tidegate_site_file::source::site_file_schema;

use crate::cli::terminal::print_text;
use crate::features::FEATURES;

pub(in crate::cli) fn print() -> anyhow::Result<()> {
    print_text(&format!("{:#}", site_file_schema(FEATURES, &api_schemas())))
}
