//! The stored and published types of the two releases.
//!
//! In each type, the second release adds a field, renames a field and reorders the fields. The
//! handlers and the checks use the types of the second release, and convert at the boundary, so the
//! first release neither reads nor writes an added field.

use tellwire::codec::RemoteMessage;
use tellwire::entity::Collection;

use self::second::{Entry, Totals, Update};

/// A release, which its state type represents.
pub(super) trait Release: Version<Totals> + Clone + Default {
    const NUMBER: u8;
    /// The donations of a campaign, by their positions from 1.
    const ENTRIES: Collection<u64, Self::Entry> = Collection::new("entries");
    type Entry: Version<Entry>;
    type Update: Version<Update>;
}

/// A release's counterpart of the type `T`.
pub(super) trait Version<T>: RemoteMessage + Sync + From<T> + Into<T> {}

impl<T, V: RemoteMessage + Sync + From<T> + Into<T>> Version<T> for V {}

pub(super) mod first {
    use serde::{Deserialize, Serialize};
    use tellwire::codec::Bincode;

    use super::{Release, second};

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub(crate) struct Totals {
        count: u64,
        sum: u64,
        receipts: u64,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Entry {
        run: usize,
        amount: u64,
        receipts: u64,
        successors: u64,
    }

    #[derive(Serialize, Deserialize)]
    pub(crate) struct Update {
        run: usize,
        sum: u64,
    }

    tellwire::remote_messages! {
        pub(crate) table TYPES, codec = Bincode;
        "campaigns.v1.Totals" => Totals { evolve },
        "campaigns.v1.Entry" => Entry { evolve },
        "campaigns.v1.Update" => Update { evolve },
    }

    impl Release for Totals {
        const NUMBER: u8 = 1;
        type Entry = Entry;
        type Update = Update;
    }

    /// Converts a type to and from the second release. Each pair names a field in both releases.
    macro_rules! convert {
        ($name:ident { $($old:ident: $new:ident),* } without $added:ident) => {
            impl From<second::$name> for $name {
                fn from(value: second::$name) -> Self {
                    Self { $($old: value.$new),* }
                }
            }

            impl From<$name> for second::$name {
                fn from(value: $name) -> Self {
                    Self { $($new: value.$old,)* $added: 0 }
                }
            }
        };
    }

    convert!(Totals { count: count, sum: raised, receipts: receipts } without matched);
    convert!(Update { run: run, sum: raised } without bonus);
    convert! {
        Entry { run: run, amount: cents, receipts: receipts, successors: successors } without bonus
    }
}

pub(super) mod second {
    use serde::{Deserialize, Serialize};
    use tellwire::__private::Evolution;
    use tellwire::codec::{Bincode, CodecEntry, Origin, RemoteMessage};

    use super::Release;

    /// The state of a campaign.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
    pub(crate) struct Totals {
        pub(crate) receipts: u64,
        /// The sum of the bonuses.
        #[serde(default)]
        pub(crate) matched: u64,
        #[serde(alias = "sum")]
        pub(crate) raised: u64,
        pub(crate) count: u64,
    }

    /// The row of a donation.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    pub(crate) struct Entry {
        /// The amount that a sponsor adds to the donation.
        #[serde(default)]
        pub(crate) bonus: u64,
        /// The number of donations that have directly followed. Each donation thus rewrites a row,
        /// which the other release may have written.
        pub(crate) successors: u64,
        pub(crate) receipts: u64,
        #[serde(alias = "amount")]
        pub(crate) cents: u64,
        pub(crate) run: usize,
    }

    /// The message that a campaign publishes for each donation.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    pub(crate) struct Update {
        #[serde(alias = "sum")]
        pub(crate) raised: u64,
        #[serde(default)]
        pub(crate) bonus: u64,
        pub(crate) run: usize,
    }

    /// Declares `evolve` types like `remote_messages!`, but does not link the table. A manifest
    /// that is linked twice would keep the nodes of this binary's other tests from starting.
    macro_rules! unlinked_table {
        ($($name:ident),*) => {
            $(impl RemoteMessage for $name {
                const MANIFEST: &'static str = super::first::$name::MANIFEST;
                type Codec = Bincode;
                const EVOLUTION: Evolution = Evolution::NONE.evolve();
            })*

            pub(crate) static TYPES: &[CodecEntry] =
                &[$(CodecEntry::new::<$name>(Origin::new(file!(), line!(), module_path!()))),*];
        };
    }

    unlinked_table!(Totals, Entry, Update);

    impl Release for Totals {
        const NUMBER: u8 = 2;
        type Entry = Entry;
        type Update = Update;
    }
}
