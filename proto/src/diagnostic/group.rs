//! Grouping of diagnostics for display. Diagnostics that differ only in subject and detail share a
//! line.

use std::fmt::Write;

use super::{Code, Diagnostic, MAX_LINE_BYTES, SubjectKind};
use crate::event::brief;

/// A group of diagnostics, displayed as a single line.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Group {
    /// The code that the diagnostics share.
    pub code: Code,
    /// The line: all subjects, the shared message, and the details.
    pub text: String,
    /// The position of the group's first diagnostic in the input.
    #[serde(skip)]
    pub first: usize,
}

/// Groups diagnostics by code, subject kind and message, in order of first occurrence.
///
/// Each code gets at most 16 groups. A final [`Code::Truncated`] group counts the diagnostics
/// beyond this limit.
pub fn group<T: AsRef<Diagnostic>>(all: &[T]) -> Vec<Group> {
    let mut groups: Vec<(usize, Vec<&Diagnostic>)> = Vec::new();
    let mut omitted = 0;
    for (index, next) in all.iter().map(T::as_ref).enumerate() {
        let mut lines_of_code = 0;
        let same = groups.iter_mut().find(|(_, members)| {
            let first = members[0];
            lines_of_code += usize::from(first.code == next.code && next.code != Code::Unknown);
            first.code == next.code
                && first.subject.kind == next.subject.kind
                && first.message == next.message
        });
        match same {
            Some((_, members)) => members.push(next),
            None if lines_of_code < MAX_LINES_PER_CODE => groups.push((index, vec![next])),
            None => omitted += 1,
        }
    }
    let to_group = |(first, members): (usize, Vec<&Diagnostic>)| Group {
        code: members[0].code,
        text: line(&members),
        first,
    };
    let truncated = (omitted > 0).then(|| Group {
        code: Code::Truncated,
        text: format!("{omitted} more diagnostics like these are not shown"),
        first: 0,
    });
    groups.into_iter().map(to_group).chain(truncated).collect()
}

/// Returns the text of each [`group`].
pub fn lines<T: AsRef<Diagnostic>>(all: &[T]) -> Vec<String> {
    group(all).into_iter().map(|group| group.text).collect()
}

/// Formats diagnostics with a common message as a single line.
pub(super) fn line(members: &[&Diagnostic]) -> String {
    let Some(first) = members.first() else { return String::new() };
    let mut line = match first.subject.kind {
        SubjectKind::Cluster => first.message.clone(),
        kind => format!("{}{}: {}", noun(kind), names(members), first.message),
    };
    let details = details(members);
    if !details.is_empty() {
        line += &format!(" ({details})");
    }
    brief(line, MAX_LINE_BYTES)
}

/// Returns the shared detail, or else each distinct detail labelled with its subjects.
fn details(members: &[&Diagnostic]) -> String {
    let mut distinct: Vec<(&str, Vec<&Diagnostic>)> = Vec::new();
    for member in members {
        let Some(detail) = member.detail.as_deref() else { continue };
        match distinct.iter_mut().find(|(known, _)| *known == detail) {
            Some((_, subjects)) => subjects.push(member),
            None => distinct.push((detail, vec![member])),
        }
    }
    if let [(detail, subjects)] = &distinct[..] {
        if subjects.len() == members.len() {
            return (*detail).to_owned();
        }
    }
    let labelled = |(detail, subjects): &(&str, Vec<_>)| format!("{}: {detail}", names(subjects));
    let more = (distinct.len() > MAX_DETAILS).then(|| "…".to_owned());
    Vec::from_iter(distinct.iter().take(MAX_DETAILS).map(labelled).chain(more)).join(" | ")
}

fn names(members: &[&Diagnostic]) -> String {
    let mut text = String::new();
    for (index, member) in members.iter().take(MAX_NAMES).enumerate() {
        let separator = if index == 0 { "" } else { ", " };
        let quote = match member.subject.kind {
            SubjectKind::Singleton
            | SubjectKind::Entities
            | SubjectKind::Journal
            | SubjectKind::Message => "`",
            _ => "",
        };
        // Writing to a string cannot fail.
        _ = write!(text, "{separator}{quote}{}{quote}", member.subject.name);
    }
    if members.len() > MAX_NAMES {
        text += &format!(" and {} more", members.len() - MAX_NAMES);
    }
    text
}

fn noun(kind: SubjectKind) -> &'static str {
    match kind {
        SubjectKind::DataCentre => "data centre ",
        SubjectKind::Host => "host ",
        SubjectKind::Client => "client at ",
        SubjectKind::Singleton => "singleton ",
        SubjectKind::Entities => "entities ",
        SubjectKind::Journal => "journal ",
        SubjectKind::Message => "message ",
        _ => "",
    }
}

const MAX_LINES_PER_CODE: usize = 16;
const MAX_NAMES: usize = 16;
const MAX_DETAILS: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnostic::Subject;

    fn waiting(kind: &str) -> Diagnostic {
        Diagnostic::new(Code::EntityShardsWaiting, Subject::entities(kind), "waiting")
    }

    #[test]
    fn subjects_with_the_same_message_share_a_line() {
        let all = [waiting("a").with_detail("1 of 2"), waiting("b").with_detail("1 of 2")];
        assert_eq!(lines(&all), ["entities `a`, `b`: waiting (1 of 2)"]);
    }

    #[test]
    fn detail_is_attributed_to_its_own_subject() {
        let all = [waiting("a").with_detail("1 of 2"), waiting("b")];
        assert_eq!(lines(&all), ["entities `a`, `b`: waiting (`a`: 1 of 2)"]);
    }

    #[test]
    fn output_is_bounded() {
        let same = Vec::from_iter((100..200).map(|n| waiting(&n.to_string()).with_detail(n)));
        let text = lines(&same).concat();
        assert!(text.contains("`115` and 84 more: ") && text.ends_with("103 | …)"), "{text}");

        let message = |n| Diagnostic { message: format!("{n}"), ..waiting("a") };
        let groups = group(&Vec::from_iter((0..100).map(message)));
        assert_eq!(groups.len(), MAX_LINES_PER_CODE + 1);
        assert_eq!(groups[MAX_LINES_PER_CODE].code, Code::Truncated);
    }

    #[test]
    fn text_from_a_peer_stays_on_one_line() {
        let forged = Diagnostic { message: "a\nb".to_owned(), ..waiting("k") };
        assert_eq!(forged.to_string(), r"entities `k`: a\nb");
    }
}
