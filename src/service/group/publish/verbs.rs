//! The methods that publish: at once through a group, or with the turn of a handler.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::error::PublishError;
use super::hub::Hub;
use super::item::{self, Formats};
use super::{actors, pdu};
use crate::codec::RemoteMessage;
use crate::node::peer::encode::with_scratch;
use crate::node::{Context, TellError};
use crate::service::group::Group;

impl Group {
    /// Sends a message to the [subscribers](Self::subscribe) of this group on all nodes, and to the
    /// actors that have joined it. Each node gets one copy, and the call never waits.
    ///
    /// Delivery is at most once. A subscriber learns of a loss through a gap, and a loss to an
    /// actor is a dead letter, for example if its mailbox is full. A restriction to
    /// [roles](Self::role) or a data centre applies only to the actors.
    ///
    /// In an entity, use [`Context::publish`], which waits for the commit.
    ///
    /// # Errors
    ///
    /// Returns [`PublishError`] if the message cannot be encoded, or if this node is a client that
    /// cannot pass the message on. Nothing was sent.
    pub fn publish<M: RemoteMessage>(&self, message: &M) -> Result<(), PublishError> {
        with_scratch(|item| {
            let formats = item::encode(message, item)?;
            self.publish_item(formats, item)
        })
    }

    pub(super) fn hub(&self) -> Option<&Arc<Hub>> {
        self.groups.as_ref().map(|groups| &groups.hub)
    }

    pub(in crate::service::group) fn publish_item(
        &self,
        formats: &Formats,
        item: &[u8],
    ) -> Result<(), PublishError> {
        let hub = self.check(item)?;
        hub.publish(&self.core, self.name(), formats, item)?;
        if !hub.early_copies.hold(self, formats, item) {
            actors::send(self, formats, item);
        }
        Ok(())
    }

    /// Returns the hub, if `item` can be published to this group.
    fn check(&self, item: &[u8]) -> Result<&Arc<Hub>, PublishError> {
        let limit = self.core.settings.inbound.max_message;
        if !pdu::is_valid_name(self.name()) {
            Err(PublishError::Name { length: self.name().len() })
        } else if item.len() > limit {
            Err(TellError::TooLarge { size: item.len(), limit }.into())
        } else {
            let has_ended = |hub: &Hub| {
                hub.has_ended.load(Ordering::Relaxed) || self.core.tasks.is_interrupted()
            };
            self.hub().filter(|hub| !has_ended(hub)).ok_or(PublishError::Stopped)
        }
    }
}

impl Context {
    /// [Publishes](Group::publish) a message to a group, with this actor as the sender.
    ///
    /// A persistent entity publishes after the commit of its turn, and not at all if the turn is
    /// rolled back. If the outcome of the commit is unknown, the subscribers get a gap. A task or
    /// an actor publishes at once, so a task can report its progress without a commit.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Group::publish`]. Nothing was sent.
    pub fn publish<M: RemoteMessage>(&self, group: &str, message: &M) -> Result<(), PublishError> {
        self.publish_with(group, |item| item::encode(message, item).cloned())
    }

    pub(in crate::service::group) fn publish_with(
        &self,
        group: &str,
        encode: impl FnOnce(&mut Vec<u8>) -> Result<Formats, TellError>,
    ) -> Result<(), PublishError> {
        let mut group = self.group(group);
        group.sender = Some(self.path().local().into());
        let mut item = Vec::new();
        let formats = encode(&mut item)?;
        #[cfg(feature = "entities")]
        if let Some(turn) = self.turn_for_publishing() {
            let hub = Arc::clone(group.check(&item)?);
            turn.stage(move |outcome| {
                let publish = || group.publish_item(&formats, &item);
                let is_lost =
                    outcome.map_or_else(|error| error.is_in_doubt(), |()| publish().is_err());
                if is_lost {
                    hub.publish_gap(group.name());
                }
            });
            return Ok(());
        }
        group.publish_item(&formats, &item)
    }
}
