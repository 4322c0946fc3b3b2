//! The three kinds of links between managed objects, and the two ends of a link.

/// The role of a child for its parent. The discriminants are stored in the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// `childDevices`
    Devices = 0,
    /// `childAssets`
    Assets = 1,
    /// `childAdditions`
    Additions = 2,
}

/// One end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The children of an object.
    Children,
    /// The parents of an object.
    Parents,
}

/// One of the six fields of a managed object that refer to other objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relation {
    /// The end that is listed.
    pub side: Side,
    /// The kind of link.
    pub kind: Kind,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 3] = [Self::Devices, Self::Assets, Self::Additions];

    /// The name of the field and of the collection, such as `childDevices`.
    #[must_use]
    pub fn children(self) -> &'static str {
        Relation { side: Side::Children, kind: self }.name()
    }

    /// The query parameter that selects the parents of a child, such as `childDeviceId`.
    #[must_use]
    pub fn parameter(self) -> &'static str {
        match self {
            Self::Devices => "childDeviceId",
            Self::Assets => "childAssetId",
            Self::Additions => "childAdditionId",
        }
    }

    /// Converts a stored discriminant.
    #[must_use]
    pub fn stored(number: i64) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as i64 == number)
    }
}

impl Relation {
    /// All relations, in rendering order.
    pub const ALL: [Self; 6] = [
        Self { side: Side::Children, kind: Kind::Devices },
        Self { side: Side::Children, kind: Kind::Assets },
        Self { side: Side::Children, kind: Kind::Additions },
        Self { side: Side::Parents, kind: Kind::Devices },
        Self { side: Side::Parents, kind: Kind::Assets },
        Self { side: Side::Parents, kind: Kind::Additions },
    ];

    /// The name of the JSON field.
    #[must_use]
    pub fn name(self) -> &'static str {
        match (self.side, self.kind) {
            (Side::Children, Kind::Devices) => "childDevices",
            (Side::Children, Kind::Assets) => "childAssets",
            (Side::Children, Kind::Additions) => "childAdditions",
            (Side::Parents, Kind::Devices) => "deviceParents",
            (Side::Parents, Kind::Assets) => "assetParents",
            (Side::Parents, Kind::Additions) => "additionParents",
        }
    }
}
