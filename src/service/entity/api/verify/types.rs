//! Decodes one stored value as a host would, and evaluates the indexes of a state.

use std::any::Any;
use std::slice;

use super::report::{StoredRole, VerifyFault};
use crate::codec::format::for_earlier;
use crate::codec::{CodecRegistry, DecodeError, RemoteMessage};
use crate::format::{self, LocalTypes, Usage};
use crate::service::entity::pdu::rows::IdType;
use crate::service::entity::runtime::turns::indexes::{Index, check_values};
use crate::store::transfer::scan::ScannedRow;

/// The result of checking one value for [`verify_with`](super::StoreExt::verify_with).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// The type of the value is unknown, so the value is [unchecked](super::TypeCount::unchecked).
    Unchecked,
    /// The value was decoded.
    Decoded,
    /// A state was decoded, and has these values in the named indexes. `None` means that the index
    /// function has failed. The values are checked against the limits of an index.
    Indexed(Vec<(String, Option<Vec<String>>)>),
    /// The value has failed, optionally with a [cause](super::VerifyFailure::cause). The cause must
    /// not quote the value.
    Failed(VerifyFault, Option<String>),
}

/// The types that a kind can decode.
pub(super) struct Types {
    pub(super) state: Decode,
    pub(super) indexes: Vec<Index>,
    pub(super) messages: Vec<Decode>,
    pub(super) outcomes: Vec<Decode>,
    pub(super) collections: Vec<CollectionType>,
    /// Replaces the other fields except `collections`, for a kind without Rust types.
    pub(super) untyped: Option<Box<CheckUntyped>>,
}

/// The types of a collection.
pub(super) struct CollectionType {
    pub(super) name: String,
    pub(super) id_type: IdType,
    pub(super) check: Box<CheckRow>,
}

/// Checks a value, given its format and its bytes.
type CheckRow =
    dyn Fn(&CodecRegistry, &str, &[u8]) -> Option<Result<Remarks, Problem>> + Send + Sync;

/// The reason why a value has failed.
pub(super) struct Problem {
    pub(super) fault: VerifyFault,
    pub(super) cause: Option<String>,
}

type CheckUntyped = dyn Fn(StoredRole, &str, &[u8]) -> Verdict + Send + Sync;

type Decode =
    fn(&CodecRegistry, StoredRole, &str, &[u8]) -> Result<(Box<dyn Any>, Remarks), Problem>;

/// What a user should know about a value that was decoded.
#[derive(Default)]
pub(super) struct Remarks {
    /// This build's formats of the types that the value was stored without a layout of.
    pub(super) undescribed: Vec<String>,
}

impl Remarks {
    /// Returns the remarks that follow from the format alone.
    fn of(local: LocalTypes<'_>, format: &str) -> Self {
        let undescribed = local.undescribed(format);
        Self { undescribed: undescribed.iter().map(|own| for_earlier(own)).collect() }
    }
}

impl Types {
    pub(super) fn new<S: RemoteMessage>() -> Self {
        Self {
            state: decode::<S>,
            indexes: Vec::new(),
            messages: Vec::new(),
            outcomes: Vec::new(),
            collections: Vec::new(),
            untyped: None,
        }
    }

    /// Checks a value. Returns `None` if its type is known only to a handler.
    pub(super) fn check(
        &self,
        registry: &CodecRegistry,
        role: StoredRole,
        format: &str,
        bytes: &[u8],
    ) -> Option<Result<Remarks, Problem>> {
        if let Some(check) = &self.untyped {
            return check_untyped(registry, role, format, bytes, |name, bytes| {
                check(role, name, bytes)
            });
        }
        let decoders = match role {
            StoredRole::State => slice::from_ref(&self.state),
            StoredRole::Message | StoredRole::Continuation => &self.messages,
            StoredRole::Outcome if self.outcomes.is_empty() => return None,
            StoredRole::Outcome => &self.outcomes,
            StoredRole::Row => return None,
        };
        let mut most_specific = Problem::from(VerifyFault::UnknownType);
        for decode in decoders {
            match decode(registry, role, format, bytes) {
                Ok((state, remarks)) if role == StoredRole::State => {
                    return Some(self.evaluate(&*state).map(|()| remarks));
                }
                Ok((_, remarks)) => return Some(Ok(remarks)),
                Err(Problem { fault: VerifyFault::UnknownType, .. }) => {}
                Err(problem) => most_specific = problem,
            }
        }
        Some(Err(most_specific))
    }

    /// Checks a row. Returns `None` if its collection was not named.
    pub(super) fn check_row(
        &self,
        registry: &CodecRegistry,
        row: &ScannedRow<'_>,
    ) -> Option<Result<Remarks, Problem>> {
        let collection = self.collections.iter().find(|known| known.name == row.collection)?;
        if !collection.id_type.is_type_of(row.id) {
            let cause = format!("the IDs of the collection are now {}", collection.id_type);
            return Some(Err(Problem::new(VerifyFault::UnknownType, &cause)));
        }
        (collection.check)(registry, row.format, row.bytes)
    }

    fn evaluate(&self, state: &dyn Any) -> Result<(), Problem> {
        let result = self.indexes.iter().try_for_each(|index| index.evaluate(state).map(drop));
        result.map_err(|cause| Problem::new(VerifyFault::Unindexable, &cause))
    }
}

impl Verdict {
    fn into_result(self) -> Option<Result<(), Problem>> {
        match self {
            Self::Unchecked => None,
            Self::Decoded => Some(Ok(())),
            Self::Indexed(indexes) => Some(indexes.into_iter().try_for_each(|(name, values)| {
                let result = check_values(&name, values).map(drop);
                result.map_err(|cause| Problem::new(VerifyFault::Unindexable, &cause))
            })),
            Self::Failed(fault, cause) => Some(Err(Problem { fault, cause })),
        }
    }
}

impl Problem {
    fn new(fault: VerifyFault, cause: &dyn ToString) -> Self {
        Self { fault, cause: Some(cause.to_string()) }
    }
}

impl From<VerifyFault> for Problem {
    fn from(fault: VerifyFault) -> Self {
        Self { fault, cause: None }
    }
}

impl From<DecodeError> for Problem {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::SchemaMismatch { .. } => Self::new(VerifyFault::SchemaMismatch, &error),
            DecodeError::Codec(error) => Self::new(VerifyFault::Undecodable, error.fault()),
            _ => VerifyFault::UnknownType.into(),
        }
    }
}

/// Passes the wire name and the bytes of a value to a check without Rust types.
pub(super) fn check_untyped(
    registry: &CodecRegistry,
    role: StoredRole,
    format: &str,
    bytes: &[u8],
    check: impl FnOnce(&str, &[u8]) -> Verdict,
) -> Option<Result<Remarks, Problem>> {
    match format::to_local(usage(role), registry, format, bytes) {
        Ok(bytes) => {
            let result = check(format::wire_name(format), &bytes).into_result()?;
            Some(result.map(|()| Remarks::of(LocalTypes::registered(registry), format)))
        }
        Err(error) => Some(Err(error.into())),
    }
}

fn usage(role: StoredRole) -> Usage {
    if is_written_back(role) { Usage::State } else { Usage::Stored }
}

fn is_written_back(role: StoredRole) -> bool {
    matches!(role, StoredRole::State | StoredRole::Row)
}

/// Decodes an `M`. The fault of a codec names positions and types, but never the content.
pub(super) fn decode<M: RemoteMessage>(
    registry: &CodecRegistry,
    role: StoredRole,
    format: &str,
    bytes: &[u8],
) -> Result<(Box<dyn Any>, Remarks), Problem> {
    let entry = registry.find(format::wire_name(format));
    let is_other_type = entry.is_some_and(|entry| !entry.for_type::<M>().decodes::<M>());
    // A state or a reply of type `T` also decodes as an `Option<T>`, but a message does not.
    if is_other_type && matches!(role, StoredRole::Message | StoredRole::Continuation) {
        return Err(VerifyFault::UnknownType.into());
    }
    let decoded = format::decode_for::<M>(usage(role), registry, format, bytes);
    let decoded = decoded.map_err(|error| match error {
        DecodeError::Codec(_) if is_other_type => VerifyFault::UnknownType.into(),
        error => Problem::from(error),
    })?;
    let local = LocalTypes { registry, own: &[format::descriptor::<M>()] };
    let is_own = format::is_own::<M>(format);
    let remarks = if is_own { Remarks::default() } else { Remarks::of(local, format) };
    Ok((Box::new(decoded.value), remarks))
}
