//! Reports stored types that a later build would misread without an error.

use std::any::TypeId;

use parking_lot::Mutex;

use crate::codec::RemoteMessage;
use crate::deterministic::HashSet;
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::format;
use crate::node::core::Core;

/// The types that this node has stored. Bounded by the types of the program.
#[derive(Default)]
struct StoredTypes(Mutex<HashSet<TypeId>>);

/// Raises a diagnostic the first time that the node stores a type in a positional format without a
/// schema hash.
pub(crate) fn check_stored_format<M: RemoteMessage>(core: &Core) {
    let stored = core.slots.get_or_init(std::sync::Arc::<StoredTypes>::default);
    if !stored.0.lock().insert(TypeId::of::<M>()) {
        return;
    }
    for (wire_name, cause) in format::unguarded::<M>() {
        let message = match cause {
            format::Unguarded::NoHash => NO_HASH,
            format::Unguarded::NestedTypes => NESTED_TYPES,
        };
        let subject = Subject::new(SubjectKind::Message, wire_name);
        core.diagnostics().raise(Diagnostic::new(Code::MessageUnguarded, subject, message));
    }
}

const NO_HASH: &str = "this type is stored without field names or a schema hash, so reordering its \
    fields or variants would change stored values; add `{ schema = 1 }` to its registration, and \
    raise the number whenever the type changes";
const NESTED_TYPES: &str = "this type is stored without field names, and its schema hash does not \
    cover the types of its fields, so changing those types would change stored values; use a codec \
    such as JSON, or write `codec = Bincode` and add a version whenever a nested type changes";
