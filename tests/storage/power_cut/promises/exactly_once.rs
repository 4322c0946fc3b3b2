//! A QoS 2 message from a persistent session reaches each persistent subscriber exactly once, wherever a cut interrupts
//! the two handshakes.
//!
//! The facts are the steps of the clients, so after a cut they resume from the state that they had at that moment. One
//! subscriber is connected, and the other is always offline.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::AFTER_CUT;
use crate::mqtt::broker::qos2_clients::{Qos2Publisher, Qos2Subscriber, Step, TOPIC};
use crate::storage::power_cut::client::{Client, SESSION_SECONDS};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

const PUBLISHER: &str = "qos2-publisher";
const LIVE: &str = "qos2-live";
const AWAY: &str = "qos2-away";
/// Marks the end of the queues. It is sent with QoS 1, so it arrives even if the QoS 2 state is wrong.
const END: u64 = AFTER_CUT + 1;

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    for (id, filter) in [(PUBLISHER, "unused"), (LIVE, TOPIC), (AWAY, TOPIC)] {
        client.create_session(id, filter, 2).await?;
    }
    Ok(Value::Null)
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    // An earlier gateway of this recording may have died in the middle of a handshake.
    let (steps, record) = (load.facts(), |step| load.confirm(step));
    let connect = async |id| load.client.mqtt5(id, SESSION_SECONDS).await;
    let mut live = Qos2Subscriber::resume(connect(LIVE).await?, &steps, &record)?;
    let mut publisher = Qos2Publisher::resume(connect(PUBLISHER).await?, &steps, &record).await?;
    for round in load.rounds.clone() {
        let receive = async {
            live.receive(round).await?;
            live.complete().await
        };
        tokio::try_join!(publisher.publish(round), receive)?;
    }
    Ok(())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let confirmations = check.confirmations::<Step>();
    let steps: Vec<_> = confirmations.iter().map(|confirmation| confirmation.fact).collect();
    let client = check.client;
    let connect = async |id| client.mqtt5(id, SESSION_SECONDS).await;
    let mut publisher = Qos2Publisher::resume(connect(PUBLISHER).await?, &steps, &drop).await?;
    publisher.publish(AFTER_CUT).await?;
    ensure!(publisher.client.publish(TOPIC, 1, END.to_string()).await == 0, "the subscriptions are lost");
    let mut live = Qos2Subscriber::resume(connect(LIVE).await?, &steps, &drop)?;
    let mut away = Qos2Subscriber::resume(connect(AWAY).await?, &[], &drop)?;
    tokio::try_join!(live.receive(END), away.receive(END))?;

    for confirmation in &confirmations {
        if let Step::Accepted(round) = confirmation.fact {
            check.expect(confirmation, live.delivered.contains(&round) && away.delivered.contains(&round));
        }
    }
    // If the gateway may forget its last steps, a handshake can repeat or lose a message.
    if check.has_grace_period {
        return Ok(());
    }
    let published = steps.iter().filter_map(|step| match step {
        Step::Publishing(round) => Some(*round),
        _ => None,
    });
    let expected: Vec<_> = published.chain([AFTER_CUT, END]).collect();
    for (name, delivered) in [(LIVE, &live.delivered), (AWAY, &away.delivered)] {
        ensure!(*delivered == expected, "{name} received {delivered:?} instead of {expected:?}");
    }
    Ok(())
}
