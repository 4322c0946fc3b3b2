//! The limits that a plugin reaches if it leaks.

use crate::PluginFault;

/// The text of the trap of a guest that has too many handles.
pub(crate) const TOO_MANY_HANDLES: &str = "too many open handles, such as streams of WASI";

/// What a plugin has used up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExhaustedResource {
    /// The memory of its instance.
    Memory,
    /// The space for its state and keys, or for one of them.
    State,
    /// The handles of its instance.
    Handles,
}

impl ExhaustedResource {
    /// `None` if the fault has another cause.
    pub(crate) fn of(fault: &PluginFault) -> Option<Self> {
        match fault {
            PluginFault::Memory => Some(Self::Memory),
            PluginFault::StateFull(_) => Some(Self::State),
            PluginFault::Output(text) if text.ends_with("(plugins.state_bytes)") => Some(Self::State),
            PluginFault::Trap(text) if **text == *TOO_MANY_HANDLES => Some(Self::Handles),
            _ => None,
        }
    }
}
