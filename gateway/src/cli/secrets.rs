//! Reads secrets from files and the environment. Other users of the machine could see them in a command's arguments.

use std::io;
use std::path::Path;

use anyhow::Context as _;
pub(super) use tidegate_base::process::current_process::read_variable;
use tidegate_base::text::text_encoding::read_small_file;
use tidegate_base::tls::pem::decode_with_lf;

/// Reads a secret from a file, or else from an environment variable. The variable only counts if an option calls for
/// it, because it may still be set from an earlier command.
pub(super) fn read_secret(file: Option<&Path>, variable: &str, uses_variable: bool) -> anyhow::Result<Option<String>> {
    match file {
        Some(file) => read_secret_file(file).map(Some),
        None => Ok(read_variable(variable).filter(|_| uses_variable)),
    }
}

/// Reads a password or PEM text, without the line breaks at its end.
pub(super) fn read_secret_file(file: &Path) -> anyhow::Result<String> {
    let text = read_text_with_lf(file).with_context(|| format!("cannot read {}", file.display()))?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Reads a text file of at most 1 MiB. The result does not depend on its byte order mark or line endings.
pub(super) fn read_text_with_lf(file: &Path) -> io::Result<String> {
    decode_with_lf(read_small_file(file)?)
}
