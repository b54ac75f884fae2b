//! Verification by a function of the caller, for values without Rust types.

use super::VerifyBuilder;
use super::report::StoredRole;
use super::types::{CollectionType, Verdict, check_untyped};
use crate::service::entity::pdu::rows::RowId;
use crate::store::Store;

/// The verification of a kind without Rust types.
pub trait StoreExt {
    /// Like [`verify`](Store::verify), for a kind without Rust types.
    ///
    /// `check` receives the role, the wire name and the bytes of each value, and may block.
    fn verify_with(
        &self,
        kind: &str,
        check: impl Fn(StoredRole, &str, &[u8]) -> Verdict + Send + Sync + 'static,
    ) -> VerifyBuilder;
}

impl StoreExt for Store {
    fn verify_with(
        &self,
        kind: &str,
        check: impl Fn(StoredRole, &str, &[u8]) -> Verdict + Send + Sync + 'static,
    ) -> VerifyBuilder {
        let mut builder = self.verify_kind::<()>(kind);
        builder.types.untyped = Some(Box::new(check));
        builder
    }
}

/// The verification of collections without Rust types.
pub trait VerifyBuilderExt: Sized {
    /// Like [`collection`](VerifyBuilder::collection), for values without a Rust type. `check`
    /// receives the wire name and the bytes of each value, and may block.
    fn collection_encoded<I: RowId>(
        self,
        name: &str,
        check: impl Fn(&str, &[u8]) -> Verdict + Send + Sync + 'static,
    ) -> Self;
}

impl VerifyBuilderExt for VerifyBuilder {
    fn collection_encoded<I: RowId>(
        mut self,
        name: &str,
        check: impl Fn(&str, &[u8]) -> Verdict + Send + Sync + 'static,
    ) -> Self {
        self.types.collections.push(CollectionType {
            name: name.to_owned(),
            id_type: I::TYPE,
            check: Box::new(move |registry, format, bytes| {
                check_untyped(registry, StoredRole::Row, format, bytes, &check)
            }),
        });
        self
    }
}
