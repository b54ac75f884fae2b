//! Tests of TLS connections to a PostgreSQL server.

use tellwire::Store;
use tellwire::testkit::{Postgres, reserve_port};

use super::node;
use crate::common::pki::Authority;
use crate::common::until;

/// Makes the server write `text` to a file, so that the server's user owns the file.
fn write(server: &Postgres, url: &str, file: &str, text: &str) {
    let lines = format!("SELECT unnest(string_to_array('{}', chr(10)))", text.trim_end());
    server.run(url, &format!("COPY ({lines}) TO '{file}'")).unwrap();
    // The server rejects a key file that other users can read.
    std::fs::set_permissions(file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
}

#[tokio::test]
async fn verify_full_requires_trusted_certificate_for_host_name() {
    let port = reserve_port();
    let settings = ["listen_addresses=127.0.0.1", &format!("port={port}")];
    let Some(server) = Postgres::start_with(&settings).unwrap() else { return };
    let url = server.database().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let data = server.run(&url, "SHOW data_directory").unwrap();
    let authority = Authority::new("Databases");
    let issued = authority.issue(&["127.0.0.1"]);
    write(&server, &url, &format!("{data}/server.crt"), &issued.certificate);
    write(&server, &url, &format!("{data}/server.key"), &issued.key);
    server.run(&url, "ALTER SYSTEM SET ssl = on").unwrap();
    server.run(&url, "SELECT pg_reload_conf()").unwrap();
    until("encryption", || server.run(&url, "SHOW ssl").unwrap() == "on").await;

    let pem = |name: &str, authority: &Authority| {
        let file = folder.path().join(name);
        std::fs::write(&file, authority.pem()).unwrap();
        file.to_str().unwrap().to_owned()
    };
    let right = pem("ca.pem", &authority);
    let wrong = pem("other.pem", &Authority::new("Others"));
    let database = url.rsplit('/').next().unwrap();
    let url_for = |host: &str, settings: &str| {
        format!("postgres://postgres@{host}:{port}/{database}?{settings}")
    };
    let verified =
        |host: &str, file: &str| url_for(host, &format!("sslmode=verify-full&sslrootcert={file}"));
    for url in [url_for("127.0.0.1", "sslmode=require"), verified("127.0.0.1", &right)] {
        let node = node().await;
        let store = Store::connect(&url).await.unwrap();
        node.journal::<u64>("numbers", &store).unwrap().append(&1).await.unwrap();
        let encrypted = "SELECT count(*) > 0 AND bool_and(s.ssl) FROM pg_stat_ssl s \
            JOIN pg_stat_activity a USING (pid) WHERE a.application_name = 'tellwire'";
        assert_eq!(server.run(&url_for("127.0.0.1", ""), encrypted).unwrap(), "t");
    }
    for url in [verified("127.0.0.1", &wrong), verified("localhost", &right)] {
        let refused = Store::connect(&url).await.unwrap_err().to_string();
        assert!(refused.contains("certificate") && !refused.contains("Issuer"), "{refused}");
    }
}
