//! Says in one plain sentence what is wrong, for the console, for alarms and for a central gateway.
//!
//! A sentence has no counts, times or error texts, so it stays the same while its problem lasts.

use tidegate_base::problems::{Component, Condition, ItemKind, Subject};

/// A rule as people call it, for a sentence.
pub fn labelled_rule(label: &str) -> Subject {
    Subject::item(ItemKind::Rule, format!("\"{label}\""))
}

/// Returns the sentence without a full stop. Most conditions mean the same for any subject.
pub fn problem_sentence(subject: &Subject, of_tenant: &str, condition: Condition) -> String {
    let sentence = match (subject, condition) {
        (Subject::Component(component), _) => component_sentence(*component, condition).map(str::to_owned),
        (Subject::Item(ItemKind::Site, _), Condition::Filling) => {
            Some(format!("The {subject} is filling its share of the disk"))
        }
        (Subject::Item(ItemKind::Site, _), Condition::Failing) => Some(format!("The {subject} cannot store readings")),
        (Subject::Item(ItemKind::Input, _), Condition::Silent) => Some(format!("A hub is offline at the {subject}")),
        (Subject::Item(kind, _), Condition::Lost) if *kind != ItemKind::Site => {
            return problem_sentence(subject, of_tenant, Condition::Dropped);
        }
        (Subject::Item(ItemKind::Consumer, _), Condition::Missing) => {
            Some(format!("No subscription feeds the {subject}"))
        }
        (Subject::Item(ItemKind::Device, _), Condition::Missing) => {
            Some(format!("The {subject} has never reported a value"))
        }
        _ => None,
    };
    match sentence {
        Some(sentence) => format!("{sentence}{of_tenant}"),
        None => format!("{}{of_tenant} {}", noun_phrase(subject), predicate(condition)),
    }
}

fn component_sentence(component: Component, condition: Condition) -> Option<&'static str> {
    Some(match (component, condition) {
        (Component::Gateway, Condition::Clock) => "The gateway's clock is not set",
        (Component::Gateway, Condition::Restored) => "Settings are missing after a restore",
        (Component::Gateway, Condition::Unapplied) => "The site file could not be applied",
        (Component::Gateway, Condition::Leftover) => "Items have left the site file, but still exist",
        (Component::Disk, Condition::Evicting) => "History is being deleted early to free space",
        (Component::Gateway, Condition::Degraded) => "The gateway's storage has failed, so it stores no data",
        (Component::Backup, Condition::Behind) => "The daily backup is overdue",
        (Component::Tls, Condition::Expiring) => "The gateway's certificate will expire soon",
        (Component::Tls, _) => "The gateway's certificate needs attention",
        (Component::Losses, _) => "Further receivers have lost messages",
        (Component::Mqtt, Condition::Lost) => "An MQTT client has lost messages",
        (Component::Logins, _) => "Logins are being refused",
        (Component::Connections, _) => "Connections were closed at a limit",
        (Component::Publications, _) => "MQTT publications are being refused",
        (Component::Mqtt, Condition::Missing) => "The anonymous MQTT user does not exist",
        (Component::Inputs, Condition::Open) => "An input lets restricted users write to other devices",
        (Component::Feature(component), _) => {
            return component.sentences.iter().find(|(known, _)| *known == condition).map(|(_, sentence)| *sentence);
        }
        _ => return None,
    })
}

fn noun_phrase(subject: &Subject) -> String {
    match subject {
        Subject::Component(Component::Mqtt) => "The MQTT broker".to_owned(),
        Subject::Component(Component::Feature(component)) => component.noun_phrase.to_owned(),
        _ => format!("The {subject}"),
    }
}

fn predicate(condition: Condition) -> &'static str {
    match condition {
        Condition::Degraded | Condition::Failing | Condition::Faulty | Condition::Unready => "is failing",
        Condition::Offline => "is down",
        Condition::Silent => "does not respond",
        Condition::Dropped | Condition::Dropping | Condition::Parked => "has lost messages",
        Condition::Evicting | Condition::Lost => "has lost data",
        Condition::Damaged => "has damaged history",
        Condition::Refused | Condition::Refusing => "is refusing data",
        Condition::Rejected => "has undelivered messages",
        Condition::Held => "is holding data back",
        Condition::Behind => "is falling behind",
        Condition::Expiring => "has messages that will expire soon",
        Condition::Filling => "is filling up",
        Condition::Scarce => "has too little free space",
        Condition::Full => "has reached a limit",
        Condition::Conflict => "is claimed by several gateways",
        Condition::Overlap => "overwrites values of discovered devices",
        Condition::Fallback => "uses a fallback address",
        Condition::Paused => "is paused",
        Condition::Quarantined => "is quarantined",
        Condition::Clock
        | Condition::Leftover
        | Condition::Limited
        | Condition::Missing
        | Condition::Open
        | Condition::Restored
        | Condition::Unapplied => "needs attention",
    }
}
