//! `Store::copy_to`. The tests with running entities are in `replies::copy`.

mod guards;
mod journals;
mod read_only;
mod tables;

use tellwire::journal::CopyReport;

use crate::fixtures::Backend;

/// Returns empty stores whose order covers all four directions.
pub(crate) fn route() -> Option<[Backend; 5]> {
    Some([
        Backend::file(),
        Backend::database()?,
        Backend::database()?,
        Backend::file(),
        Backend::file(),
    ])
}

pub(crate) async fn copy(from: &Backend, to: &Backend) -> CopyReport {
    from.open().await.copy_to(&to.open().await).await.unwrap()
}
