//! A member process of the `cluster` example: reads commands from stdin, and prints membership
//! changes to stdout.

use std::time::Duration;

use tellwire::membership::{ClusterState, Member};
use tellwire::prelude::*;
use tellwire::settings::Preset;

use crate::failure::Failure;
use crate::terminal;

/// Runs a node until stdin closes or the node has left the cluster.
pub(crate) async fn run(name: &str, endpoint: &str) -> Result<(), Failure> {
    let node = Node::builder("Demo").listen(endpoint).preset(Preset::Local).roles([name]);
    // A standalone node waits for the `join` command, and does not form a cluster when another node
    // names it as a seed.
    let node = node.standalone().start().await?;
    println!("at {}", node.address());

    let cluster = node.cluster();
    let mut commands = terminal::stdin_lines();
    let mut updates = cluster.subscribe();
    let mut last_table = String::new();
    loop {
        // Biased, so that events are printed before the next command runs.
        tokio::select! { biased;
            update = updates.next() => match update {
                Some(update) => print_update(&update, &cluster.state(), &mut last_table),
                None => return Err(Failure::run(format!("{name} has stopped"))),
            },
            command = commands.recv() => match command.as_deref().map(str::split_whitespace) {
                Some(mut words) => match words.next() {
                    Some("join") => cluster.join(words).await?,
                    Some("leave") => {
                        cluster.leave().await?;
                        break;
                    }
                    Some(_) | None => return Err(Failure::usage("unknown command")),
                },
                None => break,
            },
        }
    }
    node.shutdown(SHUTDOWN_TIMEOUT).await;
    Ok(())
}

/// Prints the event, and also the member table if the table has changed.
fn print_update(update: &ClusterUpdate, state: &ClusterState, last_table: &mut String) {
    if let ClusterUpdate::Event(event) = update {
        if let Some((member, event_name)) = describe(event) {
            println!("event {} {event_name}", name(member));
        }
    }
    let row = |member: &Member| {
        let is_unreachable = state.unreachable().contains(member.node());
        format!(" {}={}{}", name(member), member.status(), if is_unreachable { "?" } else { "" })
    };
    let table: String = state.members().iter().map(row).collect();
    if table != *last_table {
        println!("table{table}");
        *last_table = table;
    }
}

fn describe(event: &ClusterEvent) -> Option<(&Member, &'static str)> {
    match event {
        ClusterEvent::Joined(member) => Some((member, "Joined")),
        ClusterEvent::WeaklyUp(member) => Some((member, "WeaklyUp")),
        ClusterEvent::Up(member) => Some((member, "Up")),
        ClusterEvent::Leaving(member) => Some((member, "Leaving")),
        ClusterEvent::Exited(member) => Some((member, "Exited")),
        ClusterEvent::Downed(member) => Some((member, "Downed")),
        ClusterEvent::Removed { member, .. } => Some((member, "Removed")),
        ClusterEvent::Unreachable(member) => Some((member, "Unreachable")),
        ClusterEvent::Reachable(member) => Some((member, "Reachable")),
        _ => None,
    }
}

/// Returns a member's name, which is stored as its only role.
fn name(member: &Member) -> &str {
    member.profile().roles().next().map_or("unnamed", |role| role.as_str())
}

/// The shutdown timeout, which includes leaving the cluster.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);
