//! The argument that names an input.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use tidegate_api::inputs::INPUTS_PATH;

use crate::cli::item::ItemKind;

pub(super) const INPUTS: ItemKind = ItemKind { noun: "input", path: INPUTS_PATH };

#[derive(Args, Debug)]
pub(super) struct InputName {
    /// Input name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(super) name: String,
}

impl InputName {
    pub(super) fn path(&self, rest: &str) -> String {
        INPUTS.item_path(&self.name) + rest
    }
}
