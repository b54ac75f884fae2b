//! Forecasts: what one build will refuse in the values of another, before the two meet.

use std::fmt;

use super::plan::Builds;
use super::{Descriptor, Usage};
use crate::codec::accepted::parse_schema;
use crate::codec::layout::{Obstacle, Outline, predict};

/// A bincode type of some build, as a writer and as a reader.
///
/// The text form is the outline, followed by the words `!evolve`, `!ignore=<path>` and
/// `!earlier=<schema hash>`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::codec) struct TypeOutline {
    outline: String,
    is_marked: bool,
    ignored: Vec<String>,
    /// The hashes that `earlier` lists.
    vouched_for: Vec<u64>,
}

/// A difference for which a build refuses values.
pub(in crate::codec) struct Refusal {
    pub(in crate::codec) obstacle: Obstacle,
    /// Whether messages and records are not affected.
    pub(in crate::codec) is_for_states: bool,
}

impl TypeOutline {
    /// Traces a type of this build. Returns `None` if the type has no layout.
    pub(in crate::codec) fn of(local: &Descriptor) -> Option<Self> {
        let earlier = local.evolution.earlier.unwrap_or_default().split_whitespace();
        Some(Self {
            outline: local.traced()?.outline()?,
            is_marked: local.evolution.is_marked,
            ignored: local.evolution.ignored.iter().map(|path| path.trim().to_owned()).collect(),
            vouched_for: earlier.filter_map(parse_schema).collect(),
        })
    }

    /// Parses the text form, and skips unknown words.
    pub(in crate::codec) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let outline = words.next().filter(|outline| Outline::parse(outline).is_some())?;
        let values = |key: &'static str| words.clone().filter_map(move |it| it.strip_prefix(key));
        Some(Self {
            outline: outline.to_owned(),
            is_marked: words.clone().any(|word| word == "!evolve"),
            ignored: values("!ignore=").map(|path| path.replace(SPACE, " ")).collect(),
            vouched_for: values("!earlier=").filter_map(parse_schema).collect(),
        })
    }

    /// Returns what this type refuses in the values of `writer`. `schemas` has the schema hashes of
    /// the writer and of this type.
    pub(in crate::codec) fn refusals(
        &self,
        writer: &Self,
        schemas: Option<(u64, u64)>,
    ) -> Vec<Refusal> {
        let Some((from, to)) = Outline::parse(&writer.outline).zip(Outline::parse(&self.outline))
        else {
            return Vec::new();
        };
        let is_same = |(stored, here)| stored == here || self.vouched_for.contains(&stored);
        let builds = Builds {
            is_marked: self.is_marked || writer.is_marked,
            is_exact: true,
            has_same_schema: schemas.map(is_same),
            may_keep: true,
        };
        let ignored: Vec<&str> = self.ignored.iter().map(String::as_str).collect();
        let in_messages = predict(&from, &to, &ignored, Usage::Message.rules(builds));
        let mut in_states = predict(&from, &to, &ignored, Usage::State.rules(builds));
        in_states.retain(|obstacle| !in_messages.contains(obstacle));
        let refusal = |is_for_states| move |obstacle| Refusal { obstacle, is_for_states };
        let in_states = in_states.into_iter().map(refusal(true));
        in_messages.into_iter().map(refusal(false)).chain(in_states).collect()
    }
}

impl fmt::Display for TypeOutline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.outline)?;
        if self.is_marked {
            f.write_str(" !evolve")?;
        }
        for path in &self.ignored {
            write!(f, " !ignore={}", path.replace(char::is_whitespace, SPACE))?;
        }
        self.vouched_for.iter().try_for_each(|hash| write!(f, " !earlier={hash:016x}"))
    }
}

/// The replacement for a space in a path.
const SPACE: &str = "%20";
