//! What an operator asks a running node: who is there, what is wrong, what was lost, and why.
//!
//! Floor 6. A node answers at `/system/admin` if its [builder](crate::node::NodeBuilder::admin)
//! says so; the command line `tellwire`, the page and programs ask there, through [`Admin`].
//!
//! ```text
//!   tellwire members ──▶ /system/admin ──▶ /system/admin of another member, if that one is meant
//!   browser ─▶ the page of a node ────────────┘
//! ```
//! Question and answer are JSON in messages of type `String`, so that nodes of different versions
//! understand what both know.

mod answer;
mod client;
mod compat;
mod diagnostics;
#[cfg(feature = "entities")]
mod entities;
#[cfg(not(feature = "entities"))]
#[path = "no_entities.rs"]
mod entities;
#[cfg(any(feature = "metrics", feature = "page"))]
mod figures;
mod joining;
#[cfg(feature = "store")]
mod journals;
#[cfg(not(feature = "store"))]
#[path = "no_journals.rs"]
mod journals;
#[cfg(feature = "page")]
mod page;
mod passing;
mod plain;
mod question;
mod recent;
mod record;
#[cfg(feature = "metrics")]
mod recorder;
mod recording;
mod report;
mod silence;
mod taps;
mod turns;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

#[doc(hidden)]
pub use self::client::probe_system;
pub use self::client::{Admin, AdminError, FindError, find_system};
pub use self::compat::AdminErrorKind;
#[doc(hidden)]
#[expect(deprecated, reason = "the released paths of these functions")]
pub use self::compat::{cause_of, lacks_entity_key, merge_alike, say_once};
#[doc(hidden)]
#[cfg(feature = "entities")]
pub use self::entities::entity_at;
pub use self::recording::{MessageKind, RecordedMessage, Recording, RecordingHead, Way};
pub use self::report::{
    AsideReport, Counts, DowningReport, EntitiesReport, GroupReport, LinkReport, MemberReport,
    NodeReport, Recent, RecentEntry,
};

use self::answer::answer;
use self::passing::pass_on;
use self::question::{Asked, PATH, Question};
use self::recent::Records;
use self::turns::{Turn, Turns};
use crate::address::Address;
use crate::event::Reason;
use crate::node::{
    Delivery, Mailbox, Node, NodeBuilder, Peers, Refused, RegisterError, ReplyTo, WeakNode,
};

impl NodeBuilder {
    /// Answers the questions of operators, and takes a few commands, such as to leave the cluster:
    /// [`Peers::Trusted`] is members, nodes that are authenticated, and programs on this machine.
    ///
    /// Who may ask one member may ask all of them through it, as long as they take questions of
    /// members.
    ///
    /// ```no_run
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// use tellwire::{Node, node::Peers};
    ///
    /// let shop = Node::builder("Shop").listen("tcp://127.0.0.1:2551").admin(Peers::Trusted).start().await?;
    /// # Ok(()) }
    /// ```
    pub fn admin(self, from: Peers) -> Self {
        self.before_opening(|node| Ok(serve(node, from)?))
    }
}

fn serve(node: &Node, from: Peers) -> Result<(), RegisterError> {
    Records::of(node);
    let [at_once, waiting] = [(); 2].map(|()| Turns::new(AT_A_TIME));
    let mailbox = Questions { node: node.downgrade(), at_once, waiting };
    node.registration(PATH).accept::<String, _>(mailbox).only_from(from).register().map(drop)
}

/// Takes the questions, each of which is answered by a task of its own.
struct Questions {
    node: WeakNode,
    at_once: Arc<Turns>,
    /// The turns of those that wait for something to happen, which take none of the others.
    waiting: Arc<Turns>,
}

impl Mailbox<String> for Questions {
    fn try_deliver(&self, delivery: Delivery<String>) -> Result<(), Refused<String>> {
        let (Some(asker), Some(node)) = (delivery.envelope.reply, self.node.upgrade()) else {
            // Without an asker there is nobody to answer.
            return Ok(());
        };
        match self.admit(&delivery.message, &node.address(), &asker.who()) {
            Ok((asked, turn)) => {
                node.core().tasks.spawn(work(self.node.clone(), asked, asker, turn))
            }
            Err(why) => asker.fail_with(why),
        }
        Ok(())
    }
}

impl Questions {
    /// Reads a question and takes its turn, or says in words why not.
    fn admit(
        &self,
        asked: &str,
        own: &Address,
        by: &str,
    ) -> Result<((Option<Address>, Asked), Turn), String> {
        let (of, asked) = Asked::read(asked, own)?;
        let turns = if asked.question.waits() { &self.waiting } else { &self.at_once };
        // The member that it is passed on to counts it among those of this node, of which one asker
        // must not have all.
        let count = if of.is_some() { 2 } else { 1 };
        let turn = turns.take(by, count).ok_or("too many questions wait already; ask again later");
        Ok(((of, asked), turn?))
    }
}

/// Answers a question, whose turn ends with that.
async fn work(node: WeakNode, (of, asked): (Option<Address>, Asked), asker: ReplyTo, turn: Turn) {
    let (by, question) = (asked.who(asker.who()), asked.question);
    let is_to_leave = matches!(question, Question::Leave);
    let answered = match of {
        // Also for one who is gone: that member has it all the same.
        Some(other) => tokio::select! { biased;
            answered = pass_on(&node, &other, &question, &by) => answered,
            () = closing(&node), if question.waits() => match is_to_leave {
                true => Err(UNSEEN.to_owned()),
                false => return asker.fail(Reason::NodeStopped),
            },
        },
        None if question.waits() => tokio::select! { biased;
            answered = answer(&node, question, &by) => answered,
            () = unheard(&asker) => return,
            () = closing(&node) => match is_to_leave {
                true => Ok(serde_json::json!(SHUTS_DOWN).to_string()),
                false => return asker.fail(Reason::NodeStopped),
            },
        },
        None => answer(&node, question, &by).await,
    };
    match answered {
        // One who has followed events and is gone needs none.
        Ok(_) if !asker.is_heard() => drop(asker),
        Ok(answer) => asker.answer(&answer),
        Err(why) => asker.fail_with(why),
    }
    drop(turn);
}

/// Waits until the node shuts down: from then on, each open question keeps it from leaving.
async fn closing(node: &WeakNode) {
    while node.upgrade().is_some_and(|node| !node.core().directory.is_closing()) {
        sleep(LOOK_EVERY).await;
    }
}

/// Waits until the asker is gone, or has given up.
async fn unheard(asker: &ReplyTo) {
    let (asked, patience, mut silent) = (Instant::now(), asker.wait(), 0);
    while silent < GONE && patience.is_none_or(|patience| asked.elapsed() <= patience) {
        sleep(LOOK_EVERY).await;
        silent = if asker.is_heard() { 0 } else { silent + 1 };
    }
}

/// The answer to an order to leave that a shutdown has overtaken.
const SHUTS_DOWN: &str = "this node shuts down, and leaves with that; its log says how that ends";
/// The same, where the node has only passed the order on.
const UNSEEN: &str = "the node that passed the order on shuts down, and does not see what comes of \
    it: `tellwire members` at another one shows that";
/// Questions that are answered at a time, and as many that wait.
const AT_A_TIME: usize = 1_024;
/// The time between two looks whether an asker is still there.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Looks in a row that find no link to one who is gone: a link that broke is soon there again.
const GONE: u32 = 3;

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::node::peer::Peer;
    use crate::transport::InProcessNetwork;

    #[tokio::test(start_paused = true)]
    async fn the_questions_of_one_who_is_gone_wait_no_longer() {
        let network = InProcessNetwork::new();
        let builder = || Node::builder("Shop").transport(network.clone());
        let node = builder().listen("mem://shop:1").admin(Peers::Trusted).start().await.unwrap();
        let client = builder().client().start().await.unwrap();
        let admin = Admin::new(&client, &node.address()).unwrap();
        let last = admin.events(None, Duration::ZERO).await.unwrap().last;
        let asked = async move { admin.events(Some(last), Duration::from_secs(30)).await };
        let asked = tokio::spawn(asked);
        let waits = || {
            let unanswered = |peer: Arc<Peer>| peer.unanswered.load(Ordering::Relaxed) > 0;
            node.core().peers.remote().into_iter().any(unanswered)
        };
        while !waits() {
            sleep(Duration::from_millis(1)).await;
        }
        client.shutdown(Duration::ZERO).await;
        let gone = Instant::now();
        while waits() {
            sleep(Duration::from_millis(100)).await;
        }
        assert!(gone.elapsed() < Duration::from_secs(10), "{:?}", gone.elapsed());
        asked.await.unwrap().unwrap_err();
    }
}
