//! Separates `create` from `update` for items that the API stores with one PUT for both.

use anyhow::bail;

/// What a command that saves an item expects to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SaveMode {
    Create,
    Update,
}

impl SaveMode {
    /// Fails if `create` would overwrite an item, or if `update` would create one from a misspelled name.
    pub(super) fn check(self, noun: &str, name: &str, exists: bool) -> anyhow::Result<()> {
        match self {
            Self::Create if exists => {
                bail!("the {noun} {name} already exists; change it with `tidegate {noun} update`")
            }
            Self::Update if !exists => bail!("there is no {noun} {name}; `tidegate {noun} list` lists them"),
            _ => Ok(()),
        }
    }
}
