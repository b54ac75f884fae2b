//! The client side of a sync: compares version vectors, and exchanges the missing records until
//! both sides are complete or the byte limit is reached.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::delta::{Delta, MOST, Packed, between, is_foreign, pack};
use super::forks::{differing, splits};
use super::pdu::{EncodedDelta, Lack, Refusal, Request, SyncAnswer, SyncPdu};
use super::server::merge;
use super::tracker::{Noted, warn_of_missed};
use super::{SyncError, Synced};
use crate::address::Address;
use crate::codec::{CodecEntry, RemoteMessage, encode};
use crate::node::core::Core;
use crate::node::{AskError, RemoteRef};
use crate::service::journal::follow::{SERVICE_PATH, why_unanswered};
use crate::service::journal::status::Outflows;
use crate::store::{Outcome, Progress, Step, Store, StoreError, part_of};

/// The caller's state of a sync.
pub(super) struct Session {
    core: Arc<Core>,
    store: Store,
    journal: Arc<str>,
    pub(super) peer: Address,
    pub(super) max: Option<u64>,
    is_of_type: fn(&CodecEntry) -> bool,
    done: Synced,
    /// The current size limit of an exchange, in bytes per direction.
    pace: u64,
}

/// A version vector: the number of the last record that a store has of each part.
type Reached = HashMap<u128, u64>;

/// The progress of the transfer in one direction.
struct Direction {
    /// The receiver's current version vector.
    reached: Reached,
    /// The sender's version vector at the time of the greeting.
    goal: Reached,
    /// The size in bytes of the next record if that record did not fit, and 0 otherwise.
    next: u64,
    /// The number of records at the ends of their parts that were deleted before they could be
    /// transferred.
    gone: u64,
}

/// The result of a round of exchanges.
enum End {
    Whole,
    Exhausted,
    /// A part was changed concurrently, so the round must be repeated.
    Differs,
}

impl Session {
    pub(super) fn new(
        core: Arc<Core>,
        (store, journal): (Store, Arc<str>),
        peer: Address,
        is_of_type: fn(&CodecEntry) -> bool,
    ) -> Self {
        let (done, pace) = (Synced::default(), LEAST);
        Self { core, store, journal, peer, max: None, is_of_type, done, pace }
    }

    /// Runs the sync, and reports its result to the node's delivery status.
    pub(super) async fn run(self) -> Result<Synced, SyncError> {
        let noted = Noted::begin(&self.core, (&self.store, &self.journal), &self.peer).await;
        let ended = self.exchange_all().await;
        noted.end(&ended);
        ended
    }

    async fn exchange_all(mut self) -> Result<Synced, SyncError> {
        let began = Instant::now();
        // With a shared store, the message type may not have been checked yet.
        let first = self.read(|store, journal| store.first_format(journal)).await?;
        if let Some(format) =
            first.filter(|it| is_foreign(&self.core.registry, self.is_of_type, it))
        {
            return Err(self.other_type(&format));
        }
        for _ in 0..MOST_ROUNDS {
            let end = match self.round().await {
                Err(SyncError::Budget { .. }) if self.done.sent + self.done.received > 0 => {
                    End::Exhausted
                }
                end => end?,
            };
            if !matches!(end, End::Differs) {
                self.done.is_exhausted = matches!(end, End::Exhausted);
                self.done.took = began.elapsed();
                return Ok(self.done);
            }
        }
        Err(self.failed("others go on changing the same records"))
    }

    async fn round(&mut self) -> Result<End, SyncError> {
        let (there, here) = self.greet().await?;
        self.exchange(there, here).await
    }

    /// Exchanges version vectors and resolves any forks. Returns the outgoing and the incoming
    /// direction.
    async fn greet(&mut self) -> Result<(Direction, Direction), SyncError> {
        for _ in 0..MOST_FORKS {
            let mine = self.read(|store, journal| store.tables().progress(journal)).await?;
            let (theirs, differing) = self.ask_progress(&mine).await?;
            let (splits, mut forked) = self.compare(&mine, &theirs).await?;
            if !splits.is_empty() {
                self.store.write(splits).await?;
                continue;
            }
            forked.extend(differing);
            // Both sides detect a fork if their parts have the same length.
            forked.sort_unstable();
            forked.dedup();
            let (mine, theirs) = (reached(&mine), reached(&theirs));
            if forked.is_empty() {
                let there = Direction::new(theirs.clone(), mine.clone());
                return Ok((there, Direction::new(mine, theirs)));
            }
            for part in forked {
                let last = |all: &Reached| all.get(&part).copied().unwrap_or(0);
                self.split(part, last(&mine).min(last(&theirs))).await?;
            }
        }
        Err(self.failed("the copies of the journal differ too often"))
    }

    /// Sends the local version vector. Returns the peer's version vector, and the forked parts that
    /// the peer has detected.
    async fn ask_progress(
        &mut self,
        mine: &[Progress],
    ) -> Result<(Vec<Progress>, Vec<u128>), SyncError> {
        let greet = |room| Request::Greet { have: mine.to_vec(), room };
        let needed = self.done.bytes() + self.size_of(greet(u64::MAX)) + FRAME;
        let room = self.left(needed)?;
        match self.ask(greet(room)).await? {
            SyncAnswer::Greeted { have, differing } => Ok((have, differing)),
            _ => Err(self.failed(UNEXPECTED)),
        }
    }

    /// Returns the steps that repeat the peer's splits locally, and the forked parts that this side
    /// detects.
    async fn compare(
        &self,
        mine: &[Progress],
        theirs: &[Progress],
    ) -> Result<(Vec<Step>, Vec<u128>), SyncError> {
        let (mine, theirs) = (mine.to_vec(), theirs.to_vec());
        let compare = move |store: &Store, journal: &Arc<str>| {
            let splits = splits(store, journal, &mine, &theirs)?;
            Ok((splits, differing(store, journal, &mine, &theirs)?))
        };
        self.read(compare).await
    }

    /// Resolves a fork by moving the branch that was written later into a new part.
    ///
    /// The two stores are known to differ at the record `differs`. A binary search finds the first
    /// differing record. Records that either side has deleted count as equal.
    async fn split(&mut self, part: u128, mut differs: u64) -> Result<(), SyncError> {
        let mut last = 0;
        while differs - last > 1 {
            let middle = last + (differs - last) / 2;
            let (mine, theirs) = self.times(part, middle).await?;
            let is_same = mine == 0 || theirs == 0 || mine == theirs;
            if is_same { last = middle } else { differs = middle }
        }
        let (mine, theirs) = self.times(part, last + 1).await?;
        if mine < theirs {
            let split = Request::Split { part, after: last, time: theirs };
            return self.ask(split).await.map(drop);
        }
        let (journal, new) = (Arc::clone(&self.journal), part_of(last + 1, mine));
        self.store.write(vec![Step::Split { journal, part, after: last, new }]).await?;
        Ok(())
    }

    /// Returns the timestamps of a record in the local store and in the peer's store.
    async fn times(&mut self, part: u128, number: u64) -> Result<(u64, u64), SyncError> {
        let time =
            move |store: &Store, journal: &Arc<str>| store.tables().time_of(journal, part, number);
        let here = self.read(time).await?;
        match self.ask(Request::TimeOf { part, number }).await? {
            SyncAnswer::Time(there) => Ok((here, there)),
            _ => Err(self.failed(UNEXPECTED)),
        }
    }

    /// Transfers the records that existed at the time of the greeting, in both directions at once.
    async fn exchange(
        &mut self,
        mut there: Direction,
        mut here: Direction,
    ) -> Result<End, SyncError> {
        let mut arrived = Delta::default();
        loop {
            let lacks = here.lacks();
            let (frames, left) = self.room(lacks.len());
            let packed = self.pack(&there, left, !lacks.is_empty()).await?;
            let room = left - packed.encoded.size().min(left);
            if packed.records == 0 && (lacks.is_empty() || here.next > room || room == 0) {
                let end = self.take(arrived).await?;
                let is_all = lacks.is_empty() && packed.next == 0;
                let needed = packed.next.max(here.next).max(LITTLE).saturating_add(frames + 16);
                if !is_all {
                    return self.exhausted(needed);
                }
                if matches!(end, End::Whole) {
                    self.warn_of_gone((there.gone.max(there.left()), here.gone));
                }
                return Ok(end);
            }
            // A record that exceeds the current exchange size is transferred alone.
            let room = room.min(self.pace.max(here.next));
            let (encoded, unpacks) = (packed.encoded, cfg!(feature = "lz4"));
            let request = Request::Exchange { encoded, lacks, room, unpacks };
            let (answer, differs_here) = self.ask_and_store(request, arrived).await?;
            let SyncAnswer::Exchanged { encoded, next, differs } = answer else {
                return Err(self.failed(UNEXPECTED));
            };
            self.done.sent += packed.records;
            arrived = self.open(&encoded)?;
            if here.next > 0 && packed.records == 0 && arrived.passed.is_empty() {
                // The peer did not send its next record, although the request allowed enough bytes.
                return Err(self.failed(UNEXPECTED));
            }
            let missed = (if differs { 0 } else { packed.missed }, arrived.missed());
            warn_of_missed(&self.core, &self.journal, &self.peer, missed);
            there.note(packed.reached, packed.next);
            here.note(arrived.reached(), next);
            if differs || differs_here {
                // Discard the new records if the previous delta was rejected, because they may
                // depend on the rejected records.
                let rest = if differs_here { Delta::default() } else { arrived };
                return self.take(rest).await.map(|_| End::Differs);
            }
        }
    }

    /// Logs how many records at the ends of their parts were deleted, if the count has changed.
    /// Every sync finds the same records missing until a later record of the same writer is
    /// transferred.
    fn warn_of_gone(&self, gone: (u64, u64)) {
        let (at, peer) = ((&self.store, &self.journal), self.peer.to_string().into());
        if Outflows::of(&self.core).sync(at, &peer).note_gone(gone.0.saturating_add(gone.1)) {
            warn_of_missed(&self.core, &self.journal, &self.peer, gone);
        }
    }

    /// Returns the framing overhead of an exchange, and the remaining budget for records, both in
    /// bytes.
    fn room(&self, lacks: usize) -> (u64, u64) {
        let frames = 2 * FRAME + FIELDS + (self.journal.len() + lacks * LACK) as u64;
        let max = self.max.unwrap_or(u64::MAX);
        (frames, max.saturating_sub(self.done.bytes() + frames))
    }

    /// Sends a request while storing the previously received records. Returns the answer, and
    /// whether any of those records do not continue the local records of their part.
    async fn ask_and_store(
        &mut self,
        request: Request,
        arrived: Delta,
    ) -> Result<(SyncAnswer, bool), SyncError> {
        let (store, journal) = (self.store.clone(), Arc::clone(&self.journal));
        let began = Instant::now();
        let (answer, stored) = tokio::join!(self.ask(request), merge(&store, &journal, arrived));
        self.keep_pace(began.elapsed());
        let differs = self.stored(stored?);
        Ok((answer?, differs))
    }

    /// Decodes a received delta and checks its message type.
    fn open(&self, encoded: &EncodedDelta) -> Result<Delta, SyncError> {
        let delta = encoded.open().map_err(|fault| self.failed(&fault.to_string()))?;
        let Some(message) = delta.foreign(&self.core.registry, self.is_of_type) else {
            return Ok(delta);
        };
        Err(self.other_type(message))
    }

    fn other_type(&self, message: &str) -> SyncError {
        let (peer, journal) = (self.peer.clone(), self.journal.to_string());
        SyncError::OtherType { peer, journal, message: message.to_owned() }
    }

    /// Reads and encodes records for the peer. If the peer has records to send too, uses only half
    /// of the remaining budget.
    async fn pack(
        &self,
        there: &Direction,
        left: u64,
        has_more_there: bool,
    ) -> Result<Packed, SyncError> {
        if there.lacks().is_empty() {
            return Ok(Packed::default());
        }
        let share = if has_more_there { left / 2 } else { left };
        // At the start of a sync, a large record may use the whole budget.
        let most = if self.done.sent + self.done.received > 0 { share } else { left };
        let (reached, goal, pace) = (there.reached.clone(), there.goal.clone(), self.pace);
        let pack = move |store: &Store, journal: &Arc<str>| {
            let unpacks = cfg!(feature = "lz4");
            let pack = |room| pack((store, journal), (&reached, &goal), room, unpacks);
            let packed = pack(share.min(pace))?;
            let is_large = packed.records == 0 && (1..=most).contains(&packed.next);
            if is_large { pack(packed.next) } else { Ok(packed) }
        };
        self.read(pack).await
    }

    /// Adapts the exchange size to the duration of the last exchange, so that slow networks get
    /// small exchanges.
    fn keep_pace(&mut self, took: Duration) {
        if took < PACE.start {
            self.pace = (2 * self.pace).min(MOST as u64);
        } else if took > PACE.end {
            self.pace = (self.pace / 2).max(LEAST);
        }
    }

    /// Stores the last received delta of a round.
    async fn take(&mut self, arrived: Delta) -> Result<End, SyncError> {
        let stored = merge(&self.store, &self.journal, arrived).await?;
        Ok(if self.stored(stored) { End::Differs } else { End::Whole })
    }

    /// Counts the newly stored records. Returns whether any received records do not continue the
    /// local records of their part.
    fn stored(&mut self, stored: Outcome) -> bool {
        let Outcome::Merged { new, differs } = stored else { return false };
        self.done.received += new;
        differs
    }

    /// Ends the session at the byte limit. Fails with `SyncError::Budget` if no record was
    /// transferred, because later syncs would make no progress either.
    fn exhausted(&self, needed: u64) -> Result<End, SyncError> {
        match self.max {
            Some(max) if self.done.sent + self.done.received == 0 => {
                Err(SyncError::Budget { max, needed: needed.saturating_add(self.done.bytes()) })
            }
            _ => Ok(End::Exhausted),
        }
    }

    /// Returns the budget that remains after a total of `needed` bytes, or fails if `needed`
    /// exceeds the limit.
    fn left(&self, needed: u64) -> Result<u64, SyncError> {
        let Some(max) = self.max else { return Ok(u64::MAX) };
        max.checked_sub(needed).ok_or(SyncError::Budget { max, needed: needed + LITTLE })
    }

    async fn ask(&mut self, request: Request) -> Result<SyncAnswer, SyncError> {
        let pdu = SyncPdu { journal: self.journal.to_string(), request };
        let Some(service) = RemoteRef::to_service(&self.core, SERVICE_PATH, &self.peer) else {
            let why = self.core.peer(&self.peer).err().map(|error| error.to_string());
            return Err(self.failed(&why.unwrap_or_default()));
        };
        // The budget must cover the largest possible answer too.
        let needed = self.done.bytes() + size(&pdu) + FRAME;
        self.left(needed.saturating_add(pdu.request.largest_answer()))?;
        self.done.bytes_sent += size(&pdu);
        let answer = service.ask_if_up::<_, SyncAnswer>(&pdu, PATIENCE).await;
        let answer = answer.map_err(|error| match (why_unanswered(&error), error) {
            (Some(why), _) => self.failed(why),
            (None, AskError::Failed(reason)) => {
                let last = self.core.peers.view(&self.peer, |peer| peer.view().last_message());
                let last = last.flatten().map_or_else(String::new, |why| format!(", {why}"));
                self.failed(&format!("{reason}{last}"))
            }
            (None, error) => self.failed(&error.to_string()),
        })?;
        self.done.bytes_received += size(&answer);
        let (peer, journal) = (self.peer.clone(), self.journal.to_string());
        match answer {
            SyncAnswer::Refused(Refusal::Closed) => Err(SyncError::Closed { peer, journal }),
            SyncAnswer::Refused(Refusal::OtherType(message)) => {
                Err(SyncError::OtherType { peer, journal, message })
            }
            SyncAnswer::Refused(Refusal::Failed(why)) => Err(SyncError::Failed { peer, why }),
            SyncAnswer::Refused(Refusal::Room(bytes)) => {
                let max = self.max.unwrap_or(u64::MAX);
                let needed = bytes.saturating_add(self.done.bytes() + LITTLE);
                Err(SyncError::Budget { max, needed })
            }
            answer => Ok(answer),
        }
    }

    fn size_of(&self, request: Request) -> u64 {
        size(&SyncPdu { journal: self.journal.to_string(), request })
    }

    /// Runs `read` on a blocking thread.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Store, &Arc<str>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, SyncError> {
        let (store, journal) = (self.store.clone(), Arc::clone(&self.journal));
        let read = self.store.block(&self.core, move || read(&store, &journal)).await;
        Ok(read.ok_or_else(|| self.failed("this node has stopped"))??)
    }

    fn failed(&self, why: &str) -> SyncError {
        SyncError::Failed { peer: self.peer.clone(), why: why.to_owned() }
    }
}

impl Synced {
    fn bytes(&self) -> u64 {
        self.bytes_sent + self.bytes_received
    }
}

impl Direction {
    fn new(reached: Reached, goal: Reached) -> Self {
        Self { reached, goal, next: 0, gone: 0 }
    }

    /// Returns the range of records that remains to be transferred for each incomplete part.
    fn lacks(&self) -> Vec<Lack> {
        let lack = |(part, until): (&u128, &u64)| {
            let after = self.reached.get(part).copied().unwrap_or(0);
            (after < *until).then_some(Lack { part: *part, after, until: *until })
        };
        self.goal.iter().filter_map(lack).collect()
    }

    /// Counts the records that remain to be transferred.
    fn left(&self) -> u64 {
        let left = |lack: &Lack| between(lack.part, lack.after, lack.until);
        self.lacks().iter().map(left).fold(0, u64::saturating_add)
    }

    /// Advances the receiver's version vector. `next` is the size in bytes of the next record if
    /// that record did not fit.
    fn note(&mut self, passed: Reached, next: u64) {
        if passed.is_empty() && next == 0 {
            // The sender has deleted the remaining records.
            self.gone = self.gone.max(self.left());
            self.goal.clear();
        }
        self.reached.extend(passed);
        self.next = next;
    }
}

fn reached(progress: &[Progress]) -> Reached {
    progress.iter().map(|it| (it.part, it.last)).collect()
}

/// Returns the encoded size of a message in bytes, including framing.
fn size<M: RemoteMessage>(message: &M) -> u64 {
    let mut bytes = Vec::new();
    // The error can be ignored, because a message that cannot be encoded is never sent.
    drop(encode(message, &mut bytes));
    bytes.len() as u64 + FRAME
}

/// The timeout for each request.
const PATIENCE: Duration = Duration::from_secs(60);
/// The target duration of an exchange. The exchange size doubles after a faster exchange, and
/// halves after a slower exchange.
const PACE: Range<Duration> = Duration::from_millis(250)..Duration::from_secs(2);
/// The initial and minimum exchange size in bytes.
const LEAST: u64 = 64 << 10;
/// The maximum number of rounds. A new round starts when a part was changed concurrently.
const MOST_ROUNDS: u32 = 8;
/// The maximum number of greetings per round. Each diverged copy of a store file can require
/// another greeting.
const MOST_FORKS: u32 = 64;
/// The maximum framing overhead of a message in bytes: paths, names, numbers and the
/// acknowledgement.
const FRAME: u64 = 160;
/// The estimated size in bytes of an exchange with a small record, used while the size of the next
/// record is unknown.
const LITTLE: u64 = 1_024;
/// The maximum size in bytes of the fields of an exchange request and its answer, excluding
/// records, names and `Lack` entries.
const FIELDS: u64 = 48;
/// The maximum encoded size of a `Lack` in bytes.
const LACK: usize = 37;
const UNEXPECTED: &str = "it gives an answer to another question";
