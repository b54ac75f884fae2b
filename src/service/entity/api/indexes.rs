//! The builder options for reading and finding states.

use std::any::{TypeId, type_name};

use super::builder::EntitiesBuilder;
use super::start::KindOptions;
use crate::codec::RemoteMessage;
use crate::node::Actor;
use crate::service::entity::runtime::turns::indexes::Index;

impl<T: Send + 'static, A: Actor<T>> EntitiesBuilder<T, A> {
    /// Lets other code [`read`](crate::entity::EntityRef::read),
    /// [`observe`](crate::entity::EntityRef::observe) and [`find`](crate::Node::find) the stored
    /// states, and [`read_rows`](crate::entity::EntityRef::read_rows) of their collections.
    ///
    /// This exposes whole states and all rows to every node that may send to the kind, including
    /// clients. [`only_from`](Self::only_from) restricts both.
    ///
    /// These calls query the store through a host, and retry until their timeout. The host converts
    /// a state for a caller that accepts only another version or codec.
    pub fn readable(mut self) -> Self {
        self.options.durable.is_readable = true;
        self
    }

    /// Makes the kind [`readable`](Self::readable), and lets nodes that do not host it
    /// [`update`](crate::entity::EntityRef::update), [`purge`](crate::entity::EntityRef::purge) and
    /// [`erase`](crate::entity::EntityRef::erase) its entities, as its hosts always may.
    ///
    /// Every node that may send to the kind, including a client, can then overwrite and delete any
    /// state, bypassing the handler. [`only_from`](Self::only_from) restricts those nodes.
    pub fn editable(mut self) -> Self {
        self.options.durable.is_editable = true;
        self.readable()
    }

    /// Declares an index, by which [`find`](crate::Node::find) selects and sorts states.
    ///
    /// `values` must be a pure function of the state. Its result is committed together with the
    /// state, so a query is never out of date. To leave a state out, return no value. The hosts
    /// build a new index in the background, and delete an index that no host has declared for a
    /// day.
    ///
    /// If a deploy changes the values of existing states, queries on the index fail from the time
    /// at which a host notices that, until the hosts have rebuilt the index after the deploy. To
    /// change an index without that outage, **give the new function a new name**.
    ///
    /// A kind has up to 16 indexes. A turn fails if `values` panics, or returns more than 64
    /// values, a value of more than 512 bytes, or a value that contains NUL. A state that already
    /// has more than 64 values may have up to 4,096.
    /// [`VerifyBuilder::index`](crate::entity::VerifyBuilder::index) checks the stored states.
    ///
    /// # Incomplete indexes
    ///
    /// A query waits up to 2 s for an incomplete index, and then fails with
    /// [`ReadError::IndexBuilding`](crate::entity::ReadError::IndexBuilding).
    /// [`Query::all`](crate::entity::Query::all) needs no index, and always works.
    ///
    /// An index is incomplete while it is being built, and while hosts that do not declare the
    /// index write states, as during a deploy. It also stays incomplete if a state that is not yet
    /// indexed cannot be decoded or exceeds the limits. `explain` names one such state, and
    /// `verify` counts them before a deploy.
    ///
    /// # Changed functions
    ///
    /// A host compares an index with its function when it starts, after each build, and after
    /// another host has left. It compares up to 400 states before it answers a query, and then all
    /// other states at up to 500 per second. It then keeps comparing, up to 500 states every 10 s
    /// after its own writes, and otherwise every minute. Queries may omit a state until the
    /// comparison reaches a mismatch.
    ///
    /// After a mismatch, queries on the index fail on all hosts. The hosts rebuild the index once
    /// they all compute the same values for the state that differs. If the rebuilt index differs
    /// again, as with a function that is not pure, it waits for
    /// [`reindex`](crate::entity::Entities::reindex), the command `tellwire reindex` or the next
    /// deploy.
    pub fn index<S: RemoteMessage, V: IntoIterator<Item = String>>(
        mut self,
        name: &str,
        values: impl Fn(&S) -> V + Send + Sync + 'static,
    ) -> Self {
        self.options.add_index(Index::new(name, values), TypeId::of::<S>(), type_name::<S>());
        self
    }
}

impl KindOptions {
    pub(super) fn add_index(&mut self, index: Index, state_type: TypeId, type_name: &str) {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
        let has_valid_name =
            (1..=MAX_NAME_BYTES).contains(&index.name.len()) && index.name.bytes().all(is_allowed);
        let has_state_type =
            self.factory.codec.as_ref().is_some_and(|codec| codec.state_type == state_type);
        let indexes = &mut self.factory.indexes;
        let reason = match indexes.binary_search_by(|other| other.name.cmp(&index.name)) {
            _ if !has_valid_name => {
                format!("a name has 1 to {MAX_NAME_BYTES} ASCII letters, digits, `_`, `-` or `.`")
            }
            _ if !has_state_type => format!("`{type_name}` is not the kind's state type"),
            Ok(_) => "the name is declared twice".to_owned(),
            Err(_) if indexes.len() == MAX_INDEXES => {
                format!("a kind has at most {MAX_INDEXES} indexes")
            }
            Err(place) => return indexes.insert(place, index),
        };
        self.durable.invalid_index.get_or_insert((index.name.to_string(), reason));
    }
}

const MAX_INDEXES: usize = 16;
const MAX_NAME_BYTES: usize = 64;
