//! The host side of the interface `discovery`.
//!
//! Devices choose what they announce, so nothing here is a fault: faults would quarantine the plugin for all devices.

use std::collections::HashMap;
use std::num::NonZeroU8;

use wasmtime::Result;

use super::command_declarations::{self, add_filter};
use super::control_call::TraitsByName;
use super::functions::HostState;
use crate::model::announcement::{
    AnnouncedCommand, AnnouncedDevice, AnnouncedEntity, AnnouncedValue, Announcement, AvailabilityMode, Binding,
    EntityAvailability, MAX_DESCRIPTIONS, MAX_ENTITIES, MAX_TOPIC_BYTES, StateRequest, TopicBinding, UnusableEntity,
    ValueFacts, check_texts,
};
use crate::model::settable::Settable;
use crate::sandbox::bindings::discovery::tidegate::plugin::discovery as guest;

// Limits for one message.
const MAX_ANNOUNCEMENTS: usize = 64;
const MAX_ANNOUNCED_BYTES: usize = 1 << 20;

type FactsByName = HashMap<String, ValueFacts>;

impl guest::Host for HostState {
    fn watch(&mut self, filter: String) -> Result<()> {
        self.change_command_support(|support| add_filter(&mut support.announcement_filters, filter, "announcements"));
        Ok(())
    }

    fn set_birth_message(&mut self, message: guest::StateRequest) -> Result<()> {
        let message = to_request(message);
        self.change_command_support(|support| {
            message.check().map_err(|reason| format!("the birth message is invalid: {reason}"))?;
            support.birth_message = Some((message.topic, message.payload));
            Ok(())
        });
        Ok(())
    }

    fn add_availability(&mut self, entities: Vec<guest::EntityAvailability>) -> Result<()> {
        // From another call, it would end up at the next message.
        if self.raw_message.is_some() {
            self.discovery.availability = entities.into_iter().map(to_availability).collect();
        }
        Ok(())
    }

    fn report_availability(&mut self, binding: u32, is_available: bool) -> Result<()> {
        let index = binding as usize;
        if self.discovery.bindings.as_ref().is_some_and(|bindings| index < bindings.len()) {
            self.discovery.availability_reports.insert(index, is_available);
        }
        Ok(())
    }

    fn set_announcement_needed(&mut self, topic: String, is_needed: bool) -> Result<()> {
        if self.raw_message.is_some() && topic.len() <= MAX_TOPIC_BYTES {
            self.discovery.announcement_need = Some((topic, is_needed));
        }
        Ok(())
    }

    fn announce(&mut self, announcement: guest::Announcement) -> Result<()> {
        if self.raw_message.is_none() || self.is_driver {
            return Ok(());
        }
        let traits = std::mem::take(&mut self.control.traits);
        let facts = std::mem::take(&mut self.discovery.facts);
        let availability = std::mem::take(&mut self.discovery.availability);
        let mut announcement = to_announcement(announcement, traits, &facts);
        if announcement.device.is_some() {
            announcement.availability = availability;
        }
        if let Some(details) = self.control.details.take() {
            apply_details(details, &mut announcement);
        }
        let announcement = announcement.validated();
        if let Err(reason) = check_capacity(&self.discovery.announcements, &announcement) {
            return self.report_left_out("announcements", &reason);
        }
        self.discovery.announcements.push(announcement);
        Ok(())
    }

    fn add_details(&mut self, details: guest::AnnouncementDetails) -> Result<()> {
        // Details from another call would end up at the next message.
        if self.raw_message.is_some() {
            self.control.details = Some(details);
        }
        Ok(())
    }

    fn describe(&mut self, external_id: String, values: Vec<guest::AnnouncedValue>) -> Result<()> {
        if self.raw_message.is_none() {
            return Ok(());
        }
        let facts = std::mem::take(&mut self.discovery.facts);
        for value in values.into_iter().map(|value| to_value(value, &facts)) {
            if self.discovery.descriptions.len() == MAX_DESCRIPTIONS {
                return self.report_left_out("descriptions", &format!("a message has more than {MAX_DESCRIPTIONS}"));
            }
            let checked = check_texts(value.texts().chain([&external_id]));
            match checked {
                Ok(()) => self.discovery.descriptions.push((external_id.clone(), value)),
                Err(reason) => self.report_left_out("descriptions", &reason)?,
            }
        }
        Ok(())
    }

    fn bindings(&mut self) -> Result<Vec<guest::Binding>> {
        let bindings = self.discovery.bindings.as_deref().unwrap_or_default();
        let to_guest = |Binding { device, name, data }| guest::Binding { device, name, data: data.to_string() };
        Ok(bindings.iter().cloned().map(to_guest).collect())
    }
}

fn check_capacity(earlier: &[Announcement], announcement: &Announcement) -> Result<(), String> {
    if announcement.key.len() > MAX_TOPIC_BYTES {
        return Err(format!("their topic has more than {MAX_TOPIC_BYTES} bytes"));
    }
    let bytes: usize = earlier.iter().chain([announcement]).map(Announcement::bytes).sum();
    if earlier.len() == MAX_ANNOUNCEMENTS || bytes > MAX_ANNOUNCED_BYTES {
        return Err(format!("a message can have at most {MAX_ANNOUNCEMENTS}, with {MAX_ANNOUNCED_BYTES} bytes in all"));
    }
    Ok(())
}

fn to_announcement(announcement: guest::Announcement, mut traits: TraitsByName, facts: &FactsByName) -> Announcement {
    let guest::Announcement { key, device, entities, reads, requests, unusable } = announcement;
    Announcement {
        key,
        device: device.map(to_device),
        entities: entities.into_iter().map(|entity| to_entity(entity, &mut traits, facts)).collect(),
        reads: to_reads(reads),
        availability: Vec::new(),
        requests: requests.into_iter().map(to_request).collect(),
        unusable: unusable.iter().map(|entity| UnusableEntity::new(&entity.name, &entity.reason)).collect(),
        unusable_of: None,
    }
}

fn apply_details(details: guest::AnnouncementDetails, announcement: &mut Announcement) {
    match &mut announcement.device {
        Some(device) => device.area = details.area,
        None if announcement.unusable.is_empty() => {}
        None => announcement.unusable_of = details.device_id,
    }
    for (entity, details) in announcement.entities.iter_mut().zip(details.entities) {
        entity.value.on_label = details.on_label;
        entity.value.off_label = details.off_label;
        entity.value.is_color = details.is_color;
        entity.rank = NonZeroU8::new(details.rank);
        if let Some(AnnouncedCommand { settable, .. }) = &mut entity.command {
            settable.is_on_at_most_once = details.on_at_most_once;
            // A timer is renewed by repeating "on".
            settable.has_timer &= !details.on_at_most_once;
        }
    }
}

fn to_device(device: guest::AnnouncedDevice) -> AnnouncedDevice {
    let guest::AnnouncedDevice { id, external_id, name, manufacturer, model, firmware } = device;
    AnnouncedDevice { id, external_id, name, manufacturer, model, firmware, area: None }
}

fn to_entity(entity: guest::AnnouncedEntity, traits: &mut TraitsByName, facts: &FactsByName) -> AnnouncedEntity {
    let guest::AnnouncedEntity { value, reads, command } = entity;
    let command = command.map(|guest::AnnouncedCommand { settable, topic, data }| {
        let mut settable = Settable { name: value.name.clone(), ..command_declarations::from_guest(settable) };
        let timer_topics = traits.apply(&mut settable, false);
        AnnouncedCommand { settable: settable.with_advisory_step(), topic, timer_topics, data }
    });
    AnnouncedEntity { value: to_value(value, facts), reads: to_reads(reads), command, rank: None }
}

fn to_value(value: guest::AnnouncedValue, facts: &FactsByName) -> AnnouncedValue {
    let guest::AnnouncedValue { name, label, unit, is_diagnostic, decimals } = value;
    let ValueFacts { class, max_age_seconds } = facts.get(&name).copied().unwrap_or_default();
    AnnouncedValue { name, label, unit, is_diagnostic, decimals, class, max_age_seconds, ..AnnouncedValue::default() }
}

fn to_request(guest::StateRequest { topic, payload }: guest::StateRequest) -> StateRequest {
    StateRequest { topic, payload }
}

fn to_availability(guest::EntityAvailability { values, mode, reads }: guest::EntityAvailability) -> EntityAvailability {
    let mode = match mode {
        guest::AvailabilityMode::All => AvailabilityMode::All,
        guest::AvailabilityMode::Any => AvailabilityMode::Any,
        guest::AvailabilityMode::Latest => AvailabilityMode::Latest,
    };
    let values = values.into_iter().take(MAX_ENTITIES).map(|index| index as usize).collect();
    EntityAvailability { values, mode, reads: to_reads(reads) }
}

fn to_reads(reads: Vec<guest::TopicBinding>) -> Vec<TopicBinding> {
    reads.into_iter().map(|guest::TopicBinding { topic, data }| TopicBinding { topic, data: data.into() }).collect()
}
