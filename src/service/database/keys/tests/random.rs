//! Random sequences of outages, partitions, replaced members and restores.

use fastrand::Rng;

use super::*;

const MEMBERS: usize = 4;
/// The documented time for which a key outlives the last evidence that it is valid.
const GRACE: Duration = Duration::from_secs(600);

/// Members, and two processes that never write their rows again.
struct World {
    random: Rng,
    database: SimulatedDatabase,
    members: Vec<Process>,
    started: usize,
    revoked: Process,
    honest: Process,
}

impl World {
    async fn start(seed: u64) -> Self {
        let database = SimulatedDatabase::new();
        let name = if seed % 2 == 0 { "cy" } else { "client" };
        let revoked = Process::silent(&database, name).await;
        let honest = Process::silent(&database, "dee").await;
        let mut members = Vec::new();
        for number in 0..MEMBERS {
            members.push(Process::start(&database, &format!("member-{number}"), None).await);
        }
        sleep(SECOND).await;
        Self { random: Rng::with_seed(seed), database, members, started: MEMBERS, revoked, honest }
    }

    /// Cuts random connections. With `is_connected`, each member still reaches the database or a
    /// member that does.
    fn rewire(&mut self, is_connected: bool) {
        let anchor = self.random.usize(..MEMBERS);
        for (index, member) in self.members.iter().enumerate() {
            let has_database = self.random.bool() || (is_connected && index == anchor);
            let any = self.random.usize(..=MEMBERS);
            let neighbor = if is_connected && !has_database { anchor } else { any };
            member.set_neighbor(self.members.get(neighbor).filter(|_| neighbor != index));
            if has_database {
                member.connection.restore();
            } else {
                member.connection.cut();
            }
        }
    }

    /// Starts a member, to which both processes present their keys, and stops another.
    async fn replace_member(&mut self) {
        let name = format!("member-{}", self.started);
        self.started += 1;
        let voucher = &self.members[self.random.usize(..MEMBERS)];
        let newcomer = Process::start(&self.database, &name, Some(voucher)).await;
        drop(tokio::join!(newcomer.identify(&self.revoked), newcomer.identify(&self.honest)));
        self.members[self.random.usize(..MEMBERS)] = newcomer;
    }

    async fn links_to(&self, peer: &Process) -> Vec<PeerCertificate> {
        let mut links = Vec::new();
        for member in &self.members {
            links.extend(member.identify(peer).await);
        }
        links
    }
}

/// Whatever else happens, a deleted key is refused once the members have been connected for the
/// grace period in all. A key whose row was never deleted stays valid for at least that period.
#[tokio::test(start_paused = true)]
async fn deleted_key_is_refused_in_the_end_and_no_other_key_expires_early() {
    for seed in 0..40 {
        let started_at = Instant::now();
        let mut world = World::start(seed).await;
        let backup = world.database.server.checkpoint().unwrap();
        let honest_links = world.links_to(&world.honest).await;
        assert_eq!(honest_links.len(), MEMBERS);
        world.rewire(false);
        world.revoked.delete_row().await;
        sleep(40 * SECOND).await;
        world.database.server.revert_to(backup).unwrap();

        // In half of the runs, every member that has seen the revocation stops first.
        if seed % 4 < 2 {
            for index in 0..MEMBERS {
                world.members[index].set_neighbor(None);
                if world.members[index].keys.table.lock().is_revoked(&world.revoked.entry.key) {
                    let name = format!("successor-{index}");
                    world.members[index] = Process::start(&world.database, &name, None).await;
                }
            }
        }

        let mut connected_for = Duration::ZERO;
        while connected_for <= GRACE {
            if world.random.bool() {
                world.replace_member().await;
            }
            let is_connected = world.random.u8(..4) > 0;
            world.rewire(is_connected);
            let duration = world.random.u32(16..90) * SECOND;
            sleep(duration).await;
            if is_connected {
                // A member needs this long to renew its row and to list the directory again.
                connected_for += duration.saturating_sub(15 * SECOND);
            }
            if started_at.elapsed() < GRACE {
                let is_open = |link: &PeerCertificate| (link.revalidate)().is_none();
                assert!(honest_links.iter().all(is_open), "seed {seed}");
            }
        }
        assert_eq!(world.links_to(&world.revoked).await.len(), 0, "seed {seed}");
    }
}
