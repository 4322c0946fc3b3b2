//! The metrics that one birth defines, as a text that can be searched without parsing it.
//!
//! # Stored format
//!
//! Sorted lines, whose fields are separated by tabs:
//!
//! ```text
//! nPATH            DATATYPE  SUFFIX  UNIT    a metric; an ignored one has only empty fields
//! xALIAS           OFFSET                    where its metric's line starts; empty if that is ignored
//! xALIAS@INSTANCE  OFFSET                    the same for a member, with the offset of its instance's line
//! z                                          the birth has further metrics
//! ```
//!
//! The path of a top-level metric is its name. That of a template's member is the path of its instance,
//! [`MEMBER_SEPARATOR`] and its name. A member's alias holds only within its instance, because nodes may repeat it.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt::Write as _;
use std::hash::Hasher as _;

use readings::measurement::{push_key, series_name};

use crate::outcome::ONLINE;
use crate::protocol::datatype::{self, TEMPLATE};
use crate::protocol::payload::{BD_SEQ, MAX_DEPTH, MAX_METRICS, Metric, Payload};
use crate::wit::UnusableEntity;

/// No name contains it, and it sorts before all their characters. So the lines of members follow that of their instance.
const MEMBER_SEPARATOR: char = '\x1f';
const MAX_PATH_BYTES: usize = 200;
const MAX_UNIT_BYTES: usize = 64;
/// For all names and units. The rest of a metric takes up to 52 bytes, and the gateway stores 512 KiB.
const MAX_TEXT_BYTES: usize = 256 << 10;
/// The gateway's limit for an announcement.
const MAX_UNUSABLE: usize = 512;
/// The gateway keeps the first 100 on/off and text values of a device. Members must not take the places of top-level
/// metrics, also of those that a later birth adds.
const MAX_DISCRETE_WITH_MEMBERS: usize = 80;

/// A metric that is read.
pub(crate) struct Definition<'a> {
    path: &'a str,
    pub(crate) datatype: u64,
    /// Tells apart the metrics whose values would have the same name.
    suffix: &'a str,
    pub(crate) unit: Option<&'a str>,
    /// The table from its line on.
    lines: &'a str,
}

impl<'a> Definition<'a> {
    pub(crate) fn value_name(&self) -> String {
        value_name(self.path, self.suffix)
    }

    pub(crate) fn label(&self) -> String {
        label(self.path)
    }

    pub(crate) fn is_instance(&self) -> bool {
        self.datatype == TEMPLATE
    }

    pub(crate) fn is_member(&self) -> bool {
        self.path.contains(MEMBER_SEPARATOR)
    }

    /// The members of an instance on all levels, with `None` for each that is ignored.
    pub(crate) fn members(&self) -> impl Iterator<Item = Option<Definition<'a>>> + use<'a> {
        let prefix = format!("n{}{MEMBER_SEPARATOR}", self.path);
        let lines = self.lines.lines().skip(1);
        lines.take_while(move |line| line.starts_with(&prefix)).map(parse_definition)
    }
}

/// Users see an instance as a folder.
fn label(path: &str) -> String {
    path.replace(MEMBER_SEPARATOR, "/")
}

/// Rules and history depend on these names, so this function must not change.
fn value_name(path: &str, suffix: &str) -> String {
    let mut fragment = String::with_capacity(path.len());
    let mut series = String::with_capacity(path.len());
    for (index, level) in path.split(['/', MEMBER_SEPARATOR]).enumerate() {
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

/// Looks up each metric of a payload. The members of an instance that is not known are ignored.
pub(crate) fn look_up_all<'a>(table: &'a str, payload: &Payload<'_>) -> Vec<Lookup<'a>> {
    let mut lookups = Vec::with_capacity(payload.metrics.len());
    for metric in &payload.metrics {
        let lookup = match metric.instance.map(|index| &lookups[index]) {
            _ if metric.template.is_definition => Lookup::Ignored,
            None => look_up(table, metric, None),
            Some(Lookup::Known(instance)) if instance.is_instance() => look_up(table, metric, Some(instance)),
            Some(_) => Lookup::Ignored,
        };
        lookups.push(lookup);
    }
    lookups
}

/// Finds a metric by its name, or without one by its alias.
fn look_up<'a>(table: &'a str, metric: &Metric<'_>, instance: Option<&Definition<'_>>) -> Lookup<'a> {
    let path = join_path(instance.map(|instance| instance.path), &metric.name);
    let line = match metric.alias {
        _ if has_storable_path(metric, &path) => find_line(table, &["n", &path, "\t"].concat()),
        Some(alias) if metric.name.is_empty() => {
            let key = alias_key(alias, instance.map(|instance| table.len() - instance.lines.len()));
            find_line(table, &["x", &key, "\t"].concat()).map(|line| follow_alias(table, line).unwrap_or_default())
        }
        _ => return Lookup::Ignored,
    };
    match line.and_then(parse_definition) {
        Some(definition) if metric.datatype.is_none_or(|own| own == definition.datatype) => Lookup::Known(definition),
        None if line.is_some() || find_line(table, "z").is_some() => Lookup::Ignored,
        _ => Lookup::Unknown,
    }
}

fn join_path<'a>(instance_path: Option<&str>, name: &'a str) -> Cow<'a, str> {
    instance_path.map_or(name.into(), |instance| format!("{instance}{MEMBER_SEPARATOR}{name}").into())
}

fn has_storable_path(metric: &Metric<'_>, path: &str) -> bool {
    is_storable(&metric.name, MAX_PATH_BYTES) && path.len() <= MAX_PATH_BYTES
}

fn alias_key(alias: u64, instance_offset: Option<usize>) -> String {
    instance_offset.map_or_else(|| alias.to_string(), |offset| format!("{alias}@{offset}"))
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

fn parse_definition(lines: &str) -> Option<Definition<'_>> {
    let mut fields = lines.strip_prefix('n')?.split(['\t', '\n']);
    Some(Definition {
        path: fields.next()?,
        datatype: fields.next()?.parse().ok()?,
        suffix: fields.next()?,
        unit: fields.next().filter(|unit| !unit.is_empty()),
        lines,
    })
}

/// A metric of a birth.
struct Entry<'a> {
    path: Cow<'a, str>,
    /// In [`Payload::metrics`].
    index: usize,
    metric: &'a Metric<'a>,
}

/// The table of a birth, and what it leaves out.
#[derive(Default)]
pub(crate) struct MetricTable {
    pub(crate) text: String,
    pub(crate) unusable: Vec<UnusableEntity>,
    /// The on/off and text values of all top-level metrics, and of the members so far.
    discrete_count: usize,
}

impl MetricTable {
    /// The order of the metrics does not matter, so a rebirth gives the same table.
    pub(crate) fn from_birth(birth: &Payload<'_>) -> Self {
        let mut table = Self::default();
        let mut entries = within_limit(&birth.metrics);
        let is_partial = birth.is_truncated || entries.len() < birth.metrics.len();
        if is_partial {
            let kib = MAX_TEXT_BYTES >> 10;
            let reason = format!("a birth can have {MAX_METRICS} metrics with {kib} KiB of names; use more devices");
            table.list_unusable("(further metrics)", &reason);
        }
        if birth.metrics.iter().any(|metric| metric.template.has_parameters && !metric.template.is_definition) {
            table.list_unusable("(template parameters)", "they are settings of an instance; only its members are read");
        }
        // An instance comes first, so that a definition of the same name does not hide it.
        entries.sort_by(|left, right| {
            (&left.path, left.metric.template.is_definition).cmp(&(&right.path, right.metric.template.is_definition))
        });
        // A birth can repeat a metric, with historical values.
        let by_path: Vec<_> = entries.chunk_by(|left, right| left.path == right.path).collect();
        let is_top_level_discrete = |Entry { path, metric, .. }: &Entry<'_>| {
            metric.instance.is_none() && metric.datatype.is_some_and(datatype::is_discrete) && !is_control(path)
        };
        table.discrete_count = by_path.iter().filter(|same| is_top_level_discrete(&same[0])).count();
        let mut offsets = vec![None; entries.len()];
        let mut aliases = Vec::new();
        for (same, needs_suffix) in by_path.iter().zip(find_collisions(&by_path)) {
            let instance_offset = match same[0].metric.instance.map(|index| offsets[index]) {
                // The instance is ignored.
                Some(None) => continue,
                offset => offset.flatten(),
            };
            let offset = table.add_metric(same, needs_suffix);
            for Entry { index, metric, .. } in *same {
                offsets[*index] = offset;
                aliases.extend(metric.alias.map(|alias| (alias_key(alias, instance_offset), offset)));
            }
        }
        table.add_aliases(aliases);
        if is_partial {
            table.text.push_str("z\n");
        }
        table
    }

    /// Returns the offset of the metric's line, unless it is ignored. `same` has all metrics of one path.
    fn add_metric(&mut self, same: &[Entry<'_>], needs_suffix: bool) -> Option<usize> {
        let Entry { path, metric, .. } = &same[0];
        if !has_storable_path(metric, path) {
            let reason = format!("its name must have 1 to {MAX_PATH_BYTES} bytes, and no control characters");
            self.list_unusable(&label(&path[..path.floor_char_boundary(MAX_PATH_BYTES)]), &reason);
            return None;
        }
        let datatype = metric.datatype.unwrap_or_default();
        let is_discrete_member = metric.instance.is_some() && datatype::is_discrete(datatype);
        let mut readable = same.iter().map(|entry| entry.metric).filter(|other| !other.template.is_definition);
        let checked = if readable.any(|other| other.datatype.is_some_and(|own| own != datatype)) {
            Err("the birth gives it several types".to_owned())
        } else if datatype == TEMPLATE && metric.depth == MAX_DEPTH {
            Err(format!("templates can be nested {MAX_DEPTH} levels deep"))
        } else if is_discrete_member && self.discrete_count >= MAX_DISCRETE_WITH_MEMBERS {
            Err(format!("the device already has {MAX_DISCRETE_WITH_MEMBERS} on/off and text values; use more devices"))
        } else {
            datatype::check(datatype).map_err(str::to_owned)
        };
        if let Err(reason) = &checked {
            self.list_unusable(&label(path), reason);
        }
        if checked.is_err() || is_control(path) || metric.template.is_definition {
            self.text.extend(["n", path, "\t\t\t\n"]);
            return None;
        }
        self.discrete_count += usize::from(is_discrete_member);
        // A counter would give one metric the history of another when the birth changes.
        let suffix = if needs_suffix { format!("_{:08x}", hash(path) as u32) } else { String::new() };
        let unit = if is_storable(metric.unit, MAX_UNIT_BYTES) { metric.unit } else { "" };
        let offset = self.text.len();
        let _ = writeln!(self.text, "n{path}\t{datatype}\t{suffix}\t{unit}");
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
fn within_limit<'a>(metrics: &'a [Metric<'a>]) -> Vec<Entry<'a>> {
    let mut entries: Vec<Entry<'_>> = Vec::with_capacity(metrics.len());
    let mut bytes = 0;
    for (index, metric) in metrics.iter().enumerate() {
        let path = join_path(metric.instance.map(|instance| &*entries[instance].path), &metric.name);
        bytes += path.len() + metric.unit.len();
        if bytes > MAX_TEXT_BYTES {
            break;
        }
        entries.push(Entry { path, index, metric });
    }
    entries
}

/// Whether the value of each path needs a suffix. A collision with a member never renames a top-level metric, because
/// rules and history may use its name.
fn find_collisions(by_path: &[&[Entry<'_>]]) -> Vec<bool> {
    let named: Vec<_> = by_path.iter().map(|same| (same[0].metric, hash(&value_name(&same[0].path, "")))).collect();
    let shared_among = |is_counted: fn(&Metric<'_>) -> bool| {
        duplicates(named.iter().filter(|(metric, _)| is_counted(metric)).map(|(_, hash)| *hash).collect())
    };
    let of_top_level = shared_among(|metric| metric.instance.is_none());
    let of_values = shared_among(|metric| metric.datatype != Some(TEMPLATE));
    let collides = |(metric, hash): &(&Metric<'_>, u64)| {
        let shared = if metric.instance.is_some() { &of_values } else { &of_top_level };
        shared.binary_search(hash).is_ok()
    };
    named.iter().map(collides).collect()
}

/// The hashes that occur more than once, sorted.
fn duplicates(mut hashes: Vec<u64>) -> Vec<u64> {
    hashes.sort_unstable();
    hashes.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect()
}
