//! The topics `spBv1.0/GROUP/TYPE/NODE[/DEVICE]`.

const NAMESPACE: &str = "spBv1.0";
/// A node and its devices share their sequence numbers, and so their state.
pub const SOURCE_KEY: &str = "{level2}/{level4}";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageKind {
    Birth,
    Data,
    Death,
}

impl MessageKind {
    const ALL: [Self; 3] = [Self::Birth, Self::Data, Self::Death];

    fn name(self) -> &'static str {
        match self {
            Self::Birth => "BIRTH",
            Self::Data => "DATA",
            Self::Death => "DEATH",
        }
    }
}

/// A node, or one of its devices.
#[derive(Clone, Copy)]
pub(crate) struct Address<'a> {
    group: &'a str,
    node: &'a str,
    pub(crate) device: Option<&'a str>,
}

impl<'a> Address<'a> {
    /// Returns `None` for commands, the states of host applications, and malformed topics.
    pub(crate) fn parse(topic: &'a str) -> Option<(Self, MessageKind)> {
        let levels: Vec<_> = topic.split('/').take(6).collect();
        let (address, kind) = match levels[..] {
            [NAMESPACE, group, kind, node] => (Self { group, node, device: None }, kind.strip_prefix('N')?),
            [NAMESPACE, group, kind, node, device] => {
                (Self { group, node, device: Some(device) }, kind.strip_prefix('D')?)
            }
            _ => return None,
        };
        Some((address, MessageKind::ALL.into_iter().find(|known| known.name() == kind)?))
    }

    pub(crate) fn node(self) -> Self {
        Self { device: None, ..self }
    }

    /// No level can contain a slash, so this is unambiguous.
    pub(crate) fn id(self) -> String {
        match self.device {
            Some(device) => [self.group, self.node, device].join("/"),
            None => [self.group, self.node].join("/"),
        }
    }

    pub(crate) fn topic(self, kind: MessageKind) -> String {
        let Self { group, node, device } = self;
        match device {
            Some(device) => format!("{NAMESPACE}/{group}/D{}/{node}/{device}", kind.name()),
            None => format!("{NAMESPACE}/{group}/N{}/{node}", kind.name()),
        }
    }

    pub(crate) fn command_topic(self) -> String {
        format!("{NAMESPACE}/{}/NCMD/{}", self.group, self.node)
    }
}

/// The filters of all that nodes publish. Even the data of an unknown node matters, because it calls for a rebirth.
pub fn filters() -> impl Iterator<Item = String> {
    let any = Address { group: "+", node: "+", device: Some("+") };
    MessageKind::ALL.into_iter().flat_map(move |kind| [any.node().topic(kind), any.topic(kind)])
}
