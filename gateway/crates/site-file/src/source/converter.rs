//! Converts a site file's TOML to JSON, with its variables and with the files and secrets that it refers to.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};
use tidegate_base::digest::sha256_hex;
use tidegate_base::secret::MASK;
use tidegate_base::text::text_encoding::{MAX_FILE_BYTES, TextEncoding, spreadsheet_text};
use tidegate_base::tls::pem::decode_with_lf;
use tidegate_feature::site_file::field_errors::FieldError;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::files::FileSource;
use super::syntax::to_json;
use super::variables::declarations::{Environment, check_environment_name};
use super::variables::positions::{TextPosition, driver_setting};
use super::variables::substitution::{SubstitutionError, Variables};
use crate::{FILE_SECTIONS, PLUGIN_CONTENT, can_be_reference};

/// The total size of the plugins, files and variables that a site file refers to. It is the default of
/// `plugins.tenant_bytes`.
pub(super) const MAX_INCLUDED_BYTES: usize = 64 << 20;
/// Stands in for a value that could not be read, so that the gateway can still check the rest.
const UNRESOLVED: &str = "unresolved";
/// Looking for a similar name makes an unknown variable expensive.
const MAX_SUBSTITUTION_ERRORS: usize = 200;
const MAX_WARNINGS: usize = 200;

/// What a conversion yields besides the site file. Paths have the names that the gateway gets.
#[derive(Default)]
pub(super) struct ConversionReport {
    /// The values that could not be read or converted.
    pub(super) errors: Vec<FieldError>,
    /// The likely slips with variables.
    pub(super) warnings: Vec<FieldError>,
    /// The paths at which a variable could not be substituted. The reason may be reported at its declaration.
    pub(super) unsubstituted: Vec<Vec<String>>,
    /// The values of the references and of the secret variables.
    pub(super) secrets: Vec<String>,
    /// The digests of the plugins, of the tables and of the drivers' files.
    pub(super) file_digests: BTreeSet<String>,
    /// The paths of the files that it includes, as it has them.
    pub(super) files: Vec<String>,
    /// For each key with a variable, by its path, how the file spells it.
    pub(super) written_keys: BTreeMap<Vec<String>, String>,
}

#[derive(Clone, Copy)]
enum ReferenceKind<'t> {
    Environment,
    File,
    /// A file among a driver's settings, such as a register map, with its encoding. It is not a secret.
    DriverFile(Option<&'t str>),
}

pub(super) struct Converter<'a> {
    text: &'a str,
    files: FileSource<'a>,
    environment: Environment<'a>,
    /// `None` for a file without `[variables]`, in which `${` is ordinary text.
    variables: Option<Variables>,
    /// The path of the value that is being converted.
    path: Vec<String>,
    remaining_bytes: usize,
    /// The settings of the current driver that have a secret variable.
    driver_secrets: Map<String, Value>,
    report: ConversionReport,
}

impl<'a> Converter<'a> {
    pub(super) fn new(
        text: &'a str,
        files: FileSource<'a>,
        environment: Environment<'a>,
        variables: Option<Variables>,
    ) -> Self {
        Self {
            text,
            files,
            environment,
            path: Vec::new(),
            remaining_bytes: MAX_INCLUDED_BYTES,
            driver_secrets: Map::new(),
            report: ConversionReport {
                secrets: variables.iter().flat_map(Variables::secrets).collect(),
                ..ConversionReport::default()
            },
            variables,
        }
    }

    /// `document` no longer has `[variables]`.
    pub(super) fn convert_site_file(mut self, document: &DeTable<'_>) -> (Value, ConversionReport) {
        self.report.warnings.extend(self.variables.iter().flat_map(Variables::check_values));
        // The name comes first, because all other values can use it.
        let name = document.get("site").and_then(|site| site.get_ref().get("name"));
        self.path.push("site".to_owned());
        let name = name.map(|name| self.convert_at("name", name));
        self.path.pop();
        let is_valid = self.failure_count() == 0;
        if let Some(variables) = &mut self.variables {
            if let Some(name) = &name {
                variables.set_site_name(is_valid.then(|| name.clone()));
            }
            variables.resolve_defaults(&mut self.report.errors);
        }
        let mut site = Value::Object(self.convert_table(document));
        if let Some(name) = name {
            site["site"]["name"] = name;
        }
        self.report.warnings.extend(self.variables.iter().flat_map(Variables::check_unused));
        (site, self.report)
    }

    fn failure_count(&self) -> usize {
        self.report.errors.len() + self.report.unsubstituted.len()
    }

    fn convert_table(&mut self, table: &DeTable<'_>) -> Map<String, Value> {
        let has_file = matches!(&self.path[..], [section, _] if FILE_SECTIONS.contains(&section.as_str()));
        let failures_before = self.failure_count();
        let mut fields = Map::new();
        for (key, value) in table {
            let key: &str = key.get_ref();
            if self.path == ["site"] && key == "name" {
                continue;
            }
            let name = self.convert_key(key);
            if fields.insert(name.clone(), self.convert_at(&name, value)).is_some() {
                let message = "occurs twice once the variables are substituted".to_owned();
                self.report.errors.push(FieldError { path: [&self.path[..], &[name]].concat(), message });
            }
        }
        if matches!(&self.path[..], [section, _, field] if section == "inputs" && field == "driver")
            && let Err(message) = self.include_driver_secrets(&mut fields)
        {
            self.report.errors.push(FieldError { path: self.path.clone(), message });
        }
        // The path of the file may itself be a reference that could not be resolved.
        if has_file
            && self.failure_count() == failures_before
            && let Err(message) = self.include_item_file(&mut fields)
        {
            self.report.errors.push(FieldError { path: [&self.path[..], &["file".to_owned()]].concat(), message });
        }
        fields
    }

    fn convert_key(&mut self, key: &str) -> String {
        self.path.push(key.to_owned());
        let name = self.substitute_text(key, TextPosition::of_key).unwrap_or_else(|| key.to_owned());
        self.path.pop();
        if name != key {
            let path = [&self.path[..], std::slice::from_ref(&name)].concat();
            self.report.written_keys.insert(path, key.to_owned());
        }
        name
    }

    /// Records a failure, and returns `None` for it.
    fn substitute(&mut self, text: &str, position_of: fn(&[String]) -> TextPosition) -> Option<Value> {
        if self.variables.is_none() && text.contains("${site.name}") {
            self.warn("${site.name} is not substituted".to_owned());
        }
        let Some(variables) = self.variables.as_mut().filter(|_| text.contains('$')) else { return Some(text.into()) };
        if self.report.errors.len() < MAX_SUBSTITUTION_ERRORS {
            match (variables.substitute(text, position_of(&self.path)), driver_setting(&self.path)) {
                (Ok(result), Some(setting)) if result.has_secret => {
                    self.driver_secrets.insert(setting.to_owned(), result.value);
                    return Some(MASK.into());
                }
                (Ok(result), _) => {
                    for message in result.warnings {
                        self.warn(message);
                    }
                    return Some(result.value);
                }
                (Err(SubstitutionError::Invalid(message)), _) => {
                    self.report.errors.push(FieldError { path: self.path.clone(), message });
                }
                (Err(SubstitutionError::AlreadyReported), _) => {}
            }
        }
        self.report.unsubstituted.push(self.path.clone());
        None
    }

    fn warn(&mut self, message: String) {
        if self.report.warnings.len() < MAX_WARNINGS {
            self.report.warnings.push(FieldError { path: self.path.clone(), message });
        }
    }

    fn substitute_text(&mut self, text: &str, position_of: fn(&[String]) -> TextPosition) -> Option<String> {
        Some(self.substitute(text, position_of)?.as_str()?.to_owned())
    }

    fn convert_at(&mut self, segment: &str, value: &Spanned<DeValue<'_>>) -> Value {
        self.path.push(segment.to_owned());
        let converted = self.convert(value).unwrap_or_else(|message| {
            self.report.errors.push(FieldError { path: self.path.clone(), message });
            UNRESOLVED.into()
        });
        self.path.pop();
        converted
    }

    fn convert(&mut self, value: &Spanned<DeValue<'_>>) -> Result<Value, String> {
        Ok(match value.get_ref() {
            DeValue::String(text) => self.substitute(text, TextPosition::of_value).unwrap_or_else(|| UNRESOLVED.into()),
            DeValue::Array(items) => {
                let items = items.iter().enumerate();
                items.map(|(index, item)| self.convert_at(&index.to_string(), item)).collect()
            }
            DeValue::Table(table) => match self.reference(table) {
                Some((kind, argument)) => match self.substitute_text(argument, |_| TextPosition::Name) {
                    Some(argument) => self.resolve(kind, &argument)?,
                    None => UNRESOLVED.into(),
                },
                None => Value::Object(self.convert_table(table)),
            },
            _ => to_json(self.text, value)?,
        })
    }

    /// Recognizes `{ env = "NAME" }` and `{ file = "PATH" }`, and returns the name or path. A driver's file can also have
    /// an `encoding`.
    fn reference<'t>(&self, table: &'t DeTable<'_>) -> Option<(ReferenceKind<'t>, &'t str)> {
        let is_in_driver = matches!(&self.path[..], [section, _, field, settings, _, ..]
            if [section, field, settings] == ["inputs", "driver", "settings"]);
        let text_of = |name: &str| table.get(name).and_then(|value| value.get_ref().as_str());
        let encoding = text_of("encoding");
        if is_in_driver
            && table.len() == 1 + usize::from(encoding.is_some())
            && let Some(file) = text_of("file")
        {
            return Some((ReferenceKind::DriverFile(encoding), file));
        }
        let (key, argument) = table.iter().next().filter(|_| table.len() == 1)?;
        let kind = match &**key.get_ref() {
            "file" if can_be_reference(&self.path) => ReferenceKind::File,
            "env" if can_be_reference(&self.path) => ReferenceKind::Environment,
            _ => return None,
        };
        Some((kind, argument.get_ref().as_str()?))
    }

    fn resolve(&mut self, kind: ReferenceKind<'_>, argument: &str) -> Result<Value, String> {
        match kind {
            ReferenceKind::Environment => self.include_secret(self.read_variable(argument)?),
            ReferenceKind::File => {
                let secret = self.read_file(argument, decode_with_lf)?;
                self.include_secret(secret)
            }
            ReferenceKind::DriverFile(label) => {
                let encoding = label.map(str::parse::<TextEncoding>).transpose();
                let encoding = encoding.map_err(|reason| format!("encoding {reason}"))?;
                let files = self.files;
                let decode =
                    |bytes: Vec<u8>| spreadsheet_text(&bytes, encoding.or_else(|| files.legacy_encoding(&bytes)));
                let text = self.read_file(argument, decode)?;
                self.reserve(text.len())?;
                self.report.file_digests.insert(sha256_hex(text.as_bytes()));
                Ok(text.into())
            }
        }
    }

    /// Puts the secret variables and environment variables in a driver's settings into its `secrets`.
    ///
    /// Only the gateway knows which settings are secrets, and for any other, `{ env = "NAME" }` is an ordinary table.
    /// A missing environment variable is ignored here; the gateway reports it if the setting is a secret.
    fn include_driver_secrets(&mut self, driver: &mut Map<String, Value>) -> Result<(), String> {
        let mut found = std::mem::take(&mut self.driver_secrets);
        for (name, value) in driver.get("settings").and_then(Value::as_object).into_iter().flatten() {
            if value.as_object().is_some_and(|table| table.len() == 1)
                && let Some(Ok(secret)) = value["env"].as_str().map(|variable| self.read_variable(variable))
            {
                found.insert(name.clone(), self.include_secret(secret)?);
            }
        }
        if !found.is_empty()
            && let Value::Object(secrets) = driver.entry("secrets").or_insert_with(|| Map::new().into())
        {
            secrets.extend(found);
        }
        Ok(())
    }

    fn read_variable(&self, name: &str) -> Result<String, String> {
        check_environment_name(name)?;
        let other_cause = match self.files {
            FileSource::Directory(_) => "",
            FileSource::Revision { .. } => ", or the site's configuration does not list it in rollouts.environment",
        };
        (self.environment)(name)
            .ok_or_else(|| format!("the environment variable {name} is not set, or is empty{other_cause}"))
    }

    fn read_file(&mut self, file: &str, decode: impl FnOnce(Vec<u8>) -> io::Result<String>) -> Result<String, String> {
        if file.contains('\n') {
            return Err("file must be the path of a file, not its content".to_owned());
        }
        self.report.files.push(file.to_owned());
        let text = self.files.read(file, MAX_FILE_BYTES, decode)?;
        match text.strip_suffix('\n').unwrap_or(&text) {
            "" => Err(format!("{} is empty", self.files.describe(file))),
            text => Ok(text.to_owned()),
        }
    }

    fn include_secret(&mut self, secret: String) -> Result<Value, String> {
        self.reserve(secret.len())?;
        self.report.secrets.push(secret.clone());
        Ok(secret.into())
    }

    /// Adds the content of a plugin's or a table's file, and replaces its path by its name. The gateway reports a
    /// missing `file`.
    fn include_item_file(&mut self, fields: &mut Map<String, Value>) -> Result<(), String> {
        let Some(Value::String(path)) = fields.get_mut("file") else { return Ok(()) };
        self.report.files.push(path.clone());
        let file = std::mem::take(path);
        *path = Path::new(&file).file_name().unwrap_or_default().to_string_lossy().into_owned();
        let content = self.files.read(&file, MAX_INCLUDED_BYTES as u64, Ok)?;
        self.reserve(content.len())?;
        self.report.file_digests.insert(sha256_hex(&content));
        fields.insert(PLUGIN_CONTENT.to_owned(), STANDARD.encode(content).into());
        Ok(())
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), String> {
        self.remaining_bytes = self.remaining_bytes.checked_sub(bytes).ok_or_else(|| {
            format!(
                "the plugins and files that the site file includes are larger than {} MiB in total",
                MAX_INCLUDED_BYTES >> 20
            )
        })?;
        Ok(())
    }
}
