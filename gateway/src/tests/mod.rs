//! Tests that need the declarations of all features.

mod metrics;
mod openapi;
mod output_kinds;
mod packaged_settings;
mod sample_feature;
mod settings;
mod site_file_page;
