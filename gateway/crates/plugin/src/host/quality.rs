//! The host side of the interface `quality`.

use tidegate_base::reading::{DiscreteValue, ValueClass};
use wasmtime::Result;

use super::functions::HostState;
use crate::HubReport;
use crate::model::announcement::{MAX_DESCRIPTIONS, ValueFacts};
use crate::sandbox::bindings::decoder::tidegate::plugin::quality as guest;

const MAX_HUB_NAME_BYTES: usize = 255;

impl guest::Host for HostState {
    fn report_unavailable(
        &mut self,
        external_id: String,
        external_id_type: Option<String>,
        time: Option<i64>,
        names: Vec<String>,
    ) -> Result<()> {
        let values = names.into_iter().map(|name| (name, DiscreteValue::Unavailable));
        self.report_values(external_id, external_id_type, time, values)
    }

    fn add_facts(&mut self, facts: Vec<guest::ValueFacts>) -> Result<()> {
        // Facts from another call would end up at the next message.
        if self.raw_message.is_some() {
            // Of several values with one name, the first is kept.
            self.discovery.facts = facts.into_iter().take(MAX_DESCRIPTIONS).rev().map(from_guest).collect();
        }
        Ok(())
    }

    fn report_hub(&mut self, mut name: String, is_online: Option<bool>) -> Result<()> {
        if self.raw_message.is_some() {
            name.truncate(name.floor_char_boundary(MAX_HUB_NAME_BYTES));
            name.shrink_to_fit();
            self.hub = Some(HubReport { name, is_online });
        }
        Ok(())
    }

    fn mark_live(&mut self) -> Result<()> {
        self.is_live = self.raw_message.is_some();
        Ok(())
    }
}

fn from_guest(guest::ValueFacts { name, class, max_age_seconds }: guest::ValueFacts) -> (String, ValueFacts) {
    let class = class.map(|class| match class {
        guest::ValueClass::Gauge => ValueClass::Gauge,
        guest::ValueClass::Counter => ValueClass::Counter,
        guest::ValueClass::State => ValueClass::State,
    });
    (name, ValueFacts { class, max_age_seconds: max_age_seconds.filter(|seconds| *seconds > 0) })
}
