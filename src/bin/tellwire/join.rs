//! The order to join, and what becomes of it.

use std::time::Duration;

use tellwire::admin::{Admin, AdminError, MemberReport, NodeReport};
use tokio::time::{Instant, sleep, timeout};

use crate::connection::{Connection, is_meant};
use crate::output::{json, line};
use crate::trouble::Trouble;

/// Tells a node to join, and says what keeps it from that if it takes long.
pub(crate) async fn join(
    connection: &Connection,
    seeds: &[String],
    as_json: bool,
) -> Result<(), Trouble> {
    let admin = &connection.admin;
    let before = admin.node().await?;
    admin.join(seeds).await.map_err(|error| match Trouble::from(error) {
        Trouble::Refused(why) if why.ends_with(REPEATED) && !before.problems.is_empty() => {
            Trouble::Refused(format!("{why}; {}", before.problems.join("; ")))
        }
        trouble => trouble,
    })?;
    // Only a member may still turn out to refuse.
    if as_json && before.cluster.is_none() {
        return json(&true);
    }
    let (state, obstacles) = match unchanged(admin, &before).await? {
        // One whose membership has ended still names that cluster.
        Some(now) if !now.members.is_empty() => {
            ("it stays in its cluster", apart(connection, seeds, &now).await?)
        }
        now => ("it is not in yet", now.map(|now| now.problems).unwrap_or_default()),
    };
    // It was told to leave meanwhile.
    let latest = admin.node().await.ok();
    if let Some(why) = latest.iter().flat_map(|it| &it.problems).find(|it| it.contains(STAYS_OUT)) {
        return Err(Trouble::Refused(why.clone()));
    }
    if as_json {
        return json(&true);
    }
    if obstacles.is_empty() {
        if latest.is_some_and(|now| now.cluster != before.cluster && is_founder(&now)) {
            return line("it has formed a cluster of its own; `tellwire members` shows who joins");
        }
        return line("it joins; `tellwire members` shows how far it is");
    }
    line(&format!("{state}, and goes on trying:"))?;
    obstacles.iter().try_for_each(|why| line(&format!("- {why}")))?;
    let is_to_form = seeds.first().is_some_and(|seed| is_meant(seed, before.address()));
    let may_form = !obstacles.iter().any(|why| why.contains("forms no cluster"));
    if is_to_form && may_form && before.cluster.is_none() { line(FORMS) } else { Ok(()) }
}

const FORMS: &str = "unless a member would let it in, it forms a cluster of its own within \
    seconds, also beside one that refuses it; if it has a lease, only if it gets that within 20 s, \
    and its log says if not; `tellwire join` with another node takes that back";

/// Returns whether a node was in its cluster before all others, which may have joined at once.
fn is_founder(node: &NodeReport) -> bool {
    node.members.len() == 1 || node.members.iter().any(|it| it.is_oldest && it.node == node.node)
}

/// Waits until a node is in another cluster than before, or has other members there; returns how it
/// is if that takes long.
async fn unchanged(admin: &Admin, before: &NodeReport) -> Result<Option<NodeReport>, Trouble> {
    let until = Instant::now() + JOINING;
    let is_new = |it: &MemberReport| before.members.iter().all(|known| known.node != it.node);
    loop {
        match admin.node().await {
            Ok(now) if now.cluster != before.cluster || now.members.iter().any(is_new) => {
                return Ok(None);
            }
            Ok(now) if Instant::now() >= until => return Ok(Some(now)),
            Err(error) if Instant::now() >= until + JOINING => return Err(unseen(before, &error)),
            // One that begins anew, to join another cluster, ends its links.
            _ => sleep(LOOK_EVERY).await,
        }
    }
}

/// Says that what has come of the order is not known.
fn unseen(node: &NodeReport, error: &AdminError) -> Trouble {
    Trouble::Unknown(format!(
        "{} has taken the order, and has not answered since ({error}); if it was started again, \
         give the order again",
        node.address()
    ))
}

/// Says for each seed why it is in no cluster with a member. Refuses if all of them are: by another
/// name than their own, the member has not known that.
async fn apart(
    connection: &Connection,
    seeds: &[String],
    member: &NodeReport,
) -> Result<Vec<String>, Trouble> {
    let mut obstacles = Vec::new();
    let explained = connection.admin.explain().await.unwrap_or_default();
    let is_between = |letter: char| letter.is_whitespace() || matches!(letter, ',' | ';');
    for seed in seeds.iter().flat_map(|text| text.split(is_between)).filter(|it| !it.is_empty()) {
        let asked = async {
            connection.to(seed, &member.members).await?.node().await.map_err(Trouble::from)
        };
        let asked = timeout(JOINING, asked).await;
        for why in between(seed, asked.ok().and_then(Result::ok), member, &explained) {
            if !obstacles.contains(&why) {
                obstacles.push(why);
            }
        }
    }
    if obstacles.is_empty() {
        let why =
            format!("{} and {} are in one cluster already", member.address(), seeds.join(", "));
        return Err(Trouble::Refused(why));
    }
    if obstacles.iter().all(|why| why.ends_with(KEPT_APART)) {
        return Err(Trouble::Refused(obstacles.join("; ")));
    }
    Ok(obstacles)
}

/// Says what is between a member and a seed, which has told how it is if this command may ask it;
/// nothing if they are in one cluster.
fn between(
    named: &str,
    seed: Option<NodeReport>,
    member: &NodeReport,
    explained: &str,
) -> Vec<String> {
    let name = seed.as_ref().map_or(named, NodeReport::address);
    if let Some(seed) = &seed {
        if member.members.iter().any(|it| it.node == seed.node) {
            return Vec::new();
        }
        if seed.members.is_empty() {
            return vec![format!("{name} is in no cluster; it says: {}", seed.phase)];
        }
    }
    // The member may know that cluster by another one of its nodes.
    let others = Vec::from_iter(explained.lines().filter(|line| line.contains(OTHER_CLUSTER)));
    let known = member.problems.iter().find(|line| line.contains(name));
    match (known, &seed) {
        (Some(line), _) => vec![line.clone()],
        _ if !others.is_empty() => others.into_iter().map(as_answer).collect(),
        (_, Some(_)) => vec![format!("{name}{OTHER_CLUSTER}")],
        (_, None) => vec![format!("{name} has told neither it nor this command of a cluster")],
    }
}

/// Returns a line of an explanation as the answer to an order: without the incarnation of its node,
/// and without a promise.
fn as_answer(line: &str) -> String {
    let (node, rest) = line.split_once(' ').unwrap_or((line, ""));
    let rest =
        rest.replace(ABOUT_TO, "both are ready; if they stay two, `tellwire explain` says why");
    format!("{} {rest}", node.split('#').next().unwrap_or(node))
}

/// How a node refuses an order that changes nothing.
const REPEATED: &str = "through these seeds already";
/// What a node says that joins no cluster any more.
const STAYS_OUT: &str = "it stays out until it is started again";
/// What a node says of another cluster.
const OTHER_CLUSTER: &str = " belongs to another cluster";
const ABOUT_TO: &str = "the two are about to become one";
const KEPT_APART: &str = "`Islands::KeepApart`";
/// The time in which a node gets in that nothing keeps out.
const JOINING: Duration = Duration::from_secs(3);
/// The time between two looks at whether it is in.
const LOOK_EVERY: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_formed_its_cluster_also_if_others_have_joined_since() {
        let report = |node: &str| {
            let members = r#"[{"node": "a"}, {"node": "b", "is_oldest": true}]"#;
            serde_json::from_str(&format!(r#"{{"node": "{node}", "members": {members}}}"#)).unwrap()
        };
        assert!(is_founder(&report("b")) && !is_founder(&report("a")));
    }
}
