//! Lines about singletons and kinds of entities. A node that is away keeps up all of them, so those
//! of which the same is said share a line.

use std::fmt;

/// Such a line: ``singleton `a`, `b`: what is wrong``.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Named<'a> {
    noun: &'a str,
    pub(super) names: Vec<&'a str>,
    /// What is wrong, but not with how many shards.
    said: &'a str,
}

impl<'a> Named<'a> {
    pub(super) fn of(line: &'a str) -> Option<Self> {
        let (noun, rest) = line.split_once(" `").filter(|(noun, _)| NOUNS.contains(noun))?;
        let (names, said) = rest.split_once("`: ")?;
        let is_count = |text: &str| text.split(" of ").all(|it| it.parse::<u16>().is_ok());
        let count = said.find(" shards ").filter(|end| is_count(&said[..*end]));
        let said = count.map_or(said, |end| &said[end + 1..]);
        Some(Self { noun, names: names.split("`, `").collect(), said })
    }

    /// Returns what is wrong, without the details in brackets.
    pub(super) fn cause(&self) -> &'a str {
        self.said.split_once(" (").map_or(self.said, |(cause, _)| cause)
    }

    /// Returns whether it says no more than that nothing runs until halves have their lease.
    pub(super) fn waits_for_decision(&self) -> bool {
        ["this node may have to go", "its lease cannot be asked for"]
            .iter()
            .any(|it| self.said.contains(it))
    }

    /// Returns whether this is about one that another line names.
    pub(super) fn is_about(&self, other: &Self, name: &str) -> bool {
        self.noun == other.noun && self.names.contains(&name)
    }
}

impl fmt::Display for Named<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} `{}`: {}", self.noun, self.names.join("`, `"), self.said)
    }
}

/// Makes one line of those that say the same, in the place of the first.
pub(super) fn together(lines: &[String]) -> Vec<String> {
    let mut all: Vec<(&String, Option<Named<'_>>)> = Vec::new();
    for line in lines {
        let named = Named::of(line);
        let is_same = |it: &&mut Named<'_>| {
            named.as_ref().is_some_and(|new| (new.noun, new.cause()) == (it.noun, it.cause()))
        };
        match all.iter_mut().filter_map(|(_, it)| it.as_mut()).find(is_same) {
            Some(first) => first.names.extend(named.into_iter().flat_map(|it| it.names)),
            None => all.push((line, named)),
        }
    }
    let line = |(first, named): (&String, Option<Named<'_>>)| match named {
        Some(Named { noun, mut names, said }) if names.len() > 1 => {
            names.sort_unstable();
            if names.len() > MOST_NAMES {
                names.truncate(MOST_NAMES);
                names.push("…");
            }
            Named { noun, names, said }.to_string()
        }
        _ => first.clone(),
    };
    all.into_iter().map(line).collect()
}

/// Names in one line.
const MOST_NAMES: usize = 16;
const NOUNS: [&str; 2] = ["singleton", "entities"];
