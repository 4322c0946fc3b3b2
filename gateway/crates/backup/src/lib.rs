//! Complete backups: the database with the keys, the configuration and the files that it names.
//!
//! ```text
//! Installation ─▶ Contents ─▶ archive (tar, optionally age) ─▶ StagedRestore ─▶ data and configuration directories
//! ```
//!
//! - [`Contents`]: the files of one gateway, which it writes as an archive.
//! - [`BackupDirectory`]: a directory of daily backups, which it verifies and rotates.
//! - [`StagedRestore`]: a backup of either form that has been verified and can be installed.

mod archive;
mod configuration;
mod contents;
mod directory;
mod encryption;
mod manifest;
mod restore;
#[cfg(test)]
mod tests;

pub use self::contents::{CONFIG_FILE, Contents, KEYS, SITE_FILE, SiteReader, SiteReferences, VARIABLES_FILE};
pub use self::directory::{BackupDirectory, WrittenBackup};
pub use self::encryption::Recipient;
pub use self::restore::{RestoreOptions, StagedRestore, is_archive, is_restore_unfinished};
