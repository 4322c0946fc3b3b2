//! One call that serves several equal uses.
//!
//! The uses can have selected different messages, and a result counts only for those that have selected its message.
//! A message is evaluated if any of them admits it, so the quarantine of one use never withholds it from another.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tidegate_base::fast_hash::FastHashMap;

use super::PluginUse;

/// The uses of each message of a call.
pub(crate) struct SharedCall {
    /// Consecutive messages usually have the same uses, and then share a group.
    groups: Vec<Vec<Arc<PluginUse>>>,
    /// The index in `groups`, by the address of the message.
    group_of_message: FastHashMap<usize, usize>,
    /// Whether the call has turned out slow, for whichever use.
    pub(crate) is_slow: AtomicBool,
}

impl SharedCall {
    pub(crate) fn new<'a, M: 'a, U>(messages: impl Iterator<Item = (&'a Arc<M>, U)>) -> Self
    where
        U: Iterator<Item = &'a Arc<PluginUse>> + Clone,
    {
        let mut groups: Vec<Vec<Arc<PluginUse>>> = Vec::new();
        let mut group_of_message = FastHashMap::default();
        for (message, uses) in messages {
            if !groups.last().is_some_and(|last| last.iter().map(Arc::as_ptr).eq(uses.clone().map(Arc::as_ptr))) {
                groups.push(uses.cloned().collect());
            }
            group_of_message.insert(Arc::as_ptr(message).addr(), groups.len() - 1);
        }
        Self { groups, group_of_message, is_slow: AtomicBool::new(false) }
    }

    pub(crate) fn uses_of<M>(&self, message: &Arc<M>) -> Option<&[Arc<PluginUse>]> {
        self.group_of_message.get(&Arc::as_ptr(message).addr()).map(|group| self.groups[*group].as_slice())
    }
}
