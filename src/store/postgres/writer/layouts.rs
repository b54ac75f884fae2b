//! The writer's part in storing [layouts](crate::store::layouts).

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::store::layouts::StoredLayout;
use crate::store::postgres::PostgresBackend;
use crate::store::postgres::connection::link::{Arg, Failure, Link};

/// The layouts of all values that a writer has been given.
#[derive(Default)]
pub(crate) struct WrittenLayouts {
    texts: BTreeMap<u64, Arc<str>>,
    /// Whether the server is known to have all of the layouts.
    is_saved: bool,
}

impl WrittenLayouts {
    pub(crate) fn add(&mut self, layout: &StoredLayout) {
        self.is_saved &= self.texts.insert(layout.hash, Arc::clone(&layout.text)).is_some();
    }

    /// Records that the server may have lost layouts, in a failover or a restore.
    pub(crate) fn doubt(&mut self) {
        self.is_saved = false;
    }

    /// Returns the arguments for [`insert`], if that is necessary before the next write. If the
    /// write then fails, the caller must [`doubt`](Self::doubt) the layouts.
    pub(crate) fn take_unsaved(&mut self) -> Option<[Arg; 2]> {
        if std::mem::replace(&mut self.is_saved, true) || self.texts.is_empty() {
            return None;
        }
        let names = self.texts.keys().copied().map(StoredLayout::name).collect();
        let texts = self.texts.values().map(|text| super::batch::escape(text)).collect();
        Some([Arg::texts(names), Arg::texts(texts)])
    }
}

/// Inserts layouts in a transaction of their own.
pub(super) async fn insert(
    backend: &PostgresBackend,
    link: &Link,
    args: &[Arg],
) -> Result<(), Failure> {
    match link.rows(&backend.target, INSERT, args).await {
        // No other write needs this privilege, and a value can carry its own layout.
        Err(Failure::Denied(reason)) => {
            backend.layouts.keep_inline();
            tracing::warn!(
                reason,
                "failed to store the layouts of types, so each value carries its own, up to 2 KiB; \
                 the database user needs `GRANT INSERT ON tellwire.about`"
            );
            Ok(())
        }
        result => result.map(drop),
    }
}

/// The order avoids a deadlock between two hosts.
const INSERT: &str = "INSERT INTO tellwire.about \
    SELECT * FROM unnest($1, $2) ORDER BY 1 ON CONFLICT DO NOTHING";
