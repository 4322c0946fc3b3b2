//! Opens the signing keys. A damaged key costs only the tokens that it has signed.

use std::path::Path;

use tidegate_monitoring::losses::UnacknowledgedLosses;
use tidegate_server::access::{KeyError, KeyKind, SigningKey};

/// Fails for an error that replacing the key would not fix, such as unsafe permissions, before
/// the start writes anything.
pub(super) fn check(data_dir: &Path) -> Result<(), KeyError> {
    KeyKind::ALL.into_iter().try_for_each(|kind| match SigningKey::check(data_dir, kind) {
        Err(KeyError::Damaged { .. }) => Ok(()),
        Err(error) if is_unreadable(&error) => Ok(()),
        result => result,
    })
}

/// Call this only once the database exists, so that a key without a database reliably means that the database was lost.
pub(super) fn open(
    data_dir: &Path,
    kind: KeyKind,
    is_degraded: bool,
    losses: &UnacknowledgedLosses,
) -> Result<SigningKey, KeyError> {
    let name = kind.as_str();
    let opened = if is_degraded { SigningKey::read(data_dir, kind) } else { SigningKey::open(data_dir, kind) };
    let opened = match opened {
        Err(KeyError::Damaged { .. }) if !is_degraded => {
            losses.add(format!("the key file keys/{name}.key was damaged, so its clients need new tokens"));
            SigningKey::set_aside(data_dir, kind).and_then(|()| SigningKey::open(data_dir, kind))
        }
        // The error may pass, so the file stays.
        Err(error) if is_unreadable(&error) => {
            losses.add(format!("the key file keys/{name}.key was unreadable at a start, so its tokens were refused"));
            Err(error)
        }
        Err(error) if !is_degraded => return Err(error),
        result => result,
    };
    Ok(opened.unwrap_or_else(|error| {
        tracing::warn!(%error, "the new tokens of the {name} key are valid only until the next start");
        SigningKey::ephemeral()
    }))
}

fn is_unreadable(error: &KeyError) -> bool {
    matches!(error, KeyError::Io { source, .. } if source.raw_os_error() == Some(libc::EIO))
}
