//! The argument that names an input.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use tidegate_admin::api::inputs::INPUTS_PATH;
use tidegate_server::http::request::encode_path_segment;

#[derive(Args, Debug)]
pub(super) struct InputName {
    /// Input name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(super) name: String,
}

impl InputName {
    pub(super) fn path(&self, rest: &str) -> String {
        format!("{INPUTS_PATH}/{}{rest}", encode_path_segment(&self.name))
    }
}
