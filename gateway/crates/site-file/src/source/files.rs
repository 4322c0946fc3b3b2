//! Where the files come from that a site file names.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use tidegate_base::config::RolloutsConfig;
use tidegate_base::text::text_encoding::{TextEncoding, read_file};

#[derive(Clone, Copy)]
pub(crate) enum FileSource<'a> {
    /// The site file's directory, where relative paths start.
    Directory(&'a Path),
    /// The files that have come with a revision, and the local ones that the configuration lists.
    Revision {
        files: &'a BTreeMap<String, Vec<u8>>,
        config: &'a RolloutsConfig,
        /// Whether version 0.5 has created the revision.
        is_legacy: bool,
    },
}

impl FileSource<'_> {
    /// Reads a file and passes it to `decode`. The error names the file.
    pub(super) fn read<T>(
        self,
        path: &str,
        max_bytes: u64,
        decode: impl FnOnce(Vec<u8>) -> io::Result<T>,
    ) -> Result<T, String> {
        let content = match self {
            Self::Directory(directory) => read_file(&directory.join(path), max_bytes),
            Self::Revision { files, config, .. } => match files.get(path) {
                Some(content) => Ok(content.clone()),
                None if config.lists_file(path) => read_file(Path::new(path), max_bytes),
                None => Err(io::Error::other("the site's configuration does not list it in rollouts.files")),
            },
        };
        content.and_then(decode).map_err(|error| {
            let hint = if path.contains('\\') { "; separate folders with /" } else { "" };
            format!("cannot read {}: {error}{hint}", self.describe(path))
        })
    }

    /// The encoding that version 0.5 assumed for a driver's file in a revision. A revision never changes, so nobody can
    /// name it there.
    pub(super) fn legacy_encoding(self, bytes: &[u8]) -> Option<TextEncoding> {
        match self {
            Self::Revision { is_legacy: true, .. } if str::from_utf8(bytes).is_err() => "windows-1252".parse().ok(),
            _ => None,
        }
    }

    pub(super) fn describe(self, path: &str) -> String {
        match self {
            Self::Directory(directory) => directory.join(path).display().to_string(),
            Self::Revision { .. } => path.to_owned(),
        }
    }
}
