//! The ways to address a tell: by path, with a sender, locally, and among many actors.

use tellwire::prelude::*;
use tokio::sync::mpsc;

use crate::bench::{Bench, Case, Outcome, arrive};
use crate::messages::{Clerk, Desk, Returnable, Small, small};
use crate::nodes::{Pair, builder, cluster, join};
use crate::tells::{counter, sends, tells};

#[rustfmt::skip]
pub const CASES: &[Case] = &[
    ("resolve_and_tell", |bench| resolve_and_tell(bench, IPV4, "plain")),
    ("resolve_and_tell_long", |bench| resolve_and_tell(bench, IPV4, LONG)),
    ("resolve_and_tell_symbols", |bench| resolve_and_tell(bench, IPV4, SYMBOLS)),
    ("resolve_and_tell_host_name", |bench| resolve_and_tell(bench, "localhost:0", "plain")),
    ("resolve_and_tell_ipv6", |bench| resolve_and_tell(bench, "[::1]:0", "plain")),
    ("tell_with_path", |bench| with_path(bench, "127.0.0.1:40000", "caller")),
    ("tell_with_path_long", |bench| with_path(bench, "127.0.0.1:40000", LONG)),
    ("tell_with_path_symbols", |bench| with_path(bench, "127.0.0.1:40000", SYMBOLS)),
    ("tell_with_path_host_name", |bench| with_path(bench, HOST_NAME, "caller")),
    ("tell_with_path_ipv6", |bench| with_path(bench, "[2001:db8:85a3::8a2e:370]:2552", "caller")),
    ("tell_with_typed_path", with_typed_path),
    ("reach_and_tell", reach_and_tell),
    ("tell_with_sender", with_sender),
    ("tell_local", local),
    ("tell_protocol", protocol),
    ("tell_to_channel", to_channel),
    ("baseline_tokio_channel", tokio_channel),
    ("tell_1k_actors", |bench| many_actors(bench, 1_000)),
    ("tell_50k_actors", |bench| many_actors(bench, 50_000)),
];

const IPV4: &str = "127.0.0.1:0";
const HOST_NAME: &str = "orders-2.orders.production.svc.cluster.example:2552";
const LONG: &str =
    "tenants/northwind-traders/regions/eu-central-1/sessions/3f2b8c1e-7a4d-4e9b-b6f0-5c2d9e8a1b47";
/// A path is limited to ASCII, but can contain some punctuation.
const SYMBOLS: &str = "$a/Zoe.B+shop_1/urn:isbn:0-19-853453-1";

fn resolve_and_tell(bench: &Bench, address: &str, name: &str) -> Outcome {
    let Pair { caller, host } = join(bench, builder().listen(address), builder().listen(address))?;
    let message = small();
    let path = counter(&host, name, &message)?.to_string();
    bench.flow(20_000, async |_| Ok(caller.resolve(path.as_str())?.send(&message).await?))
}

/// The message carries a path, which no node resolves.
fn with_path(bench: &Bench, address: &str, name: &str) -> Outcome {
    let reply_to = format!("tcp://B@{address}/user/{name}").parse()?;
    tells(bench, cluster, 20_000, Returnable { id: 1, reply_to })
}

fn with_typed_path(bench: &Bench) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    let message = caller.serve(Desk, "/user/caller", || Clerk).spawn()?.typed_path();
    let target = caller.resolve(counter(&host, "plain", &message)?)?;
    sends(bench, 10_000, &target, &message)
}

fn reach_and_tell(bench: &Bench) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    let desk = host.serve(Desk, "/user/desk", || Clerk).spawn()?.typed_path();
    let message = small();
    bench.flow(10_000, async |_| Ok(caller.reach(&desk)?.send(&message).await?))
}

fn with_sender(bench: &Bench) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    let target = caller.resolve(counter(&host, "plain", &small())?)?;
    sends(bench, 20_000, &target.sent_by(&caller.path("/user/caller")?), &small())
}

fn local(bench: &Bench) -> Outcome {
    let pair = cluster(bench)?;
    let target = pair.host.resolve(counter(&pair.host, "plain", &small())?)?;
    sends(bench, 20_000, &target, &small())
}

fn protocol(bench: &Bench) -> Outcome {
    let pair = cluster(bench)?;
    let desk = pair.desk()?;
    let message = small();
    bench.flow(20_000, async |_| Ok(desk.send(&message).await?))
}

fn to_channel(bench: &Bench) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    let path = host.register::<Small, _>("/user/channel", counting_channel())?;
    sends(bench, 20_000, &caller.resolve(path)?, &small())
}

fn tokio_channel(bench: &Bench) -> Outcome {
    let mailbox = counting_channel();
    let message = small();
    bench.flow(20_000, async |_| Ok(mailbox.send(message.clone()).await?))
}

fn many_actors(bench: &Bench, actors: usize) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    let mut targets = Vec::new();
    for number in 0..actors {
        let path = format!("/user/{}/{number}", bench.name);
        let actor = host.spawn(path, async |_: Small, _: &mut Context| arrive())?;
        targets.push(caller.resolve(actor.path())?);
    }
    let message = small();
    bench.flow(50_000, async |index| Ok(targets[index % actors].send(&message).await?))
}

fn counting_channel() -> mpsc::Sender<Small> {
    let (mailbox, mut inbox) = mpsc::channel(1024);
    tokio::spawn(async move {
        while inbox.recv().await.is_some() {
            arrive();
        }
    });
    mailbox
}
