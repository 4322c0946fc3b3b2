//! Says in one plain sentence what is wrong, for the console and for alarms.
//!
//! A sentence has no counts, times or error texts, so it stays the same while its problem lasts.

/// Returns the sentence without a full stop. `part` is a problem's subject, or else its section. Most states mean the
/// same for any of them.
pub(crate) fn problem_sentence(part: &str, of_tenant: &str, state: &str) -> String {
    let sentence = match (part, state) {
        ("gateway", "clock") => "The gateway's clock is not set",
        ("gateway", "restored") => "Settings are missing after a restore",
        ("tls", _) => "The gateway's certificate needs attention",
        ("gateway", "unapplied") => "The site file could not be applied",
        ("logins", _) => "Logins are being refused",
        ("connections", _) => "Connections were closed at a limit",
        ("publications", _) => "MQTT publications are being refused",
        ("mqtt", "missing") => "The anonymous MQTT user does not exist",
        ("inputs", "open") => "An input lets restricted users write to other devices",
        ("streams", "open") => "A stream is open to all tenants",
        (_, "filling") if part.starts_with("site ") => return format!("The {part} is filling its share of the disk"),
        _ => return format!("{}{of_tenant} {}", noun_phrase(part), predicate(state)),
    };
    format!("{sentence}{of_tenant}")
}

fn noun_phrase(part: &str) -> String {
    match part {
        "mqtt" => "The MQTT broker".to_owned(),
        "kafka" => "The Kafka connection".to_owned(),
        "streams" => "A stream".to_owned(),
        _ => format!("The {part}"),
    }
}

fn predicate(state: &str) -> &'static str {
    match state {
        "failing" | "faulty" | "unready" => "is failing",
        "offline" => "is down",
        "silent" => "does not respond",
        "dropped" | "dropping" | "parked" => "has lost messages",
        "lost" => "has lost data",
        "damaged" => "has damaged history",
        "refused" | "refusing" => "is refusing data",
        "rejected" => "has undelivered messages",
        "held" => "is holding data back",
        "behind" => "is falling behind",
        "expiring" => "has messages that will expire soon",
        "filling" => "is filling up",
        "scarce" => "has too little free space",
        "full" => "has reached a limit",
        "conflict" => "is claimed by several gateways",
        "overlap" => "overwrites values of discovered devices",
        "fallback" => "uses a fallback address",
        "paused" => "is paused",
        "quarantined" => "is quarantined",
        _ => "needs attention",
    }
}
