//! Invalid chunks and messages end the connection, and never become a value.

use serde_json::json;

use super::helpers::{byte_array, connected, double, new_site};
use crate::binary::Writer;
use crate::connection::service::Service;
use crate::simulation::site::Site;

#[track_caller]
fn assert_ends(reason: &str, cause: impl FnOnce(&mut Site)) {
    let mut site = connected(json!({}));
    site.set("level", double(666.0));
    cause(&mut site);
    site.wait(25);
    site.assert_failure(reason);
    assert_eq!(site.numbers("level"), [Some(1.5)]);
}

fn send_chunks(site: &mut Site, kind: &[u8; 4], count: usize, body: &[u8]) {
    let (request_id, _) = site.server.subscription.request.take().unwrap();
    (0..count).for_each(|_| site.server.transport.send_chunk(kind, request_id, body));
}

#[test]
fn every_byte_of_a_chunk_is_protected() {
    for position in 0..144 {
        let reason = match position {
            0..3 => "not OPC UA",
            6..8 => "too large",
            // The driver waits for the rest of a longer chunk.
            5 => "timed out",
            8..12 => "another channel",
            12..16 => "keys that are unknown",
            _ => "bad signature",
        };
        assert_ends(reason, |site| {
            site.server.serve().unwrap();
            site.server.transport.outgoing[position] ^= 0x10;
        });
    }
}

#[test]
fn the_handshake_is_protected() {
    for (position, reason) in [
        (8, "bad signature"),
        (70, "another security policy"),
        (85, "other certificates"),
        (100, "other certificates"),
        (130, "bad signature"),
    ] {
        let mut site = new_site(json!({}));
        site.edit_wire = Box::new(move |bytes| {
            if bytes.starts_with(b"OPN") && bytes.len() > 500 {
                bytes[position] ^= 1;
            }
        });
        site.connect();
        site.assert_failure(reason);
        assert_eq!(site.count_calls(Service::CreateSession), 0);
    }
}

#[test]
fn a_replayed_chunk_is_refused_and_the_reason_stays_visible() {
    let mut site = connected(json!({}));
    site.set("level", double(2.0));
    site.edit_wire = Box::new(|bytes| *bytes = bytes.repeat(2));
    site.exchange();
    site.assert_failure("was replayed");
    assert_eq!(site.numbers("level"), [Some(1.5), Some(2.0)]);

    site.edit_wire = Box::new(|_| {});
    site.reconnect();
    site.assert_problem("had to reconnect, because a received message was replayed");
    site.wait(305);
    assert!(site.problems.is_empty());
}

#[test]
fn missing_and_unrequested_messages_are_refused() {
    assert_ends("out of sequence", |site| site.server.transport.sequence += 1);
    assert_ends("skipped notifications", |site| site.server.subscription.sequence += 1);
    assert_ends("answers no request", |site| site.server.transport.send_chunk(b"MSGF", 999, &[]));
    assert_ends("interrupts another", |site| site.server.transport.send_chunk(b"MSGC", 999, &[]));
    assert_ends("not expected", |site| send_chunks(site, b"OPNF", 1, &[]));
    assert_ends("not requested", |site| site.server.subscription.items.push((2, "i=1".into(), Vec::new())));
    assert_ends("BadResponseTooLarge", |site| send_chunks(site, b"MSGA", 1, &[0, 0, 0xB9, 0x80]));
}

#[test]
fn oversized_and_endless_messages_are_refused() {
    assert_ends("chunk that is too large", |site| send_chunks(site, b"MSGF", 1, &[0; 65_535]));
    assert_ends("exceeds 1 MiB", |site| send_chunks(site, b"MSGC", 18, &[0; 60_000]));
    assert_ends("or 256 chunks", |site| send_chunks(site, b"MSGC", 257, &[]));
    assert_ends("exceeds its size", |site| site.set("level", vec![1, 0x8B, 0xFF, 0xFF, 0xFF, 0x7F]));
    assert_ends("too many values", |site| site.set("level", Writer(vec![1, 0x98]).bytes(&[0; 60_000]).0.clone()));
    assert_ends("more than 30000 changes", |site| {
        site.set("level", byte_array(&[0; 64]));
        site.server.subscription.items = vec![site.server.subscription.items[0].clone(); 500];
    });
}

#[test]
fn deep_nesting_is_refused() {
    let data_values = [1, 23].repeat(5000);
    let arrays = [vec![1], [0x98, 1, 0, 0, 0].repeat(5000)].concat();
    let diagnostics = [vec![1, 25], vec![0x40; 5000]].concat();
    for nested in [data_values, arrays, diagnostics] {
        assert_ends("nested too deeply", |site| site.set("level", nested));
    }
}

#[test]
fn a_quiet_subscription_is_noticed_although_reads_are_answered() {
    assert_ends("timed out during the subscription", |site| site.server.subscription.request = None);
}

#[test]
fn keys_are_renewed_and_old_ones_work_until_they_expire() {
    let mut site = new_site(json!({}));
    site.server.lifetime_ms = 100_000;
    site.connect();
    for (seconds, number) in [(124, 2.0), (2, 666.0)] {
        site.wait(seconds);
        assert_eq!((site.failure.as_deref(), site.server.transport.token_id), (None, 1));
        site.server.transport.token_id = 0;
        site.set("level", double(number));
        site.exchange();
    }
    site.assert_failure("keys that are unknown or have expired");
    assert_eq!(site.numbers("level"), [Some(1.5), Some(2.0)]);
}
