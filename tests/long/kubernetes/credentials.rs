//! Tests of tokens, certificates and permissions, against the real API server.

use std::fs;

use serde_json::{Value, json};
use tellwire::Node;
use tellwire::kubernetes::Api;
use tellwire::lease::{Lease, Taken};
use tellwire::node::StartError;

use crate::certificates::Certificates;
use crate::control_plane::{CA_FILE, ControlPlane, HOST, LEASES, ROLE, SECRETS, TOKEN_FILE, URL};
use crate::{SECOND, until};

#[tokio::test]
async fn replaced_token_is_used_and_errors_name_the_fix() {
    let name = "credentials::replaced_token_is_used_and_errors_name_the_fix";
    let Some(plane) = ControlPlane::start(name).await else { return };
    let leases = plane.api().leases();
    let held = leases.take("it", "ada", 15 * SECOND).await;
    assert!(matches!(held, Ok(Taken::Yours { .. })), "{held:?}");

    let old_token = fs::read_to_string(TOKEN_FILE).unwrap();
    fs::write("/run/old-token", &old_token).unwrap();
    fs::write(TOKEN_FILE, plane.admin.issue_token("second").await + "\n").unwrap();
    plane.admin.send("DELETE", &format!("{SECRETS}/first"), &Value::Null).await;
    let revoked = Api::new(URL, CA_FILE, "/run/old-token", "default").unwrap();
    let renew_and_start = async || {
        assert_eq!(leases.take("it", "ada", 15 * SECOND).await, held);
        start_error(&revoked).await
    };
    // The server caches its decision for some seconds.
    let error = until("the revocation", renew_and_start, Option::is_some).await.unwrap();
    assert_eq!(leases.take("it", "ada", 15 * SECOND).await, held);
    assert_mentions(&error, &[" leases in", "`default`", "/run/old-token", "401", "replace"]);
    assert!(
        !format!("{error} {revoked:?} {leases:?}").contains(&old_token[old_token.len() - 20..])
    );

    fs::write("/run/other-ca", Certificates::new(HOST).ca.pem()).unwrap();
    let wrong_ca = Api::new(URL, "/run/other-ca", TOKEN_FILE, "default").unwrap();
    assert_mentions(&start_error(&wrong_ca).await.unwrap(), &["get leases", "/run/other-ca", "CA"]);
    fs::copy(CA_FILE, "/run/other-ca").unwrap();
    assert_eq!(start_error(&wrong_ca).await, None);

    for missing in ["get", "create", "update"] {
        let verbs =
            Vec::from_iter(["get", "create", "update"].into_iter().filter(|v| *v != missing));
        let rule = json!({ "apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": verbs });
        plane.admin.send("PATCH", ROLE, &json!({ "rules": [rule] })).await;
        let rule = format!("[\"coordination.k8s.io\"], resources: [leases], verbs: [{missing}]");
        let start = async || {
            plane.admin.send("DELETE", LEASES, &Value::Null).await;
            start_error(&plane.api()).await.unwrap_or_default()
        };
        until("the refusal", start, |error| error.contains(&rule)).await;
        // A restarted container must fail again.
        let error = start_error(&plane.api()).await.unwrap();
        assert_mentions(&error, &[&format!("cannot {missing} leases"), &rule]);
    }

    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0");
    let node = builder.seeds_from(plane.api().pods("app=shop", "cluster")).start().await.unwrap();
    let explain = async || node.cluster().explain().await.unwrap().to_string();
    until("the diagnostic", explain, |text| text.contains("resources: [pods], verbs: [list]"))
        .await;
}

/// Starts a node with leases, and returns the error if the node does not start.
async fn start_error(api: &Api) -> Option<String> {
    match Node::builder("Shop").listen("tcp://127.0.0.1:0").lease(api.leases()).start().await {
        Ok(_) => None,
        Err(error @ StartError::Lease { .. }) => Some(error.to_string()),
        Err(error) => panic!("{error}"),
    }
}

fn assert_mentions(error: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| error.contains(part)), "{error}");
}
