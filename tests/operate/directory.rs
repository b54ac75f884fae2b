//! The command line with `--database`.

use std::time::Duration;

use tellwire::Node;
use tellwire::node::Peers;
use tellwire::testkit::Postgres;

use crate::command_line::{run_err, run_ok};

#[tokio::test(flavor = "multi_thread")]
async fn command_finds_a_system_in_the_database_and_never_creates_the_schema() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let members = ["--database", &url, "members"];
    assert!(run_err(&members).await.1.contains("no store"));
    assert_eq!(server.run(&url, "SELECT to_regnamespace('tellwire')").unwrap(), "");

    let start = async |system| {
        let node =
            Node::builder(system).database(&url).admin(Peers::Trusted).start().await.unwrap();
        node.cluster().when_up().await.unwrap();
        node
    };
    let shop = start("Shop").await;
    let crashed = "INSERT INTO tellwire.nodes \
                   VALUES ('crashed', 'Shop', 'tls://Shop@127.0.0.1:1', 'c', false, now())";
    server.run(&url, crashed).unwrap();
    assert!(run_ok(&members).await.contains(&shop.address().to_string()));
    assert_eq!(
        server.run(&url, "SELECT count(*) FROM tellwire.nodes WHERE is_client").unwrap(),
        "0"
    );

    let bank = start("Bank").await;
    assert!(run_err(&members).await.1.contains("`Bank`, `Shop`; choose one with --system"));
    let output = run_ok(&["--database", &url, "--system", "Bank", "members"]).await;
    assert!(output.contains(&bank.address().to_string()), "{output}");
    bank.shutdown(Duration::from_secs(20)).await;
}
