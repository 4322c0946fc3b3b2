//! Finds the files of a complete backup, and gives each a path below the configuration directory.
//!
//! | File | Path |
//! |---|---|
//! | The configuration file | `tidegate.toml` |
//! | Below the directory of that file | The same relative path |
//! | Below the directory of the site file | That relative path below `site` |
//! | Any other | Its absolute path below `files` |

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, ensure};
use tidegate_base::config::list_items;
use tidegate_base::process::data_dir::KEYS_DIR;
use tidegate_store::{BackupScope, Installation};

use crate::archive::{self, MAX_FILE_BYTES, MAX_FILES};
use crate::encryption::{self, Recipient};
use crate::manifest::{CONFIG_NAME, CONFIG_PREFIX, DATA_PREFIX, FORMAT, Manifest};

/// A purpose in [`Installation::files`]. The others are the keys of settings.
pub const CONFIG_FILE: &str = "configuration file";
/// See [`CONFIG_FILE`].
pub const SITE_FILE: &str = "site file, with the files it names";
/// See [`CONFIG_FILE`].
pub const VARIABLES_FILE: &str = "variables of the site file";
/// See [`CONFIG_FILE`].
pub const KEYS: &str = "keys that sign tokens and certificates";
/// Its content fits only one build on one kind of machine, and comes with the package.
pub(crate) const COMPILED_DIR_KEY: &str = "plugins.compiled_dir";
/// Where the package's service reads its environment.
pub(crate) const ENVIRONMENT_FILE: &str = "site/site.env";

/// What a site file reads.
#[derive(Debug, Default)]
pub struct SiteReferences {
    /// The paths as the file has them.
    pub files: Vec<String>,
    /// The environment variables that are set.
    pub environment: BTreeMap<String, String>,
    /// What it could not read.
    pub errors: Vec<String>,
}

/// Reads a site file with its variables file.
pub type SiteReader = fn(&Path, Option<&Path>) -> anyhow::Result<SiteReferences>;

/// Everything in a complete backup except the database.
pub struct Contents {
    manifest: Manifest,
    /// The errors of the site file, unless the backup has a file that may set the missing variables.
    pub site_errors: Vec<String>,
    /// The source of each entry.
    files: BTreeMap<String, PathBuf>,
    bytes: u64,
    config_dir: Option<PathBuf>,
    site_dir: Option<PathBuf>,
}

impl Contents {
    /// Finds the files of the gateway that `installation` describes. It blocks.
    ///
    /// # Errors
    /// If a file is missing or unreadable, because a new machine would then fail to start.
    pub fn collect(data_dir: &Path, installation: &Installation, read_site: SiteReader) -> anyhow::Result<Self> {
        let path_of = |purpose: &str| installation.files.get(purpose).map(|path| normalize(Path::new(path)));
        let directory_of = |purpose| path_of(purpose)?.parent().map(Path::to_owned);
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let mut contents = Self {
            manifest: Manifest {
                format: FORMAT,
                version,
                settings: installation.settings.clone(),
                ..Manifest::default()
            },
            site_errors: Vec::new(),
            files: BTreeMap::new(),
            bytes: 0,
            config_dir: directory_of(CONFIG_FILE),
            site_dir: directory_of(SITE_FILE),
        };
        contents.add_keys(&data_dir.join(KEYS_DIR))?;
        if let Some(file) = path_of(CONFIG_FILE) {
            contents.add(&format!("{CONFIG_PREFIX}/{CONFIG_NAME}"), &file)?;
        }
        for (purpose, path) in &installation.files {
            if ![CONFIG_FILE, SITE_FILE, VARIABLES_FILE, KEYS, COMPILED_DIR_KEY].contains(&purpose.as_str()) {
                let relative = contents.add_configuration(Path::new(path))?;
                contents.manifest.setting_paths.insert(purpose.clone(), relative);
            }
        }
        let variables = path_of(VARIABLES_FILE);
        contents.manifest.variables_file =
            variables.as_ref().map(|file| contents.add_configuration(file)).transpose()?;
        if let Some(file) = path_of(SITE_FILE) {
            contents.add_site(&file, variables.as_deref(), read_site)?;
        }
        contents.add_revision_sources(installation)?;
        // Only root may be able to read it. A running gateway has its variables anyway.
        let environment_file = contents.config_dir.as_ref().map(|directory| directory.join(ENVIRONMENT_FILE));
        if let Some(file) = environment_file.filter(|file| File::open(file).is_ok()) {
            contents.add_configuration(&file)?;
            contents.site_errors.clear();
        }
        Ok(contents)
    }

    fn add_keys(&mut self, directory: &Path) -> anyhow::Result<()> {
        // A gateway that has never served has no keys.
        if !directory.exists() {
            return Ok(());
        }
        for entry in fs::read_dir(directory).with_context(|| unreadable(directory))? {
            let path = entry?.path();
            if path.is_file() && path.extension().is_some_and(|extension| extension == "key") {
                self.add(&format!("{DATA_PREFIX}/{KEYS_DIR}/{}", file_name(&path)?), &path)?;
            }
        }
        Ok(())
    }

    fn add_site(&mut self, file: &Path, variables: Option<&Path>, read_site: SiteReader) -> anyhow::Result<()> {
        self.manifest.site_file = Some(self.add_configuration(file)?);
        let SiteReferences { files, environment, errors } = read_site(file, variables)?;
        self.manifest.environment = environment;
        for written in files {
            let relative = self.add_configuration(&file.with_file_name(&written))?;
            self.manifest.site_paths.insert(written, relative);
        }
        self.site_errors = errors;
        Ok(())
    }

    /// Adds what a revision may read. The revision itself is in the database.
    fn add_revision_sources(&mut self, installation: &Installation) -> anyhow::Result<()> {
        let list = |key: &str| -> Vec<String> {
            let text = installation.settings.get(key).and_then(|json| serde_json::from_str::<String>(json).ok());
            list_items(&text.unwrap_or_default()).map(str::to_owned).collect()
        };
        for name in list("rollouts.environment") {
            if let Ok(value) = std::env::var(&name) {
                self.manifest.environment.insert(name, value);
            }
        }
        for path in list("rollouts.files").iter().map(Path::new).filter(|path| path.is_file()) {
            self.add_configuration(path)?;
        }
        Ok(())
    }

    /// Adds a file or a directory, and returns its path.
    fn add_configuration(&mut self, path: &Path) -> anyhow::Result<String> {
        let path = normalize(path);
        let below = |directory: &Option<PathBuf>, prefix: &str| {
            let relative = Path::new(prefix).join(path.strip_prefix(directory.as_ref()?).ok()?);
            let source = self.files.get(&format!("{CONFIG_PREFIX}/{}", relative.display()));
            (source.is_none_or(|source| *source == path) && relative != Path::new(CONFIG_NAME)).then_some(relative)
        };
        let relative = below(&self.config_dir, "").or_else(|| below(&self.site_dir, "site"));
        let relative = relative.unwrap_or_else(|| Path::new("files").join(path.strip_prefix("/").unwrap_or(&path)));
        let relative = relative.to_str().with_context(|| format!("the name of {} is not UTF-8", path.display()))?;
        self.add(&format!("{CONFIG_PREFIX}/{relative}"), &path)?;
        Ok(relative.to_owned())
    }

    fn add(&mut self, entry: &str, path: &Path) -> anyhow::Result<()> {
        let metadata = fs::metadata(path).with_context(|| unreadable(path))?;
        // The gateway reads only the files directly in a directory that a setting names.
        if metadata.is_dir() {
            for child in fs::read_dir(path).with_context(|| unreadable(path))? {
                let child = child?.path();
                if child.is_file() {
                    self.add(&format!("{}/{}", entry.trim_end_matches('/'), file_name(&child)?), &child)?;
                }
            }
            return Ok(());
        }
        ensure!(metadata.is_file(), "{} is not a regular file, so it cannot be backed up", path.display());
        File::open(path).with_context(|| unreadable(path))?;
        if self.files.insert(entry.to_owned(), path.to_owned()).is_none() {
            self.bytes += metadata.len();
        }
        ensure!(
            self.files.len() <= MAX_FILES && self.bytes <= MAX_FILE_BYTES,
            "with {}, the configuration has more than {MAX_FILES} files or {} MiB",
            path.display(),
            MAX_FILE_BYTES >> 20
        );
        Ok(())
    }

    /// Records what the copy of the database has, so that a restore can say what it lacks.
    #[must_use]
    pub fn with_scope(mut self, scope: BackupScope) -> Self {
        self.manifest.lacks_history = scope != BackupScope::Everything;
        self
    }

    /// The size of the files.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Writes the archive with a copy of the database. It blocks.
    pub fn write(&self, database: &File, recipient: Option<&Recipient>, output: &mut dyn Write) -> anyhow::Result<()> {
        let read =
            |(entry, path): (&String, &PathBuf)| Ok((entry.clone(), fs::read(path).with_context(|| unreadable(path))?));
        encryption::encrypt(recipient, output, |output| {
            archive::write(output, &self.manifest, self.files.iter().map(read), database)
        })?;
        Ok(output.flush()?)
    }
}

fn unreadable(path: &Path) -> String {
    format!("cannot read {}, which a complete backup needs", path.display())
}

fn file_name(path: &Path) -> anyhow::Result<&str> {
    path.file_name()
        .and_then(|name| name.to_str())
        .with_context(|| format!("the name of {} is not UTF-8", path.display()))
}

/// Resolves `.` and `..`, but no symbolic links: a renewed certificate keeps the name of its link.
pub(crate) fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => {
                normal.pop();
            }
            part => normal.push(part),
        }
    }
    normal
}
