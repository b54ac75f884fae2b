//! Follower names: the key of a follower's offset, and the offset that a new name starts from.

use std::sync::Arc;

use tokio::time::sleep;

use super::follow::FollowError;
use super::source::Source;
use crate::path::ActorPath;
use crate::service::redelivery::BACKOFF;
use crate::store::{Backend, StoreError, WriteOp};

/// The name of a follower.
pub(super) struct Naming {
    pub(super) name: Arc<str>,
    /// The name that the follower would have by default, if it has been given another name.
    pub(super) default: Option<Arc<str>>,
}

impl Naming {
    /// Validates a `given` name. `prefix` marks the kind of follower in both names.
    pub(super) fn new(
        prefix: &str,
        default: &str,
        given: Option<&str>,
    ) -> Result<Self, FollowError> {
        let default: Arc<str> = format!("{prefix}{default}").into();
        let Some(given) = given else { return Ok(Self { name: default, default: None }) };
        // These rules keep given names apart from paths, and from names with a prefix.
        let is_valid = |c: char| c != '/' && !c.is_whitespace() && !c.is_control();
        if !(1..=MAX_NAME_BYTES).contains(&given.len()) || !given.chars().all(is_valid) {
            return Err(FollowError::Name { name: given.to_owned() });
        }
        Ok(Self { name: format!("{prefix}{given}").into(), default: Some(default) })
    }
}

impl Source {
    /// Copies the offset from the follower's `default` name if the given name has no offset yet.
    /// Retries until the store answers.
    pub(super) async fn adopt_offset(&mut self, default: Arc<str>) {
        let mut backoff = BACKOFF;
        loop {
            // A follower in standby stores no offset when it stops.
            self.enter_standby(None);
            match self.try_adopt(Arc::clone(&default)).await {
                Ok(Some(number)) => return self.restart_after(number),
                Ok(None) => return self.leave_standby(),
                Err(error) => self.enter_standby(Some(error.to_string())),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Returns the follower's offset, or `None` if the follower is new under any name.
    async fn try_adopt(&self, default: Arc<str>) -> Result<Option<u64>, StoreError> {
        let find = self.query(move |tables, journal, name| {
            match tables.read_confirmed(journal, name)? {
                Some(number) => Ok(Some((None, number))),
                None => earlier_offset(tables, journal, &default),
            }
        });
        let stopped = || Err(self.stopped());
        let Some((earlier, number)) = find.await.unwrap_or_else(stopped)? else { return Ok(None) };
        if let Some(earlier) = earlier {
            let journal = Arc::clone(&self.journal);
            let follower = Arc::clone(&self.follower);
            self.store.write(vec![WriteOp::AddFollower { journal, follower, number }]).await?;
            let (journal, follower) = (&*self.journal, &*self.follower);
            tracing::info!(journal, follower, earlier, number, "follower has adopted an offset");
        }
        Ok(Some(number))
    }

    fn stopped(&self) -> StoreError {
        self.store.backend().store_error("this node has stopped")
    }
}

/// Returns the follower `default` with its offset. If there is none, the actor's node may have been
/// replaced, so the most advanced follower with the same local path is returned.
fn earlier_offset(
    tables: &dyn Backend,
    journal: &str,
    default: &str,
) -> Result<Option<(Option<String>, u64)>, StoreError> {
    if let Some(number) = tables.read_confirmed(journal, default)? {
        return Ok(Some((Some(default.to_owned()), number)));
    }
    let local = |name: &str| name.parse::<ActorPath>().ok().map(|path| path.local().to_owned());
    let Some(path) = local(default) else { return Ok(None) };
    let mut found = Vec::new();
    for name in tables.read_followers(journal)? {
        if local(&name).is_some_and(|other| other == path) {
            found.extend(tables.read_confirmed(journal, &name)?.map(|number| (number, name)));
        }
    }
    Ok(found.into_iter().max().map(|(number, name)| (Some(name), number)))
}

const MAX_NAME_BYTES: usize = 128;
