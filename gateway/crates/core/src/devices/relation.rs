//! The three kinds of links between managed objects, and the two ends of a link.

/// The role of a child for its parent. The discriminants are stored in the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum LinkKind {
    /// `childDevices`
    Devices = 0,
    /// `childAssets`
    Assets = 1,
    /// `childAdditions`
    Additions = 2,
}

/// One end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkSide {
    /// The children of an object.
    Children,
    /// The parents of an object.
    Parents,
}

/// One of the six fields of a managed object that refer to other objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relation {
    /// The end that is listed.
    pub side: LinkSide,
    /// The kind of link.
    pub kind: LinkKind,
}

impl LinkKind {
    /// Every kind.
    pub const ALL: [Self; 3] = [Self::Devices, Self::Assets, Self::Additions];

    /// The name of the field and of the collection, such as `childDevices`.
    #[must_use]
    pub fn collection_name(self) -> &'static str {
        Relation { side: LinkSide::Children, kind: self }.name()
    }

    /// The query parameter that selects the parents of a child, such as `childDeviceId`.
    #[must_use]
    pub fn parent_query_parameter(self) -> &'static str {
        match self {
            Self::Devices => "childDeviceId",
            Self::Assets => "childAssetId",
            Self::Additions => "childAdditionId",
        }
    }

    /// Converts a stored discriminant.
    #[must_use]
    pub fn from_stored(number: i64) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as i64 == number)
    }
}

impl Relation {
    /// All relations, in rendering order.
    pub const ALL: [Self; 6] = [
        Self { side: LinkSide::Children, kind: LinkKind::Devices },
        Self { side: LinkSide::Children, kind: LinkKind::Assets },
        Self { side: LinkSide::Children, kind: LinkKind::Additions },
        Self { side: LinkSide::Parents, kind: LinkKind::Devices },
        Self { side: LinkSide::Parents, kind: LinkKind::Assets },
        Self { side: LinkSide::Parents, kind: LinkKind::Additions },
    ];

    /// The name of the JSON field.
    #[must_use]
    pub fn name(self) -> &'static str {
        match (self.side, self.kind) {
            (LinkSide::Children, LinkKind::Devices) => "childDevices",
            (LinkSide::Children, LinkKind::Assets) => "childAssets",
            (LinkSide::Children, LinkKind::Additions) => "childAdditions",
            (LinkSide::Parents, LinkKind::Devices) => "deviceParents",
            (LinkSide::Parents, LinkKind::Assets) => "assetParents",
            (LinkSide::Parents, LinkKind::Additions) => "additionParents",
        }
    }
}
