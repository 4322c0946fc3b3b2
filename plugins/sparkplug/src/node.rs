//! Follows the births, data and deaths of a node and its devices.
//!
//! An alias is read only if the gateway's table has the fingerprint of the last birth, and no message has been missed
//! since. Otherwise it could stand for another metric.

use readings::text::excerpt;

use crate::outcome::{Outcome, RebirthRequest};
use crate::protocol::payload::{MAX_METRICS, Metric, Payload};
use crate::protocol::topic::{Address, MessageKind};
use crate::session::{MAX_DEVICES, Session};
use crate::table::{Definition, Lookup, MetricTable, hash, look_up_all};
use crate::values::MessageValues;
use crate::wit::{AnnouncedDevice, AnnouncedValue, Announcement, Binding, StateRequest, TopicBinding};

/// The gateway adds a prefix or a suffix, and allows 255 bytes.
const MAX_ID_BYTES: usize = 240;
/// The gateway's limit for a device.
const MAX_DESCRIPTIONS: usize = 1_000;

/// A message as it arrived.
pub struct Message<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The payload.
    pub payload: &'a [u8],
    /// By the gateway's clock, in Unix milliseconds.
    pub arrival: i64,
    /// Changes whenever the gateway may have missed messages.
    pub connection_id: u64,
    /// Whether it is the gateway's report of an unanswered rebirth request.
    pub is_timeout: bool,
    /// What accepted births have announced for the topic.
    pub bindings: &'a [Binding],
}

impl<'a> Message<'a> {
    /// The external id and the table of the birth with this fingerprint, if the gateway has accepted it.
    fn accepted(&self, fingerprint: u64) -> Option<(&'a str, &'a str)> {
        let prefix = binding_data(fingerprint, "");
        self.bindings.iter().find_map(|binding| Some((&*binding.device, binding.data.strip_prefix(&prefix)?)))
    }
}

fn binding_data(fingerprint: u64, table: &str) -> String {
    format!("{fingerprint:016x}{table}")
}

/// Decodes a message, and updates the state of its node.
pub fn decode(message: &Message<'_>, state: &mut Vec<u8>) -> Outcome {
    let mut session = Session::parse(state).unwrap_or_default();
    if message.is_timeout {
        let outcome = read_timeout(message, &mut session);
        *state = session.to_state();
        return outcome;
    }
    let Some((address, kind)) = Address::parse(message.topic) else { return Outcome::default() };
    let mut node = NodeDecoder { message, address, id: address.id(), session, outcome: Outcome::default() };
    match Payload::parse(message.payload) {
        payload if kind == MessageKind::Death && address.device.is_none() => {
            node.read_node_death(payload.and_then(|payload| payload.bd_seq()));
        }
        Some(payload) if payload.is_compressed => node.skip("it is compressed; turn off the node's compression"),
        Some(payload) => node.read(kind, &payload),
        None => node.skip("its payload is not Sparkplug B"),
    }
    *state = node.session.to_state();
    node.outcome
}

/// Nodes report only changes, so without the missed ones, their last values cannot be trusted.
fn read_timeout(message: &Message<'_>, session: &mut Session) -> Outcome {
    let mut outcome = Outcome::default();
    if session.time_out(message.connection_id) {
        for binding in message.bindings {
            outcome.set_online(&binding.device, false, session.mark_offline(message.arrival));
            outcome.notice("timeout", &binding.device, "it is offline, because it has not answered a rebirth request");
        }
    }
    outcome
}

struct NodeDecoder<'a> {
    message: &'a Message<'a>,
    address: Address<'a>,
    id: String,
    session: Session,
    outcome: Outcome,
}

impl NodeDecoder<'_> {
    /// A rebirth may be just as unreadable, so only the first such message asks for one.
    fn skip(&mut self, reason: &str) {
        if self.session.is_complete {
            self.request_rebirth("a message was unreadable");
        }
        self.session.invalidate();
        self.outcome.notice("dropped:payload", &self.id, &format!("a message is left out, because {reason}"));
    }

    fn request_rebirth(&mut self, reason: &str) {
        self.outcome.rebirth = Some(RebirthRequest { topic: self.address.command_topic(), is_needed: true });
        let text = format!("values are left out until the node repeats its birth, because {reason}");
        self.outcome.notice("rebirth", &self.address.node().id(), &text);
    }

    fn read(&mut self, kind: MessageKind, payload: &Payload<'_>) {
        if !self.session.advance(self.message.connection_id, payload.seq, self.message.arrival) {
            self.session.invalidate();
        }
        if self.id.len() > MAX_ID_BYTES {
            let text = format!("it is left out, because its ids have more than {MAX_ID_BYTES} bytes; shorten them");
            return self.outcome.notice("dropped:limit", &excerpt(&self.id), &text);
        }
        if kind == MessageKind::Birth && self.address.device.is_none() {
            self.restart_session(payload);
        } else if !self.session.is_complete {
            self.request_rebirth("messages were missed");
        }
        if self.session.is_full() && self.session.birth(hash(&self.id)).is_none() {
            let text = format!("devices are left out, because a node can have at most {MAX_DEVICES}");
            return self.outcome.notice("dropped:limit", &self.address.node().id(), &text);
        }
        match kind {
            MessageKind::Birth => self.read_birth(payload),
            MessageKind::Data => self.read_data(payload),
            MessageKind::Death => {
                self.session.remove_birth(hash(&self.id));
                self.set_bound_devices_offline();
            }
        }
    }

    fn note_missing_birth(&mut self) {
        self.outcome.notice(
            "dropped:birth",
            &self.address.node().id(),
            "values were left out for lack of a valid birth",
        );
    }

    fn set_offline(&mut self, device: &str) {
        let time = self.session.mark_offline(self.message.arrival);
        self.outcome.set_online(device, false, time);
    }

    fn set_bound_devices_offline(&mut self) {
        for binding in self.message.bindings {
            self.set_offline(&binding.device);
        }
    }

    /// A broker can publish the last will of a connection after the birth of the next one.
    fn read_node_death(&mut self, bd_seq: Option<u64>) {
        if let Some((of_death, of_birth)) = bd_seq.zip(self.session.bd_seq)
            && of_death != of_birth
        {
            let text = format!("a death with bdSeq {of_death} is ignored, because the last birth had {of_birth}");
            return self.outcome.notice("death", &self.id, &text);
        }
        self.session.end();
        self.set_bound_devices_offline();
    }

    fn restart_session(&mut self, birth: &Payload<'_>) {
        // Only devices bind NBIRTH with empty data.
        let of_devices = self.message.bindings.iter().filter(|binding| binding.data.is_empty());
        for device in self.session.restart(birth.bd_seq(), of_devices.map(|binding| binding.device.clone()).collect()) {
            self.set_offline(&device);
        }
        self.outcome.rebirth = Some(RebirthRequest { topic: self.address.command_topic(), is_needed: false });
    }

    fn read_birth(&mut self, birth: &Payload<'_>) {
        let table = MetricTable::from_birth(birth);
        let fingerprint = hash(&table.text);
        self.session.add_birth(hash(&self.id), fingerprint, self.message.arrival);
        // The gateway decodes a new birth again once it has accepted it.
        if let Some((device, _)) = self.message.accepted(fingerprint) {
            self.session.awaited.retain(|awaited| awaited != device);
            let time = self.session.after_outage(self.message.arrival, self.message.arrival);
            self.outcome.set_online(device, true, time);
            let mut descriptions = Vec::new();
            let mut values = MessageValues::new(&mut self.outcome, device, birth.timestamp, self.message.arrival);
            for (metric, lookup) in birth.metrics.iter().zip(look_up_all(&table.text, birth)) {
                let Lookup::Known(definition) = lookup else { continue };
                values.add(metric, &definition);
                if descriptions.len() < MAX_DESCRIPTIONS && !definition.is_instance() {
                    descriptions.push(describe(&definition));
                }
            }
            // A metric may have the time of its last change, but a birth says what holds now.
            let min_time = values.finish(time);
            self.session.set_min_time(hash(&self.id), min_time, self.message.arrival);
            self.outcome.descriptions = Some((device.to_owned(), descriptions));
        }
        self.outcome.announcement = Some(announce(self.address, table, fingerprint));
    }

    fn read_data(&mut self, data: &Payload<'_>) {
        // A node sends all its births before any data.
        if self.session.is_complete {
            for device in std::mem::take(&mut self.session.awaited) {
                self.set_offline(&device);
            }
        }
        let Some(birth) = self.session.birth(hash(&self.id)) else {
            self.note_missing_birth();
            return self.request_rebirth(&format!("no birth of `{}` was received", self.id));
        };
        let Some((device, table)) = self.message.accepted(birth.fingerprint) else {
            self.set_bound_devices_offline();
            self.note_missing_birth();
            return self.request_rebirth(&format!("the birth of `{}` was refused or awaits approval", self.id));
        };
        let metrics: Vec<_> = data.metrics.iter().zip(look_up_all(table, data)).collect();
        let mut has_valid_aliases = birth.has_valid_aliases;
        for (unknown, _) in metrics.iter().filter(|(_, lookup)| matches!(lookup, Lookup::Unknown)) {
            if self.outcome.rebirth.is_none() {
                self.request_rebirth(&format!("the last birth of `{}` does not match {}", self.id, identify(unknown)));
            }
            // The node uses other aliases than the table, so the known ones may be wrong too.
            if unknown.name.is_empty() && unknown.instance.is_none() && has_valid_aliases {
                has_valid_aliases = false;
                self.session.invalidate();
            }
        }
        let earliest = self.session.earliest_time(birth, self.message.arrival);
        let mut is_incomplete = false;
        let mut values = MessageValues::new(&mut self.outcome, device, data.timestamp, self.message.arrival);
        for (metric, lookup) in &metrics {
            match lookup {
                Lookup::Known(definition) if has_valid_aliases || describes_itself(metric, data) => {
                    values.add(metric, definition);
                }
                Lookup::Known(_) | Lookup::Unknown => is_incomplete = true,
                Lookup::Ignored => {}
            }
        }
        let min_time = values.finish(earliest);
        if is_incomplete {
            self.note_missing_birth();
        }
        self.session.set_min_time(birth.id_hash, min_time, self.message.arrival);
        if data.is_truncated {
            let text = format!("only the first {MAX_METRICS} metrics of a message are read; send smaller messages");
            self.outcome.notice("dropped:limit", &self.id, &text);
        }
    }
}

/// Whether the metric and all instances around it have both name and type, so that they need no alias.
fn describes_itself(metric: &Metric<'_>, payload: &Payload<'_>) -> bool {
    let mut levels = std::iter::successors(Some(metric), |member| payload.metrics.get(member.instance?));
    levels.all(|level| !level.name.is_empty() && level.datatype.is_some())
}

fn identify(metric: &Metric<'_>) -> String {
    match metric.alias {
        Some(alias) if metric.name.is_empty() => format!("the alias {alias}"),
        _ if metric.instance.is_some() => format!("the template member `{}`", metric.name),
        _ => format!("the metric `{}`", metric.name),
    }
}

fn describe(definition: &Definition<'_>) -> AnnouncedValue {
    let label = definition.label();
    AnnouncedValue {
        name: definition.value_name(),
        unit: definition.unit.map(str::to_owned),
        is_diagnostic: ["Properties/", "Node Info/"].iter().any(|folder| label.starts_with(folder)),
        label: Some(label),
        decimals: None,
    }
}

/// A device also reads the birth and the death of its node, so its publisher needs the rights for those too.
fn announce(address: Address<'_>, table: MetricTable, fingerprint: u64) -> Announcement {
    let read = |address: Address<'_>, kind, data| TopicBinding { topic: address.topic(kind), data };
    let mut reads = vec![
        read(address, MessageKind::Data, binding_data(fingerprint, &table.text)),
        read(address, MessageKind::Birth, binding_data(fingerprint, "")),
        read(address, MessageKind::Death, String::new()),
    ];
    if address.device.is_some() {
        reads.extend([MessageKind::Birth, MessageKind::Death].map(|kind| read(address.node(), kind, String::new())));
    }
    let id = address.id();
    let device =
        AnnouncedDevice { external_id: id.clone(), id, name: None, manufacturer: None, model: None, firmware: None };
    Announcement {
        key: address.topic(MessageKind::Birth),
        device: Some(device),
        entities: Vec::new(),
        reads,
        requests: vec![StateRequest { topic: address.command_topic(), payload: String::new() }],
        unusable: table.unusable,
    }
}
