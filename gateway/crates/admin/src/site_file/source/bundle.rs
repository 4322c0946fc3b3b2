//! Checks that a site file can become a revision, and finds the files that must travel with it.
//!
//! The centre does not know the variables of its sites, so it looks at the file as it is written. Each site validates
//! the rest.

use std::collections::BTreeSet;

use serde_json::Value;
use toml::Spanned;
use toml::de::DeValue;

use super::reader::SiteFile;
use super::syntax::{TomlFile, to_json};
use super::variables::SECTION;
use super::variables::declarations::Declarations;
use super::variables::positions::{TextPosition, driver_setting};
use super::variables::slips::braced_names;
use crate::site_file::field_errors::FieldErrors;
use crate::site_file::{FILE_SECTIONS, FieldError, can_be_reference, document};

/// A header or a driver's setting counts as a secret if its name has one of these.
const SECRET_NAME_PARTS: [&str; 7] = ["auth", "cookie", "credential", "key", "pass", "secret", "token"];
const SECRET_ADVICE: &str = "a revision holds no secret; declare a variable with `secret = true` and no default, and give \
                             each site its value";

/// Returns the paths of the plugins, tables, register maps and CA certificates, as the file has them. Other files, and
/// those whose paths have variables, must be at the site.
///
/// # Errors
/// Fails with a line for each error, such as a secret.
pub fn files_to_bundle(source: &TomlFile) -> Result<BTreeSet<String>, Vec<String>> {
    let table = source.parse()?;
    let mut errors = Vec::new();
    if let Some(section) = table.get(SECTION) {
        Declarations::parse(&source.text, section, &mut errors);
    }
    let root = Spanned::new(0..0, DeValue::Table(table));
    let mut written = to_json(&source.text, &root).map_err(|message| vec![format!("{}:1: {message}", source.name)])?;
    let variables = written.as_object_mut().and_then(|sections| sections.remove(SECTION));
    let mut scan = Scan { variables, path: Vec::new(), files: BTreeSet::new(), errors };
    scan.visit(&written);
    let has_link =
        written["outputs"].as_object().into_iter().flatten().any(|(_, output)| output["format"] == "tidegate");
    if !has_link {
        let message = "a revision needs the sites' output to this gateway, with format = \"tidegate\"".to_owned();
        scan.errors.push(FieldError { path: Vec::new(), message });
    }
    let mut outline_errors = FieldErrors::default();
    document::split(written, &mut outline_errors);
    scan.errors.extend(outline_errors.into_vec());
    if scan.errors.is_empty() { Ok(scan.files) } else { Err(SiteFile::locate_errors(source, scan.errors)) }
}

struct Scan {
    /// The table `[variables]`.
    variables: Option<Value>,
    path: Vec<String>,
    files: BTreeSet<String>,
    errors: Vec<FieldError>,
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
                if let Some(file) = file.filter(|_| is_bundled) {
                    if self.variables.is_none() || !file.contains("${") {
                        self.files.insert(file.to_owned());
                    }
                } else if !(is_single && can_be_reference(&self.path) && (file.is_some() || value["env"].is_string())) {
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

    fn check_text(&mut self, text: &str) {
        let secrets = if self.is_secret_field() { vec![text] } else { secrets_in_url(text) };
        if secrets.iter().any(|secret| !secret.is_empty() && !self.comes_from_site(secret)) {
            self.errors.push(FieldError { path: self.path.clone(), message: SECRET_ADVICE.to_owned() });
        }
    }

    fn is_secret_field(&self) -> bool {
        // The gateway hides all headers, and only a driver knows which of its settings are secrets.
        let name = match &self.path[..] {
            [.., table, name] if table == "headers" => Some(name.as_str()),
            path => driver_setting(path),
        };
        name.map_or_else(|| TextPosition::of_value(&self.path) == TextPosition::Secret, suggests_secret)
    }

    /// Whether the text uses a variable that has no default.
    fn comes_from_site(&self, text: &str) -> bool {
        let Some(variables) = &self.variables else { return false };
        braced_names(text).any(|name| variables[name].as_object().is_some_and(|fields| !fields.contains_key("default")))
    }
}

/// The password of a URL's login, and the parameters whose names suggest a secret. InfluxDB calls its password `p`.
fn secrets_in_url(text: &str) -> Vec<&str> {
    let Some((_, rest)) = text.split_once("://") else { return Vec::new() };
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    let password = location.split('/').next().and_then(|authority| authority.rsplit_once('@')?.0.split_once(':'));
    let parameters = query.split('&').filter_map(|parameter| parameter.split_once('='));
    let parameters = parameters.filter(|(name, _)| *name == "p" || suggests_secret(name));
    password.into_iter().chain(parameters).map(|(_, secret)| secret).collect()
}

fn suggests_secret(name: &str) -> bool {
    let name = name.to_lowercase();
    SECRET_NAME_PARTS.iter().any(|part| name.contains(part)) && name != "authentication"
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINK: &str = "[variables]\nkey = { type = 'string', secret = true }\nweak = 'hunter2'\n\
                        [outputs.central]\nformat = 'tidegate'\npassword = '${key}'\n";

    fn scan(rest: &str) -> Result<BTreeSet<String>, Vec<String>> {
        files_to_bundle(&TomlFile { name: "site.toml".to_owned(), text: format!("{LINK}{rest}") })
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
        ] {
            let lines = scan(secret).err().unwrap_or_default();
            assert!(
                matches!(&lines[..], [line] if line.starts_with("site.toml:7: ") && line.contains("no secret")),
                "{lines:?}"
            );
            assert!(!lines[0].contains("hunter2"));
        }
        assert!(scan("[inputs.plc.driver.settings]\npassword = 'hunter2'").is_err());
        assert!(scan("[rule.typo]").is_err());
    }
}
