//! Types whose layouts are incomplete.

use super::*;

#[test]
fn program_that_aborts_on_a_panic_traces_a_type_unless_it_is_read_by_position() {
    let is_traced = |evolution| {
        let mut descriptor = Descriptor::of::<Plain<Ab>>();
        descriptor.evolution = evolution;
        descriptor.is_traced_despite_aborts()
    };
    assert!(is_traced(Evolution::NONE));
    assert!(!is_traced(Evolution::NONE.by_position()));
    assert!(is_traced(Evolution::NONE.by_position().evolve()));
}

#[test]
fn value_with_an_opaque_part_is_read_after_the_tracer_has_reached_the_part() {
    let (_, bytes) = write(&evolving(("Monday".to_owned(), 9_u8)));
    let format = "bincode:x.v1.M ~0000000000000000=tuple(str,opaque) !exact !evolve";
    assert_eq!(decode(Usage::State, format, &bytes), Ok(evolving(("Monday".to_owned(), 9_u8))));
}
