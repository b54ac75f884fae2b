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

/// A type that accepts only a sample of the full search.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Day(String);

impl TryFrom<String> for Day {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, &'static str> {
        text.ends_with("day").then_some(Self(text)).ok_or("invalid")
    }
}

fn monday<T>(value: T) -> Evolving<Vec<(Day, T)>> {
    evolving(vec![(Day("Monday".to_owned()), value)])
}

/// The released version reads the last layout of a type, and requires its own opaque parts.
#[test]
fn format_ends_with_the_layout_that_the_released_version_traces() {
    let word = |text| format!("~{:016x}={text}", layout_hash(text));
    let full = word("seq(tuple(str,u8))");
    let basic = word("seq(tuple(str,opaque))");
    let (format, _) = write(&monday(9_u8));
    assert_eq!(format, format!("bincode:x.v1.M {full} !exact {basic} !exact !evolve"));
    let earlier = stored_format::<Evolving<Vec<(Day, u8)>>>();
    assert_eq!(earlier, format!("bincode:x.v1.M {full} !evolve"));
}

#[test]
fn basic_layout_hides_no_change() {
    assert_eq!(read(monday(Ab { a: 1, b: 2 })), Ok(monday(Ba { a: 1, b: 2 })));
    assert_refused(read::<Evolving<Vec<(Day, String)>>>(monday(0_u8)), "was written as u8");
}

#[test]
fn value_with_only_the_hash_of_the_basic_layout_is_read() {
    let (_, bytes) = write(&monday(9_u8));
    let hash = layout_hash("seq(tuple(str,opaque))");
    for word in [format!("~{hash:016x}"), format!("~{hash:016x}=")] {
        let format = format!("bincode:x.v1.M {word} !exact !evolve");
        assert_eq!(decode(Usage::State, &format, &bytes), Ok(monday(9_u8)));
    }
}
