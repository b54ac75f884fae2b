//! The report of a failure in the background maintenance of a store.

use crate::diagnostic::{Code, Diagnostic};
use crate::node::core::Core;
use crate::store::{Store, StoreError};

/// Reports that work will be retried, unless the store already reports an outage of its own.
pub(crate) fn report_failure(core: &Core, store: &Store, message: &str, error: &StoreError) {
    if store.backend().health().error().is_none() {
        let problem = Diagnostic::new(Code::StoreUpkeepFailed, core.address(), message);
        core.diagnostics().report(problem.caused_by(Code::StoreWriteFailed).with_detail(error));
    }
}
