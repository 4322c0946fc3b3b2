//! `--set FIELD=VALUE`, which sets any field of an input, rule or output, so that a field needs no option of its own.
//! The gateway checks the names and values.

use std::path::Path;

use anyhow::{Context as _, ensure};
use clap::Args;
use serde_json::{Map, Value, json};

use super::secrets::read_secret_file;

/// Bounds the recursion of [`merge`].
const MAX_PATH_SEGMENTS: usize = 16;

// Not a doc comment, which clap would show as the description of the command.
#[derive(Args, Debug)]
pub(super) struct FieldAssignments {
    /// Set a field that has no option, with dots for a nested one. VALUE is JSON or else text, so write the text 42 as
    /// '"42"'. @FILE reads text from a file, and null removes the field. Can be repeated
    #[arg(long = "set", value_name = "FIELD=VALUE")]
    assignments: Vec<String>,
}

impl FieldAssignments {
    /// Changes `object`, in the order of the command line. Errors do not quote a value, which may be a secret.
    pub(super) fn apply(&self, object: &mut Value) -> anyhow::Result<()> {
        for assignment in &self.assignments {
            let (path, text) = assignment.split_once('=').context("--set needs FIELD=VALUE")?;
            let is_path = !path.split('.').any(str::is_empty) && path.split('.').count() <= MAX_PATH_SEGMENTS;
            ensure!(is_path, "--set needs a field before the =: 1 to {MAX_PATH_SEGMENTS} names, separated by dots");
            let value = parse_value(text).with_context(|| format!("--set {path}"))?;
            set_field(object, path, value);
        }
        Ok(())
    }
}

fn parse_value(text: &str) -> anyhow::Result<Value> {
    match text.strip_prefix('@') {
        Some(file) => Ok(read_secret_file(Path::new(file))?.into()),
        None => Ok(serde_json::from_str(text).unwrap_or_else(|_| text.into())),
    }
}

/// Merges `value` into the field at a path such as `tls.ca`.
pub(super) fn set_field(object: &mut Value, path: &str, value: Value) {
    let patch = path.rsplit('.').fold(value, |value, name| json!({name: value}));
    merge(object, patch);
}

/// Applies a JSON merge patch (RFC 7396). The case of names is ignored, because the gateway lowercases header names.
pub(super) fn merge(target: &mut Value, patch: Value) {
    let Value::Object(changes) = patch else {
        *target = patch;
        return;
    };
    let mut fields = if let Value::Object(fields) = target.take() { fields } else { Map::new() };
    for (name, change) in changes {
        let stored_name = fields.keys().find(|stored| stored.eq_ignore_ascii_case(&name)).cloned();
        let mut value = stored_name.and_then(|stored| fields.remove(&stored)).unwrap_or_default();
        merge(&mut value, change);
        if !value.is_null() {
            fields.insert(name, value);
        }
    }
    *target = Value::Object(fields);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_changes_nested_fields_and_removes_null() {
        let mut push = json!({"qos": 1, "tls": {"key": "***", "alpn": ["a"]}, "headers": {"x-a": "***", "x-b": "***"}});
        merge(
            &mut push,
            json!({"qos": null, "tls": {"alpn": ["b"]}, "headers": {"X-A": "1", "X-B": null}, "batch": {}}),
        );
        assert_eq!(push, json!({"tls": {"key": "***", "alpn": ["b"]}, "headers": {"X-A": "1"}, "batch": {}}));
    }
}
