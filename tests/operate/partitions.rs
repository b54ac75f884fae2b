//! Tests of diagnostics for network partitions and separate clusters. Each cause is reported as a
//! single line.

use std::io::Write;
use std::time::{Duration, SystemTime};

use tellwire::Node;
use tellwire::admin::Admin;
use tellwire::diagnostic::{Code, Diagnostic};
use tellwire::node::Peers;
use tellwire::settings::Preset;
use tellwire::testkit::proxy::{Cut, Mesh};
use tellwire::transport::{Identity, Tls};

use crate::command_line::{run_err, run_ok};
use crate::common::pki::Authority;
use crate::common::{Net, until, within};
use crate::diagnostics::{Source, problem, wait_for};
use crate::root_causes::{causes, client, manual_downing};
use crate::{Shop, tellwire, text};

/// Ends the wait of a first seed, which on one machine waits for every silent seed.
async fn form_cluster(node: &Node) {
    node.cluster().join([node.address()]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_first_seed_reports_unreachable_seeds() {
    let mut shop = Shop::start(3, |_, builder| builder).await;
    shop.when_up(3).await;
    shop.mesh.split(&[2], Cut::Silent);
    shop.nodes.pop().unwrap().shutdown(Duration::ZERO).await;
    let seeds = [2, 0, 1].map(|node| shop.mesh.endpoint(node));
    shop.add(|builder| builder.seeds(seeds)).await;
    form_cluster(&shop.nodes[2]).await;
    within("a separate cluster", shop.nodes[2].cluster().when_up()).await.unwrap();

    let address = shop.address(2);
    let seeds = problem(Code::SeedUnreachable).about(shop.address(0)).about(shop.address(1));
    seeds.assert_only(&["-n", &address, "explain"].current().await);

    shop.mesh.heal();
    shop.when_up(3).await;
    let operator = client().await;
    let admin = Admin::new(&operator, &shop.nodes[2].address()).unwrap();
    // One of the two clusters rejoins the other, and its nodes do not answer queries in the
    // meantime.
    let resolved =
        async { while !admin.problems().await.is_ok_and(|problems| problems.is_empty()) {} };
    within("all problems to be resolved", resolved).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn separately_formed_clusters_report_each_others_seeds() {
    let mesh = Mesh::start(4).await.unwrap();
    mesh.split(&[0, 1], Cut::Silent);
    let seeds = (0..3).map(|node| mesh.endpoint(node)).collect();
    let mut shop = Shop { mesh, seeds, nodes: Vec::new(), admin_peers: |_| Peers::Trusted };
    for _ in 0..2 {
        shop.add(|builder| builder).await;
    }
    shop.seeds.rotate_right(1);
    for _ in 2..4 {
        shop.add(|builder| builder).await;
    }
    for first_seed in [0, 2] {
        form_cluster(&shop.nodes[first_seed]).await;
    }
    let sees_two = |node: &Node| node.cluster().members().len() == 2;
    until("two clusters", || shop.nodes.iter().all(sees_two)).await;

    let seed = |node| problem(Code::SeedUnreachable).about(shop.address(node));
    seed(2).wait_only(["-n", &shop.address(0), "explain"]).await;
    seed(0).about(shop.address(1)).wait_only(["-n", &shop.address(3), "explain"]).await;

    shop.mesh.heal();
    shop.when_up(4).await;
    let resolved = async {
        while tellwire(&["-n", &shop.address(0), "explain"]).await.status.code() != Some(0) {}
    };
    within("all problems to be resolved", resolved).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lone_seed_reports_no_problem_after_peer_leaves() {
    let mut shop = Shop::start(2, |_, builder| builder).await;
    shop.when_up(2).await;
    shop.nodes.pop().unwrap().shutdown(Duration::from_secs(10)).await;
    until("the member's removal", || shop.nodes[0].cluster().members().len() == 1).await;
    let output = tellwire(&["-n", &shop.address(0), "explain"]).await;
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stdout));
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_misses_several_others_is_one_line() {
    let shop = Shop::start(5, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(5).await;
    for healthy in [0, 1, 4] {
        shop.mesh.deafen(healthy, 3);
    }
    let third = shop.nodes[2].cluster();
    let deaf = shop.address(3);
    until("three members to be reported unreachable", || third.state().unreachable().len() >= 3)
        .await;
    let output = text(&tellwire(&["-n", &shop.address(2), "explain"]).await.stdout);
    let lines = causes(output.as_bytes());
    let about = format!("- {deaf}: ");
    let codes = [Code::MemberIsolated, Code::MemberUnreachable];
    let has_code = |line: &str| codes.iter().any(|code| line.ends_with(&format!("[{code}]")));
    assert!(matches!(&lines[..], [only] if only.starts_with(&about) && has_code(only)), "{output}");
    assert!(output.starts_with("4 of 5") || output.starts_with("5 of 5"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_falls_silent_during_explain_is_not_counted_as_up() {
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(3).await;
    shop.mesh.split(&[2], Cut::Silent);
    let output = text(&tellwire(&["-n", &shop.address(0), "explain"]).await.stdout);
    assert!(output.contains("[member.unreachable]") && output.starts_with("2 of 3"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_member_suppresses_its_unresponsive_actors() {
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(3).await;
    let worker = shop.nodes[2].path("/user/worker").unwrap();
    let worker = shop.nodes[0].resolve(worker).unwrap();
    let operator = client().await;
    let admin = Admin::new(&operator, &shop.nodes[0].address()).unwrap();
    shop.mesh.split(&[2], Cut::Silent);
    for _ in 0..3 {
        worker.ask::<_, u32>(&1_u32, Duration::from_millis(50)).await.unwrap_err();
    }
    let cluster = shop.nodes[0].cluster();
    until("the member to become unreachable", || !cluster.state().unreachable().is_empty()).await;
    problem(Code::MemberUnreachable).about(shop.address(2)).assert_only(&admin.current().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn join_through_unresponsive_seed_fails_on_member() {
    let shop = Shop::start(1, |_, builder| builder).await;
    shop.when_up(1).await;
    let absent = Net::Tcp.unused_address().address.endpoint().to_string();
    let (code, stderr) = run_err(&["-n", &shop.address(0), "join", &absent]).await;
    assert!(code == 4 && stderr.contains("failed with every new seed"), "{code}: {stderr}");
    // The failed command leaves the node's seeds unchanged.
    let output = tellwire(&["-n", &shop.address(0), "explain"]).await;
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stdout));
}

#[tokio::test(flavor = "multi_thread")]
async fn join_names_unreachable_member() {
    let mesh = Mesh::start(4).await.unwrap();
    let seeds = (0..2).map(|node| mesh.endpoint(node)).collect();
    let mut shop = Shop { mesh, seeds, nodes: Vec::new(), admin_peers: |_| Peers::Trusted };
    for _ in 0..3 {
        shop.add(|builder| builder).await;
    }
    shop.when_up(3).await;
    shop.mesh.cut(2, 3, Cut::Reset);
    let absent = Net::Tcp.unused_address();
    shop.add(|builder| builder.seeds([absent.address.endpoint()])).await;

    let output = run_ok(&["-n", &shop.address(3), "join", &shop.address(0)]).await;
    let missing = format!("joins once it also reaches {}", shop.address(2));
    assert!(output.contains("keeps trying") && output.contains(&missing), "{output}");
    assert_eq!(shop.nodes[0].cluster().members().len(), 3);
    shop.mesh.heal();
    shop.when_up(4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_downed_while_leaving_reports_that_it_stays_out() {
    let shop = Shop::start(3, |_, builder| builder).await;
    shop.when_up(3).await;
    shop.mesh.split(&[2], Cut::Silent);
    let address = shop.address(2);
    let left = tellwire(&["-n", &address, "leave", &address]).await;
    assert!(text(&left.stdout).contains("declared dead"), "{}", text(&left.stdout));
    let stays_out = problem(Code::NodeStaysOut).about(&address).mentioning("told to leave");
    stays_out.assert_among(&["-n", &address, "explain"].current().await);

    // After the partition heals, the peer refuses the node, which confirms the node's removal.
    shop.mesh.heal();
    let node = &shop.nodes[2];
    let other = shop.nodes[0].address();
    let refused = async {
        while !node.associations().iter().any(|association| {
            association.address == other
                && association
                    .last_failure
                    .as_ref()
                    .is_some_and(|reason| reason.contains("quarantined"))
        }) {
            drop(Admin::new(node, &other).unwrap().ping().await);
        }
    };
    within("the refusal", refused).await;
    for _ in 0..2 {
        Admin::new(node, &other).unwrap().ping().await.unwrap_err();
    }
    let events = run_ok(&["-n", &address, "events"]).await;
    assert_eq!(events.matches(&format!("{other} has quarantined")).count(), 1, "{events}");
    let report = node.shutdown(Duration::from_secs(10)).await;
    assert!(report.has_left, "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_formation_reports_missing_members_on_all_nodes() {
    let mesh = Mesh::start(5).await.unwrap();
    let seeds: Vec<_> = (0..5).map(|node| mesh.endpoint(node)).collect();
    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "# tellwire members 1 of 6b24a149b9cb09f7").unwrap();
    for seed in &seeds {
        writeln!(file, "{}", seed.replace("://", "://Shop@")).unwrap();
    }
    let mut shop = Shop { mesh, seeds, nodes: Vec::new(), admin_peers: |_| Peers::Trusted };
    let copies = [0, 1].map(|_| tempfile::NamedTempFile::new().unwrap());
    for copy in &copies {
        std::fs::copy(file.path(), copy.path()).unwrap();
        shop.add(|builder| builder.members_file(copy.path())).await;
    }
    let operator = client().await;
    let [first, second] =
        [0, 1].map(|node| Admin::new(&operator, &shop.nodes[node].address()).unwrap());
    first.join([shop.address(0)]).await.unwrap();
    shop.when_up(2).await;
    let missing =
        |all: &[Diagnostic]| all.iter().filter(|next| next.code == Code::MemberMissing).count();
    wait_for(&second, |all| missing(all) >= 3).await;
    assert_eq!(missing(&first.current().await), 3);
}

/// Starts a node that forms a single-member cluster.
async fn single_member_cluster() -> Node {
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").preset(Preset::Local);
    let node = builder.admin(Peers::Trusted).start().await.unwrap();
    node.cluster().join([node.address()]).await.unwrap();
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn linked_clusters_report_each_other() {
    let first = single_member_cluster().await;
    let second = single_member_cluster().await;
    // Any message establishes a link between the two clusters.
    Admin::new(&first, &second.address()).unwrap().ping().await.unwrap();
    for (node, other) in [(&first, &second), (&second, &first)] {
        let address = node.address().to_string();
        let separate = problem(Code::ClusterSeparate).about(other.address());
        separate.wait_only(["-n", &address, "explain"]).await;
        assert_eq!(node.cluster().members().len(), 1);
    }
    Admin::new(&first, &first.address()).unwrap().join([second.address()]).await.unwrap();
    until("one cluster", || first.cluster().members().len() == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_joins_through_seed_alias() {
    let first = single_member_cluster().await;
    let second = single_member_cluster().await;
    let operator = client().await;
    let admin = Admin::new(&operator, &first.address()).unwrap();
    admin.join([format!("localhost:{}", second.address().port())]).await.unwrap();
    until("one cluster", || first.cluster().members().len() == 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn join_command_on_member_reports_blockers() {
    let first = single_member_cluster().await;
    let second = single_member_cluster().await;
    let address = first.address().to_string();
    let by_name = format!("localhost:{}", second.address().port());
    let output = run_ok(&["-n", &address, "join", &by_name]).await;
    assert!(output.starts_with("the node is joining"), "{output}");
    until("one cluster", || first.cluster().members().len() == 2).await;
    until("the second node to see both members", || second.cluster().members().len() == 2).await;
    let (code, stderr) = run_err(&["-n", &address, "join", &by_name]).await;
    assert!(code == 4 && stderr.contains("are already in the same cluster"), "{code}: {stderr}");

    second.cluster().leave().await.unwrap();
    until("the member's removal", || first.cluster().members().len() == 1).await;
    let output = run_ok(&["-n", &address, "join", &second.address().to_string()]).await;
    let line = format!("keeps trying:\n- {}: is not in a cluster", second.address());
    assert!(output.contains(&line) && output.contains("left"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn join_reports_that_seed_refuses_certificate() {
    let authority = Authority::new("the shop");
    let start = async |identity: Identity| {
        let builder = Node::builder("Shop").listen("tls://127.0.0.1:0").preset(Preset::Local);
        let builder = builder.transport(Tls::new(identity)).admin(Peers::Trusted);
        let node = builder.start().await.unwrap();
        node.cluster().join([node.address()]).await.unwrap();
        node
    };
    let expired = authority.issue_with(&["127.0.0.1"], |params| {
        params.not_after = (SystemTime::now() - Duration::from_secs(60 * 60)).into();
    });
    let seed = start(authority.identity(&["127.0.0.1"])).await;
    for (identity, cause) in [
        (authority.identity(&["web-1.shop"]), "web-1.shop"),
        (authority.identity_of(&expired), "certificate of this node has expired"),
    ] {
        let member = start(identity).await;
        let admin = Admin::new(&member, &member.address()).unwrap();
        let error = admin.join([seed.address()]).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn join_to_self_on_refused_node_reports_separate_cluster() {
    let mesh = Mesh::start(2).await.unwrap();
    let seeds = vec![mesh.endpoint(0)];
    let mut shop = Shop { mesh, seeds, nodes: Vec::new(), admin_peers: |_| Peers::Trusted };
    shop.add(|builder| builder).await;
    shop.when_up(1).await;
    let mut other = manual_downing();
    other.join.seed_timeout = Duration::from_secs(600);
    shop.add(|builder| builder.cluster_settings(other)).await;
    shop.nodes[1].cluster().when_up().await.unwrap_err();
    let output = run_ok(&["-n", &shop.address(1), "join", &shop.address(1)]).await;
    assert!(
        output.contains("refused the join request") && output.contains("a new cluster"),
        "{output}"
    );
    let output = run_ok(&["-n", &shop.address(1), "join", &shop.address(0)]).await;
    assert!(!output.contains("a new cluster"), "{output}");
    shop.nodes[1].cluster().leave().await.unwrap();
    assert_eq!(shop.nodes[1].cluster().explain().await.unwrap().refused, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn untrusted_member_certificate_fails_explain() {
    let known = Authority::new("the shop");
    let other = Authority::new("the bank");
    let start = async |authority: &Authority, seeds: Vec<String>| {
        let issued = authority.issue(&["127.0.0.1"]);
        let identity =
            Identity::from_pem(issued.certificate, issued.key, known.pem() + &other.pem());
        let node = Node::builder("Shop").listen("tls://127.0.0.1:0").preset(Preset::Local);
        let node = node.transport(Tls::new(identity.unwrap())).admin(Peers::named(["operator"]));
        node.seeds(seeds).start().await.unwrap()
    };
    let first = start(&known, Vec::new()).await;
    let second = start(&other, vec![first.address().to_string()]).await;
    within("a member", second.cluster().when_up()).await.unwrap();
    let issued = known.issue(&["operator"]);
    let folder = tempfile::tempdir().unwrap();
    let [ca, cert, key] =
        write_pem_files(folder.path(), [known.pem(), issued.certificate, issued.key]);
    let address = first.address().to_string();
    let explain = ["-n", &address, "--ca", &ca, "--cert", &cert, "--key", &key, "explain"];
    let refused = problem(Code::NodeQueryRefused).about(second.address());
    refused.caused_by(Code::TlsPeerCertificate).assert_among(&explain.current().await);
    let lines = text(&tellwire(&explain).await.stdout);
    assert!(!lines.contains("missing"), "{lines}");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_reject_the_command_certificate_share_a_line() {
    let shop = Authority::new("the shop");
    let operators = Authority::new("the operators");
    let mut nodes = Vec::<Node>::new();
    for known in [shop.pem() + &operators.pem(), shop.pem(), shop.pem()] {
        let issued = shop.issue(&["127.0.0.1"]);
        let tls = Tls::new(Identity::from_pem(issued.certificate, issued.key, known).unwrap());
        let node = Node::builder("Shop").listen("tls://127.0.0.1:0").preset(Preset::Local);
        let node = node.transport(tls).admin(Peers::named(["operator"]));
        nodes.push(node.seeds(nodes.first().map(Node::address)).start().await.unwrap());
    }
    wait_for_all_up(&nodes).await;
    let issued = operators.issue(&["operator"]);
    let folder = tempfile::tempdir().unwrap();
    let [ca, cert, key] =
        write_pem_files(folder.path(), [shop.pem(), issued.certificate, issued.key]);
    let [address, second, third] = [0, 1, 2].map(|node| nodes[node].address().to_string());
    let explain = ["-n", &address, "--ca", &ca, "--cert", &cert, "--key", &key, "explain"];
    for (code, named) in [(0, &[][..]), (1, &[&*second, &third])] {
        let output = tellwire(&[&explain[..], named].concat()).await;
        let lines = text(&output.stdout);
        // A member that was not named on the command line is not a problem, so the line has no
        // code.
        let line = lines.lines().find(|line| line.contains("certificate of this command"));
        assert!(
            line.is_some_and(|line| line.contains(&second) && line.contains(&third)),
            "{lines}"
        );
        assert!(output.status.code() == Some(code) && !lines.contains("missing"), "{lines}");
    }
    let all = crate::diagnostics::explain(&[&explain[..], &[&*second, &third]].concat()).await;
    let refused = problem(Code::NodeQueryRefused).about(&second).about(&third);
    refused.caused_by(Code::TlsOwnCertificate).assert_only(&all);
}

#[tokio::test(flavor = "multi_thread")]
async fn disallowed_certificate_names_are_one_line_on_each_side() {
    let shop = Authority::new("the shop");
    let mut nodes = Vec::<Node>::new();
    for name in ["127.0.0.1", "web-1", "web-2"] {
        let tls = Tls::new(shop.identity(&[name]).allow(["web-1", "web-2"]));
        let node = Node::builder("Shop").listen("tls://127.0.0.1:0").preset(Preset::Local);
        let node = node.transport(tls).admin(Peers::named(["operator"]));
        nodes.push(node.seeds(nodes.first().map(Node::address)).start().await.unwrap());
    }
    wait_for_all_up(&nodes).await;
    let issued = shop.issue(&["operator"]);
    let folder = tempfile::tempdir().unwrap();
    let [ca, cert, key] =
        write_pem_files(folder.path(), [shop.pem(), issued.certificate, issued.key]);
    let address = nodes[0].address().to_string();
    let explain = ["-n", &address, "--ca", &ca, "--cert", &cert, "--key", &key, "explain"];
    for allow in [&[][..], &["--allow", "web-1,web-2"]] {
        let output = tellwire(&[&explain[..], allow].concat()).await;
        let lines = text(&output.stdout);
        assert_eq!(output.status.code(), Some(1), "{lines}");
        assert_eq!(lines.lines().filter(|line| line.contains(" web-")).count(), 1, "{lines}");
        crate::common::until("both nodes to record a refusal", || {
            nodes[1..].iter().all(|node| node.stats().handshakes_refused > 0)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn absent_named_nodes_share_a_line_with_full_addresses() {
    let shop = Shop::start_with_admin_peers(|_| Peers::Trusted, 1, |_, builder| builder).await;
    let absent_nodes = [(); 2].map(|()| crate::common::Net::Tcp.unused_address());
    let [one, other] = absent_nodes
        .each_ref()
        .map(|absent_node| format!("127.0.0.1:{}", absent_node.address.port()));
    let absent = problem(Code::NodeNoAnswer).caused_by(Code::LinkConnect);
    let absent = absent.about(format!("tcp://Shop@{one}")).about(format!("tcp://Shop@{other}"));
    absent.assert_only(&["-n", &shop.address(0), "explain", &one, &other].current().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn first_seed_with_server_only_certificate_forms_no_second_cluster() {
    let shop = Authority::new("the shop");
    let server_only = shop.issue_with(&["127.0.0.1"], |params| {
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    });
    let mut settings = manual_downing();
    settings.join.seed_timeout = Duration::from_secs(3);
    let start = |identity| {
        let node = Node::builder("Shop").listen("tls://127.0.0.1:0").transport(Tls::new(identity));
        node.cluster_settings(settings.clone()).standalone().start()
    };
    let first = start(shop.identity_of(&server_only)).await.unwrap();
    let member = start(shop.identity(&["127.0.0.1"])).await.unwrap();
    member.cluster().join([member.address(), first.address()]).await.unwrap();
    within("a cluster", member.cluster().when_up()).await.unwrap();
    first.cluster().join([first.address(), member.address()]).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    let explanation = first.cluster().explain().await.unwrap().to_string();
    assert!(
        first.cluster().members().is_empty() && explanation.contains("wrong extended key usage"),
        "{explanation}"
    );
    assert!(
        !explanation.contains("told to leave") && !explanation.contains("firewalls"),
        "{explanation}"
    );
}

/// Waits until the first node sees all `nodes` as `Up`.
async fn wait_for_all_up(nodes: &[Node]) {
    let up = || {
        nodes[0].cluster().members().iter().filter(|member| member.up_number().is_some()).count()
    };
    crate::common::until("all nodes to be up", || up() == nodes.len()).await;
}

/// Writes a CA certificate, a certificate and its key to files, and returns their paths.
fn write_pem_files(folder: &std::path::Path, [ca, cert, key]: [String; 3]) -> [String; 3] {
    [("ca", ca), ("cert", cert), ("key", key)].map(|(name, pem)| {
        std::fs::write(folder.join(name), pem).unwrap();
        folder.join(name).to_str().unwrap().to_owned()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_queries_members_directly_when_forwarding_is_refused() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let start = async |identity, seeds: Vec<String>| {
        let node = Node::builder("Shop").listen("tls://127.0.0.1:0").transport(Tls::new(identity));
        let node = node.preset(Preset::Local).admin(Peers::named(["operator"]));
        node.seeds(seeds).start().await.unwrap()
    };
    std::fs::write(file("ca.pem"), authority.pem()).unwrap();
    crate::root_causes::write_certificate(folder.path(), &authority, 3);
    let expiring = Identity::from_pem_files(file("cert.pem"), file("key.pem"), file("ca.pem"));
    let first = start(authority.identity(&["127.0.0.1"]), Vec::new()).await;
    let second = start(expiring.unwrap(), vec![first.address().to_string()]).await;
    within("a member", second.cluster().when_up()).await.unwrap();
    let issued = authority.issue(&["operator"]);
    std::fs::write(file("own.pem"), issued.certificate).unwrap();
    std::fs::write(file("own.key"), issued.key).unwrap();
    let address = first.address().to_string();
    let ca = file("ca.pem");
    let cert = file("own.pem");
    let key = file("own.key");
    let explain = ["-n", &address, "--ca", &ca, "--cert", &cert, "--key", &key, "explain"];
    for named in [&[][..], &[&*second.address().to_string()]] {
        let all = crate::diagnostics::explain(&[&explain[..], named].concat()).await;
        problem(Code::NodeCertificate).about(second.address()).assert_among(&all);
    }

    let issued = authority.issue(&["laptop"]);
    let mut letters = first.dead_letters();
    std::fs::write(file("own.pem"), issued.certificate).unwrap();
    std::fs::write(file("own.key"), issued.key).unwrap();
    let actor = async |_: u64, _: &mut tellwire::node::Context| {};
    let actor = first.actor("/user/ear", actor).accept::<u64>();
    actor.only_from(Peers::named(["operator"])).spawn().unwrap();
    let options = ["-n", &address, "--ca", &ca, "--cert", &cert, "--key", &key];
    // Refused admin queries do not count as dead letters, whether the command line sends them
    // internally or for the user.
    tellwire(&[&options[..], &["members"]].concat()).await;
    tellwire(&[&options[..], &["tell", "/user/ear", "u64", "7"]].concat()).await;
    let letter = format!("{:?}", within("a dead letter", letters.next()).await);
    assert!(
        letter.contains("only from operator, not from laptop"),
        "the dead letter should name the sender: {letter}"
    );
    assert!(letter.contains("/user/ear") && first.stats().dead_letters_total() == 1, "{letter}");
}

#[tokio::test(flavor = "multi_thread")]
async fn same_problem_on_several_members_is_one_line() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"]
        .map(|name| folder.path().join(name).to_str().unwrap().to_owned());
    std::fs::write(&ca, authority.pem()).unwrap();
    crate::root_causes::write_certificate(folder.path(), &authority, 3);
    let start = async |seeds: Vec<String>| {
        let tls = Tls::new(Identity::from_pem_files(&cert, &key, &ca).unwrap());
        let node = Node::builder("Shop").listen("tls://127.0.0.1:0").transport(tls);
        let node = node.preset(Preset::Local).admin(Peers::Trusted).dashboard("127.0.0.1:0");
        node.seeds(seeds).start().await.unwrap()
    };
    let first = start(Vec::new()).await;
    let address = first.address().to_string();
    let second = start(vec![address.clone()]).await;
    within("a member", second.cluster().when_up()).await.unwrap();
    let explain = ["-n", &address, "--ca", &ca, "--cert", &cert, "--key", &key, "explain"];
    let both = problem(Code::NodeCertificate).about(&address).about(second.address());
    both.assert_only(&explain.current().await);
    if crate::browser::is_installed() {
        let page = crate::browser::Browser::open(&first).await;
        page.wait_for_text(&["node.certificate", &format!("{address}, {}: ", second.address())])
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn join_to_keep_apart_cluster_is_refused_even_by_alias() {
    let mut settings = tellwire::membership::settings::ClusterSettings::default();
    settings.islands = tellwire::membership::settings::Islands::KeepApart;
    let builder = || Node::builder("Shop").listen("tcp://127.0.0.1:0");
    let first = builder().admin(Peers::Trusted).start().await.unwrap();
    let second = builder().cluster_settings(settings).start().await.unwrap();
    for node in [&first, &second] {
        node.cluster().join([node.address()]).await.unwrap();
    }
    let by_name = format!("localhost:{}", second.address().port());
    let (code, stderr) = run_err(&["-n", &first.address().to_string(), "join", &by_name]).await;
    assert!(code == 4 && stderr.contains("KeepApart") && !stderr.contains('#'), "{code}: {stderr}");
    let (code, stderr) =
        run_err(&["-n", &first.address().to_string(), "--json", "join", &by_name]).await;
    assert_eq!(code, 4, "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn join_as_first_seed_explains_how_to_cancel() {
    let mut settings = manual_downing();
    let absent = Net::Tcp.unused_address();
    settings.join.seed_timeout = Duration::from_secs(600);
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").cluster_settings(settings);
    let node = node.admin(Peers::Trusted).start().await.unwrap();
    let own_address = node.address().to_string();
    let other = absent.address.endpoint().to_string();
    let output = run_ok(&["-n", &own_address, "join", &own_address, &other]).await;
    assert!(output.contains("to cancel, run `tellwire join` with another node"), "{output}");
}
