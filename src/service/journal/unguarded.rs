//! Reports stored types that a later build would misread without an error.

use std::any::TypeId;

use parking_lot::Mutex;

use crate::__private::{PartlyHashed, inventory};
use crate::codec::RemoteMessage;
use crate::codec::format::Traced;
use crate::deterministic::HashSet;
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::format::{self, Descriptor};
use crate::node::core::Core;

/// The types that this node has stored. Bounded by the types of the program.
#[derive(Default)]
struct StoredTypes(Mutex<HashSet<TypeId>>);

/// Raises a diagnostic the first time that the node stores a type in a positional format without a
/// layout.
pub(crate) fn check_stored_format<M: RemoteMessage>(core: &Core) {
    let stored = core.slots.get_or_init(std::sync::Arc::<StoredTypes>::default);
    if !stored.0.lock().insert(TypeId::of::<M>()) {
        return;
    }
    let own = format::descriptor::<M>();
    for local in [own].into_iter().chain(own.part_descriptors()) {
        let Some(message) = risk(&local) else { continue };
        let wire_name = format!("{}:{}", local.codec, local.manifest);
        let subject = Subject::new(SubjectKind::Message, wire_name);
        let mut diagnostic = Diagnostic::new(Code::MessageUnguarded, subject, message);
        if let Some(path) = local.traced().and_then(Traced::opaque_part) {
            diagnostic =
                diagnostic.with_detail(format_args!("the layout is incomplete at `{path}`"));
        }
        core.diagnostics().raise(diagnostic);
    }
}

/// Explains why a change of a type would go unnoticed, if it would.
fn risk(local: &Descriptor) -> Option<&'static str> {
    let is_positional = matches!(local.codec, "bincode" | "postcard");
    let has_layout = local.traced().is_some_and(|traced| traced.opaque_part().is_none());
    if !is_positional || local.manifest.starts_with("tellwire.v") || has_layout {
        return None;
    }
    let is_partly_hashed = || inventory::iter::<PartlyHashed>().any(|it| it.0 == local.manifest);
    match local.schema {
        _ if local.evolution.is_marked => Some(CANNOT_EVOLVE),
        None => Some(NO_HASH),
        Some(_) => is_partly_hashed().then_some(NESTED_TYPES),
    }
}

const CANNOT_EVOLVE: &str = "this type declares `evolve`, but is stored without field names or a \
    complete layout, so not every change can be read or detected; turn a tuple with a validated \
    element into a struct, or use a codec such as JSON";
const NO_HASH: &str = "this type is stored without field names, a layout or a schema hash, so reordering its \
    fields or variants would change stored values; add `{ schema = 1 }` to its registration, and \
    raise the number whenever the type changes";
const NESTED_TYPES: &str = "this type is stored without field names or a layout, and its schema hash does not \
    cover the types of its fields, so changing those types would change stored values; use a codec \
    such as JSON, or write `codec = Bincode` and add a version whenever a nested type changes";
