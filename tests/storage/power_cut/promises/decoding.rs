//! A reading that was acknowledged with QoS 1 or 2 is exactly one measurement, whether it was decoded at once or went
//! through the input's queue. The measurements are in order, and the decoder's state has counted each of them once.
//!
//! After a cut, the sensor resumes its QoS 2 handshake. That repeats or loses a reading unless the packet id was
//! committed together with it.

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{AFTER_CUT, numbers_of};
use crate::devices::inputs::{INPUTS, upload_script};
use crate::harness::eventually;
use crate::mqtt::broker::qos2_clients::{Qos2Publisher, Step};
use crate::storage::power_cut::client::{Client, SESSION_SECONDS, publish_number, string_field};
use crate::storage::power_cut::recorder::Workload;
use crate::storage::power_cut::verify::Check;

/// The name of the plugin, the input, its topic and its client.
const NAME: &str = "counting";

/// In two of four rounds, the first reading is slow, and the second must not overtake it. The slow readings get
/// gradually slower, so on any machine some end just before the input falls back to its queue, and some just after.
pub(in crate::storage::power_cut) const DECODER: &str = "
export function onMessage(msg, context) {
  const number = Number(new TextDecoder().decode(msg.payload));
  if (number % 8 === 4 || number % 8 === 6) for (let i = (number % 1000) * 25000; i > 0; i--);
  context.state.count = (context.state.count ?? 0) + 1;
  const payload = { type: 'counted', number, count: context.state.count, counted: { number: { value: number } } };
  return [{ cumulocityType: 'measurement', externalSource: [{ externalId: 'counter' }], payload }];
}";

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Fact {
    Qos1Accepted(u64),
    Qos2(Step),
}

impl Fact {
    fn step(self) -> Option<Step> {
        match self {
            Self::Qos1Accepted(_) => None,
            Self::Qos2(step) => Some(step),
        }
    }
}

pub(in crate::storage::power_cut) fn qos_of(round: u64) -> u8 {
    if round.is_multiple_of(2) { 2 } else { 1 }
}

pub(super) async fn prepare(client: &Client<'_>) -> Result<Value> {
    client.send(upload_script(client.gateway, NAME, DECODER), "the decoder").await?;
    client.put(&format!("{INPUTS}/{NAME}"), &json!({"topic": NAME, "decoder": {"plugin": NAME}})).await?;
    client.create_session(NAME, "unused", 1).await?;
    Ok(Value::Null)
}

pub(super) async fn run(load: &Workload<'_>) -> Result<()> {
    let steps: Vec<_> = load.facts().into_iter().filter_map(Fact::step).collect();
    let record = |step| load.confirm(Fact::Qos2(step));
    let mqtt = load.client.mqtt5(NAME, SESSION_SECONDS).await?;
    let mut sensor = Qos2Publisher::resume_on(NAME, mqtt, &steps, &record).await?;
    for round in load.rounds.clone() {
        for number in numbers_of(round) {
            if qos_of(round) == 2 {
                sensor.publish(number).await?;
            } else {
                publish_number(&mut sensor.client, NAME, number).await?;
                load.confirm(Fact::Qos1Accepted(number));
            }
        }
    }
    wait_until_decoded(&load.client, NAME).await
}

pub(super) async fn wait_until_decoded(client: &Client<'_>, input: &str) -> Result<()> {
    eventually("the input's queue is empty", async || match client.get(&format!("{INPUTS}/{input}")).await {
        Ok(input) => (input["status"]["waitingMessages"] == 0).then_some(Ok(())),
        Err(error) => Some(Err(error)),
    })
    .await
}

/// The number and the decoder's count of each measurement, in the order of creation.
async fn stored_readings(client: &Client<'_>) -> Result<(Vec<u64>, Vec<u64>)> {
    let mut readings = Vec::new();
    for measurement in client.list("/measurement/measurements?type=counted&pageSize=2000", "/measurements").await? {
        let field = |name: &str| measurement[name].as_u64().with_context(|| format!("no {name} in {measurement}"));
        let id: u64 = string_field(&measurement, "id")?.parse()?;
        readings.push((id, field("number")?, field("count")?));
    }
    readings.sort_unstable();
    Ok(readings.into_iter().map(|(_, number, count)| (number, count)).unzip())
}

pub(super) async fn check(check: &mut Check<'_>) -> Result<()> {
    let confirmations = check.confirmations::<Fact>();
    let steps: Vec<_> = confirmations.iter().filter_map(|confirmation| confirmation.fact.step()).collect();
    let mqtt = check.client.mqtt5(NAME, SESSION_SECONDS).await?;
    let mut sensor = Qos2Publisher::resume_on(NAME, mqtt, &steps, &drop).await?;
    // The count of this reading shows the state that survived the cut.
    publish_number(&mut sensor.client, NAME, AFTER_CUT).await?;
    wait_until_decoded(check.client, NAME).await?;
    let (numbers, counts) = stored_readings(check.client).await?;

    for confirmation in &confirmations {
        if let Fact::Qos1Accepted(number) | Fact::Qos2(Step::Accepted(number)) = confirmation.fact {
            check.expect(confirmation, numbers.contains(&number));
        }
    }
    ensure!(numbers.is_sorted_by(|a, b| a < b), "readings are repeated or out of order: {numbers:?}");
    ensure!(numbers.last() == Some(&AFTER_CUT), "the reading after the cut is missing: {numbers:?}");
    ensure!(counts.iter().copied().eq(1..=counts.len() as u64), "the decoder counted {counts:?} for {numbers:?}");
    // If the gateway may forget a PUBREL, it can mistake the resumed reading for a duplicate.
    if let Some(Step::Publishing(number)) = steps.last()
        && !check.has_grace_period
    {
        ensure!(numbers.contains(number), "the resumed reading {number} is missing: {numbers:?}");
    }
    Ok(())
}
