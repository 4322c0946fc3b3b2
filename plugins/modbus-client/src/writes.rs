//! Carries out one command at a time: reads what its encoding needs, writes, and reads back.
//!
//! A command is started only in the step that sends its first write. Until then it stays with the gateway, where it can
//! expire or be replaced, so a rate limit delays the newest value and does not queue old ones.

use std::collections::VecDeque;

use crate::polls::Polls;
use crate::profile::{Profile, WritePlan};
use crate::request::{Block, Failure, ReadResult, Request, Write};
use crate::wit::{CommandResult, Step, WaitingCommand};

/// Some units acknowledge a write before its value can be read.
const MAX_READ_BACKS: u8 = 4;
const READ_BACK_DELAY_MS: u64 = 250;

#[derive(Debug, Clone, Copy)]
enum Phase {
    Preparing,
    Writing,
    ReadingBack { attempt: u8 },
}

#[derive(Debug)]
struct ActiveCommand {
    id: u64,
    unit: u8,
    plan: WritePlan,
    phase: Phase,
    /// The results of the plan's reads.
    blocks: Vec<Block>,
    /// The writes that are not yet confirmed.
    writes: VecDeque<Write>,
    /// Whether a write was not read back.
    is_unconfirmed: bool,
}

/// A value that was written too recently to be written again.
#[derive(Debug)]
struct Cooldown {
    target: usize,
    name: String,
    until: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Writes {
    active: Option<ActiveCommand>,
    /// At most one for each writable value.
    cooldowns: Vec<Cooldown>,
    /// A command that has just succeeded without being read back.
    pub(crate) unconfirmed: Option<u64>,
}

impl Writes {
    pub(crate) fn is_active(&self) -> bool {
        self.active.is_some()
    }

    /// Returns when the rate limit next releases a value.
    pub(crate) fn wake_at(&self) -> Option<u64> {
        self.cooldowns.iter().map(|cooldown| cooldown.until).min()
    }

    pub(crate) fn close(&mut self) {
        self.active = None;
    }

    pub(crate) fn next_request(
        &mut self,
        profile: &impl Profile,
        polls: &Polls,
        commands: &[WaitingCommand],
        now: u64,
        step: &mut Step,
    ) -> Option<Request> {
        loop {
            let mut active = self.active.take().or_else(|| self.select(profile, polls, commands, now, step))?;
            if matches!(active.phase, Phase::Preparing) && active.blocks.len() == active.plan.reads.len() {
                // The command may have been withdrawn during the reads.
                let Some(command) = commands.iter().find(|command| command.id == active.id) else { continue };
                match profile.encode_write(command, &active.blocks) {
                    Ok(writes) => active.writes = writes.into(),
                    Err(error) => {
                        step.results.push(CommandResult { id: command.id, failure: Some(error) });
                        continue;
                    }
                }
                active.phase = Phase::Writing;
                let until = now + active.plan.interval_ms;
                self.cooldowns.push(Cooldown { target: active.plan.target, name: command.name.clone(), until });
                step.started = Some(command.id);
            }
            return Some(self.active.insert(active).request());
        }
    }

    /// Returns the oldest command that may be written now.
    fn select(
        &mut self,
        profile: &impl Profile,
        polls: &Polls,
        commands: &[WaitingCommand],
        now: u64,
        step: &mut Step,
    ) -> Option<ActiveCommand> {
        self.cooldowns.retain(|cooldown| cooldown.until > now);
        for command in commands {
            if step.results.iter().any(|result| result.id == command.id) {
                continue;
            }
            let plan = match profile.plan_write(command) {
                Ok(plan) => plan,
                Err(error) => {
                    step.results.push(CommandResult { id: command.id, failure: Some(error) });
                    continue;
                }
            };
            let Some(unit) = polls.online_unit(plan.target) else { continue };
            if !self.cooldowns.iter().any(|cooldown| cooldown.target == plan.target && cooldown.name == command.name) {
                return Some(ActiveCommand::new(command.id, unit, plan));
            }
        }
        None
    }

    /// Takes the result of the last request, and returns the earliest time for the next.
    pub(crate) fn complete(&mut self, polls: &mut Polls, outcome: ReadResult, now: u64, step: &mut Step) -> u64 {
        let Some(active) = &mut self.active else { return now };
        let failure = active.advance(outcome).err();
        let is_started = !matches!(active.phase, Phase::Preparing);
        if failure.is_some() || (is_started && active.writes.is_empty()) {
            self.unconfirmed = (active.is_unconfirmed && failure.is_none()).then_some(active.id);
            step.results.push(CommandResult { id: active.id, failure });
            if is_started {
                polls.poll_soon(active.plan.target, now);
            }
            self.active = None;
        } else if matches!(active.phase, Phase::ReadingBack { attempt: 2.. }) {
            return now + READ_BACK_DELAY_MS;
        }
        now
    }
}

impl ActiveCommand {
    fn new(id: u64, unit: u8, plan: WritePlan) -> Self {
        Self {
            id,
            unit,
            plan,
            phase: Phase::Preparing,
            blocks: Vec::new(),
            writes: VecDeque::new(),
            is_unconfirmed: false,
        }
    }

    fn request(&self) -> Request {
        match self.phase {
            Phase::Preparing => Request::read(self.unit, self.plan.reads[self.blocks.len()]),
            Phase::Writing => Request::write(self.unit, &self.writes[0]),
            Phase::ReadingBack { .. } => Request::read(self.unit, self.writes[0].block.span),
        }
    }

    fn advance(&mut self, ReadResult { span, result }: ReadResult) -> Result<(), String> {
        match (self.phase, result.map(|bytes| Block { span, bytes })) {
            (Phase::Preparing, Ok(block)) => self.blocks.push(block),
            (Phase::Preparing, Err(failure)) => {
                return Err(format!("nothing was written, because {span} cannot be read: {failure}"));
            }
            (Phase::Writing, Err(failure)) if !failure.is_inconclusive() => return Err(self.refusal(failure)),
            (Phase::Writing, Err(failure)) if self.writes[0].is_write_only => {
                return Err(format!("the result is unknown, because {span} cannot be read back: {failure}"));
            }
            (Phase::Writing, Ok(_)) if self.writes[0].is_write_only => {
                self.writes.pop_front();
                self.is_unconfirmed = true;
            }
            (Phase::Writing, _) => self.phase = Phase::ReadingBack { attempt: 1 },
            (Phase::ReadingBack { .. }, Ok(block)) if confirms(&block, &self.writes[0]) => {
                self.writes.pop_front();
                self.phase = Phase::Writing;
            }
            (Phase::ReadingBack { attempt }, _) if attempt < MAX_READ_BACKS => {
                self.phase = Phase::ReadingBack { attempt: attempt + 1 };
            }
            (Phase::ReadingBack { .. }, Ok(block)) => {
                let written = contents(&self.writes[0].block);
                return Err(format!("{span} reads back as {:?} after writing {written:?}", contents(&block)));
            }
            (Phase::ReadingBack { .. }, Err(failure)) => {
                return Err(format!("the result is unknown, because {span} cannot be read back: {failure}"));
            }
        }
        Ok(())
    }

    fn refusal(&self, failure: Failure) -> String {
        let Write { block, use_multiple, .. } = &self.writes[0];
        let refusal = format!("the write to {} was refused: {failure}", block.span);
        if failure.is_bad_function() && block.span.count == 1 {
            return format!("{refusal}; try `writeMultiple = {}`", !use_multiple);
        }
        refusal
    }
}

fn confirms(read_back: &Block, write: &Write) -> bool {
    let own_contents = |block: &Block| {
        let mut own = block.clone();
        for (byte, other_bits) in own.bytes.iter_mut().zip(&write.other_bits) {
            *byte &= !other_bits;
        }
        contents(&own)
    };
    own_contents(read_back) == own_contents(&write.block)
}

/// Returns the registers, or the coil without the bits that pad it.
fn contents(block: &Block) -> Vec<u16> {
    if block.span.table.has_bits() {
        return Vec::from_iter(block.bit(block.span.address).map(u16::from));
    }
    block.bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect()
}
