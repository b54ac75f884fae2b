//! The report of a failure in the background maintenance of a store.

use std::fmt::Display;

use crate::diagnostic::{Code, Diagnostic};
use crate::node::core::Core;
use crate::store::Store;

/// Reports that work will be retried, unless the store already reports an outage of its own.
/// Work that fails during a shutdown is not retried.
pub(crate) fn report_failure(core: &Core, store: &Store, message: &str, error: &impl Display) {
    if store.backend().health().error().is_none() && !core.is_finishing() {
        let problem = Diagnostic::new(Code::StoreUpkeepFailed, core.address(), message);
        core.diagnostics().report(problem.caused_by(Code::StoreWriteFailed).with_detail(error));
    }
}
