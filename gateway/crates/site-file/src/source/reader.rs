//! Reads a site file into the JSON that the gateway applies, and maps errors back to the file's lines.
//!
//! Errors never quote the file, because any line may contain a secret.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use anyhow::Context as _;
use serde_json::Value;
use tidegate_backup::SiteReferences;
use tidegate_base::config::RolloutsConfig;
use tidegate_base::process::current_process::read_variable;
use tidegate_base::secret::text;
use tidegate_base::text::pluralize;
use tidegate_base::text::text_encoding::MAX_FILE_BYTES;
use tidegate_client::secret_filter::SecretFilter;
use tidegate_feature::site_file::field_errors::FieldError;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::converter::{ConversionReport, Converter};
use super::files::FileSource;
use super::syntax::{LineIndex, TomlFile, to_json};
use super::value_hints::{type_hint, variable_hint};
use super::variables::SECTION;
use super::variables::declarations::{Declarations, Environment};
use crate::toml_writer::format_key;
use crate::{PLUGIN_CONTENT, ShortHash};

/// A site file with valid TOML syntax.
pub struct SiteFile {
    source: TomlFile,
    /// The site file, with all variables and references resolved.
    pub site: Value,
    /// For a file with variables: the hash of what all its sites share.
    pub hash: Option<ShortHash>,
    report: ConversionReport,
}

/// The errors of a site file. Its `Display` only counts them.
#[derive(Debug)]
pub struct InvalidSiteFile {
    /// The name of the file.
    pub name: String,
    /// Each has the line of the file.
    pub lines: Vec<String>,
}

impl fmt::Display for InvalidSiteFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.lines.len();
        write!(f, "{} has {}; nothing was changed", self.name, pluralize(count, "error"))
    }
}

impl std::error::Error for InvalidSiteFile {}

const NO_VARIABLES_FILE: &str = "the site has no variables file; start it with `serve --variables FILE` or \
                                 TIDEGATE_VARIABLES, because `apply` does not keep the file";

/// What to do with a value for a variable that the file does not declare.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Undeclared {
    Refuse,
    /// Nobody is at a site to edit its variables file when a revision adds or drops a variable.
    Warn,
}

impl SiteFile {
    /// Reads the file, the file with the `values` of its variables, and everything that it refers to.
    ///
    /// # Errors
    /// Fails if a file is unreadable or is not TOML, or if `values` has an error. For the
    /// other errors, see [`Self::has_errors`].
    pub fn read(file: &Path, values: Option<&Path>) -> anyhow::Result<Self> {
        Self::read_with(file, values, Undeclared::Refuse, &read_variable)
    }

    /// Like [`Self::read`], with a variables file that also serves revisions.
    pub fn read_beside_revisions(file: &Path, values: Option<&Path>) -> anyhow::Result<Self> {
        Self::read_with(file, values, Undeclared::Warn, &read_variable)
    }

    fn read_with(
        file: &Path,
        values: Option<&Path>,
        undeclared: Undeclared,
        environment: Environment<'_>,
    ) -> anyhow::Result<Self> {
        let source = TomlFile::read_site_file(file)?;
        let values = values.map(|path| TomlFile::read(path, MAX_FILE_BYTES)).transpose()?;
        let name = values
            .as_ref()
            .map_or_else(|| source.name.clone(), |values| format!("{} with {}", source.name, values.name));
        let directory = file.parent().unwrap_or(Path::new(""));
        let parsed = Self::parse(source, values.as_ref(), undeclared, FileSource::Directory(directory), environment);
        Ok(parsed.map_err(|lines| InvalidSiteFile { name, lines })?)
    }

    /// Reads a revision with this gateway's variables file. Fails with a line for each error.
    pub fn read_revision(
        source: TomlFile,
        values: Option<&Path>,
        files: &BTreeMap<String, Vec<u8>>,
        config: &RolloutsConfig,
        is_legacy: bool,
    ) -> Result<Self, Vec<String>> {
        let values = values.map(|path| TomlFile::read(path, MAX_FILE_BYTES)).transpose();
        let values = values.map_err(|error| vec![format!("{error:#}")])?;
        let environment = |name: &str| read_variable(name).filter(|_| config.lists_variable(name));
        let files = FileSource::Revision { files, config, is_legacy };
        let file = Self::parse(source, values.as_ref(), Undeclared::Warn, files, &environment)?;
        if !file.has_errors() {
            return Ok(file);
        }
        let mut lines = file.error_lines(Vec::new());
        if file.lacks_variables() && values.is_none() {
            lines.insert(0, NO_VARIABLES_FILE.to_owned());
        }
        Err(lines)
    }

    /// The lines for errors in a file that has not been converted.
    pub(super) fn locate_errors(source: &TomlFile, errors: Vec<FieldError>) -> Vec<String> {
        let source = TomlFile { name: source.name.clone(), text: source.text.clone() };
        let report = ConversionReport { errors, ..ConversionReport::default() };
        Self { source, site: Value::Null, hash: None, report }.error_lines(Vec::new())
    }

    pub(super) fn parse(
        source: TomlFile,
        values: Option<&TomlFile>,
        undeclared: Undeclared,
        files: FileSource<'_>,
        environment: Environment<'_>,
    ) -> Result<Self, Vec<String>> {
        let mut document = source.parse()?;
        let as_written = || to_json(&source.text, &Spanned::new(0..0, DeValue::Table(document.clone()))).ok();
        let shared = document.contains_key(SECTION).then(as_written).flatten();
        let mut errors = Vec::new();
        let mut declarations =
            document.remove(SECTION).map(|table| Declarations::parse(&source.text, &table, &mut errors));
        let mut warnings = Vec::new();
        let value_errors = match (&mut declarations, values) {
            (Some(declarations), Some(values)) => {
                let mut table = values.parse()?;
                if undeclared == Undeclared::Warn {
                    warnings = remove_undeclared(&mut table, declarations);
                }
                declarations.assign(values, &table)
            }
            (None, Some(values)) if undeclared == Undeclared::Refuse => {
                vec![format!("{}:1: has no [variables] for the values in {}", source.name, values.name)]
            }
            _ => Vec::new(),
        };
        let variables = declarations.map(|declarations| declarations.into_variables(environment, &mut errors));
        let (site, mut report) =
            Converter::new(&source.text, files, environment, variables).convert_site_file(&document);
        report.errors.extend(errors);
        report.warnings.extend(warnings);
        drop(document);
        let hash = shared.map(|shared| ShortHash::of(&serde_json::json!([shared, report.file_digests])));
        let file = Self { source, site, hash, report };
        if value_errors.is_empty() { Ok(file) } else { Err([value_errors, file.error_lines(Vec::new())].concat()) }
    }

    /// Whether a value could not be read. The site file must then not be applied.
    pub fn has_errors(&self) -> bool {
        !self.report.errors.is_empty()
    }

    /// Whether a variable could not be substituted. Checking the rest of the site file would then give false errors.
    pub fn lacks_variables(&self) -> bool {
        !self.report.unsubstituted.is_empty()
    }

    /// Fails if a value in the table at `path` could not be read.
    pub fn require_readable(&self, path: &[&str]) -> anyhow::Result<()> {
        let mut failed = self.report.errors.iter().map(|error| &error.path).chain(&self.report.unsubstituted);
        let is_inside = |failed: &Vec<String>| failed.iter().take(path.len()).eq(path);
        if failed.any(is_inside) { Err(self.report_errors(Vec::new())) } else { Ok(()) }
    }

    /// Describes the gateway's warnings about a file without errors, and the likely slips with its variables.
    pub fn warning_lines(&self, mut warnings: Vec<FieldError>) -> Vec<String> {
        warnings.extend(self.report.warnings.iter().cloned());
        if warnings.is_empty() {
            return Vec::new();
        }
        self.error_lines(warnings).iter().map(|line| format!("warning: {line}")).collect()
    }

    /// The file's own errors, and those that the gateway has found.
    pub fn report_errors(&self, gateway_errors: Vec<FieldError>) -> anyhow::Error {
        InvalidSiteFile { name: self.source.name.clone(), lines: self.error_lines(gateway_errors) }.into()
    }

    /// Replaces the file's secrets in a message of the gateway with `***`.
    #[must_use]
    pub fn hide_secrets(&self, message: &str) -> String {
        text::mask(&SecretFilter::new(&self.report.secrets).redact(message)).into_owned()
    }

    /// The errors of the file and those of the gateway, each with its line.
    pub fn error_lines(&self, mut gateway_errors: Vec<FieldError>) -> Vec<String> {
        let ConversionReport { errors, secrets, written_keys, .. } = &self.report;
        let filter = if gateway_errors.is_empty() { SecretFilter::default() } else { SecretFilter::new(secrets) };
        for error in &mut gateway_errors {
            if let [.., field] = &mut error.path[..]
                && field == PLUGIN_CONTENT
            {
                "file".clone_into(field);
            }
            error.message = text::mask(&filter.redact(&error.message)).into_owned();
        }
        // What the gateway says about a stand-in value is of no use.
        gateway_errors.retain(|error| !errors.iter().any(|own| own.path.starts_with(&error.path)));
        let (document, _) = DeTable::parse_recoverable(&self.source.text);
        let has_variables = document.get_ref().contains_key(SECTION);
        let root = Spanned::new(0..0, DeValue::Table(document.into_inner()));
        let line_index = LineIndex::new(&self.source.text);
        let describe = |FieldError { path, message }: &FieldError| {
            let (offset, field, value) = locate(&root, path, written_keys);
            // JSON text is not written in TOML's syntax.
            let is_json = path.last().is_some_and(|field| field == "settingsJson");
            let hint = if is_json { "" } else { type_hint(value, message) };
            let message = [message, hint, variable_hint(value, message, has_variables)].concat();
            let (line, separator) = (line_index.line_of(offset), if field.is_empty() { "" } else { ": " });
            (line, format!("{}:{line}: {field}{separator}{message}", self.source.name))
        };
        let mut lines: Vec<_> = errors.iter().chain(&gateway_errors).map(describe).collect();
        lines.sort_by_key(|(line, _)| *line);
        lines.into_iter().map(|(_, text)| text).collect()
    }
}

/// Finds the files and the environment variables that a site file reads, for a complete backup.
pub fn find_references(file: &Path, values: Option<&Path>) -> anyhow::Result<SiteReferences> {
    let environment = RefCell::new(BTreeMap::new());
    let record = |name: &str| {
        let value = read_variable(name)?;
        environment.borrow_mut().insert(name.to_owned(), value.clone());
        Some(value)
    };
    let site = SiteFile::read_with(file, values, Undeclared::Warn, &record)
        .context("cannot find the files that the site file names")?;
    let errors = site.error_lines(Vec::new());
    Ok(SiteReferences { files: site.report.files, environment: environment.into_inner(), errors })
}

/// Returns a warning for each value that it removes.
fn remove_undeclared(values: &mut DeTable<'_>, declarations: &Declarations) -> Vec<FieldError> {
    let mut warnings = Vec::new();
    let undeclared: Vec<_> = values.keys().filter(|name| !declarations.declares(name.get_ref())).cloned().collect();
    for name in undeclared {
        let message = format!("does not declare {}, for which the site has a value", format_key(name.get_ref()));
        warnings.push(FieldError { path: vec![SECTION.to_owned()], message });
        values.remove(&name);
    }
    warnings
}

/// Returns the offset of the value at `path`, or else of the nearest value that encloses it, the path as text,
/// and the value.
fn locate<'a, 't>(
    root: &'a Spanned<DeValue<'t>>,
    path: &[String],
    written_keys: &BTreeMap<Vec<String>, String>,
) -> (usize, String, Option<&'a DeValue<'t>>) {
    let mut value = Some(root);
    let mut offset = 0;
    let mut field = String::new();
    for (depth, segment) in path.iter().enumerate() {
        let parent = value.map(Spanned::get_ref);
        if let (Some(DeValue::Array(items)), Ok(index)) = (parent, segment.parse::<usize>()) {
            value = items.get(index);
            field.push_str(&format!("[{index}]"));
        } else {
            value = parent.and_then(|parent| parent.get(written_keys.get(&path[..=depth]).unwrap_or(segment)));
            field.push_str(if field.is_empty() { "" } else { "." });
            field.push_str(&format_key(segment));
        }
        offset = value.map_or(offset, |value| value.span().start);
    }
    (offset, field, value.map(Spanned::get_ref))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::fs;
    use std::fs::File;

    use serde_json::{Map, json};

    use super::*;
    use crate::source::converter::MAX_INCLUDED_BYTES;
    use crate::toml_writer::format_site_file;

    fn parse_in(directory: &Path, text: &str) -> Result<SiteFile, Vec<String>> {
        let source = TomlFile { name: "site.toml".to_owned(), text: text.to_owned() };
        SiteFile::parse(source, None, Undeclared::Refuse, FileSource::Directory(directory), &|name| {
            (name == "SET").then(|| "s3cret".to_owned())
        })
    }

    fn parse(text: &str) -> SiteFile {
        parse_in(Path::new("/nonexistent"), text).unwrap()
    }

    #[test]
    fn only_a_revision_of_version_0_5_can_have_a_map_in_an_unnamed_encoding() {
        let read = |map: &[u8], is_legacy| {
            let text = "[inputs.meter.driver.settings]\nmap = { file = 'map.csv' }".to_owned();
            let source = TomlFile { name: "site.toml".to_owned(), text };
            let files = BTreeMap::from([("map.csv".to_owned(), map.to_vec())]);
            let file = SiteFile::read_revision(source, None, &files, &RolloutsConfig::default(), is_legacy);
            file.map(|file| file.site["inputs"]["meter"]["driver"]["settings"]["map"].clone())
        };
        assert_eq!(read(b"t,\xb0C", true).unwrap(), "t,°C");
        assert_eq!(read("t,°C".as_bytes(), true).unwrap(), "t,°C");
        assert!(read(b"t,\xb0C", false).unwrap_err()[0].contains("line 1 is not UTF-8"));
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
            let will = SiteFile::read(file.path(), None).unwrap().site["outputs"]["up"]["will"].take();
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
        assert!(format!("{:#}", SiteFile::read(&large, None).err().unwrap()).ends_with("larger than 16 MiB"));
        let file = parse_in(directory.path(), "plugins.a.file = 'large'\noutputs.a.user.file = 'large'").unwrap();
        let lines = file.error_lines(Vec::new());
        assert!(lines[0].ends_with("larger than 64 MiB") && lines[1].ends_with("than 1 MiB"), "{lines:?}");
        File::create(&large).unwrap().set_len(MAX_INCLUDED_BYTES as u64 / 2 + 1).unwrap();
        let file = parse_in(directory.path(), "plugins.a.file = 'large'\nplugins.b.file = 'large'").unwrap();
        let lines = file.error_lines(Vec::new());
        assert!(matches!(&lines[..], [line] if line.ends_with("larger than 64 MiB in total")), "{lines:?}");
    }

    #[test]
    fn an_export_reads_back_as_the_same_site() {
        let texts = ["", "${a} $${b}", "a\"b", "'\\\"", "\"\"\"\n'''\\\r\n\n \u{7f}\u{1b}\u{202e}\t\"", "\nä😀\\"];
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
        let text = format_site_file(&site).unwrap();
        assert_eq!(parse(&text).site, site, "{text}");
    }
}
