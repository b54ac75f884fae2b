//! Event journals of entities: a type-erased handle through which a commit appends to a journal.

use std::any::TypeId;
use std::sync::Arc;

use super::{Journal, JournalError, check_type, max_record_bytes, stored_format};
use crate::codec::RemoteMessage;
use crate::format;
use crate::node::core::Core;
use crate::store::{FormatName, OpenJournal, Store, WriteOp};

/// A journal to which entities append. Unlike a `Journal`, it does not refer to the node, which
/// owns the entities.
pub(crate) struct Emitter {
    pub(crate) event_type: TypeId,
    /// The size limit of a record.
    pub(crate) max_bytes: usize,
    store: Store,
    open: Arc<OpenJournal>,
    /// The format of the events, without the codec.
    manifest: &'static str,
    check_type: CheckType,
}

type CheckType = fn(&Core, &str, Option<&Arc<str>>) -> Result<(), JournalError>;

impl Emitter {
    pub(crate) fn new<M: RemoteMessage>(journal: &Journal<M>) -> Self {
        let manifest = format::without_codec::<M>();
        Self {
            event_type: TypeId::of::<M>(),
            max_bytes: max_record_bytes::<M>(&journal.core),
            store: journal.store.clone(),
            open: Arc::clone(&journal.open),
            manifest,
            check_type: check_type::<M>,
        }
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.open.name
    }

    pub(crate) fn is_in(&self, store: &Store) -> bool {
        self.store.id() == store.id()
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.store.check_not_deleted(self.name()).is_err()
    }

    pub(crate) fn append_op(&self, codec: &'static str, message: Vec<u8>) -> WriteOp {
        let format = FormatName { codec, manifest: self.manifest };
        WriteOp::Append { journal: Arc::clone(self.name()), format, message }
    }

    /// Fails if the journal's records are of another type.
    pub(crate) async fn check_stored_type(&self, core: &Core) -> Result<(), JournalError> {
        let format = stored_format(core, &self.store, self.name()).await?;
        (self.check_type)(core, self.name(), format.as_ref())
    }
}
