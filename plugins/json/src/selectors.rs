//! The settings `include`, `exclude`, `units` and `rename`, which select series by name.

use std::collections::BTreeMap;

use readings::measurement::push_key;
use readings::settings::Settings;

const MAX_UNIT_BYTES: usize = 64;

/// A value for each selector.
#[derive(Debug)]
struct Selectors<T> {
    /// Selectors with a single name.
    names: BTreeMap<String, T>,
    /// By fragment, then by series.
    pairs: BTreeMap<String, BTreeMap<String, T>>,
}

impl<T> Default for Selectors<T> {
    fn default() -> Self {
        Self { names: BTreeMap::new(), pairs: BTreeMap::new() }
    }
}

impl<T> Selectors<T> {
    fn parse(entries: impl IntoIterator<Item = Result<(String, T), String>>) -> Result<Self, String> {
        let mut selectors = Self::default();
        for entry in entries {
            let (selector, value) = entry?;
            if selector.starts_with('/') || selector.contains('*') {
                return Err(format!("`{selector}` must be a name or FRAGMENT.SERIES, not a pointer or a pattern"));
            }
            match Name::parse(&selector)? {
                Name::Single(name) => selectors.names.insert(name, value),
                Name::Pair(fragment, series) => selectors.pairs.entry(fragment).or_default().insert(series, value),
            };
        }
        Ok(selectors)
    }

    fn pair(&self, fragment: &str, series: &str) -> Option<&T> {
        self.pairs.get(fragment)?.get(series)
    }

    /// Returns the value of the most specific selector that matches.
    fn get(&self, fragment: &str, series: &str) -> Option<&T> {
        self.pair(fragment, series).or_else(|| self.names.get(series)).or_else(|| self.names.get(fragment))
    }
}

#[derive(Debug)]
enum Name {
    Single(String),
    Pair(String, String),
}

impl Name {
    /// Adjusts the characters as in a payload's keys, so that a user can write either form.
    fn parse(text: &str) -> Result<Self, String> {
        let adjust = |key: &str| {
            if key.is_empty() || key.contains('.') {
                return Err(format!("`{text}` must be a name or FRAGMENT.SERIES"));
            }
            let mut name = String::new();
            push_key(key, &mut name);
            Ok(name)
        };
        match text.split_once('.') {
            Some((fragment, series)) => Ok(Self::Pair(adjust(fragment)?, adjust(series)?)),
            None => adjust(text).map(Self::Single),
        }
    }
}

/// Decides which series are kept, and their names and units.
#[derive(Debug)]
pub(crate) struct SeriesRules {
    include: Option<Selectors<()>>,
    exclude: Selectors<()>,
    units: Selectors<String>,
    rename: Selectors<Name>,
}

impl SeriesRules {
    pub(crate) fn parse(settings: &Settings) -> Result<Self, String> {
        let list = |names: Vec<String>| Selectors::parse(names.into_iter().map(|name| Ok((name, ()))));
        let unit = |(selector, unit): (String, String)| match unit.len() {
            ..=MAX_UNIT_BYTES => Ok((selector, unit)),
            _ => Err(format!("the unit of `{selector}` has more than {MAX_UNIT_BYTES} bytes")),
        };
        let name = |(selector, name): (String, String)| Ok((selector, Name::parse(&name)?));
        let units = |units: BTreeMap<_, _>| Selectors::parse(units.into_iter().map(unit));
        let rename = |names: BTreeMap<_, _>| Selectors::parse(names.into_iter().map(name));
        Ok(Self {
            include: settings.read("include", list)?,
            exclude: settings.read("exclude", list)?.unwrap_or_default(),
            units: settings.read("units", units)?.unwrap_or_default(),
            rename: settings.read("rename", rename)?.unwrap_or_default(),
        })
    }

    pub(crate) fn keeps(&self, fragment: &str, series: &str) -> bool {
        self.include.as_ref().is_none_or(|include| include.get(fragment, series).is_some())
            && self.exclude.get(fragment, series).is_none()
    }

    pub(crate) fn unit(&self, fragment: &str, series: &str) -> Option<&str> {
        self.units.get(fragment, series).map(String::as_str)
    }

    pub(crate) fn rename<'a>(&'a self, fragment: &'a str, series: &'a str) -> (&'a str, &'a str) {
        let for_series = self.rename.pair(fragment, series).or_else(|| self.rename.names.get(series));
        match (self.rename.names.get(fragment), for_series) {
            (_, Some(Name::Pair(fragment, series))) | (Some(Name::Pair(fragment, series)), None) => (fragment, series),
            (Some(Name::Single(fragment) | Name::Pair(fragment, _)), Some(Name::Single(series))) => (fragment, series),
            (Some(Name::Single(fragment)), None) => (fragment, series),
            (None, Some(Name::Single(series))) => (fragment, series),
            (None, None) => (fragment, series),
        }
    }
}
