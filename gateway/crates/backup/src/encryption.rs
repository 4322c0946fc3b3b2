//! Encryption with age (age-encryption.org). The gateway has only the public key, so it cannot read its own backups.

use std::io::{self, BufRead, Read, Write};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use age::{DecryptError, Decryptor, Encryptor, IdentityFile, pq, x25519};
use anyhow::{Context as _, anyhow, bail};
use tidegate_base::text::text_encoding::read_small_text;

/// A public key: X25519, or post-quantum.
#[derive(Clone)]
pub struct Recipient(Arc<dyn age::Recipient + Send + Sync>);

impl FromStr for Recipient {
    type Err = anyhow::Error;

    /// The error never quotes the text, which may be the private key by mistake.
    fn from_str(text: &str) -> anyhow::Result<Self> {
        #[allow(deprecated, reason = "most users of age have such a key")]
        if let Ok(key) = text.trim().parse::<x25519::Recipient>() {
            return Ok(Self(Arc::new(key)));
        }
        let key = text.trim().parse::<pq::Recipient>().ok();
        Ok(Self(Arc::new(
            key.context("must be a public key that starts with age1, as `age-keygen -y FILE` prints it")?,
        )))
    }
}

/// Runs `write` on `output`, through encryption if there is a recipient.
pub(crate) fn encrypt(
    recipient: Option<&Recipient>,
    output: &mut dyn Write,
    write: impl FnOnce(&mut dyn Write) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let Some(Recipient(key)) = recipient else { return write(output) };
    let encryptor = Encryptor::with_recipients(std::iter::once(&**key as &dyn age::Recipient))?;
    let mut encrypted = encryptor.wrap_output(output)?;
    write(&mut encrypted)?;
    encrypted.finish()?;
    Ok(())
}

pub(crate) fn decrypt(input: impl BufRead, identity: Option<&Path>) -> anyhow::Result<impl Read> {
    let identity = identity.context("the backup is encrypted: give the file with its private key as --identity")?;
    let name = identity.display();
    let text = read_small_text(identity).with_context(|| format!("cannot read {name}"))?;
    let keys = IdentityFile::from_buffer(io::Cursor::new(text)).ok().and_then(|file| file.into_identities().ok());
    let Some(keys) = keys.filter(|keys| !keys.is_empty()) else {
        bail!("{name} is not a private key file, which `age-keygen` writes with a line AGE-SECRET-KEY-1...");
    };
    let decrypted =
        Decryptor::new_buffered(input).and_then(|decryptor| decryptor.decrypt(keys.iter().map(|key| &**key as _)));
    decrypted.map_err(|error| match error {
        DecryptError::NoMatchingKeys => anyhow!("the backup was not encrypted to the key in {name}, or it is damaged"),
        error => anyhow!("the backup is damaged ({error}); use another one"),
    })
}
