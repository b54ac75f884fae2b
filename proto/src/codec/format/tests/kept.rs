//! The fields that a state keeps for another build.

use super::*;

/// Reads a state as an `R`, and returns the format and the bytes of a commit of `changed`.
fn commit<R: RemoteMessage>((format, bytes): &(String, Vec<u8>), changed: R) -> (String, Vec<u8>) {
    let kept = convert::<R>(Usage::State, format, bytes).unwrap().unwrap().kept.unwrap();
    let bytes = kept.add_to(&write(&changed).1).unwrap();
    (kept.format, bytes)
}

#[test]
fn state_keeps_top_level_fields_through_repeated_commits() {
    let (mut format, mut bytes) = write(&evolving(Ba { a: 1, b: 500 }));
    let mut formats = Vec::new();
    for a in 2..4 {
        let kept =
            convert::<Plain<A>>(Usage::State, &format, &bytes).unwrap().unwrap().kept.unwrap();
        (format, bytes) = (kept.format, [write(&plain(A { a })).1, kept.bytes].concat());
        assert_eq!(decode(Usage::State, &format, &bytes), Ok(evolving(Ba { a, b: 500 })));
        formats.push(format.clone());
    }
    assert_eq!(formats[0], formats[1]);
}

#[test]
fn kept_field_of_recursive_state_is_not_expected_in_nested_values() {
    structs! {
        Folder { children: Vec<Folder> }
        Sized { #[serde(default)] size: u32, children: Vec<Sized> }
    }
    let (format, bytes) = write(&evolving(Sized { size: 9, children: Vec::new() }));
    let kept =
        convert::<Plain<Folder>>(Usage::State, &format, &bytes).unwrap().unwrap().kept.unwrap();
    let changed = plain(Folder { children: vec![Folder { children: Vec::new() }] });
    let expected = Sized { size: 9, children: vec![Sized { size: 0, children: Vec::new() }] };
    let bytes = [write(&changed).1, kept.bytes].concat();
    assert_eq!(decode(Usage::State, &kept.format, &bytes), Ok(evolving(expected)));
}

#[test]
fn state_refuses_nested_field_unless_ignored() {
    let cart =
        || evolving(Cart { lines: vec![NotedLine { note: "secret".into(), sku: "a".into() }] });
    let error = read_for::<Plain<Cart<Line>>>(Usage::State, cart()).unwrap_err().to_string();
    assert!(error.contains("ignore(\"lines.note\")") && !error.contains("secret"), "{error}");
    let expected = Message::<_, 2>(Cart { lines: vec![Line { sku: "a".into() }] });
    assert_eq!(read_for(Usage::State, cart()), Ok(expected));
}

#[test]
fn state_keeps_fields_at_every_level_of_its_structs() {
    structs! {
        Empty {}
        Inner { left: Ba, empty: A }
        Newer { first: Ba, extra: String, list: Vec<A>, inner: Inner }
        OldInner { left: A, empty: Empty }
        Older { inner: OldInner, list: Vec<A>, first: A }
    }
    let newer = |a, list| Newer {
        first: Ba { a, b: 300 },
        extra: "x".into(),
        list,
        inner: Inner { left: Ba { a: a + 1, b: 400 }, empty: A { a: 9 } },
    };
    let mut stored = write(&evolving(newer(1, Vec::new())));
    let mut formats = Vec::new();
    for a in [2, 70_000] {
        let inner = OldInner { left: A { a: a + 1 }, empty: Empty {} };
        stored = commit(&stored, plain(Older { inner, list: vec![A { a }], first: A { a } }));
        let expected = evolving(newer(a, vec![A { a }]));
        assert_eq!(decode(Usage::State, &stored.0, &stored.1), Ok(expected));
        formats.push(stored.0.clone());
    }
    assert_eq!(formats[0], formats[1]);
}

#[test]
fn state_refuses_a_field_inside_an_option_or_a_tuple() {
    let in_option = read_for::<Plain<Option<A>>>(Usage::State, evolving(Some(AB)));
    assert_refused(in_option, "set `entity.ignore` to `x.v1.M:b`");
    assert_refused(read_for::<Plain<(A,)>>(Usage::State, evolving((AB,))), "`b` is present");
    assert_refused(read_for::<Plain<A>>(Usage::State, evolving(Some(AB))), "`b` is present");
}

#[test]
fn kept_field_does_not_take_the_place_of_an_omitted_field() {
    fn or_none<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Option<u8>, D::Error> {
        Ok(Option::deserialize(input).unwrap_or(None))
    }
    structs! {
        Older { #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "or_none")] note: Option<u8> }
        Newer { note: Option<u8>, tags: Vec<u8> }
    }
    let (format, bytes) = write(&evolving(Newer { note: Some(1), tags: vec![9] }));
    let kept =
        convert::<Plain<Older>>(Usage::State, &format, &bytes).unwrap().unwrap().kept.unwrap();
    assert!(kept.add_to(&write(&plain(Older { note: Some(2) })).1).is_ok());
    let omitting = kept.add_to(&write(&plain(Older { note: None })).1);
    assert!(matches!(omitting, Err(CodecFault::Encode(_))), "{omitting:?}");
}
