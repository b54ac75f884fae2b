//! The side that asks.

use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use super::compat::{self, AdminErrorKind};
use super::question::{Asked, Question, Since, misread, path_at};
use super::recording::Recording;
use super::report::{
    AsideReport, Counts, EntitiesReport, GroupReport, LinkReport, NodeReport, Recent,
};
use crate::address::{Address, AddressError, Endpoint};
use crate::association::AssociationState;
use crate::association::control::ASKING;
use crate::compat::phrase::MAY_BE_TAKEN;
use crate::diagnostic::Diagnostic;
use crate::event::{OneLine, Reason};
use crate::node::{AskError, Node, NodeBuilder, RemoteRef, ResolveError, StartError, TellError};
use crate::transport::LinkError;

/// Asks a node about itself and its cluster, as its operator.
///
/// ```standalone_crate
/// use tellwire::admin::Admin;
/// use tellwire::{Node, node::Peers};
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let shop = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted).start().await?;
/// let me = Node::builder("Shop").client().start().await?;
/// let report = Admin::new(&me, &shop.address())?.node().await?;
/// assert!(report.is_ready && report.problems.is_empty());
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Admin {
    at: RemoteRef,
    of: Option<Address>,
}

/// Why there is no answer.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The node takes no questions: its program has to call
    /// [`NodeBuilder::admin`](crate::node::NodeBuilder::admin).
    #[error(
        "{node} takes no questions: its program has to call `.admin(Peers::Trusted)` on the builder"
    )]
    Off {
        /// Which node.
        node: String,
    },
    /// The node takes questions, but not of this one.
    #[error(
        "{node} takes no questions of this node: `.admin(…)` in its program says whose it takes. \
         With `Peers::Members` ask through a member; with `Peers::Trusted` also from its machine, \
         or with a certificate or the shared secret; with `Peers::Authenticated` only with one of \
         these two; with `Peers::named`, with a certificate that has one of the names. A node that \
         allows anonymous clients sees no certificate, whatever its `.admin(…)`"
    )]
    NotAllowed {
        /// Which node.
        node: String,
    },
    /// The node has answered that it cannot.
    #[error("{node}: {}", OneLine(.why))]
    Refused {
        /// Which node.
        node: String,
        /// What it says.
        why: String,
    },
    /// The node was not reached, or has not answered.
    #[error("{node}: {why}")]
    Ask {
        /// Which node.
        node: String,
        /// What went wrong.
        why: AskError,
    },
    /// The node was told to do something, and has not said whether it does.
    #[error("{node}{}{}", MAY_BE_TAKEN, OneLine(.why))]
    Unknown {
        /// Which node.
        node: String,
        /// Why there is no answer.
        why: String,
    },
    /// The answer is that of another version, or none of ours.
    #[error("{node} has answered something else: {}", OneLine(.why))]
    Unreadable {
        /// Which node.
        node: String,
        /// What is wrong with it.
        why: String,
    },
}

debug_in_words!(AdminError);

impl Admin {
    /// Asks the node at an address, by this node, which may be a [client](NodeBuilder::client).
    ///
    /// # Errors
    /// [`ResolveError`] if there is no way to that address.
    pub fn new(by: &Node, node: &Address) -> Result<Self, ResolveError> {
        Ok(Self { at: by.resolve(path_at(node)?)?, of: None })
    }

    /// Asks at a path where no node takes questions: its refusal shows that it is there, and one
    /// that lets only operators ask takes that for no attempt.
    #[doc(hidden)]
    pub fn of_no_service(by: &Node, node: &Address) -> Result<Self, ResolveError> {
        Ok(Self { at: by.resolve(format!("{node}/system/nobody"))?, of: None })
    }

    /// Asks another node, through the one at hand: for members that this node cannot reach. It asks
    /// only members of its own cluster so.
    #[must_use]
    pub fn of(&self, node: &Address) -> Self {
        Self { at: self.at.clone(), of: Some(node.clone()) }
    }

    /// Returns the address of the node that is asked.
    #[must_use]
    pub fn address(&self) -> String {
        self.of.as_ref().map_or_else(|| node_of(&self.at), Address::to_string)
    }

    /// Returns who the node is, and how its cluster is.
    ///
    /// # Errors
    /// [`AdminError`], as for all questions.
    pub async fn node(&self) -> Result<NodeReport, AdminError> {
        let mut report: NodeReport = self.ask(&Question::Node).await?;
        if report.diagnostics.is_empty() {
            report.diagnostics =
                report.problems.iter().map(|line| compat::from_line(line)).collect();
        }
        Ok(report)
    }

    /// Returns the node's active problems. An older node reports only text, which is returned with
    /// the code [`Unknown`](crate::diagnostic::Code::Unknown).
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn diagnostics(&self) -> Result<Vec<Diagnostic>, AdminError> {
        match self.ask(&Question::Diagnostics).await {
            Err(error) if error.kind() == AdminErrorKind::UnknownQuery => {
                Ok(self.problems().await?.iter().map(|line| compat::from_line(line)).collect())
            }
            answer => answer,
        }
    }

    /// Returns the other clusters that the node knows, including those that are about to merge.
    #[doc(hidden)]
    pub async fn other_clusters(&self) -> Result<Vec<Diagnostic>, AdminError> {
        match self.ask(&Question::OtherClusters).await {
            Err(error) if error.kind() == AdminErrorKind::UnknownQuery => {
                Ok(compat::other_clusters(&self.explain().await?))
            }
            answer => answer,
        }
    }

    /// Returns why there is no link to the node, if the node is queried directly and has none.
    #[must_use]
    pub fn link_error(&self) -> Option<LinkError> {
        let view = self.at.peer().view();
        view.last_error.clone().filter(|_| self.of.is_none() && view.state != AssociationState::Up)
    }

    /// Returns the [diagnostics](Self::diagnostics) as text, with one line for each cause.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn problems(&self) -> Result<Vec<String>, AdminError> {
        self.ask(&Question::Problems).await
    }

    /// Returns why the cluster is as it is, in full: what
    /// [`Cluster::explain`](crate::node::Cluster::explain) says.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn explain(&self) -> Result<String, AdminError> {
        self.ask(&Question::Explain).await
    }

    /// Returns the associations of the node.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn associations(&self) -> Result<Vec<LinkReport>, AdminError> {
        self.ask(&Question::Links).await
    }

    /// Returns the groups, with their members.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn groups(&self) -> Result<Vec<GroupReport>, AdminError> {
        self.ask(&Question::Groups).await
    }

    /// Returns what the node has of each kind of entities that it runs or sends to.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn entities(&self) -> Result<Vec<EntitiesReport>, AdminError> {
        self.ask(&Question::Entities).await
    }

    /// Returns the address of the node that has an entity, or would begin it with its first
    /// message; none while it moves.
    ///
    /// # Errors
    /// [`AdminError`]: [`AdminError::Refused`] if no node runs entities of this kind.
    pub async fn home(&self, kind: &str, key: &str) -> Result<Option<String>, AdminError> {
        self.ask(&Question::Home { kind: kind.to_owned(), key: key.to_owned() }).await
    }

    /// Returns what the node has counted.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn counts(&self) -> Result<Counts, AdminError> {
        self.ask(&Question::Counts).await
    }

    /// Returns what has happened to links and cluster since an entry, or all that is remembered. If
    /// there is nothing, it waits so long for something, 30 s at most.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn events(&self, after: Option<u64>, wait: Duration) -> Result<Recent, AdminError> {
        self.ask(&Question::Events(since(after, wait))).await
    }

    /// Returns the dead letters since an entry, in the same way.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn dead_letters(
        &self,
        after: Option<u64>,
        wait: Duration,
    ) -> Result<Recent, AdminError> {
        self.ask(&Question::DeadLetters(since(after, wait))).await
    }

    /// Returns what the association between the node and a peer has carried since a message,
    /// waiting for some as [`events`](Self::events) does. The first question begins to record; a
    /// minute without a question ends it.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn messages(
        &self,
        with: &Address,
        payloads: bool,
        after: Option<u64>,
        wait: Duration,
    ) -> Result<Recording, AdminError> {
        let (with, since) = (with.to_string(), since(after, wait));
        self.ask(&Question::Messages { with, payloads, since }).await
    }

    /// Returns the records that followers of the node's journals have failed with too often: the
    /// first thousand.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn set_aside(&self) -> Result<Vec<AsideReport>, AdminError> {
        self.ask(&Question::SetAside).await
    }

    /// Has the followers of a journal get again what was set aside for them, or one record of that.
    /// Returns how many they get.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn try_again(&self, journal: &str, number: Option<u64>) -> Result<u64, AdminError> {
        self.ask(&Question::TryAgain { journal: journal.to_owned(), number }).await
    }

    /// Has a journal forget a follower that is gone for good, by its whole name: nothing is kept
    /// for it any more, nor what was set aside.
    ///
    /// # Errors
    /// [`AdminError`]: if the journal does not know it, [`AdminError::Refused`] names those that it knows.
    pub async fn forget(&self, journal: &str, follower: &str) -> Result<(), AdminError> {
        let (journal, follower) = (journal.to_owned(), follower.to_owned());
        self.ask(&Question::Forget { journal, follower }).await
    }

    /// Returns how long a question and its answer take.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn ping(&self) -> Result<Duration, AdminError> {
        let asked = Instant::now();
        self.ask::<()>(&Question::Ping).await?;
        Ok(asked.elapsed())
    }

    /// Has the node join a cluster through these seeds, as
    /// [`Cluster::join`](crate::node::Cluster::join): it forms one if its own address comes first.
    /// It goes on joining when this returns.
    ///
    /// # Errors
    /// [`AdminError`]; after [`AdminError::Unknown`] it may join all the same.
    pub async fn join<S: ToString>(
        &self,
        seeds: impl IntoIterator<Item = S>,
    ) -> Result<(), AdminError> {
        let seeds = seeds.into_iter().map(|seed| seed.to_string()).collect();
        self.ask(&Question::Join { seeds }).await
    }

    /// Has the node leave its cluster in order, and returns what it says when it has. The node
    /// itself goes on.
    ///
    /// # Errors
    /// [`AdminError`]; after [`AdminError::Unknown`] the node may leave all the same.
    pub async fn leave(&self) -> Result<String, AdminError> {
        self.ask(&Question::Leave).await
    }

    /// Has the node declare a member dead. There is no way back for it, so be sure that it is gone.
    ///
    /// # Errors
    /// [`AdminError`]; after [`AdminError::Unknown`] it may have done so.
    pub async fn down(&self, member: &Address) -> Result<(), AdminError> {
        self.ask(&Question::Down { node: member.to_string(), warn: false }).await
    }

    /// Does the same as [`down`](Self::down), and says what comes of it if the member still runs,
    /// as [`Cluster::down_with_warnings`](crate::node::Cluster::down_with_warnings). A node of an
    /// earlier version says nothing.
    ///
    /// # Errors
    /// [`AdminError`]; after [`AdminError::Unknown`] it may have done so.
    pub async fn down_with_warnings(&self, member: &Address) -> Result<Vec<String>, AdminError> {
        let question = Question::Down { node: member.to_string(), warn: true };
        self.ask(&question).await.map(Option::unwrap_or_default)
    }

    async fn ask<A: DeserializeOwned>(&self, question: &Question) -> Result<A, AdminError> {
        let answer = ask_admin(&self.at, (self.of.as_ref(), None), question).await?;
        serde_json::from_str(&answer).map_err(|error| {
            let node = node_of(&self.at);
            AdminError::Unreadable { node, why: misread(&error) }
        })
    }
}

/// Asks, and returns the answer as it came.
pub(super) async fn ask_admin(
    at: &RemoteRef,
    (of, by): (Option<&Address>, Option<&str>),
    question: &Question,
) -> Result<String, AdminError> {
    let asked = Asked {
        of: of.map(ToString::to_string),
        question: question.clone(),
        by: by.map(str::to_owned),
    };
    let text = serde_json::to_string(&asked)
        .map_err(|error| AdminError::Unreadable { node: node_of(at), why: error.to_string() })?;
    // Then nothing is sent.
    let is_away = at.peer().view().state == AssociationState::Backoff;
    let answer = at.ask_if_up::<String, String>(&text, patience(question, of.is_some())).await;
    answer.map_err(|why| match question.is_order() && may_be_taken(&why, is_away) {
        true => {
            let waits = matches!(why, AskError::Unreached { .. });
            let waits = if waits { "; it is sent if the same process is reached soon" } else { "" };
            AdminError::Unknown { node: node_of(at), why: format!("{why}{waits}") }
        }
        false => refused(at, why),
    })
}

/// Returns how long a node has for its answer, or another one that is asked through it.
fn patience(question: &Question, is_further: bool) -> Duration {
    // The node in between gives up first, and says on whom.
    let further = if is_further { FURTHER } else { Duration::ZERO };
    let more = match question {
        Question::Events(since)
        | Question::DeadLetters(since)
        | Question::Messages { since, .. } => since.wait(),
        Question::Leave => LEAVING,
        // A member asks the seeds first.
        Question::Join { .. } => FURTHER,
        _ => Duration::ZERO,
    };
    PATIENCE + further + more
}

/// Returns whether a node may have taken an order all the same.
fn may_be_taken(why: &AskError, is_away: bool) -> bool {
    match why {
        // The node has answered.
        AskError::ActorFailed(_) => false,
        AskError::Unreached { .. } if is_away => false,
        why => why.may_have_run(),
    }
}

/// Says why a question has no answer.
fn refused(at: &RemoteRef, why: AskError) -> AdminError {
    let node = node_of(at);
    match why {
        AskError::Failed(Reason::UnknownPath | Reason::UnknownManifest) => AdminError::Off { node },
        // The first release knows no questions.
        AskError::Tell(TellError::UnknownToPeer { .. }) => AdminError::Off { node },
        AskError::Failed(Reason::NotAccepted) => AdminError::NotAllowed { node },
        AskError::ActorFailed(text) => AdminError::from_reply(node, text),
        AskError::Failed(reason) => {
            let last = at.peer().view().last_message();
            let last = last.map_or_else(String::new, |why| format!(": {why}"));
            AdminError::Ask { node, why: AskError::Unreached { why: format!("{reason}{last}") } }
        }
        why => AdminError::Ask { node, why },
    }
}

/// Finds out to which actor system the node at an endpoint belongs: `tcp://10.0.0.7:2551`, say.
/// `client` says how it is to be reached.
///
/// # Errors
/// [`FindError`].
pub async fn find_system(
    endpoint: &Endpoint,
    client: impl FnOnce(NodeBuilder) -> NodeBuilder,
) -> Result<String, FindError> {
    probe_system(endpoint, client, &mut None).await
}

/// Does the same as [`find_system`], and stores the error of the link if there is one.
#[doc(hidden)]
pub async fn probe_system(
    endpoint: &Endpoint,
    client: impl FnOnce(NodeBuilder) -> NodeBuilder,
    link_error: &mut Option<LinkError>,
) -> Result<String, FindError> {
    let node = client(Node::builder(ASKING).client()).start().await?;
    let address = endpoint.with_system(ASKING)?;
    let admin = Admin::new(&node, &address)?;
    let asked = admin.ping().await;
    *link_error = admin.link_error();
    let found = node.core().peers.view(&address, |peer| peer.view().other_system.clone());
    node.shutdown(Duration::ZERO).await;
    match (found.flatten(), asked) {
        (Some(system), _) => Ok(system),
        (None, Ok(_)) => Ok(ASKING.to_owned()),
        (None, Err(error)) => Err(error.into()),
    }
}

/// Why it is not known to which system a node belongs.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum FindError {
    /// The client does not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The endpoint breaks the grammar.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// There is no way to the endpoint.
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    /// The node has not answered.
    #[error(transparent)]
    Ask(#[from] AdminError),
}

debug_in_words!(FindError);

fn since(after: Option<u64>, wait: Duration) -> Since {
    Since { after, wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX) }
}

/// Names a node as whoever asks has done: while its system is not known, by its endpoint alone.
fn node_of(at: &RemoteRef) -> String {
    let name = |address: &Address| match address.system() {
        ASKING => address.endpoint().to_string(),
        _ => address.to_string(),
    };
    at.path().address().map(name).unwrap_or_default()
}

/// How long a node has for an answer: a dial or a handshake that comes to nothing ends before, and
/// has a reason.
const PATIENCE: Duration = Duration::from_secs(6);
/// How much longer the answer of another node may take.
const FURTHER: Duration = Duration::from_secs(2);
/// How long it has to leave its cluster.
const LEAVING: Duration = Duration::from_secs(30);
