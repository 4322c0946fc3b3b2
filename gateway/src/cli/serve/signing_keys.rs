//! Opens the signing keys. A damaged key costs only the tokens that it has signed.

use std::path::Path;

use tidegate_admin::monitoring::losses::UnseenLosses;
use tidegate_server::access::{KeyError, KeyKind, SigningKey};

/// Fails if a key needs a person, before the start writes anything.
pub(super) fn check(data_dir: &Path) -> Result<(), KeyError> {
    KeyKind::ALL.into_iter().try_for_each(|kind| match SigningKey::check(data_dir, kind) {
        Err(error) if is_damaged(&error) => Ok(()),
        result => result,
    })
}

/// Call this only once the database exists, so that a key without a database reliably means that the database was lost.
pub(super) fn open(
    data_dir: &Path,
    kind: KeyKind,
    is_degraded: bool,
    losses: &UnseenLosses,
) -> Result<SigningKey, KeyError> {
    let name = kind.as_str();
    let opened = if is_degraded { SigningKey::read(data_dir, kind) } else { SigningKey::open(data_dir, kind) };
    match opened {
        Err(error) if is_degraded => {
            tracing::warn!(%error, "the tokens of the {name} key are valid only until the next start");
            Ok(SigningKey::ephemeral())
        }
        Err(error) if is_damaged(&error) => {
            losses.add(format!(
                "the key file keys/{name}.key was damaged and has been replaced, so its clients need new tokens"
            ));
            let replaced = SigningKey::set_aside(data_dir, kind).and_then(|()| SigningKey::open(data_dir, kind));
            Ok(replaced.unwrap_or_else(|_| SigningKey::ephemeral()))
        }
        result => result,
    }
}

fn is_damaged(error: &KeyError) -> bool {
    match error {
        KeyError::Damaged { .. } => true,
        KeyError::Io { source, .. } => source.raw_os_error() == Some(libc::EIO),
        KeyError::InsecurePermissions { .. } => false,
    }
}
