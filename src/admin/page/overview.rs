//! Dashboard data: the view of this node and of each member, gathered once for all open pages.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex as Lock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::address::Address;
use crate::admin::error::{AdminErrorKind, kind_of};
use crate::admin::forward::forward_query;
use crate::admin::handlers::{self, members, node_report};
use crate::admin::history::History;
use crate::admin::query::{Cursor, Query, describe_json_error};
use crate::admin::report::{
    Counts, EntitiesReport, GroupReport, LinkReport, NodeReport, RecentEntry, StoreReport,
};
use crate::admin::{entities, journals};
use crate::diagnostic::{Code, Diagnostic, Group, deduplicate, group};
use crate::membership::MemberStatus;
use crate::node::{Node, WeakNode};

/// A cache of the most recent overview of the cluster.
pub(super) struct OverviewCache {
    pub(super) node: WeakNode,
    history: Arc<History>,
    latest: Mutex<Option<(Instant, Arc<str>)>>,
    refresh_interval: Lock<Duration>,
}

/// All data that the dashboard displays.
#[derive(Serialize)]
struct Overview {
    node: NodeReport,
    /// The problems reported by any member, deduplicated and grouped.
    problems: Vec<Group>,
    explanation: String,
    counts: Counts,
    seen: Vec<MemberView>,
    groups: Vec<GroupReport>,
    events: Vec<RecentEntry>,
    dead_letters: Vec<RecentEntry>,
    /// Whether the view of stored states is enabled.
    shows_states: bool,
}

/// A member's responses to the dashboard's queries.
#[derive(Default, Serialize)]
struct MemberView {
    /// The member's address.
    by: String,
    links: Vec<LinkReport>,
    entities: Vec<EntitiesReport>,
    stores: Vec<StoreReport>,
    /// Whether the member is configured not to accept this node's queries.
    is_closed: bool,
    has_answered: bool,
    #[serde(skip)]
    diagnostics: Vec<Diagnostic>,
}

impl OverviewCache {
    pub(super) fn new(node: &Node) -> Self {
        let refresh_interval = Lock::new(MIN_REFRESH_INTERVAL);
        Self {
            node: node.downgrade(),
            history: History::of(node),
            latest: Mutex::default(),
            refresh_interval,
        }
    }

    /// Returns the refresh interval, which grows with the size of the cluster.
    pub(super) fn refresh_interval(&self) -> Duration {
        *self.refresh_interval.lock()
    }

    /// Returns the overview as JSON, after refreshing a stale overview. Returns `None` once the
    /// node has stopped.
    pub(super) async fn latest(&self) -> Option<Arc<str>> {
        // The lock is held during a refresh, so that all pages share a single refresh.
        let mut latest = self.latest.lock().await;
        if let Some((refreshed_at, overview)) = &*latest {
            if refreshed_at.elapsed() < self.refresh_interval() {
                return Some(Arc::clone(overview));
            }
        }
        let overview = self.collect().await?;
        let members = u32::try_from(overview.node.members.len()).unwrap_or(u32::MAX);
        *self.refresh_interval.lock() = MIN_REFRESH_INTERVAL.max(INTERVAL_PER_MEMBER * members);
        let overview: Arc<str> = serde_json::to_string(&overview).ok()?.into();
        *latest = Some((Instant::now(), Arc::clone(&overview)));
        Some(overview)
    }

    async fn collect(&self) -> Option<Overview> {
        // A member that has just crashed delays this step, so the local view is taken afterwards.
        // No `Node` handle is held meanwhile, because a node stops only when its last handle is
        // dropped.
        let mut views = self.query_members().await?;
        let cluster = self.node.upgrade()?.cluster();
        let explanation = cluster.explain().await.ok();
        let node = self.node.upgrade()?;
        let report = node_report(&node, explanation.as_ref()).await;

        // A leaving member may stop before answering.
        let is_expected = |diagnostic: &&Diagnostic| {
            let mut members = report.members.iter();
            diagnostic.code != Code::NodeNoAnswer
                || members
                    .any(|member| member.status == "Up" && diagnostic.is_about(member.address()))
        };
        let others = views.iter().flat_map(|member| &member.diagnostics).filter(is_expected);
        let problems = group(&deduplicate(report.diagnostics.iter().chain(others)));
        views.push(MemberView {
            by: node.address().to_string(),
            links: handlers::links(&node),
            entities: entities::list(&node),
            stores: journals::stores(&node),
            has_answered: true,
            ..MemberView::default()
        });
        views.sort_by(|one, other| one.by.cmp(&other.by));
        let events = self.history.events.after(ALL_ENTRIES).await.entries;
        Some(Overview {
            node: report,
            problems,
            explanation: explanation.map(|explanation| explanation.to_string()).unwrap_or_default(),
            counts: handlers::counts(&node),
            seen: views,
            shows_states: super::states::is_enabled(&node),
            groups: handlers::groups(&node),
            events: events.into_iter().rev().take(MAX_ENTRIES).collect(),
            dead_letters: group_dead_letters(
                self.history.dead_letters.after(ALL_ENTRIES).await.entries,
            ),
        })
    }

    /// Queries the other reachable members, up to `MAX_CONCURRENT_QUERIES` at a time.
    async fn query_members(&self) -> Option<Vec<MemberView>> {
        use MemberStatus::{Leaving, Up, WeaklyUp};
        let node = self.node.upgrade()?;
        let state = node.cluster().state();
        let runtime = node.core().tasks.runtime.clone();
        let mut members = members(&node);
        drop(node);
        members.retain(|member| {
            member.node() != state.own()
                && !state.unreachable().contains(member.node())
                && matches!(member.status(), WeaklyUp | Up | Leaving)
        });
        let mut views = Vec::new();
        let mut queries = JoinSet::new();
        for member in members {
            if queries.len() >= MAX_CONCURRENT_QUERIES {
                views.extend(queries.join_next().await.and_then(Result::ok));
            }
            queries
                .spawn_on(fetch_view(self.node.clone(), member.node().address().clone()), &runtime);
        }
        while let Some(view) = queries.join_next().await {
            views.extend(view.ok());
        }
        views.sort_by(|one, other| one.by.cmp(&other.by));
        Some(views)
    }
}

async fn fetch_view(node: WeakNode, member: Address) -> MemberView {
    let mut view = MemberView { by: member.to_string(), ..MemberView::default() };
    let queries = async {
        view.links = query_member(&node, &member, Query::Links).await?;
        view.entities = query_member(&node, &member, Query::Entities).await?;
        view.stores = query_member(&node, &member, Query::Stores).await?;
        view.diagnostics = query_member(&node, &member, Query::Diagnostics).await?;
        Ok(())
    };
    let timed_out = || Err(format!("no answer within {QUERY_TIMEOUT:?}"));
    match timeout(QUERY_TIMEOUT, queries).await.unwrap_or_else(|_| timed_out()) {
        Ok(()) => view.has_answered = true,
        Err(error) => match kind_of(&error) {
            AdminErrorKind::NotAllowed => view.is_closed = true,
            AdminErrorKind::Stopping => {}
            _ => {
                let diagnostic = Diagnostic::new(Code::NodeNoAnswer, &member, "does not answer");
                view.diagnostics = vec![diagnostic.with_detail(error)];
            }
        },
    }
    view
}

async fn query_member<A: DeserializeOwned>(
    node: &WeakNode,
    member: &Address,
    query: Query,
) -> Result<A, String> {
    let answer = forward_query(node, member, &query, "the dashboard").await?;
    serde_json::from_str(&answer).map_err(|error| describe_json_error(&error))
}

/// Merges dead letters with the same reason, type, recipient and peer into the most recent entry.
fn group_dead_letters(letters: Vec<RecentEntry>) -> Vec<RecentEntry> {
    let mut groups: Vec<RecentEntry> = Vec::new();
    for letter in letters.into_iter().rev() {
        let is_same = |group: &RecentEntry| {
            (&group.kind, &group.manifest, &group.target, &group.peer)
                == (&letter.kind, &letter.manifest, &letter.target, &letter.peer)
        };
        if let Some(group) = groups.iter_mut().find(|group| is_same(group)) {
            group.count = Some(group.count.unwrap_or(1).saturating_add(letter.count.unwrap_or(1)));
        } else if groups.len() < MAX_ENTRIES {
            groups.push(letter);
        }
    }
    groups
}

const ALL_ENTRIES: Cursor = Cursor { after: None, wait_ms: 0 };
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(50);
const MAX_CONCURRENT_QUERIES: usize = 16;
/// The timeout for all queries to a member. The member may spend a second waiting for its stores.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of events, and of dead letter groups, that the dashboard shows.
const MAX_ENTRIES: usize = 30;
