//! Changes between `T` and `Option<T>`.

use super::*;

#[test]
fn value_becomes_optional_and_only_none_is_refused_after_a_rollback() {
    structs! { Optional { a: u32, b: Option<u64> } }
    let optional = |b| evolving(Optional { a: 1, b });
    assert_eq!(read_for(Usage::State, plain(AB)), Ok(optional(Some(500))));
    assert_eq!(read_for(Usage::State, optional(Some(500))), Ok(plain(AB)));
    assert_refused(read::<Plain<Ab>>(optional(None)), "`b` is `None`");
    assert_eq!(read(plain(vec![AB])), Ok(plain(vec![Some(Ba { a: 1, b: 500 })])));
}

#[test]
fn option_does_not_become_a_list_or_replace_a_unit() {
    assert_refused(read::<Plain<Vec<u32>>>(plain(Some(1_u32))), "was written as u32");
    assert_refused(read::<Plain<Option<()>>>(plain(())), "was written as unit");
}

#[test]
fn optional_field_with_another_name_is_no_rename() {
    structs! { Replaced { a: u32, c: Option<u32> } }
    assert_refused(read::<Plain<Replaced>>(plain(AB)), "`b` is present but unknown");
}
