//! The keys that sign tokens. Each kind of token has its own key in its own file.
//!
//! Gateways that accept each other's tokens need copies of the key file. Keys are not shared through Kafka, so access
//! to the cluster does not reveal them.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tidegate_base::process::data_dir::{KEYS_DIR, write_private_file};
use tidegate_base::random::random;

/// The key length equals the hash length of HS256 (RFC 7518, section 3.2).
const KEY_BYTES: usize = 32;

/// The kind of token that a key signs. Separate keys ensure that a token of one kind is never accepted as another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    /// Tokens of notification consumers.
    Consumer,
    /// Tokens that devices use for the REST API.
    Login,
    /// REST tokens of the Messaging API.
    MessagingRest,
    /// MQTT tokens of the Messaging API.
    MessagingMqtt,
}

impl KeyKind {
    /// Every kind.
    pub const ALL: [Self; 4] = [Self::Consumer, Self::Login, Self::MessagingRest, Self::MessagingMqtt];

    /// The name of the key's file without `.key`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Login => "login",
            Self::MessagingRest => "messaging-rest",
            Self::MessagingMqtt => "messaging-mqtt",
        }
    }
}

/// Why a key cannot be used. The text is for the operator and names the file.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// A file system operation failed.
    #[error("cannot read or create the key file {}: {source}", path.display())]
    Io {
        /// The key file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file does not hold a key.
    #[error(
        "the key file {} is damaged: it does not hold exactly {KEY_BYTES} bytes; restore it, or delete it, which \
         invalidates every token that it signed",
        path.display()
    )]
    Damaged {
        /// The key file.
        path: PathBuf,
    },
    /// Users other than the owner can read or write the file.
    #[error(
        "the key file {} is open to other users (mode {mode:03o}); run: chmod 600 {}",
        path.display(),
        path.display()
    )]
    InsecurePermissions {
        /// The key file.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
}

/// A secret of 32 bytes for HS256.
pub struct SigningKey([u8; KEY_BYTES]);

impl SigningKey {
    /// Fails if [`SigningKey::open`] would reject the existing key. Does not create a key.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn check(data_dir: &Path, kind: KeyKind) -> Result<(), KeyError> {
        match read_key(&key_path(data_dir, kind)) {
            Err(KeyError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result.map(drop),
        }
    }

    /// Reads `<data_dir>/keys/<kind>.key`, and creates it with mode 0600 if it is missing. The caller must hold the
    /// lock of the data directory. A crash leaves either no key or a complete one.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn open(data_dir: &Path, kind: KeyKind) -> Result<Self, KeyError> {
        let path = key_path(data_dir, kind);
        match read_key(&path) {
            Err(KeyError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                write_private_file(&path, &random::<KEY_BYTES>())
                    .map_err(|source| KeyError::Io { path: path.clone(), source })?;
                read_key(&path)
            }
            result => result,
        }
    }

    /// Renames the key's file, if there is one, so that [`SigningKey::open`] creates a new key.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn set_aside(data_dir: &Path, kind: KeyKind) -> Result<(), KeyError> {
        let path = key_path(data_dir, kind);
        match std::fs::rename(&path, path.with_added_extension("old")) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(KeyError::Io { path, source }),
            _ => Ok(()),
        }
    }

    /// Reads an existing key.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn read(data_dir: &Path, kind: KeyKind) -> Result<Self, KeyError> {
        read_key(&key_path(data_dir, kind))
    }

    /// Creates a key that is not stored, for tests and for tools without a data directory.
    #[must_use]
    pub fn ephemeral() -> Self {
        Self(random())
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

fn key_path(data_dir: &Path, kind: KeyKind) -> PathBuf {
    data_dir.join(KEYS_DIR).join(kind.as_str()).with_extension("key")
}

fn read_key(path: &Path) -> Result<SigningKey, KeyError> {
    let io_error = |source| KeyError::Io { path: path.to_owned(), source };
    let file = File::open(path).map_err(io_error)?;
    let mode = file.metadata().map_err(io_error)?.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(KeyError::InsecurePermissions { path: path.to_owned(), mode });
    }
    let mut bytes = Vec::with_capacity(KEY_BYTES + 1);
    file.take(KEY_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(io_error)?;
    let bytes = bytes.try_into().map_err(|_| KeyError::Damaged { path: path.to_owned() })?;
    Ok(SigningKey(bytes))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::fs;

    use super::*;

    fn open(data_dir: &Path) -> Result<SigningKey, KeyError> {
        SigningKey::open(data_dir, KeyKind::Consumer)
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn key_is_created_once_with_private_mode() {
        let data_dir = tempfile::tempdir().unwrap();
        let key = open(data_dir.path()).unwrap();
        let path = data_dir.path().join("keys/consumer.key");
        assert_eq!(mode(&path), 0o600);
        assert_eq!(mode(&data_dir.path().join("keys")), 0o700);
        assert_eq!(fs::read(&path).unwrap(), key.as_bytes());
        assert_eq!(open(data_dir.path()).unwrap().as_bytes(), key.as_bytes());
        assert_eq!(fs::read_dir(data_dir.path().join("keys")).unwrap().count(), 1, "no temporary file remains");
    }

    #[test]
    fn data_directories_get_different_keys() {
        let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        assert_ne!(open(first.path()).unwrap().as_bytes(), open(second.path()).unwrap().as_bytes());
    }

    #[test]
    fn key_of_wrong_length_is_damaged() {
        for length in [0, 31, 33, 4_096] {
            let data_dir = tempfile::tempdir().unwrap();
            open(data_dir.path()).unwrap();
            let path = data_dir.path().join("keys/consumer.key");
            fs::write(&path, vec![7; length]).unwrap();
            let error = open(data_dir.path()).err().unwrap();
            assert!(matches!(error, KeyError::Damaged { .. }), "{length}");
            assert!(error.to_string().contains("exactly 32 bytes"), "{error}");
            assert_eq!(fs::read(&path).unwrap().len(), length, "the file is unchanged");
        }
    }

    #[test]
    fn key_readable_by_others_is_rejected() {
        let data_dir = tempfile::tempdir().unwrap();
        open(data_dir.path()).unwrap();
        let path = data_dir.path().join("keys/consumer.key");
        for mode in [0o640, 0o604, 0o620, 0o644] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let error = open(data_dir.path()).err().unwrap();
            assert!(error.to_string().contains(&format!("mode {mode:03o}")), "{error}");
            assert!(error.to_string().contains("chmod 600"), "{error}");
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o400)).unwrap();
        assert!(open(data_dir.path()).is_ok());
    }

    #[test]
    fn leftover_temporary_file_is_replaced() {
        let data_dir = tempfile::tempdir().unwrap();
        fs::create_dir(data_dir.path().join("keys")).unwrap();
        fs::write(data_dir.path().join("keys/consumer.key.new"), b"half").unwrap();
        assert!(open(data_dir.path()).is_ok());
        assert!(!data_dir.path().join("keys/consumer.key.new").exists());
    }

    #[test]
    fn io_error_names_the_key_file() {
        let data_dir = tempfile::tempdir().unwrap();
        fs::write(data_dir.path().join("keys"), b"a file").unwrap();
        let error = open(data_dir.path()).err().unwrap();
        assert!(error.to_string().contains("consumer.key: "), "{error}");
    }
}
