//! Loads YAML as JSON values, with anchors, merge keys and Home Assistant's tags.
//!
//! Scalars stay text, because their field decides what they mean. A tagged scalar becomes text such as `!secret host`:
//! secrets are never looked up. An include is loaded only on request, since most have nothing to do with Modbus.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use saphyr_parser::{Event, Parser, ScalarStyle, StrInput, Tag};
use serde_json::{Map, Value, json};
use tidegate_base::text::text_encoding::read_small_text;

use super::fields::text;

const MAX_DEPTH: usize = 32;
/// The limit on all files, aliases and values together.
const MAX_EXPANDED_BYTES: usize = 32 << 20;
/// Estimates of the memory that values take.
const VALUE_BYTES: usize = 64;
const MAPPING_BYTES: usize = 640;
const MAX_FILES: usize = 1000;
const INCLUDE: &str = "!include";

/// Keeps the limits that a file shares with those that it includes.
#[derive(Default)]
pub(super) struct YamlLoader {
    bytes: usize,
    files: usize,
    /// A note about the first key that a mapping has twice.
    pub(super) repeated_key: Option<String>,
}

impl YamlLoader {
    /// Parses the text of the file at `path`.
    pub(super) fn parse(&mut self, text: &str, path: &Path) -> anyhow::Result<Value> {
        // The parser would take this character for the end of the file.
        ensure!(!text.contains('\0'), "the file is not text; save it in UTF-8");
        self.charge(text.len(), 0)?;
        let folder = path.parent().unwrap_or(path);
        let mut document =
            Document { loader: self, parser: Parser::new_from_str(text), anchors: BTreeMap::new(), folder };
        let root = document.read(0)?.unwrap_or_default();
        ensure!(
            document.read(0)?.unwrap_or_default().is_null(),
            "the file has several YAML documents; remove the `---` between them"
        );
        Ok(root)
    }

    /// Loads the value if it is an include.
    pub(super) fn resolve(&mut self, value: &mut Value) -> anyhow::Result<()> {
        while let Some((tag, path)) = as_include(value) {
            *value = self.include(tag, path).with_context(|| format!("{tag} {}", path.display()))?;
        }
        Ok(())
    }

    /// Loads all includes within the value.
    pub(super) fn resolve_all(&mut self, value: &mut Value, depth: usize) -> anyhow::Result<()> {
        ensure!(
            depth <= MAX_DEPTH,
            "the includes are nested more than {MAX_DEPTH} levels deep; does a file include itself?"
        );
        self.resolve(value)?;
        match value {
            Value::Array(items) => items.iter_mut().try_for_each(|item| self.resolve_all(item, depth + 1)),
            Value::Object(fields) => fields.values_mut().try_for_each(|field| self.resolve_all(field, depth + 1)),
            _ => Ok(()),
        }
    }

    fn include(&mut self, tag: &str, path: &Path) -> anyhow::Result<Value> {
        if tag == INCLUDE {
            self.count_file()?;
            return self.load(path);
        }
        let mut items = Vec::new();
        let mut fields = Map::new();
        for file in self.find_files(path)? {
            let value = self.load(&file).with_context(|| file.display().to_string())?;
            match (tag, value) {
                (_, Value::Null) => {}
                ("!include_dir_list", value) => items.push(value),
                ("!include_dir_merge_list", Value::Array(more)) => items.extend(more),
                ("!include_dir_named", value) => {
                    fields.insert(file.file_stem().unwrap_or_default().to_string_lossy().into_owned(), value);
                }
                ("!include_dir_merge_named", Value::Object(more)) => fields.extend(more),
                _ => bail!("the contents of {} do not fit this kind of include", file.display()),
            }
        }
        Ok(if tag.ends_with("named") { fields.into() } else { items.into() })
    }

    fn load(&mut self, path: &Path) -> anyhow::Result<Value> {
        // Reading a pipe or a device might never end.
        ensure!(fs::metadata(path)?.is_file(), "this is not a regular file");
        self.parse(&read_small_text(path)?, path)
    }

    fn find_files(&mut self, folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        let mut folders = vec![folder.to_owned()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder)? {
                self.count_file()?;
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                if name.starts_with('.') || name == "secrets.yaml" {
                    continue;
                }
                if entry.file_type()?.is_dir() {
                    folders.push(entry.path());
                } else if name.ends_with(".yaml") {
                    files.push(entry.path());
                }
            }
        }
        files.sort();
        Ok(files)
    }

    fn count_file(&mut self) -> anyhow::Result<()> {
        self.files += 1;
        ensure!(self.files <= MAX_FILES, "more than {MAX_FILES} files are included; does a file include itself?");
        Ok(())
    }

    fn charge(&mut self, bytes: usize, depth: usize) -> anyhow::Result<()> {
        self.bytes += VALUE_BYTES + bytes;
        ensure!(depth <= MAX_DEPTH, "the YAML is nested more than {MAX_DEPTH} levels deep");
        ensure!(
            self.bytes <= MAX_EXPANDED_BYTES,
            "with its aliases and includes, the YAML takes more than {} MiB; convert a part of it",
            MAX_EXPANDED_BYTES >> 20
        );
        Ok(())
    }

    fn charge_value(&mut self, value: &Value, depth: usize) -> anyhow::Result<()> {
        match value {
            Value::Array(items) => {
                self.charge(0, depth)?;
                items.iter().try_for_each(|item| self.charge_value(item, depth + 1))
            }
            Value::Object(fields) => {
                self.charge(MAPPING_BYTES + fields.keys().map(String::len).sum::<usize>(), depth)?;
                fields.values().try_for_each(|field| self.charge_value(field, depth + 1))
            }
            scalar => self.charge(scalar.as_str().map_or(0, str::len), depth),
        }
    }
}

/// An include is a mapping from its tag to its path.
fn as_include(value: &Value) -> Option<(&str, &Path)> {
    let (tag, path) = value.as_object().filter(|fields| fields.len() == 1)?.iter().next()?;
    tag.starts_with(INCLUDE).then_some((tag, Path::new(path.as_str()?)))
}

struct Document<'a> {
    loader: &'a mut YamlLoader,
    parser: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Value>,
    folder: &'a Path,
}

impl Document<'_> {
    /// Returns the next value, or `None` at the end of a collection or of the file.
    fn read(&mut self, depth: usize) -> anyhow::Result<Option<Value>> {
        while let Some((event, _)) = self.parser.next().transpose().context("the YAML is invalid")? {
            let (value, anchor) = match event {
                Event::Nothing | Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => continue,
                Event::SequenceEnd | Event::MappingEnd | Event::StreamEnd => break,
                Event::SequenceStart(anchor, _) => (self.read_sequence(depth)?, anchor),
                Event::MappingStart(anchor, _) => (self.read_mapping(depth)?, anchor),
                Event::Scalar(text, style, anchor, tag) => {
                    let value = self.scalar(&text, style, tag.as_deref());
                    self.loader.charge_value(&value, depth)?;
                    (value, anchor)
                }
                Event::Alias(anchor) => {
                    let value = self.anchors.get(&anchor).context("an alias refers to a value that contains it")?;
                    self.loader.charge_value(value, depth)?;
                    return Ok(Some(value.clone()));
                }
            };
            // The parser numbers anchors from 1.
            if anchor > 0 {
                self.loader.charge_value(&value, depth)?;
                self.anchors.insert(anchor, value.clone());
            }
            return Ok(Some(value));
        }
        Ok(None)
    }

    fn scalar(&self, text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Value {
        match tag.filter(|tag| tag.handle == "!").map(|tag| format!("!{}", tag.suffix)) {
            Some(tag) if tag.starts_with(INCLUDE) => json!({tag: self.folder.join(text).to_string_lossy()}),
            Some(tag) => format!("{tag} {text}").into(),
            None if style == ScalarStyle::Plain && matches!(text, "" | "~" | "null" | "Null" | "NULL") => Value::Null,
            None => text.into(),
        }
    }

    fn read_sequence(&mut self, depth: usize) -> anyhow::Result<Value> {
        self.loader.charge(0, depth)?;
        let mut items = Vec::new();
        while let Some(item) = self.read(depth + 1)? {
            items.push(item);
        }
        Ok(items.into())
    }

    /// Of two equal keys the last counts, as in Home Assistant.
    fn read_mapping(&mut self, depth: usize) -> anyhow::Result<Value> {
        self.loader.charge(MAPPING_BYTES, depth)?;
        let mut merged = Map::new();
        let mut own = Map::new();
        while let Some(key) = self.read(depth + 1)? {
            let value = self.read(depth + 1)?.unwrap_or_default();
            if key != "<<" {
                if own.insert(key.as_str().unwrap_or("?").to_owned(), value).is_some() {
                    let note = || format!("an entry has `{}` twice; only the last counts", text(&key));
                    self.loader.repeated_key.get_or_insert_with(note);
                }
                continue;
            }
            let sources = if let Value::Array(sources) = value { sources } else { vec![value] };
            // In a list, the first mapping wins.
            for source in sources.into_iter().rev() {
                let Value::Object(fields) = source else { bail!("`<<` must refer to a mapping") };
                merged.extend(fields);
            }
        }
        merged.extend(own);
        Ok(merged.into())
    }
}
