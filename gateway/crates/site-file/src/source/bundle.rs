//! Checks that a site file can become a revision, and finds the files that must travel with it.
//!
//! The centre does not know the variables of its sites, so it looks at the file as it is written. Each site validates
//! the rest.

use std::collections::BTreeSet;

use serde_json::Value;
use tidegate_base::config::{Config, Profile};
use tidegate_base::secret::MASK;
use tidegate_base::secret::names::is_secret_parameter;
use tidegate_base::secret::settings::has_secret_name;
use tidegate_base::secret::text::find;
use tidegate_feature::Features;
use tidegate_feature::site_file::field_errors::{FieldError, FieldErrors};
use toml::Spanned;
use toml::de::DeValue;

use super::reader::SiteFile;
use super::syntax::{TomlFile, to_json};
use super::variables::SECTION;
use super::variables::declarations::Declarations;
use super::variables::positions::{TextPosition, driver_setting, setting_path};
use super::variables::substitution::{MAX_SUBSTITUTED_BYTES, STRING_SUFFIX};
use crate::{FILE_SECTIONS, can_be_reference, document};

/// Stands for a variable whose value each site sets. No name, URL or JSON text gives it a meaning.
const SITE_VALUE: char = '\u{e000}';
const SECRET_ADVICE: &str = "a revision holds no secret; declare a variable with `secret = true` and no default, and give \
                             each site its value";

/// Returns the paths of the plugins, tables, register maps and CA certificates, as the file has them. Other files, and
/// those whose paths have variables, must be at the site.
///
/// # Errors
/// Fails with a line for each error, such as a secret.
pub fn files_to_bundle(source: &TomlFile, features: Features) -> Result<BTreeSet<String>, Vec<String>> {
    let table = source.parse()?;
    let mut errors = Vec::new();
    if let Some(section) = table.get(SECTION) {
        Declarations::parse(&source.text, section, &mut errors);
    }
    let root = Spanned::new(0..0, DeValue::Table(table));
    let mut written = to_json(&source.text, &root).map_err(|message| vec![format!("{}:1: {message}", source.name)])?;
    let variables = written.as_object_mut().and_then(|sections| sections.remove(SECTION));
    let mut scan = Scan { variables, path: Vec::new(), files: BTreeSet::new(), errors, substituted_bytes: 0 };
    scan.visit(&written);
    // A default is stored even if nothing uses it.
    if let Some(variables) = scan.variables.clone() {
        scan.visit_at(SECTION.to_owned(), &variables);
    }
    let has_link =
        written["outputs"].as_object().into_iter().flatten().any(|(_, output)| output["format"] == "tidegate");
    if !has_link {
        let message = "a revision needs the sites' output to this gateway, with format = \"tidegate\"".to_owned();
        scan.errors.push(FieldError { path: Vec::new(), message });
    }
    let mut outline_errors = FieldErrors::default();
    let config = Config::for_profile(&features.settings(), Profile::Standard);
    document::split(features, &config, written, &mut outline_errors);
    scan.errors.extend(outline_errors.into_vec());
    if scan.errors.is_empty() { Ok(scan.files) } else { Err(SiteFile::locate_errors(source, scan.errors)) }
}

struct Scan {
    /// The table `[variables]`.
    variables: Option<Value>,
    path: Vec<String>,
    files: BTreeSet<String>,
    errors: Vec<FieldError>,
    /// What the defaults have added to the texts so far.
    substituted_bytes: usize,
}

impl Scan {
    fn visit(&mut self, value: &Value) {
        match value {
            Value::String(text) => self.check_text(text),
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    self.visit_at(index.to_string(), item);
                }
            }
            Value::Object(fields) => {
                let is_single = fields.len() == 1;
                let file = value["file"].as_str();
                let path: Vec<_> = self.path.iter().map(String::as_str).collect();
                let is_bundled = match path[..] {
                    [section, _] => FILE_SECTIONS.contains(&section),
                    ["inputs", _, "driver", "settings", _, ..] => {
                        fields.len() == 1 + usize::from(value["encoding"].is_string())
                    }
                    [.., "ca"] => is_single,
                    _ => false,
                };
                let takes_reference = can_be_reference(&self.path) || driver_setting(&self.path).is_some();
                if let Some(file) = file.filter(|_| is_bundled) {
                    if self.variables.is_none() || !file.contains("${") {
                        self.files.insert(file.to_owned());
                    }
                } else if !(is_single && takes_reference && (file.is_some() || value["env"].is_string())) {
                    for (name, field) in fields {
                        self.visit_at(name.clone(), field);
                    }
                }
            }
            _ => {}
        }
    }

    fn visit_at(&mut self, segment: String, value: &Value) {
        self.path.push(segment);
        self.visit(value);
        self.path.pop();
    }

    fn check_text(&mut self, written: &str) {
        let text = self.with_defaults(written, true);
        self.substituted_bytes += text.len().saturating_sub(written.len());
        let has_secret = if self.is_secret_field(&text) {
            let is_header = self
                .path
                .iter()
                .rev()
                .take(2)
                .any(|name| name == "headers" || name.eq_ignore_ascii_case("authorization"));
            text != MASK && !comes_from_site(if is_header { without_scheme(&text) } else { &text })
        } else {
            find(&text).into_iter().any(|secret| !comes_from_site(&text[secret.range]))
        };
        if has_secret {
            self.errors.push(FieldError { path: self.path.clone(), message: SECRET_ADVICE.to_owned() });
        }
    }

    fn is_secret_field(&self, text: &str) -> bool {
        match (&self.path[..], driver_setting(&self.path), setting_path(&self.path)) {
            // Only a driver knows which of its settings are secrets, so even a plain `key` counts.
            (_, Some(name), _) => is_secret_parameter(name, text),
            (_, _, Some(setting)) => has_secret_name(setting, text),
            // The gateway hides all headers, but most are harmless.
            ([.., table, name], ..) if table == "headers" => is_secret_parameter(name, text),
            (path, ..) => TextPosition::of_value(path) == TextPosition::Secret,
        }
    }

    /// The text that a site gets if it sets only the variables that it must. Those become [`SITE_VALUE`]. A default can
    /// use other variables, but theirs cannot.
    fn with_defaults(&self, written: &str, may_nest: bool) -> String {
        let Some(variables) = &self.variables else { return written.to_owned() };
        let mut parts = written.split("${");
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (name, rest) = part.split_once('}').unwrap_or(("", part));
            let declaration = &variables[name.trim_end_matches(STRING_SUFFIX)];
            match if declaration.is_object() { declaration.get("default") } else { Some(declaration) } {
                // A short file must not fill the memory. Each site refuses it at this limit.
                _ if self.substituted_bytes + text.len() > written.len() + MAX_SUBSTITUTED_BYTES => {
                    text.push(SITE_VALUE);
                }
                None => text.push(SITE_VALUE),
                Some(Value::String(default)) if may_nest => text += &self.with_defaults(default, false),
                Some(Value::String(default)) => text += default,
                Some(default) => text += &default.to_string(),
            }
            text += rest;
        }
        text
    }
}

/// Whether a secret has no text of its own, apart from the punctuation between variables.
fn comes_from_site(secret: &str) -> bool {
    secret.is_empty() || (secret.contains(SITE_VALUE) && !secret.contains(char::is_alphanumeric))
}

/// Removes what leads up to the secret in a header, as in `Bearer `, `Token USER:` or `session=`.
fn without_scheme(header: &str) -> &str {
    let lead = header.split(SITE_VALUE).next().unwrap_or_default();
    if lead.len() < header.len() && lead.ends_with([' ', ':', '=']) { &header[lead.len()..] } else { header }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINK: &str = "[variables]\nkey = { type = 'string', secret = true }\nweak = 'hunter2'\n\
                        [outputs.central]\nformat = 'tidegate'\npassword = '${key}'\n";

    fn scan(rest: &str) -> Result<BTreeSet<String>, Vec<String>> {
        files_to_bundle(&TomlFile { name: "site.toml".to_owned(), text: format!("{LINK}{rest}") }, Features(&[]))
    }

    #[test]
    fn plugins_maps_and_cas_travel_but_keys_do_not() {
        let files = scan(
            "tls = { ca = { file = 'ca.crt' }, key = { file = '/etc/box.key' } }
             headers = { Title = 'Shop', Authorization = 'Bearer ${key}' }
             [plugins.filter]\nfile = 'code/filter.js'\n[tables.limits]\nfile = '${weak}.csv'
             [inputs.meter.driver.settings]\nunits = [{ map = { file = 'map.csv' } }, { map = { file = 'old.csv', encoding = 'cp1252' } }]\nuser = 'me'\npassword = { env = 'P' }",
        );
        assert_eq!(files, Ok(["ca.crt", "code/filter.js", "map.csv", "old.csv"].map(str::to_owned).into()));
    }

    #[test]
    fn secrets_are_refused_with_their_lines() {
        for secret in [
            "token = 'hunter2'",
            "token = '${weak}'",
            "uri = 'mqtt://me:hunter2@broker'",
            "uri = 'http://influx/write?u=me&p=hunter2'",
            "headers.X-Api-Key = 'hunter2'",
            "tls.key = 'hunter2'",
            "uri = '${weak}/write?p=hunter2'",
            "uri = 'mqtt://me:${weak}@broker'",
            "proxy.password = 'hunter2${key}'",
            "headers.Authorization = 'Basic hunter2-${key}'",
            r#"tls.certificate = "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----""#,
            "filters = [{ plugin = 'sign', settings.apiKey = 'hunter2' }]",
            r#"filters = [{ plugin = 'sign', settingsJson = '{"token": "hunter2"}' }]"#,
        ] {
            let lines = scan(secret).err().unwrap_or_default();
            assert!(
                matches!(&lines[..], [line] if line.starts_with("site.toml:7: ") && line.contains("no secret")),
                "{lines:?}"
            );
            assert!(!lines[0].contains("hunter2"));
        }
        assert!(scan("[inputs.plc.driver.settings]\npassword = 'hunter2'").is_err());
        let text = LINK.replace("'hunter2'", "'mqtt://me:hunter2@broker'");
        let lines =
            files_to_bundle(&TomlFile { name: "site.toml".to_owned(), text }, Features(&[])).err().unwrap_or_default();
        assert!(matches!(&lines[..], [line] if line.starts_with("site.toml:3: variables.weak: ")), "{lines:?}");
        let from_site = "uri = 'http://h/{token}?p=${key}'\nheaders.Authorization = 'Token me:${key}'";
        assert_eq!(scan(from_site), Ok(BTreeSet::new()));
        assert!(scan("[rule.typo]").is_err());
    }
}
