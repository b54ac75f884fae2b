//! Members file: a persistent list of the members of a node's last cluster. See [`MembersFile`].
//!
//! A node that starts with a members file behaves like a node that rejoins after its membership has
//! ended: the node does not treat silence as proof that no cluster exists. The file is plain text,
//! with one address per line:
//!
//! ```text
//! # tellwire members 1 of 6b24a149b9cb09f7
//! tcp://Shop@10.0.0.7:2551
//! ```
//!
//! A node that is admitted to a cluster other than the cluster in its file records the new cluster
//! immediately. The node adds the line `# entering ADDRESS` with its own address, because the node
//! does not count in the new cluster until it is `Up`.
//!
//! If there are several data centres, a line `# in north: ADDRESS` follows for each member. A line
//! `# as db: ADDRESS` records each role of a member, up to a file size of 64 KiB.
//! `tests/golden/members-1.txt` pins the format.
//!
//! A line `# voters: ADDRESS ADDRESS` lists a set of voters that may still be running the cluster,
//! beginning with the oldest. Version `06f4296f` reads the line as a comment.
//!
//! A line `# store ID GENERATION KIND` names a store that has data of a kind of entities. That
//! line is a comment for `06f4296f` too.
//!
//! # Forming a cluster from members files
//!
//! Restarted nodes form a cluster only if they are *sufficient*, which means that they would have
//! won the downing decision. With `KeepMajority`, they must be more than half of the former
//! members, or exactly half including the oldest member, if the oldest also has the lowest address.
//!
//! - Former members count by address and by their former roles. A file lists only the oldest 64
//!   members, and only the listed members count. If the files omit members or lack roles, a side
//!   can be sufficient according to its files while the other side is still running.
//! - Nodes count each other only if their settings match. After a power failure, a node with a
//!   wrong value stays out, and the rest continue if they are sufficient and a majority. The file
//!   does not record the strategy, so nodes that have met no differing node apply their current
//!   strategy.
//! - A member stays in the file until it is removed, even if its shutdown did not finish. Such a
//!   member also counts for nodes that were downed in the meantime.
//! - Singletons and entities wait for missing members, which may still be running behind a
//!   partition. With five members, the wait lasts up to about 20 s. It counts from startup, or from
//!   the exit of a member that kept the nodes out. The wait applies as long as any of the nodes
//!   that formed the cluster is a member.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::address::Address;
use crate::deterministic::watch;
use crate::diagnostic::{Code, Diagnostic};
use crate::files::{copy_ownership, display_path, fsync_parent, private_options};
use crate::membership::ClusterId;
use crate::membership::event::StopCause;
use crate::membership::machine::{MAX_SEEDS, Phase};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::voters::VoterSet;
use crate::node::cluster::Cluster;
use crate::node::cluster::ClusterView;
use crate::node::cluster::seeds::{SeedError, SeedRules};
use crate::node::cluster::seeds_file::{MAX_FILE_BYTES, SeedsFile};
use crate::node::core::Core;
use crate::node::observers::log_warning;

/// The contents of a members file: the node's record of its last cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MembersRecord {
    pub(crate) cluster: ClusterId,
    /// The oldest members, ordered by age. They are enough to find the other members.
    pub(crate) members: Vec<Address>,
    /// The data centre of each entry in `members`. Empty if all members are in the same data
    /// centre.
    centres: Vec<String>,
    /// Pairs of a role and a member with that role. The downing strategy may count members by role.
    pub(crate) roles: Vec<(String, Address)>,
    /// Whether this node was admitted but was not yet `Up`, and is therefore missing from
    /// `members`.
    pub(crate) is_not_yet_up: bool,
    /// The voter sets of which a new cluster needs a quorum before this node counts toward it.
    pub(crate) voters: Vec<VoterSet>,
    pub(crate) kind_files: KindFiles,
}

/// The stores that have data of entity kinds, each with how often it has been reclaimed.
pub(crate) type KindFiles = BTreeMap<KindFile, u64>;

/// A file or a database that has data of a kind of entities.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KindFile {
    pub(crate) kind: String,
    /// The ID of the store.
    pub(crate) store: u128,
}

#[cfg(feature = "entities")]
impl Cluster {
    /// Returns the stores that this node remembers.
    pub(crate) fn kind_files(&self) -> KindFiles {
        self.shared.kind_files.borrow().clone()
    }

    /// Returns whether a store has been added to the members file, but is not yet on the disk.
    pub(crate) fn is_recording(&self, file: &KindFile) -> bool {
        let recorded = self.shared.recorded_kind_files.borrow();
        recorded.as_ref().is_some_and(|recorded| !recorded.contains_key(file))
            && self.shared.kind_files.borrow().contains_key(file)
    }

    /// Waits until [`Self::is_recording`] is false.
    pub(crate) async fn when_recorded(&self, file: &KindFile) {
        let mut writes = self.shared.recorded_kind_files.subscribe();
        while self.is_recording(file) && writes.changed().await.is_ok() {}
    }

    /// Adds a store to the members file.
    pub(crate) fn remember_kind_file(&self, file: KindFile, generation: u64) {
        self.shared.kind_files.send_if_modified(|files| {
            let is_new = match files.get(&file) {
                Some(known) => *known < generation,
                // The name comes from a peer, and must fit into a line.
                None => files.len() < MAX_KIND_FILES && !file.kind.contains(char::is_control),
            };
            if is_new {
                files.insert(file, generation);
            }
            is_new
        });
    }
}

impl MembersRecord {
    /// Returns the members grouped by data centre, or an empty list if there is only one data
    /// centre.
    pub(crate) fn by_centre(&self) -> Vec<Vec<Address>> {
        let mut groups = vec![Vec::new(); self.centres.len()];
        for (member, centre) in self.members.iter().zip(&self.centres) {
            let first = self.centres.iter().position(|other| other == centre).unwrap_or_default();
            groups[first].push(member.clone());
        }
        groups.retain(|members| !members.is_empty());
        groups
    }

    /// Returns whether this record should replace `written`, the current contents of the file.
    ///
    /// A node that is not yet `Up` keeps its old record, unless that record was also written before
    /// the node was `Up`, or the new record has additional members. With the old record, the node
    /// would not count those members against its own side of a partition.
    fn replaces(&self, written: Option<&Self>) -> bool {
        let is_outdated = |old: &Self| {
            let has_new_members = self.members.iter().any(|member| !old.members.contains(member));
            old.is_not_yet_up || has_new_members
        };
        written != Some(self) && (!self.is_not_yet_up || written.is_some_and(is_outdated))
    }
}

/// The file that lists the members of a node's last cluster.
#[derive(Debug, Clone)]
pub(crate) struct MembersFile {
    pub(crate) path: PathBuf,
    pub(crate) rules: SeedRules,
}

impl MembersFile {
    /// Reads the file at startup, and checks that it can be written, without changing it.
    ///
    /// Returns the cause and the remedy if the file is unusable.
    pub(crate) fn open(&self) -> Result<Option<MembersRecord>, String> {
        let record = self.read().map_err(|reason| {
            format!(
                "{reason}; correct the path or repair the file, or delete the file if this node \
                 may forget its cluster"
            )
        })?;
        check_writable(&self.target()).map_err(|error| {
            format!(
                "the file cannot be written: {error}; choose a file in an existing directory that \
                 this user can write"
            )
        })?;
        Ok(record)
    }

    /// Reads the file. Returns `None` if the file is missing or empty, as on the first start.
    fn read(&self) -> Result<Option<MembersRecord>, String> {
        if !self.path.exists() {
            return Ok(None);
        }
        let file = SeedsFile { path: self.path.clone(), rules: self.rules.clone() };
        let text = file.read_text()?;
        if text.trim().is_empty() {
            return Ok(None);
        }
        let first = text.lines().next().unwrap_or_default();
        let id = first
            .trim()
            .strip_prefix(HEADER_PREFIX)
            .and_then(|id| u64::from_str_radix(id, 16).ok());
        let id = id.ok_or("the first line is not a members file header")?;
        let is_not_yet_up = text.lines().any(|line| line.trim() == self.not_yet_up_line());
        let members = file.read().map_err(|error| match error {
            SeedError::File { why, .. } => why,
            other => other.to_string(),
        })?;
        let mut centres = vec![String::new(); members.len()];
        let mut roles = Vec::new();
        for line in text.lines() {
            let Some((prefix, member)) = line.trim().rsplit_once(": ") else { continue };
            let Some(index) = members.iter().position(|address| address.as_str() == member) else {
                continue;
            };
            if let Some(centre) = prefix.strip_prefix(DATA_CENTRE_PREFIX) {
                centre.clone_into(&mut centres[index]);
            } else if let Some(role) = prefix.strip_prefix(ROLE_PREFIX) {
                roles.push((role.to_owned(), members[index].clone()));
            }
        }
        let centres = clear_if_uniform(centres);
        Ok(Some(MembersRecord {
            cluster: ClusterId::new(id),
            members,
            centres,
            roles,
            is_not_yet_up,
            voters: text.lines().filter_map(parse_voters).collect(),
            kind_files: text.lines().filter_map(parse_kind_file).collect(),
        }))
    }

    /// Returns the line that marks this node as not yet `Up`.
    fn not_yet_up_line(&self) -> String {
        format!("# entering {}", self.rules.own_address)
    }

    /// Writes the file. Symbolic links are followed and left in place.
    fn write(&self, record: &MembersRecord) -> io::Result<()> {
        let mut text = format!("{HEADER_PREFIX}{}\n", record.cluster);
        for member in &record.members {
            text += &format!("{member}\n");
        }
        for (member, centre) in record.members.iter().zip(&record.centres) {
            text += &format!("{DATA_CENTRE_PREFIX}{centre}: {member}\n");
        }
        if record.is_not_yet_up {
            text += &format!("{}\n", self.not_yet_up_line());
        }
        let voters = record.voters.iter().map(format_voters);
        let roles =
            record.roles.iter().map(|(role, member)| format!("{ROLE_PREFIX}{role}: {member}\n"));
        let files = record.kind_files.iter().map(|(KindFile { kind, store }, generation)| {
            format!("{STORE_PREFIX}{store:032x} {generation} {kind}\n")
        });
        for section in [String::from_iter(voters), roles.collect(), files.collect()] {
            // A larger file would be refused, and a partial list would be wrong.
            if ((text.len() + section.len()) as u64) < MAX_FILE_BYTES {
                text += &section;
            }
        }
        let path = self.target();
        // A bind-mounted file can be overwritten, but not replaced by a rename.
        replace(&path, &text).or_else(|error| overwrite(&path, &text).map_err(|_| error))
    }

    /// Writes the file on a thread of its own, because a runtime cannot shut down while one of its
    /// blocking tasks hangs.
    ///
    /// A blocking task waits for that thread, so that a healthy write ends before the process
    /// exits, and a paused clock stands still meanwhile. The task gives up once the caller is gone.
    async fn write_in_background(&self, core: &Core, record: MembersRecord) -> io::Result<()> {
        let file = self.clone();
        let (thread_tx, thread_rx) = mpsc::sync_channel(1);
        let write = move || drop(thread_tx.send(file.write(&record)));
        thread::Builder::new().name("tellwire-members".to_owned()).spawn(write)?;
        let (result_tx, result_rx) = oneshot::channel();
        core.tasks.runtime.spawn_blocking(move || {
            loop {
                match thread_rx.recv_timeout(SLOW_WRITE) {
                    Ok(result) => return drop(result_tx.send(result)),
                    Err(RecvTimeoutError::Timeout) if !result_tx.is_closed() => {}
                    Err(_) => return,
                }
            }
        });
        result_rx.await.map_err(io::Error::other)?
    }

    /// Returns the path of the file, after following symbolic links.
    fn target(&self) -> PathBuf {
        let mut path = self.path.clone();
        for _ in 0..MAX_SYMLINKS {
            let Ok(target) = fs::read_link(&path) else { break };
            path = path.parent().unwrap_or(Path::new("")).join(target);
        }
        path
    }
}

/// Fails if the file can be neither replaced nor overwritten. A failure that may be temporary, such
/// as a full disk, is left to the retries of the running node.
fn check_writable(path: &Path) -> io::Result<()> {
    use ErrorKind::{NotADirectory, NotFound, PermissionDenied, ReadOnlyFilesystem};

    if path.file_name().is_none() {
        return Err(io::Error::other("the path has no file name"));
    }
    if File::options().write(true).open(path).is_ok() {
        return Ok(());
    }
    let temp = temp_path(path);
    let result = private_options().create_new(true).open(&temp).map(drop);
    result.and_then(|()| fs::remove_file(&temp)).or_else(|error| match error.kind() {
        NotFound | NotADirectory | PermissionDenied | ReadOnlyFilesystem => Err(error),
        _ => Ok(()),
    })
}

/// Replaces a file atomically, so that a crash leaves either the old or the new contents. The new
/// file inherits the owner, group and mode of the old file.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let temp = temp_path(path);
    // A temporary file left by a crash may have any mode, so do not reuse it.
    fs::remove_file(&temp).or_else(|error| match error.kind() {
        ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    })?;
    let mut changes_owner = false;
    let result = private_options().create_new(true).open(&temp).and_then(|mut file| {
        changes_owner = path.exists() && !copy_ownership(&file, path)?;
        if changes_owner && File::options().write(true).open(path).is_ok() {
            return Err(io::Error::other("replacing the file would change its owner or group"));
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temp, path)?;
        fsync_parent(path)
    });
    if changes_owner && result.is_ok() {
        log_warning(&format!(
            "replaced {}, but could not preserve its owner and group",
            display_path(path)
        ));
    }
    result.inspect_err(|_| {
        // Remove the incomplete temporary file, which would only waste space.
        drop(fs::remove_file(&temp));
    })
}

/// Overwrites an existing file in place, and restores the old contents if the write fails.
///
/// A single write covers the whole length of the old contents, so that a crash leaves no partial
/// line.
fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let before = fs::read(path)?;
    let mut file = File::options().write(true).open(path)?;
    let mut padded = text.as_bytes().to_vec();
    padded.resize(padded.len().max(before.len()), b'\n');
    let result = file.write_all(&padded).and_then(|()| file.sync_all());
    let (result, length) = match result {
        Ok(()) => (Ok(()), text.len()),
        Err(error) => {
            (file.rewind().and_then(|()| file.write_all(&before)).and(Err(error)), before.len())
        }
    };
    // Truncating also frees newly allocated blocks. A block whose first write has failed would
    // contain zeros after a crash, regardless of later writes.
    file.set_len(length as u64).and(result)
}

/// Keeps the members file up to date until the node stops.
pub(crate) async fn run(core: Arc<Core>, file: MembersFile, cluster: Cluster) {
    let written = file.read().ok().flatten();
    let write = |record| file.write_in_background(&core, record);
    keep_current(&core, cluster, &display_path(&file.path), written, write).await;
}

/// Passes each new record to `write` until the node stops, and reports writes that fail or hang.
/// `written` is the initial content of the file, and `name` identifies the file in reports.
pub(super) async fn keep_current<F: Future<Output = io::Result<()>>>(
    core: &Core,
    cluster: Cluster,
    name: &str,
    mut written: Option<MembersRecord>,
    write: impl Fn(MembersRecord) -> F,
) {
    let mut view = cluster.view();
    let mut recorder = Recorder::new(&cluster);
    let failover = Arc::clone(cluster.failover());
    let recorded_kind_files = cluster.shared.recorded_kind_files.clone();
    let initial_kind_files = recorder.kind_files.borrow().clone();
    recorded_kind_files.send_replace(Some(initial_kind_files));
    drop(cluster);
    let report = |problem: &str, cause: &str| {
        let message = format!(
            "{problem}; until a write succeeds, this node does not vote in a failover: {name}: \
             {cause}"
        );
        let problem = Diagnostic::new(Code::NodeMembersFileFailed, core.address(), message);
        core.diagnostics().raise(problem);
    };
    let mut has_failed = false;
    loop {
        // Retry a failed write even if the membership does not change.
        let retry_delay = if has_failed { RETRY_INTERVAL } else { Duration::MAX };
        if timeout(retry_delay, recorder.wait_for_change(&mut view)).await == Ok(false) {
            return;
        }
        let kind_files = recorder.kind_files.borrow().clone();
        let (current, voters) = recorder.next(&view.borrow_and_update(), written.as_ref());
        // After a failed write, the file may hold either record.
        if let Some(record) = current.or_else(|| written.clone().filter(|_| has_failed)) {
            let mut writing = pin!(write(record.clone()));
            let result = match timeout(SLOW_WRITE, &mut writing).await {
                Ok(result) => result,
                Err(_) => {
                    report("a write of the members file hangs", "the disk does not respond");
                    // A second write could be overtaken by this one.
                    writing.await
                }
            };
            if let Err(error) = result {
                report("failed to write the members file, will retry", &error.to_string());
                has_failed = true;
                continue;
            }
            written = Some(record);
        }
        has_failed = false;
        failover.set_recorded(voters);
        recorded_kind_files.send_replace(Some(kind_files));
        core.diagnostics().clear(Code::NodeMembersFileFailed, core.address());
    }
}

/// Selects the views that are recorded.
struct Recorder {
    was_exiting: bool,
    kind_files: watch::Receiver<KindFiles>,
}

impl Recorder {
    fn new(cluster: &Cluster) -> Self {
        Self { was_exiting: false, kind_files: cluster.shared.kind_files.subscribe() }
    }

    /// Waits until the record may have changed. Returns `false` if the node has stopped.
    async fn wait_for_change(&mut self, view: &mut watch::Receiver<ClusterView>) -> bool {
        tokio::select! { biased;
            Ok(()) = self.kind_files.changed() => true,
            changed = view.changed() => changed.is_ok(),
        }
    }

    /// Returns the record of `view`, if the record should replace `written`, and the view's voters.
    fn next(
        &mut self,
        view: &ClusterView,
        written: Option<&MembersRecord>,
    ) -> (Option<MembersRecord>, Arc<[VoterSet]>) {
        (self.record(view, written), Arc::clone(&view.voters))
    }

    fn record(
        &mut self,
        view: &ClusterView,
        written: Option<&MembersRecord>,
    ) -> Option<MembersRecord> {
        // Record only the first view in which this node is exiting. In that view, the nodes that
        // leave together with this node are still members. Downed members are already removed,
        // because the leader removes them in the same step.
        let is_late = self.was_exiting && is_exiting(view);
        self.was_exiting = is_exiting(view);
        view.state.cluster()?;
        // The roster may give this node a vote before gossip tells the node that it is `Up`.
        let own = view.state.self_member().map(|member| member.node().address());
        let is_voter = |set: &VoterSet| own.is_some_and(|own| set.addresses().contains(own));
        let needs_record = written.is_none() && view.voters.iter().any(is_voter);
        let record = record_from_view(view)
            .filter(|record| needs_record || !is_late && record.replaces(written));
        // The voters are always kept up to date, because a leaving or downed node still votes.
        let record = record.or_else(|| written.cloned())?;
        let kind_files = self.kind_files.borrow().clone();
        let record = MembersRecord { voters: view.voters.to_vec(), kind_files, ..record };
        (written != Some(&record)).then_some(record)
    }
}

/// Returns whether all members know that this node is leaving.
fn is_exiting(view: &ClusterView) -> bool {
    matches!(view.phase, Phase::Exiting | Phase::Stopped(StopCause::Left))
}

/// Returns the record to write to the file, or `None` unless this node is a member or is leaving as
/// a full member.
///
/// A member stays in the record until it is removed. Before the removal, other nodes may not know
/// of the departure, and a majority of their lists need not overlap with a majority of a shorter
/// list.
fn record_from_view(view: &ClusterView) -> Option<MembersRecord> {
    let cluster =
        view.state.cluster().filter(|_| view.phase == Phase::Member || is_exiting(view))?;
    let was_up = |member: &&Member| member.up_number().is_some();
    let self_member =
        view.state.self_member().filter(|member| member.status() != MemberStatus::Down)?;
    let is_not_yet_up = !was_up(&self_member);
    let mut oldest: Vec<&Member> = Vec::new();
    for member in view.state.members().iter().filter(was_up) {
        oldest.insert(oldest.partition_point(|other| other.age_order(member).is_le()), member);
        if oldest.len() > MAX_SEEDS {
            oldest.remove(eviction_index(&oldest));
        }
    }
    let members: Vec<_> = oldest.iter().map(|member| member.node().address().clone()).collect();
    let centres = clear_if_uniform(
        oldest.iter().map(|member| member.profile().data_centre().to_string()).collect(),
    );
    let mut roles = Vec::new();
    for member in oldest {
        for role in member.profile().roles() {
            roles.push((role.to_string(), member.node().address().clone()));
        }
    }
    (!members.is_empty()).then_some(MembersRecord {
        cluster,
        members,
        centres,
        roles,
        is_not_yet_up,
        voters: view.voters.to_vec(),
        kind_files: KindFiles::new(),
    })
}

fn format_voters(set: &VoterSet) -> String {
    let addresses: Vec<_> = set.addresses().iter().map(Address::as_str).collect();
    format!("{VOTERS_PREFIX}{}\n", addresses.join(" "))
}

fn parse_voters(line: &str) -> Option<VoterSet> {
    let addresses = line.trim().strip_prefix(VOTERS_PREFIX)?.split_whitespace();
    VoterSet::new(addresses.map(str::parse).collect::<Result<Vec<Address>, _>>().ok()?)
}

fn parse_kind_file(line: &str) -> Option<(KindFile, u64)> {
    let (store, rest) = line.trim().strip_prefix(STORE_PREFIX)?.split_once(' ')?;
    let (generation, kind) = rest.split_once(' ')?;
    let file = KindFile { kind: kind.to_owned(), store: u128::from_str_radix(store, 16).ok()? };
    Some((file, generation.parse().ok()?))
}

/// Returns the index of the youngest member whose data centre has at least `MIN_PER_DATA_CENTRE`
/// older members in the list, or the last index if there is no such member.
fn eviction_index(oldest: &[&Member]) -> usize {
    let centre = |index: usize| oldest[index].profile().data_centre();
    let older = |index: usize| (0..index).filter(|other| centre(*other) == centre(index)).count();
    (0..oldest.len())
        .rfind(|index| older(*index) >= MIN_PER_DATA_CENTRE)
        .unwrap_or(oldest.len() - 1)
}

fn clear_if_uniform(centres: Vec<String>) -> Vec<String> {
    if centres.iter().any(|centre| *centre != centres[0]) { centres } else { Vec::new() }
}

fn temp_path(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    path.with_file_name(name)
}

/// The prefix of the first line, which includes the format version. The cluster id follows.
const HEADER_PREFIX: &str = "# tellwire members 1 of ";
/// The prefix of a line that names a member's data centre.
const DATA_CENTRE_PREFIX: &str = "# in ";
/// The prefix of a line that names a member's role.
const ROLE_PREFIX: &str = "# as ";
/// The prefix of a line that lists a set of voters.
const VOTERS_PREFIX: &str = "# voters: ";
/// The prefix of a line that names a store.
const STORE_PREFIX: &str = "# store ";
/// The maximum number of remembered stores, whose lines then take about half of the file.
#[cfg(feature = "entities")]
const MAX_KIND_FILES: usize = 512;
/// The number of members per data centre that are recorded in preference to additional, older
/// members of other data centres.
const MIN_PER_DATA_CENTRE: usize = 5;
/// The delay before a failed write is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The time after which an unfinished write is reported. A healthy disk needs milliseconds.
const SLOW_WRITE: Duration = Duration::from_secs(3);
/// The maximum length of a chain of symbolic links, matching the limit of the operating system.
const MAX_SYMLINKS: u32 = 40;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::saved_forms::saved_forms;

    fn file(name: &str) -> MembersFile {
        let name = format!("tellwire-members-{}-{name}", std::process::id());
        let rules =
            SeedRules { own_address: "tcp://Shop@own:1".parse().unwrap(), schemes: vec!["tcp"] };
        MembersFile { path: std::env::temp_dir().join(name), rules }
    }

    #[test]
    fn record_round_trips_and_oversized_roles_are_dropped() {
        let file = file("again");
        assert_eq!(file.read(), Ok(None));
        let members: [Address; 2] =
            ["tcp://Shop@a:1", "tcp://Shop@b:2"].map(|text| text.parse().unwrap());
        let voters = [&members[..], &members[1..]].map(|set| VoterSet::new(set.to_vec()).unwrap());
        let mut record = MembersRecord {
            cluster: ClusterId::new(0xabc),
            members: members.into(),
            roles: vec![("db".to_owned(), "tcp://Shop@b:2".parse().unwrap())],
            centres: ["north", "south"].map(String::from).into(),
            is_not_yet_up: false,
            voters: voters.into(),
            kind_files: [(KindFile { kind: "account".to_owned(), store: 0xf11e }, 2)].into(),
        };
        file.write(&record).unwrap();
        assert_eq!(file.read(), Ok(Some(record.clone())));
        for form in saved_forms(&fs::read_to_string(&file.path).unwrap()) {
            fs::write(&file.path, form).unwrap();
            assert_eq!(file.read(), Ok(Some(record.clone())));
        }
        record.roles = vec![("r".repeat(64), record.members[0].clone()); 2_048];
        file.write(&record).unwrap();
        let read = file.read();
        std::fs::remove_file(&file.path).unwrap();
        assert_eq!(read, Ok(Some(MembersRecord { roles: Vec::new(), ..record })));
    }

    #[cfg(unix)]
    #[test]
    fn new_file_is_private_and_rewrite_preserves_mode() {
        use std::os::unix::fs::PermissionsExt;

        let file = file("mode");
        let mode = || std::fs::metadata(&file.path).unwrap().permissions().mode() & 0o777;
        let record = MembersRecord {
            cluster: ClusterId::new(1),
            members: Vec::new(),
            centres: Vec::new(),
            roles: Vec::new(),
            is_not_yet_up: false,
            voters: Vec::new(),
            kind_files: KindFiles::new(),
        };
        // Simulate a world-readable temporary file left by a crash.
        std::fs::write(temp_path(&file.path), "half").unwrap();
        file.write(&record).unwrap();
        assert_eq!(mode(), 0o600);
        std::fs::set_permissions(&file.path, std::fs::Permissions::from_mode(0o640)).unwrap();
        file.write(&record).unwrap();
        let final_mode = mode();
        std::fs::remove_file(&file.path).unwrap();
        assert_eq!(final_mode, 0o640);
    }

    #[cfg(unix)]
    #[test]
    fn rewrite_preserves_owner_and_group() {
        use std::os::unix::fs::{MetadataExt, chown};

        let file = file("group");
        let record = MembersRecord {
            cluster: ClusterId::new(1),
            members: Vec::new(),
            centres: Vec::new(),
            roles: Vec::new(),
            is_not_yet_up: false,
            voters: Vec::new(),
            kind_files: KindFiles::new(),
        };
        file.write(&record).unwrap();
        let owners =
            || fs::metadata(&file.path).map(|metadata| (metadata.uid(), metadata.gid())).unwrap();
        // Only root may change a file's owner, so ignore a failure.
        drop(chown(&file.path, Some(65_534), Some(65_534)));
        let before = owners();
        file.write(&record).unwrap();
        let after = owners();
        fs::remove_file(&file.path).unwrap();
        assert_eq!(after, before);
    }

    #[cfg(feature = "testkit")]
    #[test]
    fn exiting_or_downed_member_is_recorded_until_removed() {
        use crate::testkit::cluster::{SimCluster, SimSettings};

        let minute = Duration::from_secs(60);
        for status in [MemberStatus::Exiting, MemberStatus::Down] {
            let mut cluster = SimCluster::new(SimSettings::seeded(1));
            cluster.boot(1..=5, &[1, 2]);
            cluster.run_until("all are up", minute, SimCluster::agrees).unwrap();
            let second = cluster.own(2).unwrap().clone();
            let second_status =
                |cluster: &SimCluster| cluster.gossip(1)?.member(&second).map(Member::status);
            let recorded_count = |cluster: &SimCluster| {
                let node = cluster.membership(1).unwrap();
                record_from_view(&ClusterView::new(node.phase(), node.state()))
                    .unwrap()
                    .members
                    .len()
            };
            match status {
                MemberStatus::Down => cluster.down(1, 2),
                _ => cluster.leave(2, 2),
            }
            cluster
                .run_until("node 2 is exiting or down", minute, |cluster| {
                    second_status(cluster) == Some(status)
                })
                .unwrap();
            assert_eq!(recorded_count(&cluster), 5, "{status}");
            cluster
                .run_until("node 2 is removed", minute, |cluster| second_status(cluster).is_none())
                .unwrap();
            assert_eq!(recorded_count(&cluster), 4, "{status}");
        }
    }

    #[test]
    fn file_is_overwritten_in_place_if_it_cannot_be_replaced() {
        let file = file("place");
        // Block the temporary file, so that the file cannot be replaced, as with a bind mount.
        let temp = temp_path(&file.path);
        fs::create_dir(&temp).unwrap();
        let members = |texts: &[&str]| MembersRecord {
            cluster: ClusterId::new(0xabc),
            members: texts.iter().map(|text| text.parse().unwrap()).collect(),
            centres: Vec::new(),
            roles: Vec::new(),
            is_not_yet_up: false,
            voters: Vec::new(),
            kind_files: KindFiles::new(),
        };
        let long = members(&["tcp://Shop@a:1", "tcp://Shop@b:2"]);
        assert!(file.write(&long).is_err(), "a missing file cannot be overwritten");
        fs::write(&file.path, "\n").unwrap();
        for record in [long, members(&["tcp://Shop@b:2"])] {
            file.write(&record).unwrap();
            let lines = fs::read_to_string(&file.path).unwrap().lines().count();
            assert_eq!((file.read(), lines), (Ok(Some(record.clone())), record.members.len() + 1));
        }
        fs::remove_dir(temp).unwrap();
        fs::remove_file(&file.path).unwrap();
    }

    #[cfg(unix)]
    #[test]
    fn write_follows_and_preserves_symlink() {
        let link = file("link");
        let target = file("linked");
        std::os::unix::fs::symlink(target.path.file_name().unwrap(), &link.path).unwrap();
        for members in [vec![], vec!["tcp://Shop@a:1".parse().unwrap()]] {
            let record = MembersRecord {
                cluster: ClusterId::new(0xabc),
                members,
                centres: Vec::new(),
                roles: Vec::new(),
                is_not_yet_up: false,
                voters: Vec::new(),
                kind_files: KindFiles::new(),
            };
            link.write(&record).unwrap();
            assert_eq!((link.read(), target.read()), (Ok(Some(record.clone())), Ok(Some(record))));
            assert!(link.path.is_symlink());
        }
        fs::remove_file(link.path).unwrap();
        fs::remove_file(target.path).unwrap();
    }

    #[test]
    fn format_version_1_is_readable() {
        let mut file = file("golden");
        file.path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/members-1.txt").into();
        let record = file.read().unwrap().unwrap();
        assert_eq!(record.cluster, ClusterId::new(0x6b24_a149_b9cb_09f7));
        let members: Vec<_> = record.members.iter().map(ToString::to_string).collect();
        assert_eq!(members, ["tcp://Shop@10.0.0.7:2551", "tcp://Shop@web-1.shop:2551"]);
    }

    #[test]
    fn file_without_header_is_rejected() {
        let file = file("other");
        std::fs::write(&file.path, "tcp://a:1\n").unwrap();
        let error = file.open().unwrap_err();
        assert!(error.contains("the first line"), "{error}");
        std::fs::write(&file.path, "\n").unwrap();
        let read = file.read();
        std::fs::remove_file(&file.path).unwrap();
        assert_eq!(read, Ok(None), "an empty file may be overwritten");
    }
}
