//! Reads a site file into the JSON that the gateway applies, and maps errors back to the file's lines.
//!
//! Errors never quote the file, because any line may contain a secret.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use anyhow::{Context as _, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Number, Value};
use tidegate_admin::site::toml_writer::format_key;
use tidegate_admin::site::{FieldError, PLUGIN_CONTENT, can_be_reference};
use tidegate_base::text::text_encoding::{MAX_FILE_BYTES, read_spreadsheet_text, read_text};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::toml_terms::in_toml_terms;
use crate::cli::secrets::{read_text_with_lf, read_variable};
use crate::cli::terminal::eprint;

/// The default of `limits.bulk_bytes`.
const MAX_SITE_BYTES: u64 = 16 << 20;
/// The total size of the plugins, files and variables that a site file refers to. It is the default of
/// `plugins.tenant_bytes`.
const MAX_INCLUDED_BYTES: usize = 64 << 20;
/// Stands in for a value that could not be read, so that the gateway can still check the rest.
const UNRESOLVED: &str = "unresolved";
/// Hiding a shorter value in a message would only garble the words that contain it.
const MIN_HIDDEN_BYTES: usize = 4;

/// A site file with valid TOML syntax.
pub(in crate::cli) struct SiteFile {
    /// The path as the user gave it.
    name: String,
    text: String,
    /// The site, with all references resolved.
    pub(in crate::cli) site: Value,
    /// The values that could not be read or converted.
    errors: Vec<FieldError>,
    /// The values of the references.
    secrets: Vec<String>,
}

impl SiteFile {
    /// Reads the file and everything that it refers to.
    ///
    /// # Errors
    /// Fails if the file is unreadable or is not TOML, after printing the syntax errors. For the other errors, see
    /// [`Self::has_errors`].
    pub(in crate::cli) fn read(file: &Path) -> anyhow::Result<Self> {
        let name = file.display().to_string();
        let text = read_text(file, MAX_SITE_BYTES).with_context(|| format!("cannot read {name}"))?;
        let text = text.replace("\r\n", "\n");
        let directory = file.parent().unwrap_or(Path::new(""));
        Self::parse(&name, text, directory, &read_variable).map_err(|lines| print_errors(&name, &lines))
    }

    fn parse(
        name: &str,
        text: String,
        directory: &Path,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, Vec<String>> {
        let (document, syntax_errors) = DeTable::parse_recoverable(&text);
        if !syntax_errors.is_empty() {
            return Err(syntax_error_lines(name, &text, &syntax_errors));
        }
        let mut converter = Converter {
            text: &text,
            directory,
            variable,
            path: Vec::new(),
            remaining_bytes: MAX_INCLUDED_BYTES,
            errors: Vec::new(),
            secrets: Vec::new(),
        };
        let site = Value::Object(converter.convert_table(document.get_ref()));
        let Converter { errors, secrets, .. } = converter;
        drop(document);
        Ok(Self { name: name.to_owned(), text, site, errors, secrets })
    }

    /// Whether a value could not be read. The site must then not be applied.
    pub(in crate::cli) fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Fails, after printing the errors, if a value in the table at `path` could not be read.
    pub(in crate::cli) fn require_readable(&self, path: &[&str]) -> anyhow::Result<()> {
        let is_inside = |error: &FieldError| error.path.iter().take(path.len()).eq(path);
        if self.errors.iter().any(is_inside) { Err(self.report_errors(Vec::new())) } else { Ok(()) }
    }

    /// Describes the gateway's warnings about a file without errors.
    pub(in crate::cli) fn warning_lines(&self, warnings: Vec<FieldError>) -> Vec<String> {
        if warnings.is_empty() {
            return Vec::new();
        }
        self.error_lines(warnings).iter().map(|line| format!("warning: {line}")).collect()
    }

    /// Prints the file's own errors and those that the gateway found, and returns the error that ends the command.
    pub(in crate::cli) fn report_errors(&self, gateway_errors: Vec<FieldError>) -> anyhow::Error {
        print_errors(&self.name, &self.error_lines(gateway_errors))
    }

    fn error_lines(&self, mut gateway_errors: Vec<FieldError>) -> Vec<String> {
        for error in &mut gateway_errors {
            if let [.., field] = &mut error.path[..]
                && field == PLUGIN_CONTENT
            {
                "file".clone_into(field);
            }
            for secret in self.secrets.iter().filter(|secret| secret.len() >= MIN_HIDDEN_BYTES) {
                error.message = error.message.replace(secret, "***");
            }
        }
        // What the gateway says about a stand-in value is of no use.
        gateway_errors.retain(|error| !self.errors.iter().any(|own| own.path.starts_with(&error.path)));
        let (document, _) = DeTable::parse_recoverable(&self.text);
        let root = Spanned::new(0..0, DeValue::Table(document.into_inner()));
        let line_index = LineIndex::new(&self.text);
        let describe = |FieldError { path, message }: &FieldError| {
            let (offset, field, value) = locate(&root, path);
            let message = in_toml_terms(path, value, message);
            let (line, separator) = (line_index.line_of(offset), if field.is_empty() { "" } else { ": " });
            (line, format!("{}:{line}: {field}{separator}{message}", self.name))
        };
        let mut lines: Vec<_> = self.errors.iter().chain(&gateway_errors).map(describe).collect();
        lines.sort_by_key(|(line, _)| *line);
        lines.into_iter().map(|(_, text)| text).collect()
    }
}

fn print_errors(name: &str, lines: &[String]) -> anyhow::Error {
    for line in lines {
        eprint(line);
    }
    let count = if lines.len() == 1 { "1 error".to_owned() } else { format!("{} errors", lines.len()) };
    anyhow!("{name} has {count}; nothing was changed")
}

/// Describes the first error of each line. The parser's later errors in a line follow from the first.
fn syntax_error_lines(name: &str, text: &str, errors: &[toml::de::Error]) -> Vec<String> {
    let line_index = LineIndex::new(text);
    let mut errors: Vec<_> =
        errors.iter().map(|error| (line_index.line_of(error.span().map_or(0, |span| span.start)), error)).collect();
    errors.sort_by_key(|(line, _)| *line);
    errors.dedup_by_key(|(line, _)| *line);
    let source_lines: Vec<_> = text.split('\n').collect();
    let describe = |(line, error): (usize, &toml::de::Error)| {
        format!("{name}:{line}: {}{}", error.message(), syntax_hint(source_lines[line - 1], error.message()))
    };
    errors.into_iter().map(describe).collect()
}

/// Names the causes that are hard to see in an editor, or that the parser's message does not explain.
fn syntax_hint(line: &str, message: &str) -> &'static str {
    if line.starts_with("```") {
        "; remove this Markdown fence"
    } else if line.contains(['“', '”', '„', '‘', '’']) {
        "; this line has typographic quotation marks: use \" or '"
    } else if line.contains(['\u{a0}', '\u{200b}', '\u{202f}', '\u{feff}']) {
        "; this line has a non-breaking or invisible space: retype it"
    } else if line.contains('\\') && (message.contains("escape") || message.contains("unicode")) {
        "; put text with backslashes in single quotes"
    } else {
        ""
    }
}

/// The offsets of a text's line feeds.
struct LineIndex(Vec<usize>);

impl LineIndex {
    fn new(text: &str) -> Self {
        Self(text.match_indices('\n').map(|(offset, _)| offset).collect())
    }

    fn line_of(&self, offset: usize) -> usize {
        self.0.partition_point(|&line_feed| line_feed < offset) + 1
    }
}

/// Returns the offset of the value at `path`, or else of the nearest value that encloses it, the path as text,
/// and the value.
fn locate<'a, 't>(root: &'a Spanned<DeValue<'t>>, path: &[String]) -> (usize, String, Option<&'a DeValue<'t>>) {
    let (mut value, mut offset, mut field) = (Some(root), 0, String::new());
    for segment in path {
        let parent = value.map(Spanned::get_ref);
        if let (Some(DeValue::Array(items)), Ok(index)) = (parent, segment.parse::<usize>()) {
            value = items.get(index);
            field.push_str(&format!("[{index}]"));
        } else {
            value = parent.and_then(|parent| parent.get(segment));
            field.push_str(if field.is_empty() { "" } else { "." });
            field.push_str(&format_key(segment));
        }
        offset = value.map_or(offset, |value| value.span().start);
    }
    (offset, field, value.map(Spanned::get_ref))
}

/// Converts TOML to JSON, and reads what it refers to.
struct Converter<'a> {
    text: &'a str,
    /// The site file's directory, where relative paths start.
    directory: &'a Path,
    variable: &'a dyn Fn(&str) -> Option<String>,
    /// The path of the value that is being converted.
    path: Vec<String>,
    remaining_bytes: usize,
    errors: Vec<FieldError>,
    secrets: Vec<String>,
}

impl Converter<'_> {
    fn convert_table(&mut self, table: &DeTable<'_>) -> Map<String, Value> {
        let is_plugin = matches!(&self.path[..], [section, _] if section == "plugins");
        let (mut fields, errors_before) = (Map::new(), self.errors.len());
        for (key, value) in table {
            let key: &str = key.get_ref();
            fields.insert(key.to_owned(), self.convert_at(key, value));
        }
        if matches!(&self.path[..], [section, _, field] if section == "inputs" && field == "driver")
            && let Err(message) = self.include_driver_secrets(&mut fields)
        {
            self.errors.push(FieldError { path: self.path.clone(), message });
        }
        // The path of the file may itself be a reference that could not be resolved.
        if is_plugin
            && self.errors.len() == errors_before
            && let Err(message) = self.include_plugin(&mut fields)
        {
            self.errors.push(FieldError { path: [&self.path[..], &["file".to_owned()]].concat(), message });
        }
        fields
    }

    fn convert_at(&mut self, segment: &str, value: &Spanned<DeValue<'_>>) -> Value {
        self.path.push(segment.to_owned());
        let converted = self.convert(value).unwrap_or_else(|message| {
            self.errors.push(FieldError { path: self.path.clone(), message });
            UNRESOLVED.into()
        });
        self.path.pop();
        converted
    }

    fn convert(&mut self, value: &Spanned<DeValue<'_>>) -> Result<Value, String> {
        Ok(match value.get_ref() {
            DeValue::String(text) => Value::String(text.to_string()),
            DeValue::Boolean(flag) => Value::Bool(*flag),
            // JSON has no dates.
            DeValue::Datetime(_) => self.text[value.span()].into(),
            DeValue::Integer(integer) => {
                let number = i128::from_str_radix(integer.as_str(), integer.radix()).ok().and_then(Number::from_i128);
                Value::Number(number.ok_or("the number exceeds 64 bits; put it in quotes or in settingsJson")?)
            }
            DeValue::Float(float) => {
                let number = float.as_str().parse().ok().and_then(Number::from_f64);
                Value::Number(number.ok_or("must be a finite number")?)
            }
            DeValue::Array(items) => {
                let items = items.iter().enumerate();
                items.map(|(index, item)| self.convert_at(&index.to_string(), item)).collect()
            }
            DeValue::Table(table) => {
                if let Some(file) = self.driver_file(table) {
                    let text = self.read_file(file, |path| read_spreadsheet_text(path, MAX_FILE_BYTES))?;
                    self.reserve(text.len())?;
                    return Ok(text.into());
                }
                let may_be_reference = table.len() == 1 && can_be_reference(&self.path);
                let argument = |key: &str| table.get(key).filter(|_| may_be_reference)?.get_ref().as_str();
                match (argument("env"), argument("file")) {
                    (Some(name), _) => self.include_secret(self.read_variable(name)?)?,
                    (_, Some(file)) => self.include_secret(self.read_file(file, read_text_with_lf)?)?,
                    (None, None) => Value::Object(self.convert_table(table)),
                }
            }
        })
    }

    /// The path in a `{ file = "PATH" }` among a driver's settings, such as that of a register map.
    fn driver_file<'t>(&self, table: &'t DeTable<'_>) -> Option<&'t str> {
        let [section, _, field, settings, _, ..] = &self.path[..] else { return None };
        let is_reference = [section, field, settings] == ["inputs", "driver", "settings"] && table.len() == 1;
        table.get("file").filter(|_| is_reference)?.get_ref().as_str()
    }

    /// Puts the variables that a driver's settings refer to into its `secrets`. Only the gateway knows which settings
    /// are secrets, and for any other, `{ env = "NAME" }` is an ordinary table. A missing variable is ignored here; the
    /// gateway reports it if the setting is a secret.
    fn include_driver_secrets(&mut self, driver: &mut Map<String, Value>) -> Result<(), String> {
        let mut found = Map::new();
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
        // Other text is not quoted, because it may be the secret itself.
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            return Err("env must be the name of an environment variable, of letters, digits and _".to_owned());
        }
        (self.variable)(name).ok_or_else(|| format!("the environment variable {name} is not set, or is empty"))
    }

    fn read_file(&self, file: &str, read: fn(&Path) -> io::Result<String>) -> Result<String, String> {
        if file.contains('\n') {
            return Err("file must be the path of a file, not its content".to_owned());
        }
        let file = self.directory.join(file);
        let text = read(&file).map_err(|error| describe_read_error(&file, &error))?;
        match text.strip_suffix('\n').unwrap_or(&text) {
            "" => Err(format!("{} is empty", file.display())),
            text => Ok(text.to_owned()),
        }
    }

    fn include_secret(&mut self, secret: String) -> Result<Value, String> {
        self.reserve(secret.len())?;
        self.secrets.push(secret.clone());
        Ok(secret.into())
    }

    /// Adds the content of a plugin's file, and replaces its path by its name. The gateway reports a missing `file`.
    fn include_plugin(&mut self, fields: &mut Map<String, Value>) -> Result<(), String> {
        let Some(Value::String(path)) = fields.get_mut("file") else { return Ok(()) };
        let (file, mut content) = (self.directory.join(&*path), Vec::new());
        *path = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        File::open(&file)
            .and_then(|opened| opened.take(self.remaining_bytes as u64 + 1).read_to_end(&mut content))
            .map_err(|error| describe_read_error(&file, &error))?;
        self.reserve(content.len())?;
        fields.insert(PLUGIN_CONTENT.to_owned(), STANDARD.encode(content).into());
        Ok(())
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), String> {
        self.remaining_bytes = self.remaining_bytes.checked_sub(bytes).ok_or_else(|| {
            format!("the plugins and files of the site are larger than {} MiB in total", MAX_INCLUDED_BYTES >> 20)
        })?;
        Ok(())
    }
}

fn describe_read_error(file: &Path, error: &io::Error) -> String {
    let hint = if file.to_string_lossy().contains('\\') { "; separate folders with /" } else { "" };
    format!("cannot read {}: {error}{hint}", file.display())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::fs;

    use serde_json::json;
    use tidegate_admin::site::toml_writer::format_site;

    use super::*;

    fn parse_in(directory: &Path, text: &str) -> Result<SiteFile, Vec<String>> {
        SiteFile::parse("site.toml", text.to_owned(), directory, &|name| (name == "SET").then(|| "s3cret".to_owned()))
    }

    fn parse(text: &str) -> SiteFile {
        parse_in(Path::new("/nonexistent"), text).unwrap()
    }

    fn gateway_error(path: &str, message: &str) -> FieldError {
        FieldError { path: path.split_terminator('/').map(str::to_owned).collect(), message: message.to_owned() }
    }

    #[test]
    fn references_are_resolved_except_in_settings() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("code")).unwrap();
        fs::write(directory.path().join("code/meter.js"), "a\r\n").unwrap();
        fs::write(directory.path().join("key.pem"), "\u{feff}one\r\ntwo\r\n\r\n").unwrap();
        let text = r#"
            plugins.meter.file = "code/meter.js"
            inputs.plugs.decoder = { plugin = "json", settings = { env = "A", b = [{ file = "x" }], at = 2026-01-02 } }
            [outputs.up]
            tls = { key = { file = "key.pem" }, alpn = [{ env = "SET" }] }
            headers = { env = { env = "SET" } }
            limits = [0xff, 1_000, -1, 18446744073709551615, 1_0.5e1]
        "#;
        let file = parse_in(directory.path(), text).unwrap();
        let settings = json!({"env": "A", "b": [{"file": "x"}], "at": "2026-01-02"});
        let expected = json!({
            "plugins": {"meter": {"file": "meter.js", "contentBase64": "YQ0K"}},
            "inputs": {"plugs": {"decoder": {"plugin": "json", "settings": settings}}},
            "outputs": {"up": {
                "tls": {"key": "one\ntwo\n", "alpn": ["s3cret"]},
                "headers": {"env": "s3cret"},
                "limits": [255, 1000, -1, u64::MAX, 105.0],
            }},
        });
        assert_eq!((file.has_errors(), file.site), (false, expected));
    }

    #[test]
    fn encoding_and_line_endings_do_not_change_the_site() {
        let text = "[outputs.up]\nwill.payload = \"\"\"\nä\nb\"\"\"\nwill.topic = '''\nc\nd'''\n";
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        for bytes in [text.into(), windows.into_bytes(), utf16] {
            fs::write(&file, bytes).unwrap();
            let will = SiteFile::read(file.path()).unwrap().site["outputs"]["up"]["will"].take();
            assert_eq!(will, json!({"payload": "ä\nb", "topic": "c\nd"}));
        }
    }

    #[test]
    fn every_error_has_its_line_and_no_secret() {
        let file = parse(
            r#"[outputs.up]
            password = { env = "UNSET" }
            sasKey = { env = "my secret" }
            user = { env = "SET" }
            tls.key = { file = "key.pem" }
            qos = nan
            [[subscriptions.cloud]]
            [[subscriptions.cloud]]
            transforms = [
                { plugin = "a", settings = { n = 18446744073709551616 } },
                { plugin = "b", settingsJson = { env = "UNSET" } },
            ]
            [plugins."a.b"]
            file = "a.js"
            "#,
        );
        let gateway_errors = vec![
            gateway_error("plugins/a.b/contentBase64", "is about a stand-in"),
            gateway_error("outputs/up/tls", "is about a stand-in"),
            gateway_error("outputs/up/uri", "is missing"),
            gateway_error("outputs/up/user", "'s3cret' is invalid"),
            gateway_error("subscriptions/cloud/1/apis", "is missing"),
        ];
        let not_found = "No such file or directory (os error 2)";
        assert_eq!(
            file.error_lines(gateway_errors).join("\n"),
            format!(
                "site.toml:1: outputs.up.uri: is missing
site.toml:2: outputs.up.password: the environment variable UNSET is not set, or is empty
site.toml:3: outputs.up.sasKey: env must be the name of an environment variable, of letters, digits and _
site.toml:4: outputs.up.user: '***' is invalid
site.toml:5: outputs.up.tls.key: cannot read /nonexistent/key.pem: {not_found}
site.toml:6: outputs.up.qos: must be a finite number
site.toml:8: subscriptions.cloud[1].apis: is missing
site.toml:10: subscriptions.cloud[1].transforms[0].settings.n: the number exceeds 64 bits; put it in quotes or in \
                 settingsJson
site.toml:11: subscriptions.cloud[1].transforms[1].settingsJson: the environment variable UNSET is not set, or is empty
site.toml:14: plugins.\"a.b\".file: cannot read /nonexistent/a.js: {not_found}"
            )
        );
        assert_eq!(parse("").error_lines(vec![gateway_error("", "is too large")]), ["site.toml:1: is too large"]);
    }

    #[test]
    fn syntax_errors_name_each_line_without_quoting_it() {
        let text =
            "[outputs.up]\npassword = hunter2\nuri = \"a\"\nuser = “hunter2”\nuri = 'hunter2'\na = \"C:\\hunter2\"";
        let lines = parse_in(Path::new(""), text).err().unwrap();
        let numbers: Vec<_> = lines.iter().map(|line| line.split(':').nth(1).unwrap()).collect();
        assert_eq!(numbers, ["2", "4", "5", "6"], "{lines:?}");
        assert!(lines[1].contains("typographic") && lines[3].contains("single quotes"), "{lines:?}");
        assert!(!lines.concat().contains("hunter"), "{lines:?}");
        assert!(parse_in(Path::new(""), "```toml\n").err().unwrap()[0].ends_with("remove this Markdown fence"));
    }

    #[test]
    fn file_sizes_are_limited() {
        let directory = tempfile::tempdir().unwrap();
        let large = directory.path().join("large");
        File::create(&large).unwrap().set_len(MAX_INCLUDED_BYTES as u64 + 1).unwrap();
        assert!(format!("{:#}", SiteFile::read(&large).err().unwrap()).ends_with("larger than 16 MiB"));
        let file = parse_in(directory.path(), "plugins.a.file = 'large'\noutputs.a.user.file = 'large'").unwrap();
        let lines = file.error_lines(Vec::new());
        assert!(lines[0].ends_with("larger than 64 MiB in total") && lines[1].ends_with("than 1 MiB"), "{lines:?}");
    }

    #[test]
    fn an_export_reads_back_as_the_same_site() {
        let texts = ["", "a\"b", "'\\\"", "\"\"\"\n'''\\\r\n\n \u{7f}\u{1b}\u{202e}\t\"", "\nä😀\\"];
        let keys: Map<_, _> = texts.iter().map(|text| ((*text).to_owned(), json!(text))).collect();
        let settings = [
            json!({"big": i64::MAX, "small": i64::MIN}),
            json!({"floats": [1.0, -0.5, 1e300, 2.5e-9], "empty": [{}, []]}),
            json!({"long": vec![texts; 9], "keys": keys}),
            json!("7"),
        ];
        let transforms = settings.map(|settings| json!({"plugin": "p", "settings": settings}));
        let inputs: Map<_, _> = (0..)
            .zip(&transforms)
            .map(|(number, decoder)| (format!("{number}"), json!({"decoder": decoder})))
            .collect();
        let site = json!({
            "inputs": inputs,
            "subscriptions": {"one": {"transforms": transforms}, "two": [{}, {"apis": ["events"]}]},
            "streams": {"a.b": keys, "empty": {}},
            "mqtt": {"permissions": {"user@example.com": {"publish": ["#"]}}},
        });
        let text = format_site(&site).unwrap();
        assert_eq!(parse(&text).site, site, "{text}");
    }
}
