//! Chooses where the power fails, and what that does to unflushed data.

use std::collections::HashMap;
use std::mem::discriminant;

use serde::{Deserialize, Serialize};

use super::disk::{Damage, Operation, PAGE_BYTES, SECTOR_BYTES};
use super::history::{Event, History, Phase};
use super::scenarios::Scenario;
use crate::harness::SeededRng;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Cut {
    /// How many events of the history happened before the cut.
    pub(super) position: usize,
    pub(super) phase: Phase,
    pub(super) damage: Damage,
}

/// A position just before an operation. A cut there covers more confirmations than any other with the same disk state.
struct Candidate<'a> {
    position: usize,
    phase: Phase,
    next: &'a Operation,
}

/// Returns `count` cuts in the order of the history.
pub(super) fn choose(history: &History, scenario: &Scenario, count: usize, rng: &mut SeededRng) -> Vec<Cut> {
    let (candidates, phase_ends) = find_candidates(history);
    // A cut at the end of each phase that keeps only flushed data reveals a missing flush deterministically.
    let cut_at_end = |(position, phase)| Cut { position, phase, damage: Damage::ONLY_FLUSHED };
    let mut cuts: Vec<_> = phase_ends.into_iter().rev().take(count).map(cut_at_end).collect();
    for phase in scenario.cut_in.iter().copied().cycle().take(count - cuts.len()) {
        let candidates: Vec<_> = candidates.iter().filter(|candidate| candidate.phase == phase).collect();
        assert!(!candidates.is_empty(), "the recording of {} has no {phase:?}", scenario.name);
        let damage = Damage {
            survival_percent: *rng.choose(&[0, 10, 50, 50, 90, 99, 100]),
            block_bytes: *rng.choose(&[PAGE_BYTES, SECTOR_BYTES]),
            garble: scenario.garble,
        };
        cuts.push(Cut { position: pick(&candidates, scenario.garble, rng), phase, damage });
    }
    cuts.sort_by_key(|cut| cut.position);
    cuts
}

/// Returns all candidates, and the end position of each phase except the last.
fn find_candidates(history: &History) -> (Vec<Candidate<'_>>, Vec<(usize, Phase)>) {
    let (mut candidates, mut phase_ends) = (Vec::new(), Vec::new());
    let (mut phase, mut database_is_dirty) = (Phase::Start, false);
    for (position, event) in history.events.iter().enumerate() {
        match event {
            Event::Began(next) => {
                phase_ends.push((position, phase));
                phase = *next;
            }
            Event::Disk(next) => {
                let phase = if phase == Phase::Load && database_is_dirty { Phase::Checkpoint } else { phase };
                let phase = history.sealing_commits.get(&position).copied().unwrap_or(phase);
                candidates.push(Candidate { position, phase, next });
                if next.path().ends_with("tidegate.db") {
                    match next {
                        Operation::Write { .. } => database_is_dirty = true,
                        Operation::FlushEnded { .. } => database_is_dirty = false,
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
    candidates.retain(|candidate| candidate.position >= history.first_cut);
    phase_ends.retain(|(position, _)| *position > history.first_cut);
    (candidates, phase_ends)
}

/// A uniform choice would nearly always hit one of the thousands of writes to the log. Instead, half of the cuts come
/// at the end of a flush, when the most is at stake. The other half treats each kind of operation on each file alike.
fn pick(candidates: &[&Candidate<'_>], prefer_flush: bool, rng: &mut SeededRng) -> usize {
    let flushes: Vec<_> = candidates.iter().filter(|it| matches!(it.next, Operation::FlushEnded { .. })).collect();
    if !flushes.is_empty() && (prefer_flush || rng.one_in(2)) {
        return rng.choose(&flushes).position;
    }
    let mut kinds: HashMap<_, Vec<usize>> = HashMap::new();
    for Candidate { position, next, .. } in candidates {
        kinds.entry((discriminant(*next), next.path())).or_default().push(*position);
    }
    let mut kinds: Vec<_> = kinds.into_values().collect();
    kinds.sort();
    let kind = rng.choose(&kinds);
    *rng.choose(kind)
}
