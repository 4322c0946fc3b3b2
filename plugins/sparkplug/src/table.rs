//! The metrics that one birth defines, as a text that can be searched without parsing it.
//!
//! # Stored format
//!
//! Sorted lines, whose fields are separated by tabs:
//!
//! ```text
//! nNAME   DATATYPE  SUFFIX  UNIT    a metric; an ignored one has only empty fields
//! xALIAS  OFFSET                    where its metric's line starts; empty if that is ignored
//! z                                 the birth has further metrics
//! ```

use std::cmp::Ordering;
use std::fmt::Write as _;
use std::hash::Hasher as _;

use readings::measurement::{push_key, series_name};

use crate::outcome::ONLINE;
use crate::protocol::datatype;
use crate::protocol::payload::{BD_SEQ, MAX_METRICS, Metric, Payload};
use crate::wit::UnusableEntity;

const MAX_NAME_BYTES: usize = 200;
const MAX_UNIT_BYTES: usize = 64;
/// For all names and units. The rest of a metric takes up to 45 bytes, and the gateway stores 512 KiB.
const MAX_TEXT_BYTES: usize = 256 << 10;
/// The gateway's limit for an announcement.
const MAX_UNUSABLE: usize = 512;

/// A metric that is read.
pub(crate) struct Definition<'a> {
    pub(crate) name: &'a str,
    pub(crate) datatype: u64,
    /// Tells apart the metrics whose values would have the same name.
    suffix: &'a str,
    pub(crate) unit: Option<&'a str>,
}

impl Definition<'_> {
    pub(crate) fn value_name(&self) -> String {
        value_name(self.name, self.suffix)
    }
}

/// Rules and history depend on these names, so this function must not change.
fn value_name(metric: &str, suffix: &str) -> String {
    let mut fragment = String::with_capacity(metric.len());
    let mut series = String::with_capacity(metric.len());
    for (index, level) in metric.split('/').enumerate() {
        push_key(level, if index == 0 { &mut fragment } else { &mut series });
    }
    if fragment == ONLINE {
        fragment.push('_');
    }
    series_name(&fragment, if series.is_empty() { &fragment } else { &series }) + suffix
}

/// Hashes are stored, so this function must not change.
pub(crate) fn hash(text: &str) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(text.as_bytes());
    hasher.finish()
}

fn is_storable(text: &str, max_bytes: usize) -> bool {
    (1..=max_bytes).contains(&text.len()) && !text.bytes().any(|byte| byte.is_ascii_control())
}

fn is_control(name: &str) -> bool {
    name == BD_SEQ || name.starts_with("Node Control/") || name.starts_with("Device Control/")
}

/// What a table says about a metric.
pub(crate) enum Lookup<'a> {
    Known(Definition<'a>),
    Ignored,
    Unknown,
}

/// Finds a metric by its name, or without one by its alias.
pub(crate) fn look_up<'a>(table: &'a str, metric: &Metric<'_>) -> Lookup<'a> {
    let line = match metric.alias {
        _ if is_storable(&metric.name, MAX_NAME_BYTES) => find_line(table, &["n", &metric.name, "\t"].concat()),
        Some(alias) if metric.name.is_empty() => {
            find_line(table, &format!("x{alias}\t")).map(|line| follow_alias(table, line).unwrap_or_default())
        }
        _ => return Lookup::Ignored,
    };
    match line.and_then(parse_definition) {
        Some(definition) if metric.datatype.is_none_or(|own| own == definition.datatype) => Lookup::Known(definition),
        None if line.is_some() || find_line(table, "z").is_some() => Lookup::Ignored,
        _ => Lookup::Unknown,
    }
}

/// Returns the rest of the table, from a line with this prefix.
fn find_line<'a>(table: &'a str, prefix: &str) -> Option<&'a str> {
    let bytes = table.as_bytes();
    let mut range = 0..bytes.len();
    while !range.is_empty() {
        let middle = range.start.midpoint(range.end);
        let start = bytes[..middle].iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        match bytes[start..bytes.len().min(start + prefix.len())].cmp(prefix.as_bytes()) {
            Ordering::Less => range.start = middle + 1,
            Ordering::Greater => range.end = start,
            Ordering::Equal => return table.get(start..),
        }
    }
    None
}

fn follow_alias<'a>(table: &'a str, line: &str) -> Option<&'a str> {
    let offset: usize = line.split(['\t', '\n']).nth(1)?.parse().ok()?;
    table.get(offset..)
}

fn parse_definition(line: &str) -> Option<Definition<'_>> {
    let mut fields = line.strip_prefix('n')?.split(['\t', '\n']);
    Some(Definition {
        name: fields.next()?,
        datatype: fields.next()?.parse().ok()?,
        suffix: fields.next()?,
        unit: fields.next().filter(|unit| !unit.is_empty()),
    })
}

/// The table of a birth, and what it leaves out.
#[derive(Default)]
pub(crate) struct MetricTable {
    pub(crate) text: String,
    pub(crate) unusable: Vec<UnusableEntity>,
}

impl MetricTable {
    /// The order of the metrics does not matter, so a rebirth gives the same table.
    pub(crate) fn from_birth(birth: &Payload<'_>) -> Self {
        let mut table = Self::default();
        let mut metrics = within_limit(&birth.metrics);
        let is_partial = birth.is_truncated || metrics.len() < birth.metrics.len();
        if is_partial {
            let kib = MAX_TEXT_BYTES >> 10;
            let reason = format!("a birth can have {MAX_METRICS} metrics with {kib} KiB of names; use more devices");
            table.list_unusable("(further metrics)", &reason);
        }
        metrics.sort_by(|left, right| left.name.cmp(&right.name));
        // A birth can repeat a metric, with historical values.
        let by_name: Vec<_> = metrics.chunk_by(|left, right| left.name == right.name).collect();
        let value_hashes: Vec<_> = by_name.iter().map(|same| hash(&value_name(&same[0].name, ""))).collect();
        let shared = duplicates(value_hashes.clone());
        let mut aliases = Vec::new();
        for (same, value_hash) in by_name.into_iter().zip(value_hashes) {
            let offset = table.add_metric(same, shared.binary_search(&value_hash).is_ok());
            aliases.extend(same.iter().filter_map(|metric| Some((metric.alias?.to_string(), offset))));
        }
        table.add_aliases(aliases);
        if is_partial {
            table.text.push_str("z\n");
        }
        table
    }

    /// Returns the offset of the metric's line, unless it is ignored. `same` has all metrics of one name.
    fn add_metric(&mut self, same: &[&Metric<'_>], needs_suffix: bool) -> Option<usize> {
        let Metric { name, unit, datatype, .. } = same[0];
        if !is_storable(name, MAX_NAME_BYTES) {
            let reason = format!("its name must have 1 to {MAX_NAME_BYTES} bytes, and no control characters");
            self.list_unusable(&name[..name.floor_char_boundary(MAX_NAME_BYTES)], &reason);
            return None;
        }
        let datatype = datatype.unwrap_or_default();
        let is_consistent = same.iter().filter_map(|other| other.datatype).all(|other| other == datatype);
        let checked = if is_consistent { datatype::check(datatype) } else { Err("the birth gives it several types") };
        if let Err(reason) = checked {
            self.list_unusable(name, reason);
        }
        if checked.is_err() || is_control(name) {
            self.text.extend(["n", name, "\t\t\t\n"]);
            return None;
        }
        // A counter would give one metric the history of another when the birth changes.
        let suffix = if needs_suffix { format!("_{:08x}", hash(name) as u32) } else { String::new() };
        let unit = if is_storable(unit, MAX_UNIT_BYTES) { unit } else { "" };
        let offset = self.text.len();
        let _ = writeln!(self.text, "n{name}\t{datatype}\t{suffix}\t{unit}");
        Some(offset)
    }

    fn add_aliases(&mut self, mut aliases: Vec<(String, Option<usize>)>) {
        aliases.sort_unstable();
        aliases.dedup();
        for same in aliases.chunk_by(|left, right| left.0 == right.0) {
            let alias = &same[0].0;
            self.text.extend(["x", alias, "\t"]);
            match same {
                [(_, Some(offset))] => self.text.push_str(&offset.to_string()),
                [_] => {}
                _ => self.list_unusable(&format!("(alias {alias})"), "several metrics have it; they are read by name"),
            }
            self.text.push('\n');
        }
    }

    fn list_unusable(&mut self, name: &str, reason: &str) {
        if self.unusable.len() < MAX_UNUSABLE {
            self.unusable.push(UnusableEntity { name: name.to_owned(), reason: reason.to_owned() });
        }
    }
}

/// The first metrics, up to [`MAX_TEXT_BYTES`].
fn within_limit<'a, 'b>(metrics: &'a [Metric<'b>]) -> Vec<&'a Metric<'b>> {
    let mut bytes = 0;
    let fits = |metric: &&Metric<'_>| {
        bytes += metric.name.len() + metric.unit.len();
        bytes <= MAX_TEXT_BYTES
    };
    metrics.iter().take_while(fits).collect()
}

/// The hashes that occur more than once, sorted.
fn duplicates(mut hashes: Vec<u64>) -> Vec<u64> {
    hashes.sort_unstable();
    hashes.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect()
}
