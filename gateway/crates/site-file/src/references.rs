//! Where in a site file a table such as `{ env = "NAME" }` or `{ file = "PATH" }` is a reference to a text.
//!
//! Users choose the names of items, aliases, headers and plugin settings, and any of them can be `env`, `file`,
//! `plugin` or `settings`. So only the position in the site file decides, for the reader and the writer alike.

/// The length of the path of an item's field, as in `outputs.uplink.uri`.
const FIELD_DEPTH: usize = 3;

/// Whether a table at `path` can be a reference. The path has the index of each element of an array.
pub fn can_be_reference(path: &[String]) -> bool {
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    match path[..] {
        // `[site]` has no items.
        ["site", _] => true,
        // Its keys are aliases, and its values can be texts.
        ["rules", _, "values"] => false,
        _ => path.len() >= FIELD_DEPTH && !is_in_plugin_settings(&path),
    }
}

/// Settings are free-form, so a table in them is never a reference. Their secrets travel in the plugin's `secrets`.
pub fn is_in_plugin_settings(path: &[&str]) -> bool {
    matches!(
        path,
        ["inputs", _, "decoder" | "driver", "settings", ..]
            | ["rules", _, "plugin", "settings", ..]
            // The items of features can have these fields too.
            | [_, _, "filters" | "transforms", _, "settings", ..]
            | [_, _, "metadata", "settings", ..]
            // Items of the same name form an array.
            | ["outputs" | "subscriptions", _, _, "filters" | "transforms", _, "settings", ..]
    )
}
