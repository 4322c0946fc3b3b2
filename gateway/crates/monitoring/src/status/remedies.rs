//! Says what to do about a problem. Like its summary, a remedy contains no names, counts or errors.

use tidegate_base::problems::{Component, Condition, ItemKind, Subject};

pub(super) const APPROVAL_REMEDY: &str = "Look at what the devices have announced, and approve it if they are yours.";
/// For a site that does not respond.
pub const SILENT_SITE_REMEDY: &str = "Check the site's power, network and clock. If this gateway has lost its CA or has a \
                                      new address, restore its complete backup or give the site the new ones.";

pub(super) fn remedy(section: Component, subject: Option<&Subject>, condition: Condition) -> &'static str {
    // An output is a consumer of its queue, but has no client that a user could start.
    let is_output = matches!(subject, Some(Subject::Item(ItemKind::Output, _)));
    let component = if is_output && section == Component::Consumers { Component::Endpoints } else { section };
    specific_remedy(component, condition).unwrap_or_else(|| general_remedy(component))
}

fn specific_remedy(component: Component, condition: Condition) -> Option<&'static str> {
    use Component::{Consumers, Disk, Endpoints, Gateway, Inputs, Mqtt, Plugins, Queues, Sites, Topics};

    Some(match (component, condition) {
        (Gateway, Condition::Clock) => "Set the machine's clock, or let it reach a time server.",
        (Gateway, Condition::Degraded) => "Free space on the disk, or replace the disk and restore a backup.",
        (Component::Tls, Condition::Expiring | Condition::Failing) => {
            "Replace the certificate's files. The gateway reloads them by itself."
        }
        (Gateway, Condition::Restored) => "Apply the site file, or enter the missing settings again.",
        (Gateway, Condition::Unapplied) => "Remove the cause, and apply the site file again.",
        (Gateway, Condition::Leftover) => "Delete the items, or apply the site file with --prune or --keep.",
        (Disk, Condition::Evicting) => {
            "Give the database more space, store less, or choose a retention time that fits."
        }
        (Mqtt, Condition::Missing) => "Add the user, or change the setting that names it.",
        (Inputs, Condition::Held) => {
            "Look at the messages. Discard damaged ones, or change the input if it should read them."
        }
        (Inputs, Condition::Behind) => "Find the device that sends too much, or make the decoder faster.",
        (Inputs, Condition::Failing) => "Check the input's source or equipment, and the disk.",
        (Inputs, Condition::Silent) => "Start the hub, such as Zigbee2MQTT, and check its connection to the broker.",
        (Plugins, Condition::Behind) => "Make the plugin faster, or select fewer messages for it.",
        (Topics, Condition::Behind) => "Start a consumer, or delete the subscription if nobody needs it.",
        (Topics, Condition::Filling) => "Start the consumer that is behind, remove it, or raise the quota.",
        (Topics, Condition::Held) => "Correct the subscription's plugin in the workbench, which releases the messages.",
        (Queues, Condition::Held) => "Correct the output's plugin in the workbench, or discard the messages.",
        (Consumers, Condition::Behind) => "Start the consumer's client, or remove the consumer if nobody needs it.",
        (Consumers, Condition::Expiring) => "Start the consumer's client soon, or raise the queue's time to live.",
        (Consumers | Endpoints, Condition::Missing) => "Correct the name of the queue, or create its subscription.",
        (Consumers, Condition::Parked) => "Connect the consumer's client again, or remove the consumer.",
        (Consumers, Condition::Refusing) => "Raise the client's limit on the size of a message.",
        (Consumers | Endpoints, Condition::Rejected) => "Look at the undelivered messages, and retry or delete them.",
        (Endpoints, Condition::Failing) => {
            "Check the address and the credentials. The gateway keeps the messages and retries."
        }
        (Endpoints, Condition::Paused) => "Resume the output, or delete it.",
        (Sites, Condition::Silent) => SILENT_SITE_REMEDY,
        (Sites, Condition::Unapplied) => {
            "Correct the site file and create another revision, or promote an earlier one."
        }
        (Sites, Condition::Failing) => "Free space on the site's disk, or replace the disk.",
        (Sites, Condition::Conflict) => "Give each gateway a key of its own.",
        _ => return None,
    })
}

fn general_remedy(component: Component) -> &'static str {
    match component {
        Component::Backup => "Check that the backup directory is mounted and writable, and has free space.",
        Component::Bridges => "Check the other broker, and the bridge's address, login and topics.",
        Component::Connections => "Correct the client that reaches the limit, or raise that limit.",
        Component::Consumers => "Check the consumer's client.",
        Component::Disk => "Check the disk. If it is full, free space or keep less history.",
        Component::Endpoints => "Check the output and its destination.",
        Component::Gateway => "Check the gateway's disk and its log.",
        Component::Inputs => "Check the input's settings, and the messages that it receives.",
        Component::Feature(component) => component.remedy,
        Component::Logins => "Correct the client's login, or add its user.",
        Component::Losses => "Remove the cause, and acknowledge the loss.",
        Component::Mqtt => "Check the client that reaches the broker's limit, or raise that limit.",
        Component::Plugins => "Correct the plugin or its settings in that item, or release the plugin.",
        Component::Publications => "Correct the client's topic, payload or permissions.",
        Component::Queues => "Repair or resume the output, or raise its quota.",
        Component::Replays => "Check the receiver, or cancel the replay.",
        Component::Rules => "Check the rule's sensors and the equipment that it switches.",
        Component::Sites => "Check the status at the site, and the site's quotas on this gateway.",
        Component::Tls => "Check the machine's host names and clock, and then restart the gateway.",
        Component::Topics => "Check the subscription's plugins and consumers.",
        Component::Values => "Check the device, and the names of the values in its settings.",
    }
}
