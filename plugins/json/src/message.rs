//! Decodes one message: finds its readings, its device and its time.

use std::borrow::Cow;

use readings::discrete::{DiscreteValue, MAX_VALUES};
use readings::document::{Document, Error, Kind, Pointer, Value};
use readings::family::{Family, Layout, TopicKind, is_unknown_tasmota_command};
use readings::measurement::{Budget, Measurement, event, selector};
use readings::notices::Notices;
use readings::number::DecimalSeparator;
use readings::target::Placeholders;
use readings::text::{self, excerpt, is_no_reading};
use readings::time::DeviceClock;
use readings::units::TasmotaUnits;
use readings::{Object, RawMessage};

use crate::collector::{Collected, Collector};
use crate::commands::Feedback;
use crate::usage::SelectorUsage;
use crate::values::LeftOut;
use crate::{DecodedMessage, Json, availability};

/// The id for `commands.acknowledge` if an answer does not say to which command it belongs.
const UNNAMED_COMMAND: u64 = 0;
const NOT_TEXT: &str = "the payload is not UTF-8 text; binary payloads need a decoder of their own";

pub(crate) fn decode(decoder: &Json, message: &RawMessage<'_>) -> Result<DecodedMessage, String> {
    let family = decoder.family.or_else(|| Family::guess(message.topic));
    let topic_kind = family.map_or(TopicKind::Foreign, |family| family.classify(message.topic));
    let layout = match (&topic_kind, decoder.family) {
        (TopicKind::Readings(layout), _) => Some(layout),
        (TopicKind::Foreign, Some(family)) => {
            let text = format!(
                "the topic {} is left out, because `family` is `{}` and such devices do not use it; narrow the input's \
                 topic filter, or read it with an input without `family`",
                excerpt(message.topic),
                family.name()
            );
            message.host.report("family", &text);
            return Ok(DecodedMessage::default());
        }
        (TopicKind::NoReadings, Some(family)) => {
            availability::report(decoder, family, message);
            return Ok(DecodedMessage::default());
        }
        (_, None) => None,
    };
    if let Some((family, layout)) = decoder.family.zip(layout) {
        availability::name_hub(decoder, family, message, layout.device);
    }
    let text = text::from_payload(message.payload);
    let is_utf8 = matches!(text, Cow::Borrowed(_));
    let document = parse(&text, decoder.values.separator)?;
    // A filter that spells out the end of the topic shows that the user wants this topic.
    let is_by_wildcard = || message.wildcards.last().is_some_and(|levels| message.topic.ends_with(levels.as_str()));
    // The text in commands and logs would create devices that do not exist.
    let skips_discrete = matches!(topic_kind, TopicKind::NoReadings) && is_by_wildcard();
    let max_values = if skips_discrete { 0 } else { MAX_VALUES };
    let may_have_unit_fields = text.contains("nit") || text.contains("NIT");
    let mut state = MessageState {
        decoder,
        message,
        payload: document.root(),
        is_utf8,
        may_have_unit_fields,
        tasmota_units: if may_have_unit_fields { TasmotaUnits::read(document.root()) } else { TasmotaUnits::default() },
        has_unnamed_value: false,
        clock: None,
        layout: layout.filter(|_| decoder.family.is_some()),
        guessed: family.zip(layout).filter(|_| decoder.family.is_none()),
        budget: Budget::default(),
        remaining_discrete: max_values,
        remaining_unavailable: max_values,
        notices: Notices::new(message.host),
        usage: SelectorUsage::default(),
        previous: None,
        objects: Vec::new(),
        feedback: Vec::new(),
    };
    let result = state.read_payload();
    match (family.filter(|_| decoder.family.is_none()), &topic_kind, result) {
        (Some(family), TopicKind::NoReadings, Err(error)) => {
            return Err(format!("{error}; set `family` to `{}` to skip topics without readings", family.name()));
        }
        (_, _, Err(error)) => return Err(error),
        (Some(family), TopicKind::NoReadings, _) if !state.objects.is_empty() && is_by_wildcard() => {
            state.suggest_family(family, &|| format!("{} is stored, but has no readings", excerpt(message.topic)));
        }
        (Some(Family::Victron), TopicKind::Readings(_), _) if !state.objects.is_empty() && is_by_wildcard() => {
            state.suggest_family(Family::Victron, &|| "the values of all topics get the same name".to_owned());
        }
        _ => {}
    }
    decoder.rules.watched.report(&state.usage, message.host, &mut state.notices);
    Ok(DecodedMessage { objects: state.objects, feedback: state.feedback })
}

/// Text that is not JSON becomes a single value.
fn parse(text: &str, separator: DecimalSeparator) -> Result<Document<'_>, String> {
    match Document::parse_tolerantly(text) {
        // A bare `1.234` is not meant as JSON.
        Ok(document) if separator == DecimalSeparator::Comma && document.root().kind() == Kind::Number => {
            Ok(Document::unquoted(text))
        }
        Ok(document) => Ok(document),
        Err(Error::Syntax(_)) if !text.starts_with(['{', '[']) => Ok(Document::unquoted(text)),
        Err(error) => Err(error.to_string()),
    }
}

/// ESPHome and Home Assistant end every sensor's topic with `state`.
fn name_of_topic(topic: &str) -> &str {
    topic.rsplit('/').find(|level| !matches!(*level, "" | "state")).unwrap_or("state")
}

/// The last measurement from an array of objects.
struct Previous {
    measurement: Measurement,
    device: String,
    kind: String,
    /// The time as the payload has it.
    time: Option<String>,
}

/// A message that is being decoded.
pub(crate) struct MessageState<'a> {
    pub(crate) decoder: &'a Json,
    message: &'a RawMessage<'a>,
    pub(crate) payload: Value<'a>,
    is_utf8: bool,
    /// Spares most payloads the search for fields such as `tempUnit`.
    pub(crate) may_have_unit_fields: bool,
    pub(crate) tasmota_units: TasmotaUnits,
    /// Whether the outermost object has a field `value` that is named like a bare number.
    pub(crate) has_unnamed_value: bool,
    /// The clock of the times in an array of objects.
    clock: Option<DeviceClock>,
    /// The layout of the topic, if `family` is set.
    pub(crate) layout: Option<&'a Layout<'a>>,
    /// Without that setting, the family that the topic suggests. It affects only the notices.
    pub(crate) guessed: Option<(Family, &'a Layout<'a>)>,
    pub(crate) budget: Budget,
    /// How many more on/off and text values the message may give.
    pub(crate) remaining_discrete: usize,
    /// The same for unavailable values, which must not displace the others.
    pub(crate) remaining_unavailable: usize,
    pub(crate) notices: Notices<'a>,
    pub(crate) usage: SelectorUsage,
    previous: Option<Previous>,
    objects: Vec<Object>,
    feedback: Vec<Feedback>,
}

impl<'a> MessageState<'a> {
    fn read_payload(&mut self) -> Result<(), String> {
        let decoder = self.decoder;
        let payload = self.payload;
        let pointers = || decoder.target.pointers.iter().chain(&decoder.time);
        let in_payload: Vec<_> = pointers().map(|pointer| payload.find(pointer)).collect();
        if let Some((id, failure)) = decoder.commands.read_reply(payload) {
            let device = decoder.target.device(self.placeholders(&in_payload), &mut self.notices)?;
            self.feedback.push(Feedback::Reply { device, id, failure });
            return Ok(());
        }
        if decoder.family == Some(Family::Tasmota)
            && is_unknown_tasmota_command(payload)
            && let Ok(device) = decoder.target.device(self.placeholders(&in_payload), &mut self.notices)
        {
            let failure = Some("its firmware does not know the command".to_owned());
            self.feedback.push(Feedback::Reply { device, id: UNNAMED_COMMAND, failure });
        }
        let mut has_time = decoder.time.is_some() && in_payload.last().is_some_and(Option::is_some);
        let root = self.find_root()?;
        let mut first_element = None;
        match root {
            Some(root) if self.is_list_of_objects(root) => {
                first_element = root.children().next();
                if let Some(time) = &decoder.time {
                    // The latest reading is at one end.
                    let ends = first_element.into_iter().chain(root.children().last());
                    let times: Vec<_> = ends.filter_map(|element| element.find(time)).map(Value::text).collect();
                    self.clock = decoder.times.choose_clock(&times, self.message);
                }
                for element in root.children() {
                    let values: Vec<_> =
                        pointers().zip(&in_payload).map(|(pointer, outer)| element.find(pointer).or(*outer)).collect();
                    has_time |= decoder.time.is_some() && values.last().is_some_and(Option::is_some);
                    self.read_measurement(element, &values, true)?;
                }
            }
            Some(root) => self.read_measurement(root, &in_payload, false)?,
            None => {}
        }
        if has_time && decoder.expects_time {
            self.message.host.confirm("time");
        } else if let Some(time) = decoder.time.as_ref().filter(|_| decoder.expects_time)
            && let Some(similar) = self.find_similar(time, first_element.or(root))
        {
            self.notices.near_miss("time", "time", &time.to_string(), &similar);
        }
        Ok(())
    }

    fn is_list_of_objects(&self, root: Value<'_>) -> bool {
        let is_named_by_topic = self.layout.is_some_and(|layout| layout.fragment.is_some());
        root.kind() == Kind::Array
            && !is_named_by_topic
            && root.children().all(|element| element.kind() == Kind::Object)
    }

    /// Returns the part of the payload that has the readings.
    fn find_root(&mut self) -> Result<Option<Value<'a>>, String> {
        let payload = self.payload;
        if let Some(layout) = self.layout {
            // With `output: attribute`, the topic ends in the name of the value, and not in that of the device.
            if self.decoder.family == Some(Family::Zigbee2Mqtt) && payload.kind() != Kind::Object {
                if !payload.raw().is_empty() {
                    let text = "a payload that is not a JSON object is left out; set Zigbee2MQTT's `output` to `json`";
                    self.message.host.report("family:attribute", text);
                }
                return Ok(None);
            }
            // Venus OS clears the topics of a device that has disappeared.
            if self.decoder.family == Some(Family::Victron) && payload.raw().is_empty() {
                return Ok(Some(payload));
            }
            return Ok(layout.root.map_or(Some(payload), |field| payload.field(field)));
        }
        let Some(pointer) = &self.decoder.root else { return Ok(Some(payload)) };
        let root = payload.find_nullable(pointer);
        if root.is_some() {
            self.message.host.confirm("root");
        } else if let Some(similar) = payload.find_similar(pointer) {
            self.notices.near_miss("root", "root", &pointer.to_string(), &similar);
        } else if let Err(reason) = self.decoder.values.read("", payload.raw(), false) {
            self.check_plain_payload(payload, reason)?;
        }
        Ok(root)
    }

    /// Returns what the user may have meant with a pointer that matches nothing. `part` is the root or an element.
    fn find_similar(&self, pointer: &Pointer, part: Option<Value<'_>>) -> Option<String> {
        self.payload.find_similar(pointer).or_else(|| match (&self.decoder.root, part?.find(pointer)) {
            // Pointers start at the top of the payload, not at `root`.
            (Some(root), Some(_)) => Some(format!("{root}{pointer}")),
            _ => part?.find_similar(pointer),
        })
    }

    /// `values` has the value at each pointer of the templates, and then at `time` if that is set.
    fn read_measurement(
        &mut self,
        root: Value<'a>,
        values: &[Option<Value<'a>>],
        is_element: bool,
    ) -> Result<(), String> {
        let Json { target, .. } = self.decoder;
        let name = self.decoder.root.as_ref().map_or_else(|| name_of_topic(self.message.topic), Pointer::last_key);
        let Collected { measurement, events, discrete } = Collector::new(self, values).collect(root, name)?;
        let has_objects = !measurement.is_empty() || !events.is_empty();
        if !has_objects && discrete.is_empty() {
            return Ok(());
        }
        let placeholders = self.placeholders(values);
        let written_time = values.get(target.pointers.len()).copied().flatten().map(Value::text);
        let (device, time) = match self.device_and_time(placeholders, root, written_time.as_deref()) {
            Ok(found) => found,
            Err(error) if has_objects => return Err(error),
            // Status messages often share a topic with readings, and lack their fields.
            Err(_) => return Ok(()),
        };
        // A message without any value does not show that the device exists.
        if has_objects || discrete.iter().any(|(_, value)| *value != DiscreteValue::Unavailable) {
            self.declare_commands(&device, placeholders);
        }
        if !discrete.is_empty() {
            self.message.host.report_values(&device, target.id_type.as_deref(), time, discrete);
        }
        for (name, text) in events {
            self.objects.push(event(device.clone(), &name, time, &text, &mut self.budget)?);
        }
        if measurement.is_empty() {
            return Ok(());
        }
        let kind = target.kind(placeholders).map_err(|error| self.add_hint(error, values, root))?;
        self.budget.count_object(device.len() + kind.len())?;
        if is_element {
            self.objects.push(measurement.finish(device.clone(), &kind, time));
            self.compare_with_previous(Previous { measurement, device, kind, time: written_time.map(Cow::into_owned) });
        } else {
            self.objects.push(measurement.finish(device, &kind, time));
        }
        Ok(())
    }

    fn placeholders<'b>(&self, values: &'b [Option<Value<'a>>]) -> Placeholders<'b> {
        let Self { message, payload, .. } = *self;
        let first = if payload.kind() == Kind::Array { payload.children().next() } else { Some(payload) };
        let has_keys = first.is_some_and(|first| first.kind() == Kind::Object) && !self.has_unnamed_value;
        let has_names = self.decoder.root.is_some() || has_keys;
        let value_name = if has_names { "" } else { name_of_topic(message.topic) };
        Placeholders { message, values, base_name: self.layout.map_or("", |layout| layout.device), value_name }
    }

    fn declare_commands(&mut self, device: &str, placeholders: Placeholders<'_>) {
        let commands = &self.decoder.commands;
        let is_same =
            |known: &Feedback| matches!(known, Feedback::Declaration { device: other, .. } if other == device);
        if !commands.is_empty() && !self.feedback.iter().any(is_same) {
            let context = commands.context(placeholders);
            self.feedback.push(Feedback::Declaration { device: device.to_owned(), context });
        }
    }

    fn device_and_time(
        &mut self,
        placeholders: Placeholders<'_>,
        root: Value<'_>,
        written_time: Option<&str>,
    ) -> Result<(String, Option<i64>), String> {
        let device = self.decoder.target.device(placeholders, &mut self.notices);
        let device = device.map_err(|error| self.add_hint(error, placeholders.values, root))?;
        let read_time = |text| self.decoder.times.read(text, self.clock, self.message, &mut self.notices);
        Ok((device, written_time.map(read_time).transpose()?))
    }

    /// Adds to the error of a template what its pointer was probably meant to be.
    fn add_hint(&self, error: String, values: &[Option<Value<'_>>], root: Value<'_>) -> String {
        let mut missing = self.decoder.target.pointers.iter().zip(values).filter(|(_, value)| value.is_none());
        match missing.find_map(|(pointer, _)| self.find_similar(pointer, Some(root))) {
            Some(similar) => format!("{error}, but it has {similar}"),
            None => error,
        }
    }

    /// Reports elements of an array that nothing tells apart, such as `[{"name":"t","v":1},{"name":"h","v":2}]`.
    fn compare_with_previous(&mut self, current: Previous) {
        if let Some(previous) = &self.previous
            && (&previous.device, &previous.kind, &previous.time) == (&current.device, &current.kind, &current.time)
            && let Some((fragment, series)) = current.measurement.first_series_in(&previous.measurement)
        {
            self.notices.report("array", &|| {
                format!(
                    "several objects of an array give `{}` for the same device, type and time; tell them apart with a \
                     pointer in `time`, `device` or `type`",
                    selector(fragment, series)
                )
            });
        }
        self.previous = Some(current);
    }

    /// Points to the setting `family`. `problem` says what happens without it.
    pub(crate) fn suggest_family(&mut self, family: Family, problem: &dyn Fn() -> String) {
        self.notices.report("family", &|| {
            format!(
                "{}; set `family` to `{}`, which knows the topics and fields of these devices",
                problem(),
                family.name()
            )
        });
    }

    /// Fails if `value` is the whole payload, and is neither JSON nor a way to say that there is no reading.
    pub(crate) fn check_plain_payload(&self, value: Value<'_>, reason: LeftOut) -> Result<(), String> {
        if !value.is_same(self.payload) || value.kind() != Kind::Unquoted || is_no_reading(value.raw()) {
            return Ok(());
        }
        let hint = match reason {
            LeftOut::NotFinite => return Ok(()),
            LeftOut::WithUnit => "set `numbersWithUnits` to true to read a number with a unit",
            _ if !self.is_utf8 => return Err(NOT_TEXT.to_owned()),
            LeftOut::OnOff => "set `booleans` to true to read it as 1 or 0, or narrow the input's topic filter",
            LeftOut::Ambiguous => {
                "its comma may separate decimals or thousands, so set `decimalSeparator` to `,` or `.`"
            }
            _ => {
                "give it a number in `states`, add the topic's name to `exclude` or `events`, narrow the input's topic \
                 filter, or use another decoder"
            }
        };
        Err(format!("the payload {} is neither JSON nor a number; {hint}", excerpt(value.raw())))
    }
}
