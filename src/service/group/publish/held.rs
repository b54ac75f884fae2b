//! The interests of local subscriptions and readers.

use std::sync::Arc;

use super::channel::Holder;
use super::error::SubscribeError;
use super::hub::Hub;
use super::pdu::{Interest, MAX_LABEL_BYTES, Subject, is_valid_name};
use super::sessions::CLIENT_DIVISOR;
use crate::node::core::Core;

/// Interests that stay in the table until the value is dropped.
pub(super) struct Held {
    pub(super) core: Arc<Core>,
    pub(super) hub: Arc<Hub>,
    interests: Vec<Interest>,
    /// The generation of the table that has all the interests.
    pub(super) generation: u64,
    holder: Holder,
}

impl Held {
    /// Adds interests in a group, and waits until the other nodes know of them.
    pub(super) async fn new(
        core: &Arc<Core>,
        hub: &Arc<Hub>,
        interests: impl IntoIterator<Item = Interest>,
        holder: Holder,
    ) -> Result<Self, SubscribeError> {
        hub.ensure_started(core);
        let (core, hub) = (Arc::clone(core), Arc::clone(hub));
        let mut held = Self { core, hub, interests: Vec::new(), generation: 0, holder };
        for interest in interests {
            held.generation = held.add(interest)?.max(held.generation);
        }
        let ended = &held.hub.ended;
        let confirmed = ended.run_until_cancelled(held.confirm()).await;
        // A hub that ends after this check finds the subscription in the table, and ends it.
        let has_ended = ended.is_cancelled() || held.hub.cluster.will_not_rejoin();
        confirmed.filter(|_| !has_ended).ok_or(SubscribeError::Stopped)??;
        Ok(held)
    }

    pub(super) fn group(&self) -> &str {
        self.interests.first().map_or("", |interest| &interest.group)
    }

    fn add(&mut self, interest: Interest) -> Result<u64, SubscribeError> {
        match &interest.subject {
            _ if !is_valid_name(&interest.group) => {
                return Err(SubscribeError::Name { length: interest.group.len() });
            }
            Subject::Label(label) if label.len() > MAX_LABEL_BYTES => {
                return Err(SubscribeError::Label { length: label.len() });
            }
            _ => {}
        }
        let mut table = self.hub.lock_table();
        let divisor = if table.is_client { CLIENT_DIVISOR } else { 1 };
        if !table.has_room(&interest, self.core.settings.publish.max_subscription_bytes / divisor) {
            return Err(SubscribeError::TooMany);
        }
        let generation = table.add(&interest, &self.holder);
        self.interests.push(interest);
        Ok(generation)
    }

    async fn confirm(&self) -> Result<(), SubscribeError> {
        let Some(relay) = &self.hub.relay else {
            self.hub.tell_members(&self.core, &self.interests).await;
            return Ok(());
        };
        let is_confirmed =
            || relay.upstream.requests.lock().is_confirmed(self.generation).then_some(());
        self.hub.wait_for_relay(relay, self.generation, is_confirmed).await?;
        let mut table = self.hub.lock_table();
        if self.interests.iter().any(|interest| table.is_refused(interest)) {
            return Err(SubscribeError::TooMany);
        }
        for interest in &self.interests {
            table.promise(interest);
        }
        Ok(())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut table = self.hub.lock_table();
        for interest in &self.interests {
            table.remove(interest, &self.holder);
        }
    }
}
