//! Names for the codes of a register.

use readings::text::excerpt;

use crate::row::LIST_SEPARATOR;

const MAX_CHOICES: usize = 256;
/// The gateway's limit for a value that can be set.
const MAX_SETTABLE_CHOICES: usize = 64;
const MAX_NAME_BYTES: usize = 128;

/// Each code, as the register would show it without a name, and its name.
#[derive(Debug)]
pub(crate) struct Choices(Vec<(String, String)>);

impl Choices {
    /// Parses `0=off|1=eco`. `normalize` checks a code, and returns it as a reading shows it.
    pub(crate) fn parse(text: &str, normalize: &dyn Fn(&str) -> Result<String, String>) -> Result<Self, String> {
        if text.split(LIST_SEPARATOR).count() > MAX_CHOICES {
            return Err(format!("has more than {MAX_CHOICES} codes"));
        }
        let mut choices = Vec::new();
        for choice in text.split(LIST_SEPARATOR) {
            // A second `=` usually means that the list has another separator.
            let pair = choice.split_once('=').filter(|(_, name)| !name.contains('='));
            let (code, name) = pair.ok_or("must be codes with their names, such as 0=off|1=eco")?;
            let code =
                normalize(code.trim()).map_err(|reason| format!("has the code {}, which {reason}", excerpt(code)))?;
            let name = name.trim().replace(char::is_control, " ");
            if name.is_empty() || name.len() > MAX_NAME_BYTES {
                return Err(format!("needs a name of 1 to {MAX_NAME_BYTES} bytes for the code {code}"));
            }
            if choices.iter().any(|(other, _)| *other == code) {
                return Err(format!("has the code {code} twice"));
            }
            choices.push((code, name));
        }
        Ok(Self(choices))
    }

    pub(crate) fn check_settable(&self) -> Result<(), String> {
        if self.0.len() > MAX_SETTABLE_CHOICES {
            return Err(format!("choices: a writable register has at most {MAX_SETTABLE_CHOICES}"));
        }
        match self.0.iter().find(|(code, name)| self.code_of(name) != Some(code)) {
            Some((_, name)) => Err(format!("choices: {} has two codes, so it cannot be written", excerpt(name))),
            None => Ok(()),
        }
    }

    /// Returns the name of a code, or the code itself if it has none.
    pub(crate) fn name_of(&self, code: String) -> String {
        self.0.iter().find(|(known, _)| *known == code).map_or(code, |(_, name)| name.clone())
    }

    pub(crate) fn code_of(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(_, known)| known == name).map(|(code, _)| code.as_str())
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.0.iter().map(|(_, name)| name.clone()).collect()
    }
}
