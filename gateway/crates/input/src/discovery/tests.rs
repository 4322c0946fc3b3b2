#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use tidegate_base::reading::DiscreteValue;
use tidegate_core::devices::descriptions::MAX_DESCRIBED_VALUES;
use tidegate_plugin::{
    AnnouncedDevice, AnnouncedEntity, AnnouncedValue, Announcement, AvailabilityMode, EntityAvailability, TopicBinding,
    UnusableEntity,
};

use super::authorization::{Objection, TopicRights, authorize};
use super::availability::{Device, SourceReports};
use super::budget::{CatalogBudget, CatalogBytes};
use super::catalog::{Catalog, DiscoveryCounts};
use super::device_details::AnnouncedDetails;
use super::edit::value_names;
use super::entry::EntryState::{Active, Refused, Waiting};
use super::entry::{Announcer, CatalogEntry, CommandGrant};
use super::requests::new_receivers;

/// A user may use the topics that start with its name.
impl TopicRights for Announcer {
    fn may_publish(&self, topic: &str) -> bool {
        topic.starts_with(&self.user)
    }

    fn may_receive(&self, topic: &str) -> bool {
        self.may_publish(topic)
    }
}

/// The user `?` is unknown.
fn removal(user: &str, key: &str) -> CatalogEntry {
    let announcement = Announcement {
        key: key.to_owned(),
        device: None,
        entities: Vec::new(),
        reads: Vec::new(),
        availability: Vec::new(),
        requests: Vec::new(),
        unusable: Vec::new(),
        unusable_of: None,
    };
    CatalogEntry::new(announcement, (user != "?").then(|| Announcer { user: user.into(), client_id: user.into() }))
}

fn sensor(user: &str, key: &str, device: &str, topic: &str) -> CatalogEntry {
    let CatalogEntry { mut announcement, publisher, .. } = removal(user, key);
    announcement.device = Some(AnnouncedDevice {
        id: device.to_owned(),
        external_id: device.to_owned(),
        name: None,
        manufacturer: None,
        model: None,
        firmware: None,
        area: None,
    });
    announcement.entities.push(AnnouncedEntity {
        value: AnnouncedValue { name: "level".into(), ..AnnouncedValue::default() },
        reads: vec![TopicBinding { topic: topic.to_owned(), data: Arc::default() }],
        command: None,
        rank: None,
    });
    CatalogEntry { grant: CommandGrant::Publisher, ..CatalogEntry::new(announcement, publisher) }
}

#[test]
fn change_needs_the_rights_of_the_whole_device_or_an_approval() {
    let mut catalog = Catalog::default();
    catalog.insert(Active, sensor("ann", "known", "tank", "ann/1").into());
    catalog.insert(Active, sensor("?", "approved", "well", "ann/2").into());
    catalog.insert(Active, sensor("bob", "own", "barrel", "bob/1").into());
    catalog.insert(Waiting, sensor("?", "waiting", "pond", "ann/3").into());
    catalog.insert(Waiting, sensor("?", "foreign", "tank", "bob/2").into());
    let approved_wildcards = vec!["+/tag".to_owned()];
    catalog.insert(Active, CatalogEntry { approved_wildcards, ..sensor("ann", "beacon", "tag", "+/tag") }.into());
    catalog.insert(Active, sensor("ann", "unapproved", "fob", "+/fob").into());
    let mut other_client = sensor("ann", "new", "tag", "+/tag");
    other_client.publisher.as_mut().unwrap().client_id = "attic".to_owned();
    let mut with_unit = sensor("?", "approved", "well", "ann/2");
    with_unit.announcement.entities[0].value.unit = Some("m".to_owned());
    let cases = [
        (sensor("ann", "new", "tank", "ann/4"), "accepted"),
        (sensor("an", "known", "tank", "an/1"), "accepted"),
        (sensor("ann", "waiting", "pond", "ann/3"), "accepted"),
        (removal("ann", "approved"), "accepted"),
        (sensor("bob", "new", "new", "ann/9"), "'bob' may not publish to 'ann/9'"),
        (sensor("bob", "new", "tank", "bob/1"), "'bob' may not publish to 'ann/1'"),
        (sensor("bob", "own", "tank", "bob/1"), "'bob' may not publish to 'ann/1'"),
        (sensor("bob", "known", "barrel", "bob/1"), "'bob' may not publish to 'ann/1'"),
        (sensor("bob", "new", "pond", "bob/1"), "'bob' may not publish to 'ann/3'"),
        (removal("bob", "known"), "'bob' may not publish to 'ann/1'"),
        (removal("bob", "waiting"), "'bob' may not publish to 'ann/3'"),
        (with_unit, "accepted"),
        (removal("?", "approved"), "accepted"),
        (removal("?", "known"), "waits"),
        (sensor("?", "approved", "well", "ann/1"), "waits"),
        (sensor("?", "approved", "tank", "ann/2"), "waits"),
        (sensor("?", "new", "new", "ann/5"), "waits"),
        (sensor("?", "new", "new", "s/us"), "reserved"),
        (sensor("ann", "new", "new", "s/#"), "reserved"),
        (sensor("ann", "new", "new", "ann/+"), "accepted"),
        (sensor("ann", "new", "new", "+/tag"), "waits"),
        (sensor("ann", "beacon", "tag", "#"), "waits"),
        (sensor("ann", "new", "fob", "+/fob"), "waits"),
        (other_client, "accepted"),
        (sensor("bob", "new", "tag", "+/tag"), "'bob' may not publish to '+/tag'"),
    ];
    for (index, (entry, expected)) in cases.iter().enumerate() {
        let decision = match authorize(&catalog, entry, entry.publisher.as_ref(), None) {
            Ok(()) => "accepted".to_owned(),
            Err(Objection::NeedsApproval(_)) => "waits".to_owned(),
            Err(Objection::Refusal(reason)) => reason,
        };
        assert!(decision.contains(expected), "case {index}: {decision}");
    }
}

#[test]
fn topic_is_read_until_its_last_entity_is_gone() {
    let mut catalog = Catalog::default();
    catalog.insert(Active, sensor("ann", "a", "tank", "shared").into());
    catalog.insert(Active, sensor("ann", "b", "well", "shared").into());
    catalog.insert(Active, sensor("ann", "a", "tank", "moved").into());
    assert_eq!(catalog.bindings("shared").iter().map(|binding| &binding.device).collect::<Vec<_>>(), ["well"]);
    catalog.remove(Active, "b");
    assert!(!catalog.has_state_topic("shared"));
    catalog.remove(Active, "a");
    assert_eq!((catalog.bytes(), catalog.counts()), (CatalogBytes::default(), DiscoveryCounts::default()));
}

#[test]
fn topic_with_wildcards_is_read_and_counted_until_its_last_entity_is_gone() {
    let mut catalog = Catalog::default();
    for (key, topic) in [("a", "+/+/ble/1"), ("b", "+/+/ble/1"), ("c", "home/#"), ("d", "home/hall/ble/1")] {
        catalog.insert(Active, sensor("ann", key, key, topic).into());
    }
    let readers = |catalog: &Catalog, topic| -> String {
        catalog.bindings(topic).into_iter().map(|binding| binding.device).collect()
    };
    assert_eq!(readers(&catalog, "home/hall/ble/1"), "abcd");
    assert_eq!(readers(&catalog, "shed/roof/ble/1"), "ab");
    assert!(!catalog.has_state_topic("shed/roof/ble/2"));
    catalog.remove(Active, "a");
    assert_eq!(readers(&catalog, "shed/roof/ble/1"), "b");
    for key in ["b", "c", "d"] {
        catalog.remove(Active, key);
    }
    assert!(!catalog.has_state_topic("home/hall/ble/1"));
    assert_eq!(catalog.bytes(), CatalogBytes::default());

    let max_bytes = CatalogBytes { stored: 20_000, refused: 0 };
    let fits =
        |level: &str| catalog.has_capacity_for(Active, &sensor("ann", "a", "a", &[level; 100].join("/")), max_bytes);
    assert_eq!((fits("x"), fits("+")), (true, false));
}

/// Plays steps such as `-hub => offline` for a device whose entities have these availability topics and are named after
/// their index. A time after `@` marks a retained message. The state topic is `state`.
#[track_caller]
fn assert_availability(mode: AvailabilityMode, entities: &[&[&str]], steps: &[&str]) {
    let mut entries = Vec::new();
    for (index, topics) in entities.iter().enumerate() {
        let mut entry = CatalogEntry { names: vec![index.to_string()], ..sensor("ann", "key", "tank", "state") };
        let reads = topics.iter().map(|topic| TopicBinding { topic: (*topic).to_owned(), data: Arc::default() });
        entry.announcement.availability.push(EntityAvailability { values: vec![0], mode, reads: reads.collect() });
        entries.push(Arc::new(entry));
    }
    let device = Device::of(&entries);
    let mut reports = SourceReports::new();
    for step in steps {
        let (message, expected) = step.split_once(" => ").unwrap();
        let (topic, retained_ms) =
            message[1..].split_once('@').map_or((&message[1..], None), |(topic, time)| (topic, time.parse().ok()));
        let report_of = |read: &TopicBinding| (read.topic == topic).then_some(message.starts_with('+'));
        // The clock stands still, so only the order of live messages tells which is the latest.
        let time_ms = retained_ms.unwrap_or(100);
        device.record(&mut reports, report_of, time_ms, retained_ms.is_some());
        assert!(!device.record(&mut reports, report_of, time_ms, retained_ms.is_some()), "{step} is written twice");
        let to_text = |(name, value): (String, DiscreteValue)| match value {
            DiscreteValue::OnOff(false) => "offline".to_owned(),
            _ => name,
        };
        assert_eq!(device.values(&reports).into_iter().map(to_text).collect::<Vec<_>>().join(" "), expected, "{step}");
    }
}

#[test]
fn shared_availability_topics_are_combined_in_their_mode() {
    let both: &[&[&str]] = &[&["a", "b"], &["a", "b"]];
    let steps = ["+a => online", "+b => online", "-a => offline", "+b => offline", "+a => online", "-b => offline"];
    assert_availability(AvailabilityMode::All, both, &steps);
    assert_availability(AvailabilityMode::All, &both[..1], &steps);
    assert_availability(
        AvailabilityMode::Any,
        both,
        &["-a => offline", "+b => online", "-a => online", "-b => offline"],
    );
    assert_availability(
        AvailabilityMode::Latest,
        both,
        &["+a => online", "-b => offline", "+a => online", "-b => offline"],
    );
}

#[test]
fn retained_availability_counts_only_if_it_is_newer() {
    let steps = ["-a => offline", "+a@50 => offline", "+a@150 => online", "-b@10 => offline"];
    assert_availability(AvailabilityMode::All, &[&["a", "b"]], &steps);
}

#[test]
fn own_availability_topic_concerns_only_its_entity() {
    let steps = [
        "+hub => online",
        "-a => online 0",
        "-b => online 0 1",
        "-hub => offline",
        "+hub => online 0 1",
        "+a => online 1",
    ];
    assert_availability(AvailabilityMode::All, &[&["hub", "a"], &["hub", "b"]], &steps);
    assert_availability(AvailabilityMode::Any, &[&["hub", "a"], &["hub"]], &["-hub => offline", "+a => online 1"]);
    assert_availability(AvailabilityMode::Latest, &[&["a"], &["b"]], &["-a => 0", "+b => online 0", "-b => 0 1"]);
    assert_availability(AvailabilityMode::All, &[&["state"]], &["-state => 0", "+state => online"]);
    assert_availability(AvailabilityMode::All, &[&["state"], &["state"]], &["-state => offline"]);
}

#[test]
fn value_names_are_unique_stable_and_limited() {
    let first = Arc::new(sensor("ann", "a", "tank", "t"));
    let second = sensor("ann", "b", "tank", "t");
    let names = vec!["level_2".to_owned()];
    assert_eq!(value_names(&second, std::slice::from_ref(&first)), Ok(names.clone()));
    let stored = Arc::new(CatalogEntry { names: names.clone(), ..second.clone() });
    assert_eq!(value_names(&second, &[stored]), Ok(names));
    let refusal = Objection::Refusal("a device can have at most 1000 entities".to_owned());
    assert_eq!(value_names(&second, &vec![first; MAX_DESCRIBED_VALUES]), Err(refusal));
}

#[test]
fn entities_with_a_rank_share_a_name_and_only_the_lowest_is_read() {
    let ranks = [("trigger", 2), ("other trigger", 2), ("event", 1), ("sensor", 0)];
    let read_topics = |catalog: &Catalog| -> Vec<_> {
        ranks.iter().map(|(key, _)| *key).filter(|topic| !catalog.bindings(topic).is_empty()).collect()
    };
    let mut catalog = Catalog::default();
    let expected: [&[&str]; 4] = [&["trigger"], &["trigger", "other trigger"], &["event"], &["sensor"]];
    for ((key, rank), expected) in ranks.into_iter().zip(expected) {
        let mut entry = sensor("ann", key, "button", key);
        entry.announcement.entities[0].rank = std::num::NonZeroU8::new(rank);
        assert_eq!(value_names(&entry, &catalog.of_device(Active, "button")), Ok(vec!["level".to_owned()]));
        catalog.insert(Active, entry.into());
        assert_eq!(read_topics(&catalog), expected);
    }
    catalog.remove(Active, "sensor");
    assert_eq!(read_topics(&catalog), ["event"]);
}

#[test]
fn unusable_entities_are_shown_only_from_the_devices_publisher_and_are_limited() {
    let unusable = |user: &str, key: &str| {
        let mut entry = removal(user, key);
        entry.announcement.unusable.push(UnusableEntity { name: key.to_owned(), reason: "unknown kind".to_owned() });
        entry.announcement.unusable_of = Some("tank".to_owned());
        Arc::new(entry)
    };
    let shown = |catalog: &Catalog| -> Vec<_> {
        let mut details = AnnouncedDetails::default();
        details.add(catalog, "tank");
        details.unusable.into_iter().map(|entity| entity.name).collect()
    };
    let mut catalog = Catalog::default();
    catalog.insert(Active, sensor("ann", "level", "tank", "t").into());
    for (user, key) in [("ann", "siren"), ("bob", "foreign"), ("ann", "outdated")] {
        catalog.insert(Active, unusable(user, key));
    }
    catalog.insert(Waiting, sensor("?", "outdated", "tank", "t").into());
    assert_eq!(shown(&catalog), ["siren"]);
    for index in 0..30 {
        catalog.insert(Active, unusable("ann", &index.to_string()));
    }
    assert_eq!(shown(&catalog).len(), 20);
}

#[test]
fn flood_of_one_user_leaves_memory_to_others() {
    const MAX_BYTES: CatalogBytes = CatalogBytes { stored: 100_000, refused: 50_000 };
    let mut catalog = Catalog::default();
    for state in [Active, Refused] {
        for index in 0..200 {
            let entry = sensor("bob", &index.to_string(), "tank", "t");
            if catalog.has_capacity_for(state, &entry, MAX_BYTES) {
                catalog.insert(state, entry.into());
            }
        }
        assert!(catalog.has_capacity_for(state, &sensor("ann", "a", "well", "t"), MAX_BYTES), "{state:?}");
    }
    let CatalogBytes { stored, refused } = catalog.bytes();
    assert!((87_000..90_000).contains(&stored) && (42_000..45_000).contains(&refused), "{stored}, {refused}");
    let replacement = sensor("bob", "0", "tank", "u");
    assert!(catalog.has_capacity_for(Active, &replacement, CatalogBytes::default()), "a replacement needs no space");
}

#[test]
fn memory_is_limited_per_tenant_and_in_sum() {
    const LIMIT: CatalogBytes = CatalogBytes { stored: 6_400, refused: 400 };
    let budget = CatalogBudget::new(LIMIT.stored);
    budget.set(1, &"a".into(), LIMIT);
    assert_eq!(budget.max_bytes(2, &"a".into()), CatalogBytes::default());
    assert_eq!(budget.max_bytes(2, &"b".into()), CatalogBytes { stored: 1_600, refused: 100 });
    budget.release(1);
    assert_eq!(budget.max_bytes(2, &"a".into()), LIMIT);
}

#[test]
fn birth_message_goes_once_to_a_limited_number_of_clients() {
    let mut served = new_receivers(&[].into(), (0..9_999).collect());
    assert_eq!(new_receivers(&served, (0..20_000).collect()), [9_999].into());
    served.insert(9_999);
    assert!(new_receivers(&served, vec![10_000]).is_empty());
}
