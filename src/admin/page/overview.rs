//! What the page shows: this node's view, and that of each member, gathered once for all open
//! pages.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex as Lock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::address::Address;
use crate::admin::answer::{self, report};
use crate::admin::entities;
use crate::admin::passing::{TAKES_NO_QUESTIONS, pass_on};
use crate::admin::problems::{merge_alike, say_once};
use crate::admin::question::{Question, Since, misread};
use crate::admin::recent::Records;
use crate::admin::report::{
    Counts, EntitiesReport, GroupReport, LinkReport, MemberReport, NodeReport, Recent,
};
use crate::node::{Node, WeakNode};

/// The cluster as open pages see it.
pub(super) struct Shown {
    pub(super) node: WeakNode,
    records: Arc<Records>,
    latest: Mutex<Option<(Instant, Arc<str>)>>,
    every: Lock<Duration>,
}

/// All that the page knows.
#[derive(Serialize)]
struct Overview {
    node: NodeReport,
    explanation: String,
    counts: Counts,
    /// What each member says of its associations.
    seen: Vec<Seen>,
    groups: Vec<GroupReport>,
    entities: Vec<EntitiesReport>,
    events: Recent,
    dead_letters: Recent,
}

#[derive(Default, Serialize)]
struct Seen {
    /// The address of the member.
    by: String,
    links: Vec<LinkReport>,
    /// What is wrong, as far as it knows.
    problems: Vec<String>,
    /// Why it does not say so.
    silent: Option<String>,
    /// Whether that is as it was set up.
    is_closed: bool,
}

impl Shown {
    pub(super) fn new(node: &Node) -> Self {
        let (latest, every) = (Mutex::default(), Lock::new(FASTEST));
        Self { node: node.downgrade(), records: Records::of(node), latest, every }
    }

    /// Returns how long a page waits before it asks again: a large cluster is asked less often.
    pub(super) fn every(&self) -> Duration {
        *self.every.lock()
    }

    /// Returns the overview as JSON, which is made anew if it is too old; none once the node has
    /// stopped.
    pub(super) async fn latest(&self) -> Option<Arc<str>> {
        // Held while it is made, so that it is made once for all.
        let mut latest = self.latest.lock().await;
        if let Some((at, overview)) = &*latest {
            if at.elapsed() < self.every() {
                return Some(Arc::clone(overview));
            }
        }
        let overview = self.gather().await?;
        let members = u32::try_from(overview.node.members.len()).unwrap_or(u32::MAX);
        *self.every.lock() = FASTEST.max(FOR_EACH * members);
        let overview: Arc<str> = serde_json::to_string(&overview).ok()?.into();
        *latest = Some((Instant::now(), Arc::clone(&overview)));
        Some(overview)
    }

    async fn gather(&self) -> Option<Overview> {
        let cluster = self.node.upgrade()?.cluster();
        // The node is not held while it waits: it ends with its last handle.
        let explanation = cluster.explain().await.ok();
        let node = self.node.upgrade()?;
        let own = node.address().to_string();
        let mut overview = Overview {
            node: report(&node, explanation.as_ref(), &self.records).await,
            explanation: explanation.map(|it| it.to_string()).unwrap_or_default(),
            counts: answer::counts(&node),
            seen: vec![Seen { by: own.clone(), links: answer::links(&node), ..Seen::default() }],
            groups: answer::groups(&node),
            entities: entities::list(&node),
            events: latest(self.records.events.after(NOW).await.into()),
            dead_letters: latest(self.records.dead_letters.after(NOW).await.into()),
        };
        let runtime = node.core().tasks.runtime.clone();
        drop(node);
        let seen = self.ask_others(&own, &overview.node.members, &runtime).await;
        overview.seen.extend(seen);
        overview.say_each_cause_once();
        Some(overview)
    }

    /// Asks the other members what they see, some at a time.
    async fn ask_others(&self, own: &str, members: &[MemberReport], runtime: &Handle) -> Vec<Seen> {
        let (mut all, mut asked) = (Vec::new(), JoinSet::new());
        for member in members.iter().filter(|member| member.address() != own) {
            let by = member.address().to_owned();
            if !member.takes_questions() {
                let silent = (!member.is_reachable).then(|| format!("{by} cannot be reached"));
                all.push(Seen { by, silent, ..Seen::default() });
                continue;
            }
            if asked.len() >= AT_A_TIME {
                all.extend(asked.join_next().await.and_then(Result::ok));
            }
            asked.spawn_on(see(self.node.clone(), by), runtime);
        }
        while let Some(seen) = asked.join_next().await {
            all.extend(seen.ok());
        }
        all
    }
}

impl Overview {
    /// Leaves out what several members say of the same cause, but for the one that knows it best.
    fn say_each_cause_once(&mut self) {
        self.seen.sort_by(|one, other| one.by.cmp(&other.by));
        let mut said = vec![&mut self.node.problems];
        for seen in &mut self.seen {
            say_once(&mut said, &mut seen.problems);
            said.push(&mut seen.problems);
        }
        merge_alike(&mut said);
    }
}

/// Asks a member for its associations, and for what is wrong.
async fn see(node: WeakNode, by: String) -> Seen {
    let asked = async {
        let links = ask(&node, &by, Question::Links).await?;
        Ok::<_, String>((links, ask(&node, &by, Question::Problems).await?))
    };
    match asked.await {
        Ok((links, problems)) => Seen { by, links, problems, ..Seen::default() },
        Err(why) => Seen {
            by,
            is_closed: why.contains(TAKES_NO_QUESTIONS),
            silent: Some(why),
            ..Seen::default()
        },
    }
}

async fn ask<A: DeserializeOwned>(
    node: &WeakNode,
    of: &str,
    question: Question,
) -> Result<A, String> {
    let of: Address = of.parse().map_err(|error| format!("`{of}`: {error}"))?;
    let answer = pass_on(node, &of, &question, "the page").await?;
    serde_json::from_str(&answer).map_err(|error| misread(&error))
}

fn latest(mut recent: Recent) -> Recent {
    let more = recent.entries.len().saturating_sub(SHOWN);
    drop(recent.entries.drain(..more));
    recent
}

const NOW: Since = Since { after: None, wait_ms: 0 };
/// The time between two rounds, at least, and for each member.
const FASTEST: Duration = Duration::from_secs(1);
const FOR_EACH: Duration = Duration::from_millis(50);
/// Members that are asked at a time.
const AT_A_TIME: usize = 16;
/// Events, and dead letters, that the page shows.
const SHOWN: usize = 30;
