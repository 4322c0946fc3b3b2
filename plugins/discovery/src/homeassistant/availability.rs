//! The topics that say whether an entity works. The gateway remembers what each has said, and combines them.

use std::borrow::Cow;
use std::collections::BTreeSet;

use readings::document::Value;
use readings::no_value::is_momentary;
use serde::{Deserialize, Serialize};

use super::options::Options;
use crate::outcome::Outcome;
use crate::state::{Reading, ValueKind};
use crate::template::{Template, evaluate_fairly};
use crate::wit::{AnnouncedEntity, Announcement, AvailabilityMode, Binding, EntityAvailability, TopicBinding};

/// The gateway's limit.
const MAX_TOPICS: usize = 16;
/// For one announcement, whose components each get a copy of what they inherit.
const MAX_BYTES: usize = 512 << 10;
const UNUSABLE_NAME: &str = "availability";
/// How the JSON of an [`AvailabilityReader`] begins, and that of no `StateReader`.
const READER_PREFIX: &str = r#"{"available":"#;

/// How the messages of an availability topic are read. The gateway stores it as JSON, so that form must stay readable.
#[derive(Serialize, Deserialize)]
struct AvailabilityReader {
    available: String,
    unavailable: String,
    template: String,
}

/// Adds the availability of one entity to `announced`. Its values are those of the announcement from `first` on.
pub(super) fn add(
    options: &Options<'_>,
    announcement: &mut Announcement,
    first: usize,
    announced: &mut Vec<EntityAvailability>,
) {
    if let Err(reason) = try_add(options, &mut announcement.entities, first, announced)
        && !announcement.unusable.iter().any(|unusable| unusable.name == UNUSABLE_NAME)
    {
        announcement.list_unusable(UNUSABLE_NAME, &reason);
    }
}

fn try_add(
    options: &Options<'_>,
    values: &mut [AnnouncedEntity],
    first: usize,
    announced: &mut Vec<EntityAvailability>,
) -> Result<(), String> {
    let reads = read_topics(options)?;
    if reads.is_empty() {
        return Ok(());
    }
    let all_reads = announced.iter().flat_map(|entity| &entity.reads).chain(&reads);
    if all_reads.map(|read| read.topic.len() + read.data.len()).sum::<usize>() > MAX_BYTES {
        return Err(format!("its topics and templates have more than {} KiB for all entities", MAX_BYTES >> 10));
    }
    let mode = if options.is("availability_mode", "all") {
        AvailabilityMode::All
    } else if options.is("availability_mode", "any") {
        AvailabilityMode::Any
    } else {
        AvailabilityMode::Latest
    };
    if mode != AvailabilityMode::Any || reads.len() == 1 {
        values[first..].iter_mut().for_each(|value| add_guards(value, &reads));
    }
    let is_press = |name: &str| name.rsplit('.').next().is_some_and(is_momentary);
    let has_state = |value: &AnnouncedEntity| !value.reads.is_empty() && !is_press(&value.value.name);
    let values = (first..values.len()).filter(|index| has_state(&values[*index])).map(|index| index as u32).collect();
    announced.push(EntityAvailability { values, mode, reads });
    Ok(())
}

/// A state that says that its own entity is unavailable has only a placeholder for the value. So an availability topic
/// that is also a state topic is bound to the value's name too, and [`decode`] then leaves the value out.
fn add_guards(value: &mut AnnouncedEntity, reads: &[TopicBinding]) {
    let is_state_topic = |read: &&TopicBinding| value.reads.iter().any(|state| state.topic == read.topic);
    let guards: Vec<_> = reads.iter().filter(is_state_topic).cloned().collect();
    value.reads.extend(guards);
}

fn read_topics(options: &Options<'_>) -> Result<Vec<TopicBinding>, String> {
    if let Some(topic) = options.topic("availability_topic")? {
        return Ok(vec![bind(topic, options, "availability_template")?]);
    }
    let entries = options.list("availability");
    if entries.len() > MAX_TOPICS {
        return Err(format!("it has more than {MAX_TOPICS} topics"));
    }
    let mut reads = Vec::new();
    for entry in entries {
        // An entry inherits the base topic, but not the payloads.
        let topic = options.nested(entry)?.required_topic("topic")?;
        reads.push(bind(topic, &Options::new(Some(entry))?, "value_template")?);
    }
    Ok(reads)
}

fn bind(topic: String, options: &Options<'_>, template: &str) -> Result<TopicBinding, String> {
    let reader = AvailabilityReader {
        available: options.text_or("payload_available", "online")?,
        unavailable: options.text_or("payload_not_available", "offline")?,
        template: options.template(template)?,
    };
    Ok(TopicBinding { topic, data: serde_json::to_string(&reader).expect("invariant: texts can be serialized") })
}

/// Reports what a message says about availability. Returns the bindings of the states that remain to be read.
pub(crate) fn decode<'a>(
    topic: &str,
    (text, root): (&str, Value<'_>),
    bindings: &'a [Binding],
    outcome: &mut Outcome,
) -> Cow<'a, [Binding]> {
    let is_availability = |binding: &Binding| binding.data.starts_with(READER_PREFIX);
    // All devices behind a hub read its availability in the same way, so it is evaluated once.
    let mut readers = BTreeSet::new();
    readers.extend(bindings.iter().filter(|binding| is_availability(binding)).map(|binding| &binding.data));
    let readers = Vec::from_iter(readers);
    let results = evaluate_fairly(&readers, |data| evaluate(data, text, root));
    let mut unavailable = BTreeSet::new();
    for (index, binding) in (0..).zip(bindings).filter(|(_, binding)| is_availability(binding)) {
        let position = readers.partition_point(|data| **data < binding.data);
        match &results[position] {
            Ok(Some(is_available)) if binding.name.is_empty() => {
                outcome.availability_reports.push((index, *is_available));
            }
            Ok(Some(false)) => {
                unavailable.insert((&binding.device, &binding.name));
            }
            Ok(_) => {}
            Err(reason) => outcome.leave_out(topic, reason),
        }
    }
    if results.is_empty() {
        return Cow::Borrowed(bindings);
    }
    let states = bindings.iter().filter(|binding| !is_availability(binding));
    states.filter(|binding| !unavailable.contains(&(&binding.device, &binding.name))).cloned().collect()
}

/// Returns `None` if the message says nothing about availability.
fn evaluate(data: &str, text: &str, root: Value<'_>) -> Result<Option<bool>, String> {
    let AvailabilityReader { available, unavailable, template } =
        serde_json::from_str(data).map_err(|_| "another plugin has read its announcement")?;
    let Some(datum) = Template::parse(&template)?.read_availability(text, root)? else { return Ok(None) };
    match ValueKind::OnOff(available, unavailable).interpret(&datum)? {
        Some(Reading::OnOff(is_available)) => Ok(Some(is_available)),
        _ => Ok(None),
    }
}
