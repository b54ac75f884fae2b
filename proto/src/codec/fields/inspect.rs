//! Applies a rule to one value.

use std::collections::BTreeSet;

use super::probe::Digest;
use super::reencode::{Reencode, When};
use super::search::{Pair, Search};
use super::survey::Survey;
use super::syntax::Syntax;
use crate::codec::guard::{Ignored, watch_ignored};
use crate::codec::{CodecFault, catch_panic};

/// What a reader refuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    /// An unknown field together with a missing field, which may be the same field.
    Renamed,
    Unknown,
    UnknownOrMissing,
}

/// Why a value is refused.
pub(super) enum Finding {
    /// The paths of the unknown fields and variants.
    Unknown(BTreeSet<String>),
    Missing(String),
    Renamed {
        unknown: String,
        missing: String,
    },
    /// An unknown field, whose name more records lack than are probed.
    MaybeMoved(String),
    /// An unknown field in a value that is not written back, where any field may be missing.
    Unwritten(String),
    /// The check has reached a limit. Has the path of a skipped field, if the guard knows one.
    Undecided(Option<String>),
}

/// A type in a codec with names.
#[derive(Debug)]
pub(super) struct Reader {
    pub(super) syntax: Syntax,
    pub(super) reencode: Reencode,
    /// The paths of the fields that the build discards.
    pub(super) ignored: Vec<String>,
}

impl Reader {
    /// Inspects a value. A value that cannot be decoded passes, because its decoder reports it.
    pub(super) fn inspect(&self, rule: Rule, bytes: &[u8]) -> Option<Finding> {
        let when = if rule == Rule::UnknownOrMissing { When::Always } else { When::Skipped };
        let written = match catch_panic(|| (self.reencode)(bytes, when)) {
            Err(CodecFault::Encode(_)) => {
                return match self.inspect_unwritable(bytes)? {
                    Finding::Unknown(paths) if rule == Rule::Renamed => {
                        paths.into_iter().next().map(Finding::Unwritten)
                    }
                    finding => Some(finding),
                };
            }
            result => result.ok()??,
        };
        if written == bytes || Digest::of(&written) == Digest::of(bytes) {
            return None;
        }
        let Some(pair) = self.pair(bytes, &written) else { return Some(self.undecided(bytes)) };
        let mut search = Search::new(self, rule, pair);
        let survey = search.survey().ok();
        let differs = survey.as_ref().is_none_or(|survey| match rule {
            Rule::Renamed => {
                survey.has_dropped && !(survey.added.is_empty() && survey.hidden.is_empty())
            }
            Rule::Unknown => survey.has_dropped || survey.has_changed,
            Rule::UnknownOrMissing => true,
        });
        if !differs || rule != Rule::UnknownOrMissing && self.ignores_all_of(bytes) {
            return None;
        }
        survey.map_or_else(|| Some(self.undecided(bytes)), |survey| search.run(survey))
    }

    /// Inspects a value that the type reads but cannot write, such as a variant with
    /// `skip_serializing`. Without an output, any unknown field may have been renamed.
    fn inspect_unwritable(&self, bytes: &[u8]) -> Option<Finding> {
        let Ignored { mut paths, has_buffered, .. } = self.watch(bytes);
        paths.retain(|path| !self.ignored.contains(path));
        if !paths.is_empty() {
            return Some(Finding::Unknown(paths.into_iter().take(MAX_PATHS).collect()));
        }
        if !has_buffered {
            return None;
        }
        let Some(read) = self.syntax.parse(bytes) else { return Some(self.undecided(bytes)) };
        let pair = Pair { input: bytes, read, written: None };
        Search::new(self, Rule::Unknown, pair).run(Survey::default())
    }

    pub(super) fn undecided(&self, bytes: &[u8]) -> Finding {
        Finding::Undecided(
            self.watch(bytes).paths.into_iter().find(|it| !self.ignored.contains(it)),
        )
    }

    pub(super) fn pair<'a>(&self, input: &'a [u8], output: &'a [u8]) -> Option<Pair<'a>> {
        let written = Some(self.syntax.parse(output)?);
        Some(Pair { input, read: self.syntax.parse(input)?, written })
    }

    /// Returns whether the guard sees all fields that the type skips, and all of them are ignored.
    fn ignores_all_of(&self, bytes: &[u8]) -> bool {
        !self.ignored.is_empty() && {
            let seen = self.watch(bytes);
            let is_ignored = |path| self.ignored.contains(path);
            !seen.has_buffered && !seen.paths.is_empty() && seen.paths.iter().all(is_ignored)
        }
    }

    fn watch(&self, bytes: &[u8]) -> Ignored {
        watch_ignored(|| catch_panic(|| (self.reencode)(bytes, When::Skipped))).1
    }
}

/// The number of unknown fields that an error lists.
pub(super) const MAX_PATHS: usize = 32;
