//! Runs the blocking reads of a store on the node's blocking threads.

use crate::node::core::Core;
use crate::store::Store;

impl Store {
    /// Runs `read` on a blocking thread, once one of this store's threads is free. Returns `None`
    /// if `read` panics or the runtime shuts down.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        core: &Core,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let Some(readers) = self.session().readers() else {
            self.session().delay_read().await;
            return Some(read());
        };
        let (permit, _waiting) = readers.permit().await?;
        // The thread holds the permit, because it may continue if the caller is cancelled.
        core.tasks.run_blocking(move || permit.run(read)).await
    }

    /// Like [`run_blocking`](Self::run_blocking), but does not wait behind other reads, because
    /// diagnostics must also work during an outage.
    pub(super) async fn run_diagnostic<T: Send + 'static>(
        &self,
        core: &Core,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        if self.is_inline() { Some(read()) } else { core.tasks.run_blocking(read).await }
    }
}
