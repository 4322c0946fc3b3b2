//! The latest value of each configured node, and the readings that wait to become messages.

use std::collections::HashMap;
use std::rc::Rc;

use readings::measurement::MAX_SERIES;

use super::message::{MessageWriter, element_name, to_message};
use super::problems::{Problems, Subject};
use super::run_state::{RunState, RunStates};
use super::timeline::{Arrival, Timeline};
use crate::binary::{DataType, DataValue, MAX_ELEMENTS, NodeId, Value, status};
use crate::settings::DriverSettings;
use crate::wit::DriverMessage;

/// With the longest names and texts, this many fit the gateway's limit on the output of a step.
const MAX_READINGS_PER_STEP: usize = 2 * MAX_SERIES;
const MAX_UNAVAILABLE_PER_STEP: usize = 5000;
const MAX_STORED_TEXT_BYTES: usize = 255;
/// Of all arrays together.
const MAX_TOTAL_ELEMENTS: usize = 10_000;

/// Whether reading a node can hold up other nodes. It outlives connections, because such a read may have ended one.
#[derive(Default, Clone, Copy, PartialEq)]
pub(crate) enum Responsiveness {
    #[default]
    Responsive,
    /// It was part of a read that the server did not answer in time.
    Suspect,
    /// A slow read of it has returned a bad status.
    Dead,
}

#[derive(Default)]
pub(crate) struct NodeState {
    /// Set while the OPC UA session monitors or polls the node.
    pub(crate) id: Option<NodeId>,
    /// Whether the server has deleted it since.
    pub(crate) has_vanished: bool,
    pub(crate) health: Responsiveness,
    pub(crate) data_type: DataType,
    pub(crate) is_array: bool,
    /// What the server has granted the subscription.
    pub(crate) sampling_ms: u64,
    pub(crate) queue_size: u32,
    /// The id of the latest request that has written it.
    pub(crate) last_write: u32,
    unit: String,
    /// Null if it is unavailable, and `None` until the current OPC UA session has reported it.
    value: Option<Value>,
    /// The server's value while the device is not known to be running.
    withheld: Option<Value>,
    /// The length of the longest array so far.
    element_count: usize,
    timeline: Timeline,
    /// When to report the value even if it has not changed.
    pub(crate) refresh_at: Option<u64>,
}

struct WaitingReading {
    node: usize,
    element: Option<usize>,
    time: i64,
    value: Value,
}

pub(crate) struct Nodes {
    settings: Rc<DriverSettings>,
    /// In the order of the settings.
    pub(crate) states: Vec<NodeState>,
    pub(crate) problems: Problems,
    /// Whether the next messages declare what can be set.
    pub(crate) must_declare: bool,
    run_states: RunStates,
    waiting: Vec<WaitingReading>,
    total_elements: usize,
    overflows: u64,
}

/// Says why a variable can give no values.
pub(crate) fn check_type(data: &DataValue) -> Result<(), String> {
    if data.data_type.is_composite() {
        return Err(format!("the type {:?} is not supported; browse the node for its fields", data.data_type));
    }
    if matches!(data.value, Value::LongArray) {
        return Err(format!("arrays of more than {MAX_ELEMENTS} elements are not supported; browse for its elements"));
    }
    Ok(())
}

impl Nodes {
    pub(crate) fn new(settings: Rc<DriverSettings>) -> Self {
        Self {
            states: settings.nodes.iter().map(|_| NodeState::default()).collect(),
            problems: Problems::new(settings.nodes.len()),
            run_states: RunStates::new(&settings),
            settings,
            must_declare: false,
            waiting: Vec::new(),
            total_elements: 0,
            overflows: 0,
        }
    }

    pub(crate) fn forget_session(&mut self) {
        for state in &mut self.states {
            state.id = None;
            state.has_vanished = false;
            state.value = None;
            state.withheld = None;
            if state.health == Responsiveness::Dead {
                state.health = Responsiveness::Suspect;
            }
        }
        self.run_states = RunStates::new(&self.settings);
        self.problems.set(Subject::Stopped, None);
        self.must_declare = false;
    }

    /// Expects values of a node that has been found.
    pub(crate) fn activate(
        &mut self,
        index: usize,
        id: NodeId,
        data_type: DataType,
        is_array: bool,
        unit: Option<String>,
        now: i64,
    ) {
        let state = &mut self.states[index];
        state.id = Some(id);
        state.data_type = data_type;
        state.is_array = is_array;
        state.unit = self.settings.nodes[index].unit.clone().or(unit).unwrap_or_default();
        state.timeline.restart(now);
    }

    pub(crate) fn reject(&mut self, index: usize, problem: String, arrival: Arrival) {
        self.states[index].id = None;
        self.states[index].withheld = None;
        self.problems.set_for_node(index, Some(problem));
        self.report(index, Value::Null, None, arrival);
        if let Some(state) = RunState::of_device(&self.settings, index, &Value::Null) {
            self.set_device_state(index, state, arrival);
        }
    }

    pub(crate) fn report_outage(&mut self, arrival: Arrival) {
        for index in 0..self.states.len() {
            self.report(index, Value::Null, None, arrival);
        }
    }

    /// Takes the changes of one response. If a device has stopped or started in it, its changes may stem from the stop,
    /// so a stop applies before them, and a start after them.
    pub(crate) fn record(&mut self, changes: Vec<(usize, DataValue)>, arrival: Arrival) {
        let mut last_states = HashMap::new();
        for (index, data) in &changes {
            let Some(state) = self.indicated_state(*index, data) else { continue };
            if state != RunState::Running {
                self.set_device_state(*index, state.clone(), arrival);
            }
            last_states.insert(*index, state);
        }
        for (index, data) in changes {
            self.record_change(index, data, arrival);
        }
        for (index, state) in last_states {
            self.set_device_state(index, state, arrival);
        }
    }

    fn record_change(&mut self, index: usize, data: DataValue, arrival: Arrival) {
        let node = &self.settings.nodes[index];
        if data.status.has_overflowed() {
            self.overflows += 1;
            let text = format!(
                "the server has dropped changes {} times, most recently for `{}`; raise `queue`",
                self.overflows, node.name
            );
            self.problems.report_incident(Subject::Overflow, text, arrival.elapsed_ms);
        }
        let status = data.status.without_flags();
        let is_write_only = node.is_writable && status == status::NOT_READABLE;
        self.states[index].has_vanished = status == status::NODE_ID_UNKNOWN;
        if !status.is_bad() {
            self.states[index].health = Responsiveness::Responsive;
        }
        if let Err(problem) = self.check(index, &data) {
            self.problems.set_for_node(index, (!is_write_only).then_some(problem));
            self.states[index].withheld = None;
            return self.report(index, Value::Null, None, arrival);
        }
        self.problems.set_for_node(index, None);
        if data.data_type != DataType::Unknown {
            self.must_declare |= node.is_writable && self.states[index].data_type != data.data_type;
            self.states[index].data_type = data.data_type;
            self.states[index].is_array = data.value.is_array();
        }
        if *self.run_state(index) == RunState::Running {
            self.report(index, data.value, data.time, arrival);
        } else {
            self.withhold(index, data.value, arrival);
        }
    }

    /// The state that decides whether a node's value counts. A node with `running` stays available to show the stop.
    pub(crate) fn run_state(&self, index: usize) -> &RunState {
        let node = &self.settings.nodes[index];
        let RunStates { server, devices } = &self.run_states;
        if *server != RunState::Running || node.running.is_some() { server } else { &devices[node.device] }
    }

    /// Returns what a reading says about its device, if its node has the setting `running`.
    pub(crate) fn indicated_state(&self, index: usize, data: &DataValue) -> Option<RunState> {
        self.settings.nodes[index].running.as_ref()?;
        let value = if self.check(index, data).is_ok() { &data.value } else { &Value::Null };
        RunState::of_device(&self.settings, index, value)
    }

    pub(crate) fn set_server_state(&mut self, state: RunState, arrival: Arrival) {
        if self.run_states.server != state {
            self.run_states.server = state;
            self.apply_run_states(arrival);
        }
    }

    /// `index` is that of the device's node with `running`.
    fn set_device_state(&mut self, index: usize, state: RunState, arrival: Arrival) {
        let current = &mut self.run_states.devices[self.settings.nodes[index].device];
        if *current != state {
            *current = state;
            self.apply_run_states(arrival);
        }
    }

    fn apply_run_states(&mut self, arrival: Arrival) {
        self.problems.set(Subject::Stopped, self.run_states.problem());
        for index in 0..self.states.len() {
            let is_running = *self.run_state(index) == RunState::Running;
            let state = &mut self.states[index];
            // A subscription does not repeat a value that is the same after the stop.
            match (is_running, state.withheld.take()) {
                (true, Some(value)) => self.report(index, value, None, arrival),
                (true, None) => {}
                (false, withheld) => {
                    if let Some(value) = withheld.or_else(|| state.value.clone().filter(|value| *value != Value::Null))
                    {
                        self.withhold(index, value, arrival);
                    }
                }
            }
        }
    }

    fn withhold(&mut self, index: usize, value: Value, arrival: Arrival) {
        if matches!(self.run_state(index), RunState::Stopped(_)) && self.states[index].value != Some(Value::Null) {
            self.report(index, Value::Null, None, arrival);
        }
        self.states[index].withheld = Some(value);
    }

    fn check(&self, index: usize, data: &DataValue) -> Result<(), String> {
        if data.status.is_bad() {
            return Err(data.status.explain());
        }
        if data.status.is_uncertain() && !self.settings.accepts_uncertain {
            return Err(format!("{}; to use such values, set `acceptUncertain = true`", data.status));
        }
        check_type(data)?;
        let Value::Array(elements) = &data.value else { return Ok(()) };
        if self.settings.nodes[index].are_element_names_taken {
            return Err("another node has the name of one of its elements; rename either".to_owned());
        }
        if self.total_elements - self.states[index].element_count + elements.len() > MAX_TOTAL_ELEMENTS {
            return Err(format!("the input's arrays have more than {MAX_TOTAL_ELEMENTS} elements; use a second input"));
        }
        Ok(())
    }

    /// Shows a confirmed write at once. The latest value stays that of the subscription, which may never see this one.
    pub(crate) fn report_written(&mut self, node: usize, value: &Value, now: i64) {
        let is_running = *self.run_state(node) == RunState::Running;
        let state = &mut self.states[node];
        if is_running && state.value.as_ref() != Some(value) {
            let time = state.timeline.next(None, now);
            state.refresh_at = None;
            self.waiting.push(WaitingReading { node, element: None, time, value: shortened(value) });
        }
    }

    /// Repeats the values that are due. Call this only when the server has just said that they are unchanged.
    pub(crate) fn refresh(&mut self, arrival: Arrival) {
        for index in 0..self.states.len() {
            let state = &mut self.states[index];
            if state.refresh_at.is_some_and(|due| due <= arrival.elapsed_ms)
                && let Some(value) = state.value.take()
            {
                self.report(index, value, None, arrival);
            }
        }
    }

    fn report(&mut self, node: usize, value: Value, source_time: Option<i64>, arrival: Arrival) {
        let state = &mut self.states[node];
        let time = state.timeline.next(source_time, arrival.unix_ms);
        let elements = if let Value::Array(elements) = &value { &elements[..] } else { &[] };
        let growth = elements.len().saturating_sub(state.element_count);
        // For an array, this lets the decoder find the elements that only an earlier driver has seen.
        if !state.is_array || state.element_count == 0 || growth > 0 {
            self.waiting.push(WaitingReading { node, element: None, time, value: shortened(&value) });
        }
        state.element_count += growth;
        self.total_elements += growth;
        // The elements that the previous value had, and this one lacks, become unavailable.
        let previous_count = match &state.value {
            Some(Value::Array(previous)) => previous.len(),
            Some(_) => 0,
            None => state.element_count,
        };
        for element in 0..elements.len().max(previous_count) {
            let value = elements.get(element).map_or(Value::Null, shortened);
            self.waiting.push(WaitingReading { node, element: Some(element), time, value });
        }
        state.value = Some(value);
        state.refresh_at = self.settings.refresh_ms.map(|interval| arrival.elapsed_ms + interval);
    }

    pub(crate) fn has_messages(&self) -> bool {
        self.must_declare || !self.waiting.is_empty()
    }

    /// Whether readings will still wait after this step. No further ones are requested until they are gone.
    pub(crate) fn is_congested(&self) -> bool {
        self.waiting.len() > MAX_READINGS_PER_STEP
    }

    /// Returns as much as fits into one step.
    pub(crate) fn take_messages(&mut self, is_online: bool) -> Vec<DriverMessage> {
        if std::mem::take(&mut self.must_declare) {
            return self.declarations();
        }
        // An outage has only one step for each attempt to connect.
        let are_all_unavailable = !is_online && self.waiting.iter().all(|reading| matches!(reading.value, Value::Null));
        let limit = if are_all_unavailable { MAX_UNAVAILABLE_PER_STEP } else { MAX_READINGS_PER_STEP };
        let count = self.waiting.len().min(limit);
        let readings = &mut self.waiting[..count];
        let DriverSettings { nodes, devices, .. } = &*self.settings;
        readings
            .sort_unstable_by_key(|reading| (nodes[reading.node].device, reading.time, reading.node, reading.element));
        let by_device = readings.chunk_by(|left, right| nodes[left.node].device == nodes[right.node].device);
        let mut messages = Vec::new();
        for batch in by_device.flat_map(|readings| readings.chunks(MAX_SERIES)) {
            let mut message = MessageWriter::new(&devices[nodes[batch[0].node].device], is_online);
            for WaitingReading { node, element, time, value } in batch {
                let name = &nodes[*node].name;
                let element_name = element.map(|element| element_name(name, element));
                message.add_reading(*time, element_name.as_ref().unwrap_or(name), &self.states[*node].unit, value);
            }
            messages.push(message.finish());
        }
        self.waiting.drain(..count);
        messages
    }

    fn declarations(&self) -> Vec<DriverMessage> {
        if self.states.is_empty() {
            // Only a message ends an outage.
            return vec![to_message(Vec::new())];
        }
        let mut messages: Vec<_> =
            self.settings.devices.iter().map(|device| MessageWriter::new(device, true)).collect();
        messages.iter_mut().for_each(MessageWriter::start_declaration);
        for (node, state) in self.settings.nodes.iter().zip(&self.states) {
            // Even if the type cannot be written, so that a command gets the reason.
            if node.is_writable && state.data_type != DataType::Unknown {
                messages[node.device].add_settable(node, &state.unit, state.data_type);
            }
        }
        messages.into_iter().map(MessageWriter::finish).collect()
    }
}

fn shortened(value: &Value) -> Value {
    match value {
        Value::Text(text) => Value::Text(text[..text.floor_char_boundary(MAX_STORED_TEXT_BYTES)].to_owned()),
        other => other.clone(),
    }
}
