use std::sync::Arc;

use tidegate_core::devices::descriptions::MAX_DESCRIBED_VALUES;
use tidegate_plugin::{AnnouncedDevice, AnnouncedEntity, AnnouncedValue, Announcement, TopicBinding};

use super::authorization::{Objection, TopicRights, authorize};
use super::budget::{CatalogBudget, CatalogBytes};
use super::catalog::{Catalog, DiscoveryCounts};
use super::edit::value_names;
use super::entry::EntryState::{Active, Refused, Waiting};
use super::entry::{Announcer, CatalogEntry, CommandGrant};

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
        requests: Vec::new(),
        unusable: Vec::new(),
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
    });
    announcement.entities.push(AnnouncedEntity {
        value: AnnouncedValue { name: "level".into(), ..AnnouncedValue::default() },
        reads: vec![TopicBinding { topic: topic.to_owned(), data: String::new() }],
        command: None,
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
