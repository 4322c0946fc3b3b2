//! The host side of the interface `discovery`.
//!
//! Devices choose what they announce, so nothing here is a fault: faults would quarantine the plugin for all devices.

use std::collections::HashMap;

use wasmtime::Result;

use super::command_declarations::{self, add_filter};
use super::control_call::TraitsByName;
use super::functions::HostState;
use crate::model::announcement::{
    AnnouncedCommand, AnnouncedDevice, AnnouncedEntity, AnnouncedValue, Announcement, Binding, MAX_DESCRIPTIONS,
    MAX_TOPIC_BYTES, StateRequest, TopicBinding, UnusableEntity, ValueFacts, check_texts,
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

    fn announce(&mut self, announcement: guest::Announcement) -> Result<()> {
        if self.raw_message.is_none() || self.is_driver {
            return Ok(());
        }
        let traits = std::mem::take(&mut self.control.traits);
        let facts = std::mem::take(&mut self.discovery.facts);
        let announcement = to_announcement(announcement, traits, &facts).validated();
        if let Err(reason) = check_capacity(&self.discovery.announcements, &announcement) {
            return self.report_left_out("announcements", &reason);
        }
        self.discovery.announcements.push(announcement);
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
        let to_guest = |Binding { device, name, data }| guest::Binding { device, name, data };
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
    let to_request = |guest::StateRequest { topic, payload }| StateRequest { topic, payload };
    Announcement {
        key,
        device: device.map(to_device),
        entities: entities.into_iter().map(|entity| to_entity(entity, &mut traits, facts)).collect(),
        reads: to_reads(reads),
        requests: requests.into_iter().map(to_request).collect(),
        unusable: unusable.iter().map(|entity| UnusableEntity::new(&entity.name, &entity.reason)).collect(),
    }
}

fn to_device(device: guest::AnnouncedDevice) -> AnnouncedDevice {
    let guest::AnnouncedDevice { id, external_id, name, manufacturer, model, firmware } = device;
    AnnouncedDevice { id, external_id, name, manufacturer, model, firmware }
}

fn to_entity(entity: guest::AnnouncedEntity, traits: &mut TraitsByName, facts: &FactsByName) -> AnnouncedEntity {
    let guest::AnnouncedEntity { value, reads, command } = entity;
    let command = command.map(|guest::AnnouncedCommand { settable, topic, data }| {
        let mut settable = Settable { name: value.name.clone(), ..command_declarations::from_guest(settable) };
        let timer_topics = traits.apply(&mut settable, false);
        AnnouncedCommand { settable: settable.with_advisory_step(), topic, timer_topics, data }
    });
    AnnouncedEntity { value: to_value(value, facts), reads: to_reads(reads), command }
}

fn to_value(value: guest::AnnouncedValue, facts: &FactsByName) -> AnnouncedValue {
    let guest::AnnouncedValue { name, label, unit, is_diagnostic, decimals } = value;
    let ValueFacts { class, max_age_seconds } = facts.get(&name).copied().unwrap_or_default();
    AnnouncedValue { name, label, unit, is_diagnostic, decimals, class, max_age_seconds }
}

fn to_reads(reads: Vec<guest::TopicBinding>) -> Vec<TopicBinding> {
    reads.into_iter().map(|guest::TopicBinding { topic, data }| TopicBinding { topic, data }).collect()
}
