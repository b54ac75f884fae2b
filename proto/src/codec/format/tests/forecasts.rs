//! The refusals that a schema table predicts.

use super::*;
use crate::codec::format::TypeOutline;
use crate::codec::schema::{Build, Change, SchemaTable, Scope};

/// Returns the table of a build, after a round trip through its text.
fn table<M: RemoteMessage>() -> SchemaTable {
    let outline = TypeOutline::of(&Descriptor::of::<M>()).unwrap();
    let table: SchemaTable =
        format!("x.v1.M bincode -\n# layout x.v1.M {outline}\n").parse().unwrap();
    assert_eq!(table.to_string(), "x.v1.M bincode -\n");
    table.with_layouts().parse().unwrap()
}

#[track_caller]
fn assert_forecast<E: RemoteMessage, L: RemoteMessage>(expected: &[(Build, &str, Scope)]) {
    let changes = table::<E>().changes_to(&table::<L>());
    let refusals = table::<E>().refusals_between(&table::<L>());
    let is_listed = |(.., scope): &&(Build, &str, Scope)| *scope != Scope::SomeValues;
    assert_eq!(changes.len(), expected.iter().filter(is_listed).count());
    let found = refusals.iter().map(|change| match change {
        Change::Refused { reader, path, scope, .. } => (*reader, &**path, *scope),
        other => panic!("{other:?}"),
    });
    assert_eq!(Vec::from_iter(found), expected);
    let is_total = expected.iter().any(|(.., scope)| *scope == Scope::Always);
    assert_eq!(changes.iter().any(Change::is_incompatible), is_total);
}

#[test]
fn convertible_changes_have_no_refusals() {
    structs! { Outer { inner: Ab } Extended { inner: Abc } }
    assert_forecast::<Plain<Ab>, Plain<Ba>>(&[]);
    assert_forecast::<Plain<Ab>, Evolving<Aliased>>(&[]);
    assert_forecast::<Plain<Outer>, Evolving<Extended>>(&[]);
}

#[test]
fn changed_type_is_incompatible_in_both_directions() {
    structs! { Text { a: String } }
    let expected = [Build::Later, Build::Earlier].map(|build| (build, "a", Scope::Always));
    assert_forecast::<Plain<A>, Evolving<Text>>(&expected);
}

#[test]
fn missing_field_needs_a_default_even_after_a_validated_field() {
    use std::num::NonZeroU8;
    structs! {
        Short { id: NonZeroU8 }
        Long { id: NonZeroU8, #[serde(default)] x: u8, y: u32, z: Option<u32> }
    }
    assert_forecast::<Plain<Cart<Short>>, Evolving<Cart<Long>>>(&[
        (Build::Later, "lines.y", Scope::Always),
        (Build::Earlier, "lines.x", Scope::States),
        (Build::Earlier, "lines.y", Scope::States),
        (Build::Earlier, "lines.z", Scope::States),
    ]);
    assert_forecast::<Plain<Ab>, Message<A, 2>>(&[(Build::Earlier, "b", Scope::Always)]);
}

#[test]
fn some_values_are_refused_after_a_widening() {
    structs! { Wider { a: u64, b: Option<u32> } }
    assert_forecast::<Plain<Old>, Plain<New>>(&[(Build::Earlier, "Held", Scope::SomeValues)]);
    let expected = ["a", "b"].map(|path| (Build::Earlier, path, Scope::SomeValues));
    assert_forecast::<Plain<Ab>, Plain<Wider>>(&expected);
}

#[test]
fn rename_without_an_alias_is_refused() {
    let expected = [(Build::Later, "b"), (Build::Earlier, "b"), (Build::Earlier, "c")];
    assert_forecast::<Plain<Ab>, Plain<Ac>>(&expected.map(|(it, path)| (it, path, Scope::Always)));
}
