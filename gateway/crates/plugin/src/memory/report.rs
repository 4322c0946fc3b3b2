//! What the budget says about its uses: their figures, refusals and shortages.

use std::fmt;
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_base::text::format_bytes;

use super::ledger::Limit;
use crate::UseItem;

/// The use that memory belongs to. It has neither a version nor settings, because state can outlast both.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MemoryOwner {
    /// The tenant of the item.
    pub tenant: Tenant,
    /// The subscription, input or rule.
    pub item: UseItem,
    /// The name of the plugin.
    pub plugin: Arc<str>,
}

/// The memory of one use, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    /// Its live instances, including those that it shares with equal uses.
    pub instance_bytes: usize,
    /// The state of its sources.
    pub state_bytes: usize,
    /// Its keys.
    pub key_bytes: usize,
}

/// A use that is so large that the budget has recently run out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemoryShortage {
    /// The large use, which need not be the one that asked for memory.
    pub owner: MemoryOwner,
    /// The size of its state or its instance.
    pub bytes: usize,
    /// What has happened.
    pub effect: ShortageEffect,
    /// The setting that limits the memory.
    pub setting: &'static str,
}

/// What a lack of memory has caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortageEffect {
    /// The state or the keys of this or a smaller use could not grow.
    StateRefused,
    /// The instance was dropped together with the state that it held.
    StateLost,
    /// The instance was dropped although it is in use, and must be started again.
    Restarted,
}

/// What holds the most memory.
pub(super) enum LargestHolder {
    Tables,
    Use(MemoryOwner),
}

/// Why the budget has refused memory. The text has the figures, the setting and the largest use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemoryRefusal {
    /// The text without the advice. If there is a `holder`, it ends with the name of its plugin.
    reason: Box<str>,
    /// The largest use, if it belongs to the tenant that is refused.
    pub(super) holder: Option<Box<MemoryOwner>>,
    /// The name of the holder's item, such as `output hook`.
    pub(super) item_name: Option<Box<str>>,
}

impl MemoryRefusal {
    /// The text is for `tenant`, so it names no use of another one.
    pub(super) fn new(cause: &str, limit: Limit, largest: Option<&(LargestHolder, usize)>, tenant: &Tenant) -> Self {
        let mut reason =
            format!("{cause}, of {} for all plugins ({})", format_bytes(limit.bytes as u64), limit.setting);
        let mut holder = None;
        if let Some((largest, bytes)) = largest {
            let name = match largest {
                LargestHolder::Tables => "lookup tables".to_owned(),
                LargestHolder::Use(owner) if owner.tenant == *tenant => {
                    holder = Some(Box::new(owner.clone()));
                    format!("'{}'", owner.plugin)
                }
                LargestHolder::Use(_) => "a plugin of another tenant".to_owned(),
            };
            reason.push_str(&format!("; the most, {}, is held by {name}", format_bytes(*bytes as u64)));
        }
        Self { reason: reason.into(), holder, item_name: None }
    }
}

impl fmt::Display for MemoryRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)?;
        if let Some(item_name) = &self.item_name {
            write!(f, " in {item_name}")?;
        }
        f.write_str("; free some memory, or raise that setting")
    }
}

impl std::error::Error for MemoryRefusal {}
