//! Deprecated text-based diagnostics, kept for API compatibility.

#![expect(deprecated, reason = "this module defines the deprecated items")]

use std::fmt;
use std::time::Instant;

use super::Explanation;
use crate::address::Address;
use crate::diagnostic::lines;

/// A line that describes a problem.
#[deprecated(note = "use `Diagnostic`")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wrong {
    node: Option<Address>,
    text: String,
}

/// The state of the link to a node.
#[deprecated(note = "use `Explanation::link_errors`")]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Met {
    /// The reason why there is no link.
    pub why: Option<String>,
    /// The time since which there has been no link.
    pub since: Option<Instant>,
}

impl Wrong {
    /// Creates a line about one node.
    pub fn of_one(node: &Address, name: &impl fmt::Display, said: String) -> Self {
        Self { node: Some(node.clone()), text: format!("{name} {said}") }
    }

    /// Creates a line about one node, from the singular form of the text.
    pub fn of_each(node: &Address, name: &impl fmt::Display, said: [String; 2], met: Met) -> Self {
        let [singular, _] = said;
        let reason = met.why.map(|why| format!(" ({why})")).unwrap_or_default();
        Self::of_one(node, name, singular + &reason)
    }

    /// Returns whether the line is about `node`.
    pub fn is_about(&self, node: &Address) -> bool {
        self.node.as_ref() == Some(node)
    }

    /// Collects the lines.
    pub fn together(all: impl IntoIterator<Item = Self>) -> Vec<Self> {
        all.into_iter().collect()
    }
}

impl From<String> for Wrong {
    fn from(text: String) -> Self {
        Self { node: None, text }
    }
}

impl fmt::Display for Wrong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Explanation {
    #[doc(hidden)]
    #[deprecated(note = "use `diagnostics`")]
    pub fn causes(&self, _: &dyn Fn(&Address) -> Met) -> Vec<Wrong> {
        let seeds = self.unreachable_seeds();
        let others = self.diagnostics().into_iter().filter(|next| !seeds.contains(next));
        let node = |name: &str| name.parse().ok();
        others
            .map(|next| Wrong { node: node(&next.subject.name), text: next.to_string() })
            .collect()
    }

    #[doc(hidden)]
    #[deprecated(note = "use `diagnostics`")]
    pub fn solitude(&self, _: &[Wrong]) -> Option<String> {
        lines(&self.unreachable_seeds()).into_iter().next()
    }
}

/// Returns a line that counts omitted lines.
#[deprecated(note = "use `diagnostic::lines`")]
pub fn left_out(lines: usize) -> Option<String> {
    (lines > 0).then(|| format!("more lines like these are left out ({lines} at least)"))
}

/// Returns the text for an actor on an unreachable member.
#[deprecated(note = "use `Code::SingletonHostUnreachable`")]
pub fn out_of_reach(host: &Address) -> String {
    format!("this node does not reach {host}, where it runs")
}

/// The size limit of a line, in bytes.
#[deprecated(note = "`diagnostic::lines` applies the limit")]
pub const LONGEST_LINE: usize = crate::diagnostic::MAX_LINE_BYTES;
