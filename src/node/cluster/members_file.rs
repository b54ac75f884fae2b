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
//! immediately. The node adds a line with `# entering` and its own address, because the node does
//! not count in the new cluster until it is `Up`.
//!
//! If there are several data centres, a line `# in north: ADDRESS` follows for each member. A line
//! `# as db: ADDRESS` records each role of a member.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::address::Address;
use crate::diagnostic::{Code, Diagnostic};
use crate::files::{inherit, private, shown};
use crate::membership::ClusterId;
use crate::membership::event::StopCause;
use crate::membership::machine::{MAX_SEEDS, Phase};
use crate::membership::member::{Member, MemberStatus};
use crate::node::cluster::Cluster;
use crate::node::cluster::ClusterView;
use crate::node::cluster::seeds::{SeedError, SeedRules};
use crate::node::cluster::seeds_file::{LONGEST, SeedsFile};
use crate::node::core::Core;
use crate::node::observers::log_trouble;

/// The contents of a members file: the node's record of its last cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Remembered {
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
    pub(crate) is_entering: bool,
}

impl Remembered {
    /// Returns the members grouped by data centre, or an empty list if there is only one data
    /// centre.
    pub(crate) fn by_centre(&self) -> Vec<Vec<Address>> {
        let mut all = vec![Vec::new(); self.centres.len()];
        for (member, centre) in self.members.iter().zip(&self.centres) {
            let first = self.centres.iter().position(|it| it == centre).unwrap_or_default();
            all[first].push(member.clone());
        }
        all.retain(|members| !members.is_empty());
        all
    }

    /// Returns whether this record should replace `written`, the current contents of the file.
    ///
    /// A node that is not yet `Up` keeps its old record, unless that record was also written before
    /// the node was `Up`, or the new record has additional members. With the old record, the node
    /// would not count those members against its own side of a partition.
    fn replaces(&self, written: Option<&Self>) -> bool {
        let is_outdated = |old: &Self| {
            let has_news = self.members.iter().any(|member| !old.members.contains(member));
            old.is_entering || has_news
        };
        written != Some(self) && (!self.is_entering || written.is_some_and(is_outdated))
    }
}

/// The file that lists the members of a node's last cluster.
#[derive(Debug, Clone)]
pub(crate) struct MembersFile {
    pub(crate) path: PathBuf,
    pub(crate) rules: SeedRules,
}

impl MembersFile {
    /// Reads the file at startup.
    ///
    /// A file that is not a valid members file is logged and left untouched, because the file may
    /// belong to the user, and the node can start without it.
    pub(crate) fn open(&self) -> Option<Remembered> {
        match self.read() {
            Ok(remembered) => remembered,
            Err(error) => {
                tracing::warn!(%error, "this node starts as if it had never been a member, and leaves the file alone");
                None
            }
        }
    }

    /// Reads the file. Returns `None` if the file is missing or empty, as on the first start.
    fn read(&self) -> Result<Option<Remembered>, SeedError> {
        if !self.path.exists() {
            return Ok(None);
        }
        let refused = |why: &str| SeedError::File { path: self.path.clone(), why: why.to_owned() };
        let file = SeedsFile { path: self.path.clone(), rules: self.rules.clone() };
        let text = file.text().map_err(|why| refused(&why))?;
        if text.trim().is_empty() {
            return Ok(None);
        }
        let first = text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default();
        let id = first.trim().strip_prefix(HEAD).and_then(|id| u64::from_str_radix(id, 16).ok());
        let id = id.ok_or_else(|| refused("its first line is none of a members file"))?;
        let is_entering = text.lines().any(|line| line.trim() == self.entering());
        let members = file.read()?;
        let mut centres = vec![String::new(); members.len()];
        let mut roles = Vec::new();
        for line in text.lines() {
            let Some((said, member)) = line.trim().rsplit_once(": ") else { continue };
            let Some(place) = members.iter().position(|it| it.as_str() == member) else { continue };
            if let Some(centre) = said.strip_prefix(IN) {
                centre.clone_into(&mut centres[place]);
            } else if let Some(role) = said.strip_prefix(AS) {
                roles.push((role.to_owned(), members[place].clone()));
            }
        }
        let centres = if_several(centres);
        Ok(Some(Remembered { cluster: ClusterId::new(id), members, centres, roles, is_entering }))
    }

    /// Returns the line that marks this node as not yet `Up`. Earlier versions read the line as a
    /// comment.
    fn entering(&self) -> String {
        format!("# entering {}", self.rules.own)
    }

    /// Writes the file. Symbolic links are followed and left in place.
    fn write(&self, remembered: &Remembered) -> io::Result<()> {
        let mut text = format!("{HEAD}{}\n", remembered.cluster);
        remembered.members.iter().for_each(|member| text += &format!("{member}\n"));
        for (member, centre) in remembered.members.iter().zip(&remembered.centres) {
            text += &format!("{IN}{centre}: {member}\n");
        }
        if remembered.is_entering {
            text += &format!("{}\n", self.entering());
        }
        let without_roles = text.len();
        for (role, member) in &remembered.roles {
            text += &format!("{AS}{role}: {member}\n");
        }
        if text.len() as u64 >= LONGEST {
            // No version reads a file of this size. Drop all roles, because a partial list would be
            // wrong.
            text.truncate(without_roles);
        }
        let mut path = self.path.clone();
        for _ in 0..MOST_LINKS {
            let Ok(to) = fs::read_link(&path) else { break };
            path = path.parent().unwrap_or(Path::new("")).join(to);
        }
        // A bind-mounted file can be overwritten, but not replaced by a rename.
        replace(&path, &text).or_else(|error| overwrite(&path, &text).map_err(|_| error))
    }
}

/// Replaces a file atomically, so that a crash leaves either the old or the new contents. The new
/// file inherits the owner, group and mode of the old file.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let beside = beside(path);
    // A temporary file left by a crash may have any mode, so do not reuse it.
    fs::remove_file(&beside).or_else(|error| match error.kind() {
        ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    })?;
    let mut is_taken_over = false;
    let written = private().create_new(true).open(&beside).and_then(|mut file| {
        is_taken_over = path.exists() && !inherit(&file, path)?;
        if is_taken_over && File::options().write(true).open(path).is_ok() {
            return Err(io::Error::other("another file would not have its owner and group"));
        }
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&beside, path)
    });
    if is_taken_over && written.is_ok() {
        log_trouble(&format!(
            "{} is written anew, and cannot keep its owner and group",
            shown(path)
        ));
    }
    written.inspect_err(|_| {
        // Remove the incomplete temporary file, which would only waste space.
        drop(fs::remove_file(&beside));
    })
}

/// Overwrites an existing file in place, and restores the old contents if the write fails.
///
/// A single write covers the whole length of the old contents, so that a crash leaves no partial
/// line.
fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let before = fs::read(path)?;
    let mut file = File::options().write(true).open(path)?;
    let mut whole = text.as_bytes().to_vec();
    whole.resize(whole.len().max(before.len()), b'\n');
    let written = file.write_all(&whole).and_then(|()| file.sync_all());
    let (written, length) = match written {
        Ok(()) => (Ok(()), text.len()),
        Err(error) => {
            (file.rewind().and_then(|()| file.write_all(&before)).and(Err(error)), before.len())
        }
    };
    // Truncating also frees newly allocated blocks. A block whose first write has failed would
    // contain zeros after a crash, regardless of later writes.
    file.set_len(length as u64).and(written)
}

/// Keeps the members file up to date until the node stops.
pub(crate) async fn run(core: Arc<Core>, file: MembersFile, cluster: Cluster) {
    let mut view = cluster.view();
    let mut has_failed = false;
    let resolve = || core.diagnostics().clear(Code::NodeMembersFileFailed, core.address());
    drop(cluster);
    let read = file.read();
    let (mut is_foreign, mut written, mut was_going) = (read.is_err(), read.ok().flatten(), false);
    loop {
        // Retry a failed write even if the membership does not change.
        let pause = if has_failed { AGAIN_AFTER } else { Duration::MAX };
        if let Ok(Err(_)) = timeout(pause, view.changed()).await {
            return;
        }
        let present = {
            let view = view.borrow_and_update();
            // Record only the first view in which this node is exiting. In that view, the nodes
            // that leave together with this node are still members. Downed members are already
            // removed, because the leader removes them in the same step.
            let is_late = was_going && is_going(&view);
            was_going = is_going(&view);
            remember(&view).filter(|_| !is_late)
        };
        if !present.as_ref().is_some_and(|it| it.replaces(written.as_ref())) {
            has_failed = false;
            resolve();
            continue;
        }
        let (to, now) = (file.clone(), present.clone());
        let write = move || {
            if let Some(Err(SeedError::File { why, .. })) = is_foreign.then(|| to.read()) {
                return Err(io::Error::other(format!("{why}; it is left alone")));
            }
            now.map_or(Ok(()), |now| to.write(&now))
        };
        let mut writing = JoinSet::new();
        writing.spawn_blocking_on(write, &core.tasks.runtime);
        // The set contains exactly one task, so `join_next` never returns `None`.
        let Some(done) = writing.join_next().await else { return };
        let result = done.unwrap_or_else(|error| Err(io::Error::other(error)));
        has_failed = result.is_err();
        match result {
            Ok(()) => {
                (written, is_foreign) = (present, false);
                resolve();
            }
            Err(error) => {
                let path = shown(&file.path);
                let why = format!("this node cannot remember its cluster yet: {path}: {error}");
                let problem = Diagnostic::new(Code::NodeMembersFileFailed, core.address(), why);
                core.diagnostics().raise(problem);
            }
        }
    }
}

/// Returns whether all members know that this node is leaving.
fn is_going(view: &ClusterView) -> bool {
    matches!(view.phase, Phase::Exiting | Phase::Stopped(StopCause::Left))
}

/// Returns the record to write to the file, or `None` unless this node is a member or is leaving as
/// a full member.
///
/// A member stays in the record until it is removed. Before the removal, other nodes may not know
/// of the departure, and a majority of their lists need not overlap with a majority of a shorter
/// list.
fn remember(view: &ClusterView) -> Option<Remembered> {
    let cluster = view.state.cluster().filter(|_| view.phase == Phase::Member || is_going(view))?;
    let was_up = |member: &&Member| member.up_number().is_some();
    let own = view.state.self_member().filter(|own| own.status() != MemberStatus::Down)?;
    let is_entering = !was_up(&own);
    let mut oldest: Vec<&Member> = Vec::new();
    for member in view.state.members().iter().filter(was_up) {
        oldest.insert(oldest.partition_point(|other| other.age_order(member).is_le()), member);
        if oldest.len() > MAX_SEEDS {
            oldest.remove(least_needed(&oldest));
        }
    }
    let members: Vec<_> = oldest.iter().map(|member| member.node().address().clone()).collect();
    let centres =
        if_several(oldest.iter().map(|it| it.profile().data_centre().to_string()).collect());
    let mut roles = Vec::new();
    for member in oldest {
        for role in member.profile().roles() {
            roles.push((role.to_string(), member.node().address().clone()));
        }
    }
    (!members.is_empty()).then_some(Remembered { cluster, members, centres, roles, is_entering })
}

/// Returns the index of the youngest member whose data centre has at least `OF_EACH_CENTRE` older
/// members in the list, or the last index if there is no such member.
fn least_needed(oldest: &[&Member]) -> usize {
    let centre = |place: usize| oldest[place].profile().data_centre();
    let older = |place: usize| (0..place).filter(|it| centre(*it) == centre(place)).count();
    (0..oldest.len()).rfind(|place| older(*place) >= OF_EACH_CENTRE).unwrap_or(oldest.len() - 1)
}

fn if_several(centres: Vec<String>) -> Vec<String> {
    if centres.iter().any(|it| *it != centres[0]) { centres } else { Vec::new() }
}

fn beside(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    path.with_file_name(name)
}

/// The prefix of the first line, which includes the format version. The cluster id follows.
const HEAD: &str = "# tellwire members 1 of ";
/// The prefix of a line that names a member's data centre. Earlier versions read the line as a
/// comment.
const IN: &str = "# in ";
/// The prefix of a line that names a member's role. Earlier versions read the line as a comment.
const AS: &str = "# as ";
/// The number of members per data centre that are recorded in preference to additional, older
/// members of other data centres.
const OF_EACH_CENTRE: usize = 5;
/// The delay before a failed write is retried.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// The maximum length of a chain of symbolic links, matching the limit of the operating system.
const MOST_LINKS: u32 = 40;

#[cfg(test)]
mod tests {
    use super::*;

    fn file(name: &str) -> MembersFile {
        let name = format!("tellwire-members-{}-{name}", std::process::id());
        let rules = SeedRules { own: "tcp://Shop@own:1".parse().unwrap(), schemes: vec!["tcp"] };
        MembersFile { path: std::env::temp_dir().join(name), rules }
    }

    #[test]
    fn what_is_written_is_read_again() {
        let file = file("again");
        assert_eq!(file.read(), Ok(None));
        let members = ["tcp://Shop@a:1", "tcp://Shop@b:2"].map(|text| text.parse().unwrap());
        let mut remembered = Remembered {
            cluster: ClusterId::new(0xabc),
            members: members.into(),
            roles: vec![("db".to_owned(), "tcp://Shop@b:2".parse().unwrap())],
            centres: ["north", "south"].map(String::from).into(),
            is_entering: false,
        };
        file.write(&remembered).unwrap();
        assert_eq!(file.read(), Ok(Some(remembered.clone())));
        remembered.roles = vec![("r".repeat(64), remembered.members[0].clone()); 2_048];
        file.write(&remembered).unwrap();
        let read = file.read();
        std::fs::remove_file(&file.path).unwrap();
        assert_eq!(read, Ok(Some(Remembered { roles: Vec::new(), ..remembered })));
    }

    #[cfg(unix)]
    #[test]
    fn it_is_its_owners_alone_unless_its_owner_says_otherwise() {
        use std::os::unix::fs::PermissionsExt;

        let file = file("mode");
        let mode = || std::fs::metadata(&file.path).unwrap().permissions().mode() & 0o777;
        let remembered = Remembered {
            cluster: ClusterId::new(1),
            members: Vec::new(),
            centres: Vec::new(),
            roles: Vec::new(),
            is_entering: false,
        };
        // Simulate a world-readable temporary file left by a crash.
        std::fs::write(beside(&file.path), "half").unwrap();
        file.write(&remembered).unwrap();
        assert_eq!(mode(), 0o600);
        std::fs::set_permissions(&file.path, std::fs::Permissions::from_mode(0o640)).unwrap();
        file.write(&remembered).unwrap();
        let kept = mode();
        std::fs::remove_file(&file.path).unwrap();
        assert_eq!(kept, 0o640);
    }

    #[cfg(unix)]
    #[test]
    fn it_keeps_its_owner_and_its_group() {
        use std::os::unix::fs::{MetadataExt, chown};

        let file = file("group");
        let remembered = Remembered {
            cluster: ClusterId::new(1),
            members: Vec::new(),
            centres: Vec::new(),
            roles: Vec::new(),
            is_entering: false,
        };
        file.write(&remembered).unwrap();
        let owners = || fs::metadata(&file.path).map(|it| (it.uid(), it.gid())).unwrap();
        // Only root may change a file's owner, so ignore a failure.
        drop(chown(&file.path, Some(65_534), Some(65_534)));
        let before = owners();
        file.write(&remembered).unwrap();
        let after = owners();
        fs::remove_file(&file.path).unwrap();
        assert_eq!(after, before);
    }

    #[cfg(feature = "testkit")]
    #[test]
    fn who_goes_is_remembered_until_it_is_removed() {
        use crate::testkit::cluster::{SimCluster, SimSettings};

        let minute = Duration::from_secs(60);
        for status in [MemberStatus::Exiting, MemberStatus::Down] {
            let mut cluster = SimCluster::new(SimSettings::seeded(1));
            cluster.boot(1..=5, &[1, 2]);
            cluster.run_until("all are up", minute, SimCluster::agrees).unwrap();
            let second = cluster.own(2).unwrap().clone();
            let known = |it: &SimCluster| it.gossip(1)?.member(&second).map(Member::status);
            let remembered = |it: &SimCluster| {
                let node = it.membership(1).unwrap();
                remember(&ClusterView::new(node.phase(), node.state())).unwrap().members.len()
            };
            match status {
                MemberStatus::Down => cluster.down(1, 2),
                _ => cluster.leave(2, 2),
            }
            cluster.run_until("it goes", minute, |it| known(it) == Some(status)).unwrap();
            assert_eq!(remembered(&cluster), 5, "{status}");
            cluster.run_until("it is removed", minute, |it| known(it).is_none()).unwrap();
            assert_eq!(remembered(&cluster), 4, "{status}");
        }
    }

    #[test]
    fn a_file_that_cannot_be_replaced_is_written_in_its_place() {
        let file = file("place");
        // Block the temporary file, so that the file cannot be replaced, as with a bind mount.
        let beside = beside(&file.path);
        fs::create_dir(&beside).unwrap();
        let members = |texts: &[&str]| Remembered {
            cluster: ClusterId::new(0xabc),
            members: texts.iter().map(|text| text.parse().unwrap()).collect(),
            centres: Vec::new(),
            roles: Vec::new(),
            is_entering: false,
        };
        let long = members(&["tcp://Shop@a:1", "tcp://Shop@b:2"]);
        assert!(file.write(&long).is_err(), "it was never made");
        fs::write(&file.path, "\n").unwrap();
        for remembered in [long, members(&["tcp://Shop@b:2"])] {
            file.write(&remembered).unwrap();
            let lines = fs::read_to_string(&file.path).unwrap().lines().count();
            assert_eq!(
                (file.read(), lines),
                (Ok(Some(remembered.clone())), remembered.members.len() + 1)
            );
        }
        fs::remove_dir(beside).unwrap();
        fs::remove_file(&file.path).unwrap();
    }

    #[cfg(unix)]
    #[test]
    fn a_link_stays_and_the_file_is_written_where_it_leads() {
        let (link, to) = (file("link"), file("linked"));
        std::os::unix::fs::symlink(to.path.file_name().unwrap(), &link.path).unwrap();
        for members in [vec![], vec!["tcp://Shop@a:1".parse().unwrap()]] {
            let remembered = Remembered {
                cluster: ClusterId::new(0xabc),
                members,
                centres: Vec::new(),
                roles: Vec::new(),
                is_entering: false,
            };
            link.write(&remembered).unwrap();
            assert_eq!(
                (link.read(), to.read()),
                (Ok(Some(remembered.clone())), Ok(Some(remembered)))
            );
            assert!(link.path.is_symlink());
        }
        fs::remove_file(link.path).unwrap();
        fs::remove_file(to.path).unwrap();
    }

    #[test]
    fn the_first_version_of_the_format_is_read() {
        let mut file = file("golden");
        file.path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/members-1.txt").into();
        let remembered = file.read().unwrap().unwrap();
        assert_eq!(remembered.cluster, ClusterId::new(0x6b24_a149_b9cb_09f7));
        let members: Vec<_> = remembered.members.iter().map(ToString::to_string).collect();
        assert_eq!(members, ["tcp://Shop@10.0.0.7:2551", "tcp://Shop@web-1.shop:2551"]);
    }

    #[test]
    fn another_file_is_refused() {
        let file = file("other");
        std::fs::write(&file.path, "tcp://a:1\n").unwrap();
        let refused = file.read().unwrap_err().to_string();
        assert!(refused.contains("its first line"), "{refused}");
        assert_eq!(file.open(), None);
        std::fs::write(&file.path, "\n").unwrap();
        let read = file.read();
        std::fs::remove_file(&file.path).unwrap();
        assert_eq!(read, Ok(None), "an empty one may be written");
    }
}
