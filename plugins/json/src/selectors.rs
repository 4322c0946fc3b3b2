//! The settings `include`, `exclude`, `units`, `rename` and `events`, which select series by name.

use std::collections::BTreeMap;

use readings::measurement::push_key;
use readings::settings::Settings;

use crate::usage::WatchedSelectors;

pub(crate) const MAX_UNIT_BYTES: usize = 64;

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
    fn parse(
        setting: &'static str,
        entries: impl IntoIterator<Item = Result<(String, T), String>>,
        watched: &mut WatchedSelectors,
    ) -> Result<Self, String> {
        let mut selectors = Self::default();
        for entry in entries {
            let (selector, value) = entry?;
            if selector.starts_with('/') || selector.contains('*') {
                return Err(format!("`{selector}` must be a name or FRAGMENT.SERIES, not a pointer or a pattern"));
            }
            let name = Name::parse(&selector)?;
            watched.add(setting, &selector, name.clone());
            match name {
                Name::Single(name) => selectors.names.insert(name, value),
                Name::Pair(fragment, series) => selectors.pairs.entry(fragment).or_default().insert(series, value),
            };
        }
        Ok(selectors)
    }

    fn is_empty(&self) -> bool {
        self.names.is_empty() && self.pairs.is_empty()
    }

    fn pair(&self, fragment: &str, series: &str) -> Option<&T> {
        self.pairs.get(fragment)?.get(series)
    }

    /// Returns the value of the most specific selector that matches.
    fn get(&self, fragment: &str, series: &str) -> Option<&T> {
        if self.is_empty() {
            return None;
        }
        self.pair(fragment, series).or_else(|| self.names.get(series)).or_else(|| self.names.get(fragment))
    }
}

/// A selector, or a new name.
#[derive(Debug, Clone)]
pub(crate) enum Name {
    Single(String),
    Pair(String, String),
}

impl Name {
    pub(crate) fn matches(&self, fragment: &str, series: &str) -> bool {
        match self {
            Self::Single(name) => name == series || name == fragment,
            Self::Pair(own_fragment, own_series) => own_fragment == fragment && own_series == series,
        }
    }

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
    events: Selectors<()>,
    pub(crate) watched: WatchedSelectors,
}

impl SeriesRules {
    pub(crate) fn parse(settings: &Settings) -> Result<Self, String> {
        let mut watched = WatchedSelectors::default();
        let mut list = |setting| {
            settings.read(setting, |names: Vec<String>| {
                Selectors::parse(setting, names.into_iter().map(|name| Ok((name, ()))), &mut watched)
            })
        };
        let include = list("include")?;
        let exclude = list("exclude")?.unwrap_or_default();
        let events = list("events")?.unwrap_or_default();
        let unit = |(selector, unit): (String, String)| match unit.len() {
            ..=MAX_UNIT_BYTES => Ok((selector, unit)),
            _ => Err(format!("the unit of `{selector}` has more than {MAX_UNIT_BYTES} bytes")),
        };
        let name = |(selector, name): (String, String)| Ok((selector, Name::parse(&name)?));
        let units = |units: BTreeMap<_, _>| Selectors::parse("units", units.into_iter().map(unit), &mut watched);
        let units = settings.read("units", units)?.unwrap_or_default();
        let rename = |names: BTreeMap<_, _>| Selectors::parse("rename", names.into_iter().map(name), &mut watched);
        let rename = settings.read("rename", rename)?.unwrap_or_default();
        Ok(Self { include, exclude, units, rename, events, watched })
    }

    pub(crate) fn is_event(&self, fragment: &str, series: &str) -> bool {
        self.events.get(fragment, series).is_some()
    }

    pub(crate) fn keeps(&self, fragment: &str, series: &str) -> bool {
        self.include.as_ref().is_none_or(|include| include.get(fragment, series).is_some())
            && self.exclude.get(fragment, series).is_none()
    }

    pub(crate) fn unit(&self, fragment: &str, series: &str) -> Option<&str> {
        self.units.get(fragment, series).map(String::as_str)
    }

    pub(crate) fn rename<'a>(&'a self, fragment: &'a str, series: &'a str) -> (&'a str, &'a str) {
        if self.rename.is_empty() {
            return (fragment, series);
        }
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
