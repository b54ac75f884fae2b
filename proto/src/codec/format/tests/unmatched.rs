//! Names and parts without a counterpart, in values with and without the word `!exact`.

use super::*;
use crate::codec::format::{with_exact, without_exact};

/// A payment whose amount is opaque, with a schema hash and a value for `earlier`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Payment<T, const SCHEMA: u64, const VOUCHES: bool = false>(Option<(Sku, T)>);

impl<T, const SCHEMA: u64, const VOUCHES: bool> RemoteMessage for Payment<T, SCHEMA, VOUCHES>
where
    T: Serialize + DeserializeOwned + Send + 'static,
{
    const MANIFEST: &'static str = "x.v1.M";
    type Codec = Bincode;
    const SCHEMA: Option<u64> = Some(SCHEMA);
    const EVOLUTION: Evolution = if VOUCHES {
        Evolution::NONE.evolve().earlier("0000000000000001")
    } else {
        Evolution::NONE.evolve()
    };
}

fn hundred() -> Option<(Sku, u64)> {
    Some((Sku("SKU1".into()), 100))
}

const USAGES: [Usage; 4] = [Usage::Message, Usage::Stored, Usage::Shared, Usage::State];

#[test]
fn unmatched_name_is_refused_unless_the_value_lacks_exact() {
    let (format, bytes) = write(&plain(AB));
    assert!(decode::<Plain<Ac>>(Usage::Snapshot, &format, &bytes).is_err());
    for usage in USAGES {
        assert_refused(decode::<Plain<Ac>>(usage, &format, &bytes), "`b` is present but unknown");
        let renamed = Ok(plain(Ac { a: 1, c: 500 }));
        assert_eq!(decode(usage, &without_exact(&format), &bytes), renamed);
    }
}

#[test]
fn ambiguous_alias_is_refused() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Merged {
        #[serde(alias = "Open")]
        Paid,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Separate {
        Open,
        Paid,
    }
    for usage in USAGES {
        assert_refused(read_for::<Plain<Separate>>(usage, plain(Merged::Paid)), "has aliases");
    }
}

#[test]
fn value_may_be_regrouped_but_not_renamed_in_the_same_change() {
    structs! { Grouped { group: Ab } Replaced { group: Ac } }
    assert_eq!(read_for(Usage::State, plain(AB)), Ok(plain(Grouped { group: AB })));
    assert_eq!(read_for(Usage::State, plain(AB)), Ok(plain((1_u32, 500_u32))));
    for usage in USAGES {
        assert!(read_for::<Plain<Replaced>>(usage, plain(AB)).is_err());
    }
}

#[test]
fn other_layout_without_its_text_is_refused_unless_a_release_has_written_it() {
    let (format, bytes) = write(&plain(AB));
    let format = remove_layout_texts(&format, |_, _| true);
    assert_eq!(decode(Usage::State, &format, &bytes), Ok(plain(AB)));
    assert_refused(decode::<Plain<Ba>>(Usage::Message, &format, &bytes), "text is missing");
    let released = without_exact(&format);
    assert!(decode::<Plain<Ba>>(Usage::State, &released, &bytes).is_ok());
}

#[test]
fn opaque_part_is_refused_after_a_change_of_the_schema_hash() {
    let (format, bytes) = write(&Payment::<u64, 1>(hundred()));
    assert_refused(
        decode::<Payment<i64, 2>>(Usage::Message, &format, &bytes),
        "could not be traced",
    );
    assert_eq!(read(Payment::<u64, 1>(None)), Ok(Payment::<i64, 2>(None)));
    assert_eq!(decode(Usage::State, &format, &bytes), Ok(Payment::<u64, 2, true>(hundred())));
    let released = without_exact(&format);
    assert_eq!(decode(Usage::State, &released, &bytes), Ok(Payment::<u64, 2>(hundred())));
}

#[test]
fn opaque_part_matches_a_traced_part_if_the_schema_hashes_are_equal() {
    let (format, bytes) = write(&Payment::<u64, 1>(hundred()));
    let traced = "bincode:x.v1.M 0000000000000001 ~0000000000000000=option(tuple(str,u64)) !exact";
    assert!(format.contains("opaque"));
    assert_eq!(decode(Usage::State, traced, &bytes), Ok(Payment::<u64, 1>(hundred())));
}

#[test]
fn word_is_removed_and_restored() {
    let (format, _) = write(&vec![Ok::<_, String>(evolving(AB))]);
    assert_eq!(without_exact(&format), stored_format::<Vec<Result<Evolving<Ab>, String>>>());
    assert_ne!(without_exact(&format), format);
    assert_eq!(with_exact(&without_exact(&format)), format);
}

#[test]
fn replaced_struct_field_of_a_regrouped_state_is_refused() {
    structs! {
        Money { cents: u32 }
        Before { fee: Money, a: u32, b: u32 }
        Regrouped { fee: Money, group: Ab }
        Replaced { tax: Money, group: Ab }
    }
    let before = || plain(Before { fee: Money { cents: 5 }, a: 1, b: 500 });
    let regrouped = Regrouped { fee: Money { cents: 5 }, group: AB };
    assert_eq!(read_for(Usage::State, before()), Ok(plain(regrouped)));
    assert_refused(read_for::<Plain<Replaced>>(Usage::State, before()), "`fee`");
}
