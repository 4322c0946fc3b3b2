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

impl fmt::Display for MemoryOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plugin = &self.plugin;
        match &self.item {
            UseItem::Subscription(id) => write!(f, "'{plugin}' in subscription or output {id}"),
            UseItem::AuditOutput(_) => write!(f, "'{plugin}' in an output"),
            UseItem::NgsiSubscription(_) => write!(f, "'{plugin}' in a subscription of NGSI-LD"),
            UseItem::Input(_) => write!(f, "'{plugin}' in an input"),
            UseItem::Rule(name) => write!(f, "'{plugin}' in rule {name}"),
            UseItem::Trial => write!(f, "'{plugin}' in a trial"),
        }
    }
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
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct MemoryRefusal(Box<str>);

impl MemoryRefusal {
    /// The text is for `tenant`, so it names no use of another one.
    pub(super) fn new(cause: &str, limit: Limit, largest: Option<&(LargestHolder, usize)>, tenant: &Tenant) -> Self {
        let mut text = format!("{cause}, of {} for all plugins ({})", format_bytes(limit.bytes as u64), limit.setting);
        if let Some((holder, bytes)) = largest {
            let holder = match holder {
                LargestHolder::Tables => "lookup tables".to_owned(),
                LargestHolder::Use(owner) if owner.tenant == *tenant => owner.to_string(),
                LargestHolder::Use(_) => "a plugin of another tenant".to_owned(),
            };
            text.push_str(&format!("; the most, {}, is held by {holder}", format_bytes(*bytes as u64)));
        }
        Self(format!("{text}; free some memory, or raise that setting").into())
    }
}
