//! A host of a singleton, in a cluster with a lease backend.

use std::error::Error;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use tellwire::kubernetes::Api;
use tellwire::membership::{ClusterSettings, MemberStatus};
use tellwire::node::{Actor, Context};
use tellwire::time::Schedule;
use tellwire::{Node, Store};

use super::endpoint;
use super::storage::TIMEOUT;

/// Long enough that a busy machine gets no member evicted.
const SILENCE: Duration = Duration::from_secs(30);

/// A run of the singleton, which keeps appending its number and its version to a shared file.
struct Writer {
    log: String,
    line: String,
}

/// `backend` is `url` for a database URL. Otherwise the node has seeds, and `backend` is the value
/// of `failover.exclusive` in the released version. The leases of such a node are in the database
/// at `url`, or in Kubernetes if `url` is `kubernetes:FOLDER`.
pub(super) async fn run(
    backend: &str,
    url: &str,
    log: &str,
    seeds: &[String],
) -> Result<(), Box<dyn Error>> {
    let mut settings = ClusterSettings::lan();
    settings.failover.silence = SILENCE;
    let builder = Node::builder("Mixed").cluster_settings(settings);
    let builder = if backend == "url" {
        builder.listen("127.0.0.1:0").database(url)
    } else {
        #[cfg(released)]
        let builder = builder.setting("failover.exclusive", backend)?;
        let builder = builder.listen(endpoint()).allow_plaintext().seeds(seeds.to_vec());
        match url.strip_prefix("kubernetes:") {
            Some(folder) => builder.lease(api(Path::new(folder))?.leases()),
            None => builder.lease(Store::connect(url).await?.leases()),
        }
    };
    let node = builder.start().await?;
    let (log, version) = (log.to_owned(), std::env::var("MIXED_VERSION")?);
    let create = move |run: tellwire::singleton::Run| Writer {
        log: log.clone(),
        line: format!("{} {version}\n", run.number),
    };
    node.singleton::<u64, _>("writer", create).start()?;
    println!("{}", node.cluster().when_up().await?.node());

    while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
        match line?.as_str() {
            "members" => {
                let members = node.cluster().members();
                let up = members.iter().filter(|member| member.status() == MemberStatus::Up);
                println!("{}", serde_json::Value::from_iter(up.map(|up| up.node().to_string())));
            }
            "roster" => println!("{}", node.cluster().explain().await?.failover.is_active()),
            _ => return Err("unknown command".into()),
        }
    }
    let report = node.shutdown(TIMEOUT).await;
    if report.is_clean() { Ok(()) } else { Err(format!("{report:?}").into()) }
}

/// Returns a client for the API server whose files `control_plane.py` has written to `folder`.
fn api(folder: &Path) -> Result<Api, Box<dyn Error>> {
    let server = fs::read_to_string(folder.join("server"))?;
    Ok(Api::new(&server, folder.join("server.crt"), folder.join("token"), "default")?)
}

impl Actor<u64> for Writer {
    async fn on_start(&mut self, cx: &mut Context) {
        // Without the timer or the file, the script finds no lines.
        _ = cx.start_timer("write", Schedule::every(Duration::from_millis(20)), &0_u64);
    }

    async fn receive(&mut self, _: u64, _: &mut Context) {
        let file = OpenOptions::new().append(true).open(&self.log);
        _ = file.and_then(|mut file| file.write_all(self.line.as_bytes()));
    }
}
