//! Drops the items that are already stored, or that a user has deleted. Message ids cannot show that for a replay, or
//! for a site that was restored with a backlog.

use std::collections::HashMap;

use tidegate_base::reading::DiscreteValue;
use tidegate_core::devices::site_deletions::{DeletedKind, DeletedPeriods};
use tidegate_core::error::ApiError;
use tidegate_core::history::repeats::{find_measurements, has_event, state_since};
use tidegate_core::mixed_batch::ParsedObject;

use super::items::ParsedItem;
use super::state::Centre;
use crate::link::wire::{CurrentValueSource, DataItem};
use crate::sites::Site;

/// By device and name: the last state in a batch so far, and its time. The store does not have it yet.
type BatchStates = HashMap<(u64, String), (DiscreteValue, i64)>;

impl ParsedItem<'_> {
    /// Returns `None` for current values and open alarms, which the site still has whatever the centre has deleted.
    fn deletable_as(&self) -> Option<(DeletedKind, i64)> {
        match (&self.object, &self.states) {
            (_, Some(states)) => states.replay.is_none().then_some((DeletedKind::Values, self.time_ms)),
            (Some(ParsedObject::Event(_)), _) => Some((DeletedKind::Events, self.time_ms)),
            (Some(ParsedObject::Alarm(new)), _) => {
                new.origin.filter(|_| self.item.is_replayed).map(|origin| (DeletedKind::Alarms, origin.first_ms))
            }
            _ => Some((DeletedKind::Values, self.time_ms)),
        }
    }
}

impl Centre {
    /// Removes the items that users have deleted here. Call it before their devices are created again.
    pub(super) async fn remove_deleted(
        &self,
        site: &Site,
        items: &mut Vec<ParsedItem<'_>>,
        may_repeat: impl Fn(&DataItem) -> bool,
    ) -> sqlx::Result<()> {
        let deletable = |parsed: &ParsedItem<'_>| parsed.deletable_as().filter(|_| may_repeat(parsed.item));
        let times = || items.iter().filter_map(deletable).map(|(_, time_ms)| time_ms);
        let Some((first_ms, last_ms)) = times().min().zip(times().max()) else { return Ok(()) };
        let deleted = DeletedPeriods::load(&self.sites.app.store, site.id, first_ms..=last_ms).await?;
        items.retain(|parsed| {
            deletable(parsed).is_none_or(|(kind, time_ms)| !deleted.contains(&parsed.item.device, kind, time_ms))
        });
        Ok(())
    }

    /// Removes the measurements, events and states that are stored already. States up to the id `compared_id` have been
    /// overtaken by current values.
    pub(super) async fn remove_stored(
        &self,
        items: &mut Vec<ParsedItem<'_>>,
        may_repeat: impl Fn(&DataItem) -> bool,
        compared_id: u64,
    ) -> Result<(), ApiError> {
        let app = &self.sites.app;
        let mut is_stored = vec![false; items.len()];
        let mut indices = Vec::new();
        let mut measurements = Vec::new();
        for (index, parsed) in items.iter().enumerate() {
            match &parsed.object {
                _ if parsed.states.is_some() || !may_repeat(parsed.item) => {}
                Some(ParsedObject::Measurement(new)) => {
                    indices.push(index);
                    measurements.push((parsed.device, new));
                }
                Some(ParsedObject::Event(new)) => is_stored[index] = has_event(&app.store, parsed.device, new).await?,
                _ => {}
            }
        }
        for (index, is_repeat) in indices.into_iter().zip(find_measurements(app, &measurements).await?) {
            is_stored[index] = is_repeat;
        }
        let mut is_stored = is_stored.into_iter();
        items.retain(|_| is_stored.next() == Some(false));
        let mut in_batch = BatchStates::new();
        for parsed in items {
            let may_repeat = may_repeat(parsed.item);
            let is_current =
                parsed.states.as_ref().is_some_and(|states| states.replay == Some(CurrentValueSource::Reported));
            if may_repeat || parsed.item.id <= compared_id || (is_current && compared_id > 0) {
                self.check_states(parsed, may_repeat, &in_batch).await?;
            }
            for (name, value) in parsed.states.iter().flat_map(|states| &states.values) {
                in_batch.insert((parsed.device, name.clone()), (value.clone(), parsed.time_ms));
            }
        }
        Ok(())
    }

    /// Decides whether states enter the history even if they equal the current values.
    async fn check_states(
        &self,
        parsed: &mut ParsedItem<'_>,
        may_repeat: bool,
        in_batch: &BatchStates,
    ) -> sqlx::Result<()> {
        let Some(states) = &parsed.states else { return Ok(()) };
        let mut stored = Vec::new();
        for (name, value) in &states.values {
            let since_ms = state_since(&self.sites.app.store, parsed.device, name, value, parsed.time_ms).await?;
            // A current value is a duplicate if the stored state equals it. A change is one only if its time matches
            // too, because a gap may lie between them.
            let pending = in_batch.get(&(parsed.device, name.clone())).filter(|(pending, _)| pending == value);
            let mut times = since_ms.into_iter().chain(pending.map(|(_, time_ms)| *time_ms));
            if times.any(|since_ms| since_ms == parsed.time_ms || states.replay.is_some()) {
                stored.push(name.clone());
            }
        }
        let Some(states) = &mut parsed.states else { return Ok(()) };
        if may_repeat && states.replay.is_none() {
            states.values.retain(|name, _| !stored.contains(name));
            stored.clear();
        }
        parsed.is_overtaken = stored.len() < states.values.len();
        Ok(())
    }
}
