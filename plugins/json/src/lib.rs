//! A decoder that makes a series of every number in a JSON payload. `docs/reference/decoders.md` describes the rules.

mod availability;
mod collector;
pub mod commands;
#[cfg(target_arch = "wasm32")]
mod component;
mod message;
mod selectors;
mod unit_fields;
mod usage;
mod value_objects;
mod values;

use readings::document::Pointer;
use readings::family::Family;
use readings::notices::Expectation;
use readings::settings::Settings;
use readings::target::Target;
use readings::time::TimeReader;
use readings::{Object, RawMessage};

use crate::commands::{Commands, Feedback};
use crate::selectors::SeriesRules;
use crate::values::ValueReader;

const SETTINGS: &[&str] = &[
    "family",
    "device",
    "deviceFromTopic",
    "trimDevice",
    "idType",
    "type",
    "root",
    "time",
    "timeZone",
    "timeFormat",
    "trustTime",
    "include",
    "exclude",
    "units",
    "rename",
    "events",
    "booleans",
    "states",
    "numericStrings",
    "numbersWithUnits",
    "valueObjects",
    "decimalSeparator",
    "keepErrorCodes",
    "commands",
];

/// The configured decoder.
#[derive(Debug)]
pub struct Json {
    family: Option<Family>,
    target: Target,
    root: Option<Pointer>,
    time: Option<Pointer>,
    /// Whether `time` is the user's setting, and not the family's default.
    expects_time: bool,
    times: TimeReader,
    rules: SeriesRules,
    values: ValueReader,
    /// Whether `{"value":2.5,"unit":"kPa"}` is named after its object, and not `value_`.
    reads_value_objects: bool,
    /// Whether the field `value` of the outermost object is named like a bare number.
    names_outermost_value: bool,
    /// Whether numbers such as -127 °C are readings.
    keeps_error_codes: bool,
    commands: Commands,
}

/// The results of one message.
#[derive(Debug, Default)]
pub struct DecodedMessage {
    /// The objects to store.
    pub objects: Vec<Object>,
    /// Empty without the setting `commands`.
    pub feedback: Vec<Feedback>,
}

impl Json {
    /// Parses the settings.
    ///
    /// # Errors
    /// Names the invalid field.
    pub fn parse(settings: &str) -> Result<Self, String> {
        let settings = Settings::parse(settings, SETTINGS)?;
        let family = settings.text("family", Family::parse)?;
        let root = settings.text("root", Pointer::parse)?;
        if family.is_some() && root.is_some() {
            return Err("root: remove it, because `family` knows where the readings are".to_owned());
        }
        let mut time = settings.text("time", Pointer::parse)?;
        let expects_time = time.is_some();
        if family == Some(Family::Shelly) && time.is_none() {
            time = Some(Pointer::parse("/params/ts")?);
        }
        let target = Target::parse(&settings, false)?;
        let commands = Commands::parse(&settings, family.is_some() && target.renames_device())?;
        let rules = SeriesRules::parse(&settings)?;
        let value_objects = settings.flag("valueObjects")?;
        // Inputs of version 0.5 have `valueObjects`, and keep their names. Settings that refer to `value` must still match.
        let refers_to_value = rules.watched.has_fragment("value") || commands.for_value(("value", "value")).is_some();
        let names_outermost_value = value_objects.is_none() && family.is_none() && !refers_to_value;
        Ok(Self {
            family,
            target,
            root,
            time,
            expects_time,
            times: TimeReader::parse(&settings)?,
            rules,
            values: ValueReader::parse(&settings, family.is_some())?,
            reads_value_objects: value_objects.unwrap_or(true),
            names_outermost_value,
            keeps_error_codes: settings.flag("keepErrorCodes")?.unwrap_or(false),
            commands,
        })
    }

    /// Returns the settings that should match some message.
    #[must_use]
    pub fn expectations(&self) -> Vec<Expectation> {
        let mut expectations = Vec::new();
        let mut expect = |subject: &str, text| expectations.push(Expectation { subject: subject.to_owned(), text });
        if let Some(root) = &self.root {
            expect("root", format!("no payload has had `{root}`, so nothing is stored; correct the setting `root`"));
        }
        match &self.time {
            Some(time) if self.expects_time => expect(
                "time",
                format!("no payload has had `{time}`, so the time of arrival is used; correct the setting `time`"),
            ),
            None if self.times.is_configured() => expect(
                "time",
                "`timeZone` and `timeFormat` have no effect, and the time of arrival is used; set `time`".to_owned(),
            ),
            _ => {}
        }
        expectations.extend(self.rules.watched.expectations());
        expectations
    }

    /// Returns the settings that name the device.
    #[must_use]
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Returns the setting `commands`.
    #[must_use]
    pub fn commands(&self) -> &Commands {
        &self.commands
    }

    /// Decodes one message.
    ///
    /// # Errors
    /// If the payload is unreadable or exceeds a limit.
    pub fn decode(&self, message: &RawMessage<'_>) -> Result<DecodedMessage, String> {
        message::decode(self, message)
    }
}
