//! Finds the written element for each element of a collection, because a set or a hash map is
//! written in another order than it was read.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use super::diff::{MAX_DEPTH, Stop, hash};
use super::syntax::Value;

/// How the elements of collections are paired.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pairing {
    /// See [`by_position`].
    Position,
    /// See [`by_content`], which is slower.
    Content,
}

/// Returns a function that finds the written element for each element in turn: by position, or by
/// the value of the first field if that value differs.
pub(super) fn by_position<'a, I: Iterator<Item = Value<'a>>>(
    written: impl Fn() -> I,
) -> impl FnMut(Value<'a>) -> Option<Value<'a>> {
    let first = written().next().and_then(|element| element.entries().next());
    let tag_of = move |element: Value<'a>| {
        let name = first?.name();
        element.entries().find(|entry| entry.name() == name).map(|entry| entry.value.content())
    };
    let by_tag = OnceCell::<BTreeMap<_, _>>::new();
    let mut in_order = written();
    move |element| {
        let partner = in_order.next();
        let Some(tag) = tag_of(element).filter(|tag| partner.and_then(tag_of) != Some(tag)) else {
            return partner;
        };
        let index = || written().filter_map(|it| Some((tag_of(it)?, it))).collect();
        by_tag.get_or_init(index).get(tag).copied().or(partner)
    }
}

/// Returns the written element with the same content for each container, by the container's offset.
///
/// Only the values and names that both sides have equally often count as content. Tags are among
/// them, unlike fields that are dropped, added or spelled differently.
pub(super) fn by_content<'a>(
    read: impl Iterator<Item = Value<'a>>,
    written: impl Iterator<Item = Value<'a>>,
    budget: &mut usize,
) -> Result<BTreeMap<usize, Value<'a>>, Stop> {
    let read = Element::list(read, budget)?;
    let written = Element::list(written, budget)?;
    let mut balance = BTreeMap::<u64, i64>::new();
    for (elements, change) in [(&read, 1), (&written, -1)] {
        for part in elements.iter().flat_map(|element| &element.parts) {
            *balance.entry(*part).or_default() += change;
        }
    }
    let content = |element: &Element<'_>| {
        let kept = element.parts.iter().filter(|part| balance.get(part) == Some(&0));
        kept.fold(0, |sum: u64, part| sum.wrapping_add(*part))
    };
    // Elements with the same content keep their order.
    let mut index = BTreeMap::<_, Vec<_>>::new();
    for element in written.iter().rev() {
        index.entry(content(element)).or_default().push(element.value);
    }
    let pair = |it: &Element<'_>| Some((it.value.start, index.get_mut(&content(it))?.pop()?));
    Ok(read.iter().filter_map(pair).collect())
}

struct Element<'a> {
    value: Value<'a>,
    /// A hash of each scalar with its name, and of the name of each container.
    parts: Vec<u64>,
}

impl<'a> Element<'a> {
    fn list(
        values: impl Iterator<Item = Value<'a>>,
        budget: &mut usize,
    ) -> Result<Vec<Self>, Stop> {
        let mut elements = Vec::new();
        for value in values.filter(|value| value.is_container()) {
            let mut element = Self { value, parts: Vec::new() };
            element.add(b"", value, 0, budget)?;
            elements.push(element);
        }
        Ok(elements)
    }

    fn add(
        &mut self,
        name: &[u8],
        value: Value<'a>,
        depth: usize,
        budget: &mut usize,
    ) -> Result<(), Stop> {
        *budget = budget.checked_sub(name.len() + value.bytes.len()).ok_or(Stop::Exhausted)?;
        self.parts.push(hash((name, (!value.is_container()).then(|| value.content()))));
        if depth < MAX_DEPTH {
            for entry in value.entries() {
                self.add(entry.name(), entry.value, depth + 1, budget)?;
            }
            for element in value.elements() {
                self.add(b"", element, depth + 1, budget)?;
            }
        }
        Ok(())
    }
}
