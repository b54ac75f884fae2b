//! Tests of loading certificates and keys: the formats written by common tools, reloading, and the
//! errors for unusable files.

#[path = "../../common/saved_forms.rs"]
mod saved_forms;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, CustomExtension,
    ExtendedKeyUsagePurpose as Usage, GeneralSubtree, IsCa, NameConstraints,
};
use tellwire::diagnostic::Code;
use tellwire::event::NodeEvent;
use tellwire::node::Observed;
use tellwire::transport::{Identity, IdentityError, Quic, Tls, Transport};

use self::saved_forms::saved_forms;
use super::{ask, double, node};
use crate::common::diagnostics::{explained, single};
use crate::common::pki::{Authority, Issued};
use crate::common::{Doubled, event};

/// A temporary directory that is deleted on drop.
pub(crate) struct TempDir(PathBuf);

impl TempDir {
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name =
            format!("tellwire-tls-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let folder = std::env::temp_dir().join(name);
        fs::create_dir_all(&folder).unwrap();
        Self(folder)
    }

    pub(crate) fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let file = self.0.join(name);
        fs::write(&file, contents).unwrap();
        file
    }

    /// Loads an identity from `node.pem`, `node.key` and `ca.pem`.
    pub(crate) fn identity(&self) -> Result<Identity, IdentityError> {
        let [certificate, key, authorities] =
            ["node.pem", "node.key", "ca.pem"].map(|name| self.0.join(name));
        Identity::from_pem_files(certificate, key, authorities)
    }

    /// Runs `openssl` in the directory.
    fn openssl(&self, arguments: &str) {
        let run = Command::new("openssl").args(arguments.split(' ')).current_dir(&self.0).output();
        let run = run.unwrap();
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).unwrap();
    }
}

impl AsRef<Path> for TempDir {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

/// Returns a directory with the files of an identity, and the issuing CA.
fn folder() -> (TempDir, Authority) {
    let folder = TempDir::new();
    let authority = Authority::new("the shop");
    let issued = authority.issue(&["127.0.0.1"]);
    folder.write("node.pem", &issued.certificate);
    folder.write("node.key", &issued.key);
    folder.write("ca.pem", authority.pem());
    (folder, authority)
}

#[test]
fn pem_files_load_in_every_saved_form() {
    let (folder, _) = folder();
    for name in ["node.pem", "node.key", "ca.pem"] {
        let text = fs::read_to_string(folder.0.join(name)).unwrap();
        folder.write(name, [b"caf\xe9\n", text.as_bytes()].concat());
        assert!(folder.identity().is_ok(), "{name} with a comment in Latin-1");
        let annotated = format!("subject=CN = a node\n0 s:é\n{text}\nthe end");
        for form in [saved_forms(&text), saved_forms(&annotated)].concat() {
            folder.write(name, &form);
            assert!(folder.identity().is_ok(), "{name}: {:?}", folder.identity());
        }
    }
}

#[test]
fn openssl_keys_load_in_all_formats() {
    let folder = TempDir::new();
    for (generate, convert) in [
        (
            "req -x509 -newkey rsa:2048 -nodes -keyout node.key -out node.pem -subj /CN=a",
            "rsa -traditional -in node.key -out old.key",
        ),
        (
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes \
             -keyout node.key -out node.pem -subj /CN=a",
            "ec -in node.key -out old.key",
        ),
        (
            "req -x509 -newkey ed25519 -nodes -keyout node.key -out node.pem -subj /CN=a",
            "pkey -in node.key -out old.key",
        ),
    ] {
        folder.openssl(generate);
        folder.write("ca.pem", fs::read(folder.0.join("node.pem")).unwrap());
        folder.identity().unwrap();
        folder.openssl(convert);
        fs::rename(folder.0.join("old.key"), folder.0.join("node.key")).unwrap();
        folder.identity().unwrap();
        // The binary DER encoding is accepted too.
        folder.openssl("pkey -in node.key -outform der -out der.key");
        folder.openssl("x509 -in node.pem -outform der -out der.pem");
        for (from, to) in [("der.key", "node.key"), ("der.pem", "node.pem")] {
            fs::rename(folder.0.join(from), folder.0.join(to)).unwrap();
        }
        folder.identity().unwrap();
    }
}

#[test]
fn key_passed_as_path_is_not_leaked_in_error() {
    let (folder, authority) = folder();
    let key = authority.issue(&["127.0.0.1"]).key;
    let [certificate, authorities] = ["node.pem", "ca.pem"].map(|name| folder.0.join(name));
    let error = Identity::from_pem_files(certificate, &key, authorities).unwrap_err().to_string();
    assert!(error.contains("in place of a path") && !error.contains("PRIVATE"), "{error}");
    // Repeat the check without the PEM header and footer, for each of the three paths.
    let bare: String = key.lines().filter(|line| !line.starts_with('-')).collect();
    for index in 0..3 {
        let mut files = ["node.pem", "node.key", "ca.pem"].map(|name| folder.0.join(name));
        files[index] = bare.clone().into();
        let [certificate, key, authorities] = files;
        let error =
            Identity::from_pem_files(certificate, key, authorities).unwrap_err().to_string();
        assert!(error.contains("in place of a path") && !error.contains(&bare[..8]), "{error}");
    }
}

#[tokio::test]
async fn documented_commands_create_working_identity() {
    let manual = include_str!("../../../docs/guides/security.md");
    let commands = manual.split("```sh\n").nth(1).unwrap().split("```").next().unwrap();
    let folder = TempDir::new();
    let run = Command::new("sh").args(["-ec", commands]).current_dir(&folder.0).output().unwrap();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    let identity = folder.identity().unwrap();
    assert_eq!(format!("{identity:?}"), r#"Identity { names: ["web-1.shop", "10.0.0.7"], .. }"#);
    // The certificate does not name the node's address, so its names must be allowed explicitly.
    let trusting = identity.allow(["web-*"]);
    let ada = node(trusting.clone()).await;
    let bob = node(trusting).await;
    assert_eq!(ask(&bob, &double(&ada)).await, Ok(Doubled(8)));

    // The commands must not copy extensions from the signing request into the certificate.
    let greedy =
        commands.replace("-keyout node.key", "-addext subjectAltName=DNS:admin -keyout node.key");
    let run = Command::new("sh").args(["-ec", &greedy]).current_dir(&folder.0).output().unwrap();
    assert!(run.status.success() && greedy != commands);
    assert!(!format!("{:?}", folder.identity().unwrap()).contains("admin"));
}

#[test]
fn certificate_and_key_may_be_swapped_or_together() {
    let (folder, _) = folder();
    let [certificate, key] =
        ["node.pem", "node.key"].map(|name| fs::read(folder.0.join(name)).unwrap());
    folder.write("node.pem", &key);
    folder.write("node.key", &certificate);
    folder.identity().unwrap();
    let both = [certificate, key].concat();
    folder.write("node.pem", &both);
    folder.write("node.key", &both);
    folder.identity().unwrap();
}

#[tokio::test]
async fn certificate_chain_may_be_in_any_file_and_order() {
    let root = Authority::new("the shop");
    let folder = TempDir::new();
    let intermediate = root.intermediate("its nodes");
    let host = node(root.identity(&["127.0.0.1"])).await;
    let path = double(&host);
    let issued = intermediate.issue(&["127.0.0.1"]);
    for (certificate, authorities) in [
        (issued.certificate.clone() + &intermediate.pem(), root.pem()),
        (intermediate.pem() + &root.pem() + &issued.certificate, root.pem()),
        (issued.certificate.clone(), intermediate.pem() + &root.pem()),
    ] {
        folder.write("node.pem", certificate);
        folder.write("node.key", &issued.key);
        folder.write("ca.pem", authorities);
        assert_eq!(ask(&node(folder.identity().unwrap()).await, &path).await, Ok(Doubled(8)));
    }
}

#[test]
fn unusable_file_error_names_file_and_cause() {
    let (folder, authority) = folder();
    let read = |name: &str| fs::read(folder.0.join(name)).unwrap();
    let certificate = read("node.pem");
    let key = read("node.key");
    let authorities = read("ca.pem");
    let other = authority.issue(&["127.0.0.1"]);
    folder.openssl("pkey -in node.key -aes256 -passout pass:secret -out locked.key");
    folder
        .openssl("pkcs12 -export -in node.pem -inkey node.key -passout pass:secret -out node.p12");
    folder.openssl("genrsa -out short.key 1024");
    let odd = authority.issue_with(&["127.0.0.1"], |params| {
        let mut unknown = CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 7], vec![5, 0]);
        unknown.set_criticality(true);
        params.custom_extensions = vec![unknown];
    });
    let half = &certificate[..certificate.len() / 2];
    for (name, contents, expected) in [
        ("node.pem", &b""[..], "contains no certificate; it contains no PEM or DER data"),
        ("node.pem", &key, "contains no certificate; it contains a PRIVATE KEY"),
        ("node.pem", half, "is malformed"),
        ("node.pem", odd.certificate.as_bytes(), "has an unsupported critical extension"),
        ("node.pem", &read("node.p12"), "openssl pkcs12"),
        ("node.key", &certificate, "contains no private key; it contains a CERTIFICATE"),
        ("node.key", &read("locked.key"), "is encrypted"),
        ("node.key", &read("short.key"), "RSA with 2048 to 8192 bits"),
        ("node.key", other.key.as_bytes(), "does not match any certificate in"),
        ("ca.pem", &key, "contains no CA certificate; it contains a PRIVATE KEY"),
        ("ca.pem", b"hello", "contains no CA certificate; it contains no PEM or DER data"),
    ] {
        folder.write("node.pem", &certificate);
        folder.write("node.key", &key);
        folder.write("ca.pem", &authorities);
        folder.write(name, contents);
        let error = folder.identity().unwrap_err().to_string();
        assert!(error.contains(name) && error.contains(expected), "{error}: {expected}");
    }
    fs::remove_file(folder.0.join("ca.pem")).unwrap();
    let error = folder.identity().unwrap_err().to_string();
    assert!(error.contains("ca.pem: No such file"), "{error}");
}

#[test]
fn reload_rejects_certificate_that_peers_would_refuse() {
    let (folder, authority) = folder();
    let identity = folder.identity().unwrap();
    let yesterday = SystemTime::now() - Duration::from_secs(24 * 60 * 60);
    let expired = authority.issue_with(&["127.0.0.1", "new.shop"], |params| {
        params.not_after = yesterday.into();
    });
    let foreign = Authority::new("another shop").issue(&["127.0.0.1", "new.shop"]);
    let only_for = |usage| {
        authority.issue_with(&["127.0.0.1", "new.shop"], |params| {
            params.extended_key_usages = vec![usage];
        })
    };
    let server = only_for(Usage::ServerAuth);
    let client = only_for(Usage::ClientAuth);
    for (issued, expected) in [
        (&expired, "has expired"),
        (&foreign, "is not signed by a CA that this node trusts"),
        (&server, "a node needs serverAuth and clientAuth"),
        (&client, "a node needs serverAuth and clientAuth"),
    ] {
        folder.write("node.pem", &issued.certificate);
        folder.write("node.key", &issued.key);
        let refused = identity.reload().unwrap_err().to_string();
        assert!(refused.contains(expected), "{refused}");
        assert!(!format!("{identity:?}").contains("new.shop"), "{identity:?}");
    }
    let good = authority.issue(&["127.0.0.1", "new.shop"]);
    folder.write("node.pem", &good.certificate);
    folder.write("node.key", &good.key);
    identity.reload().unwrap();
    assert!(format!("{identity:?}").contains("new.shop"), "{identity:?}");
}

#[test]
fn expired_certificate_is_not_replaced_by_unusable_one() {
    let authority = Authority::new("the shop");
    let yesterday = SystemTime::now() - Duration::from_secs(24 * 60 * 60);
    let issue = |issuer: &Authority, name: &str, usages: &[Usage], is_expired: bool| {
        issuer.issue_with(&["127.0.0.1", name], |params| {
            params.extended_key_usages = usages.to_vec();
            if is_expired {
                params.not_after = yesterday.into();
            }
        })
    };
    let folder = TempDir::new();
    let other = Authority::new("another shop");
    let write = |issued: &Issued| {
        folder.write("node.pem", &issued.certificate);
        folder.write("node.key", &issued.key);
    };
    folder.write("ca.pem", authority.pem());
    let [any, client, server, both]: [&[Usage]; 4] =
        [&[], &[Usage::ClientAuth], &[Usage::ServerAuth], &[Usage::ServerAuth, Usage::ClientAuth]];
    for (former, insufficient) in
        [(any, &[client, server][..]), (both, &[client, server]), (client, &[server])]
    {
        write(&issue(&authority, "old.shop", former, true));
        let identity = folder.identity().unwrap();
        let assert_rejected = |issued: &Issued, expected: &str| {
            write(issued);
            let refused = identity.reload().unwrap_err().to_string();
            assert!(refused.contains(expected), "{refused}");
            assert!(format!("{identity:?}").contains("old.shop"), "{identity:?}");
        };
        for usages in insufficient {
            let issued = issue(&authority, "new.shop", usages, false);
            assert_rejected(&issued, "a node needs serverAuth and clientAuth");
        }
        assert_rejected(
            &issue(&other, "new.shop", former, false),
            "not signed by a CA that this node trusts",
        );
        assert_rejected(&issue(&authority, "new.shop", former, true), "has expired");
        write(&issue(&authority, "new.shop", former, false));
        identity.reload().unwrap();
        assert!(format!("{identity:?}").contains("new.shop"), "{identity:?}");
    }
}

#[tokio::test]
async fn reloaded_certificate_must_name_the_node_if_the_previous_one_did() {
    let (folder, authority) = folder();
    let write = |names: &[&str]| {
        let issued = authority.issue(names);
        folder.write("node.pem", &issued.certificate);
        folder.write("node.key", &issued.key);
    };
    let identity = folder.identity().unwrap();
    let ada = node(identity.clone()).await;
    write(&["web-2.shop"]);
    let refused = identity.reload().unwrap_err().to_string();
    assert!(refused.contains("is valid for web-2.shop but not for 127.0.0.1"), "{refused}");
    assert!(!format!("{identity:?}").contains("web-2.shop"), "{identity:?}");
    let bob = node(authority.identity(&["127.0.0.1"])).await;
    assert_eq!(ask(&bob, &double(&ada)).await, Ok(Doubled(8)));
    let problem = single(&explained(&ada).await, Code::NodeCertificate, &ada.address());
    assert!(problem.message.contains("web-2.shop"), "{problem}");

    write(&["127.0.0.1", "new.shop"]);
    identity.reload().unwrap();
    assert!(format!("{identity:?}").contains("new.shop"), "{identity:?}");
    assert_eq!(explained(&ada).await, []);
}

#[tokio::test]
async fn expiring_certificate_is_reported_once_for_all_transports() {
    let authority = Authority::new("the shop");
    let issued = authority.issue_with(&["127.0.0.1"], |params| {
        let in_a_week = Duration::from_secs(7 * 24 * 60 * 60);
        params.not_after = (SystemTime::now() + in_a_week).into();
    });
    let identity = authority.identity_of(&issued);
    let builder = super::builder(identity.clone()).transport(Quic::new(identity));
    let ada = builder.start().await.unwrap();
    let mut events = ada.events();
    let all = explained(&ada).await;
    let problem = single(&all, Code::NodeCertificate, &ada.address());
    assert_eq!((all.len(), problem.cause), (1, None), "{all:?}");
    assert!(problem.message.contains("expires soon"), "{problem}");
    event(&mut events, |event| match event {
        NodeEvent::Certificate { why: reason } => (reason == problem.message).then_some(()),
        _ => None,
    })
    .await;
    // All transports are checked at the same time, so a duplicate event would already be queued.
    while let Ok(Some(event)) = tokio::time::timeout(std::time::Duration::ZERO, events.next()).await
    {
        assert!(!matches!(event, Observed::Item(NodeEvent::Certificate { .. })), "{event:?}");
    }
}

#[test]
fn client_can_renew_client_only_certificate() {
    let (folder, authority) = folder();
    let write = |name: &str| {
        let issued = authority.issue_with(&[name], |params| {
            params.extended_key_usages = vec![Usage::ClientAuth];
        });
        folder.write("node.pem", &issued.certificate);
        folder.write("node.key", &issued.key);
    };
    write("old.shop");
    let identity = folder.identity().unwrap();
    write("new.shop");
    identity.reload().unwrap();
    assert!(format!("{identity:?}").contains("new.shop"), "{identity:?}");
}

/// Uses `openssl` to create a CA with the key type `authority`, and a node certificate signed with
/// the options `signing`. Returns the directory and the node's identity.
pub(crate) fn openssl_identity(authority: &str, signing: &str) -> (TempDir, Identity) {
    let folder = TempDir::new();
    let new = format!("req -x509 -newkey {authority} -nodes -subj /CN=old");
    folder.openssl(&format!("{new} -keyout ca.key -out ca.pem"));
    folder.openssl(
        "req -newkey rsa:2048 -nodes -subj /CN=a -addext subjectAltName=IP:127.0.0.1 \
         -keyout node.key -out node.csr",
    );
    folder.openssl(&format!(
        "x509 -req -in node.csr -CA ca.pem -CAkey ca.key -CAcreateserial {signing} \
         -copy_extensions copy -out node.pem"
    ));
    let identity = folder.identity().unwrap();
    (folder, identity)
}

#[test]
fn weak_ca_is_logged_when_the_identity_is_loaded() {
    let (folder, authority) = folder();
    for (key, digest, warning) in [
        ("rsa:1024", "-sha256", Some("weak or unsupported key")),
        ("ec -pkeyopt ec_paramgen_curve:secp224r1", "-sha256", Some("weak or unsupported key")),
        ("rsa:2048", "-sha1", Some("SHA-1")),
        ("rsa:2048", "-md5", Some("MD5")),
        ("ec -pkeyopt ec_paramgen_curve:P-256", "-sha1", Some("SHA-1")),
        ("rsa:2048", "-sha256", None),
        ("ec -pkeyopt ec_paramgen_curve:P-384", "-sha384", None),
    ] {
        let new = format!("req -x509 -newkey {key} {digest} -nodes -subj /CN=legacy");
        folder.openssl(&format!("{new} -keyout legacy.key -out legacy.pem"));
        let legacy = fs::read_to_string(folder.0.join("legacy.pem")).unwrap();
        folder.write("ca.pem", authority.pem() + &legacy);
        let log = crate::common::log::Log::start();
        folder.identity().unwrap();
        let log = log.text();
        match warning {
            Some(text) => assert!(log.contains(text) && log.contains("CN=legacy"), "{key}: {log}"),
            None => assert_eq!(log, ""),
        }
    }
}

#[tokio::test]
async fn unacceptable_certificate_is_reported_at_startup() {
    let root = Authority::new("the shop");
    let identity_from = |authority: &Authority, issued: &Issued| {
        let chain = authority.pem();
        Identity::from_pem(issued.certificate.clone() + &chain, &issued.key, root.pem()).unwrap()
    };
    let with_leaf = |change: fn(&mut CertificateParams)| {
        identity_from(&root, &root.issue_with(&["127.0.0.1"], change))
    };
    let with_intermediate = |change: fn(&mut CertificateParams)| {
        let intermediate = root.intermediate_with("its nodes", change);
        identity_from(&intermediate, &intermediate.issue(&["127.0.0.1"]))
    };
    let mut nodes = Vec::new();
    for (identity, expected) in [
        (openssl_identity("rsa:1024", "-sha256").1, "whose RSA key is shorter than 2048 bits"),
        (openssl_identity("rsa:2048", "-sha1").1, "is signed with SHA-1"),
        (openssl_identity("ec -pkeyopt ec_paramgen_curve:prime256v1", "-sha1").1, "with SHA-1"),
        (
            openssl_identity("ec -pkeyopt ec_paramgen_curve:secp256k1", "-sha256").1,
            "a CA with an unsupported key type",
        ),
        (
            with_leaf(|params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)),
            "is a CA certificate",
        ),
        (with_intermediate(|params| params.is_ca = IsCa::ExplicitNoCa), "is not a CA certificate"),
        (
            with_intermediate(|params| {
                let permitted_subtrees = vec![GeneralSubtree::DnsName("elsewhere".to_owned())];
                let excluded_subtrees =
                    vec![GeneralSubtree::IpAddress(CidrSubnet::V4([127, 0, 0, 0], [255, 0, 0, 0]))];
                params.name_constraints =
                    Some(NameConstraints { permitted_subtrees, excluded_subtrees });
            }),
            "has a name that the name constraints of its CA do not allow",
        ),
        (
            {
                let intermediate = root.intermediate_with("its nodes", |params| {
                    let permitted_subtrees = vec![GeneralSubtree::DnsName("shop".to_owned())];
                    params.name_constraints =
                        Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
                });
                let name = rcgen::SanType::DnsName("127.0.0.1".try_into().unwrap());
                identity_from(
                    &intermediate,
                    &intermediate.issue_with(&[], |params| params.subject_alt_names = vec![name]),
                )
            },
            "has an invalid DNS name",
        ),
    ] {
        let node = node(identity).await;
        nodes.push((node.events(), node, expected));
    }
    for (mut events, _node, expected) in nodes {
        let warning = event(&mut events, |event| match event {
            NodeEvent::Certificate { why: reason } => reason.contains(expected).then_some(reason),
            _ => None,
        });
        assert!(warning.await.starts_with("the certificate of this node "));
    }
}

#[tokio::test]
async fn intermediate_ca_expiry_is_warned_of_and_named_in_refusals() {
    let root = Authority::new("the shop");
    let now = SystemTime::now();
    let day = Duration::from_secs(super::DAY_SECS);
    let valid_until = |end: SystemTime| {
        root.intermediate_with("its nodes", |params| params.not_after = end.into())
    };
    let identity_below = |intermediate: &Authority, extra_pem: &str| {
        let issued = intermediate.issue(&["127.0.0.1"]);
        let all = issued.certificate + extra_pem + &intermediate.pem();
        Identity::from_pem(all, &issued.key, root.pem()).unwrap()
    };
    let signed_by = "is signed by an intermediate CA whose certificate";
    for (end, status) in [(now + 3 * day, "expires soon: CN=its nodes"), (now - day, "has expired")]
    {
        let ada = node(identity_below(&valid_until(end), "")).await;
        let mut events = ada.events();
        let warning = event(&mut events, |event| match event {
            NodeEvent::Certificate { why: reason } => Some(reason),
            _ => None,
        });
        let warning = warning.await;
        assert!(
            warning.starts_with(&format!("the certificate of this node {signed_by} {status}")),
            "{warning}"
        );
    }

    let expired = valid_until(now - day);
    for scheme in ["tls", "quic"] {
        let start = async |identity: Identity| {
            let builder = tellwire::Node::builder("Test").listen(format!("{scheme}://127.0.0.1:0"));
            let builder = builder.transport(Quic::new(identity.clone()));
            builder.transport(Tls::new(identity)).start().await.unwrap()
        };
        let ada = start(root.identity(&["127.0.0.1"])).await;
        let bob = start(identity_below(&expired, "")).await;
        let mut events = [ada.events(), bob.events()];
        bob.resolve(ada.path("/user/till").unwrap()).unwrap().tell(&7_u64).unwrap();
        for events in &mut events {
            let refusal = event(events, |event| match event {
                NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
                _ => None,
            });
            let refusal = refusal.await;
            assert!(
                refusal.contains(&format!("{signed_by} has expired: it was valid until 2")),
                "{refusal}"
            );
            assert!(refusal.ends_with('Z'), "{refusal}");
        }
    }

    // A CA in the list of trusted CAs is accepted regardless of its validity dates.
    let ada = node(expired.identity(&["127.0.0.1"])).await;
    let bob = node(expired.identity(&["127.0.0.1"])).await;
    assert_eq!(ask(&bob, &double(&ada)).await, Ok(Doubled(8)));

    // The renewed intermediate certificate follows the expired certificate in the file.
    let ada = node(root.identity(&["127.0.0.1"])).await;
    let bob = node(identity_below(&valid_until(now + 90 * day), &expired.pem())).await;
    assert_eq!(ask(&bob, &double(&ada)).await, Ok(Doubled(8)));
}

#[tokio::test]
async fn client_certificate_in_ca_file_is_not_trusted_as_issuer() {
    let root = Authority::new("the shop");
    let client = root.intermediate_with("a client", |params| params.is_ca = IsCa::ExplicitNoCa);
    let identity = |issuer: &Authority, trusted: String| {
        let issued = issuer.issue(&["127.0.0.1"]);
        Identity::from_pem(issued.certificate, issued.key, trusted)
    };
    let ada = node(identity(&root, root.pem() + &client.pem()).unwrap()).await;
    let forged = identity(&client, root.pem()).unwrap();
    let forger = tellwire::Node::builder(ada.address().system()).client();
    let forger = forger.transport(Tls::new(forged)).start().await.unwrap();
    let double = double(&ada);
    ask(&forger, &double).await.unwrap_err();
    assert_eq!(ask(&node(root.identity(&["127.0.0.1"])).await, &double).await, Ok(Doubled(8)));
    let error = identity(&root, client.pem()).unwrap_err().to_string();
    assert!(error.contains("node or client certificates"), "{error}");
}

#[test]
fn reload_accepts_future_certificate_once_valid() {
    let (folder, authority) = folder();
    let identity = folder.identity().unwrap();
    let soon = SystemTime::now() + Duration::from_secs(3);
    let next = authority.issue_with(&["127.0.0.1", "new.shop"], |params| {
        params.not_before = soon.into();
    });
    folder.write("node.pem", &next.certificate);
    folder.write("node.key", &next.key);
    for _ in 0..2 {
        let reloaded = identity.reload();
        // Validity is measured in whole seconds, and the process may have been paused until the
        // certificate became valid.
        if SystemTime::now() + Duration::from_secs(1) < soon {
            let refused = reloaded.unwrap_err().to_string();
            assert!(refused.contains("is not valid yet"), "{refused}");
        }
    }
    let deadline = std::time::Instant::now() + crate::common::LONG;
    while identity.reload().is_err() {
        assert!(std::time::Instant::now() < deadline, "the certificate was never accepted");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(format!("{identity:?}").contains("new.shop"), "{identity:?}");
}

#[tokio::test]
async fn running_client_reloads_certificate_from_separate_client_ca() {
    let (folder, _) = folder();
    let identity = folder.identity().unwrap();
    let client = tellwire::Node::builder("Shop").client().transport(Tls::new(identity.clone()));
    let _client = client.start().await.unwrap();
    let issued = Authority::new("the clients").issue_with(&["new.shop"], |params| {
        params.extended_key_usages = vec![Usage::ClientAuth];
    });
    folder.write("node.pem", &issued.certificate);
    folder.write("node.key", &issued.key);
    crate::common::until("the new certificate to be accepted", || identity.reload().is_ok()).await;
    assert!(format!("{identity:?}").contains("new.shop"), "{identity:?}");
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn certificate_without_ca_flag_and_short_key_get_distinct_refusals() {
    let folder = TempDir::new();
    folder.openssl("req -x509 -newkey rsa:2048 -nodes -subj /CN=shop -keyout ca.key -out ca.pem");
    folder.write("names", "subjectAltName=IP:127.0.0.1");
    let issue = |name: &str, bits: u32, issuer: &str, more: &str| {
        let request = format!("req -newkey rsa:{bits} -nodes -subj /CN={name} -out it.csr");
        folder.openssl(&format!("{request} -keyout {name}.key"));
        let sign =
            format!("x509 -req -in it.csr -set_serial 7 -CA {issuer}.pem -CAkey {issuer}.key");
        folder.openssl(&format!("{sign} -out {name}.pem{more}"));
    };
    issue("bare", 2048, "ca", "");
    issue("shop", 2048, "ca", "");
    issue("namesake", 2048, "shop", " -extfile names");
    for (name, bits, issuer) in
        [("node", 2048, "ca"), ("made", 2048, "bare"), ("short", 1024, "ca")]
    {
        issue(name, bits, issuer, " -extfile names");
    }
    let read = |name| fs::read(folder.0.join(name)).unwrap();
    folder.write("ca.pem", [read("ca.pem"), read("bare.pem"), read("shop.pem")].concat());
    let tls = tellwire::transport::Tls::new(folder.identity().unwrap());
    let node = tellwire::Node::builder("Shop").listen("tls://127.0.0.1:0").transport(tls);
    let node = node.start().await.unwrap();
    for (name, expected) in [
        ("made", "not signed by a CA that this node trusts"),
        ("namesake", "with the same name"),
        ("short", "has an RSA key"),
    ] {
        let mut events = node.events();
        let port = node.address().port();
        let dial = format!(
            "s_client -connect 127.0.0.1:{port} -cert {name}.pem -key {name}.key -ign_eof \
             -cipher DEFAULT@SECLEVEL=0"
        );
        Command::new("openssl").args(dial.split(' ')).current_dir(&folder.0).output().unwrap();
        let refusal = format!("{:?}", crate::common::within("a refusal", events.next()).await);
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[cfg(unix)]
#[test]
fn self_signed_legacy_ca_needs_no_ca_flag() {
    let (folder, _) = folder();
    let curve = "ec -pkeyopt ec_paramgen_curve:P-384";
    for (key, hash) in [("rsa:2048", "-sha1"), ("rsa:2048", "-sha256"), (curve, "-sha256")] {
        folder.openssl(&format!("req -newkey {key} -nodes -subj /CN=old -keyout ca.key -out csr"));
        folder.openssl(&format!("x509 -req -in csr -signkey ca.key {hash} -out ca.pem"));
        folder.identity().unwrap();
    }
}

#[cfg(unix)]
#[test]
fn self_issued_certificate_is_ca_only_with_ca_flag() {
    let folder = TempDir::new();
    folder.openssl("req -x509 -newkey rsa:2048 -nodes -subj /CN=shop -keyout ca.key -out ca.pem");
    let read = |name| fs::read(folder.0.join(name)).unwrap();
    let issue = |name: &str, issuer: &str, hash: &str, extension: &str| {
        folder.write("ext", extension);
        folder.openssl(&format!(
            "req -newkey rsa:2048 -nodes -subj /CN=shop -out csr -keyout {name}.key"
        ));
        let sign = format!("x509 -req -in csr -set_serial 7 -CA {issuer}.pem -CAkey {issuer}.key");
        folder.openssl(&format!("{sign} {hash} -extfile ext -out {name}.pem"));
    };
    issue("node", "ca", "-sha256", "subjectAltName=IP:127.0.0.1");
    let identity = folder.identity().unwrap();
    issue("next", "ca", "-sha256", "basicConstraints=CA:TRUE");
    issue("node", "next", "-sha256", "subjectAltName=IP:127.0.0.1");
    folder.write("node.pem", [read("node.pem"), read("next.pem")].concat());
    let is_renewed = identity.reload().is_ok();

    issue("client", "ca", "-sha1", "basicConstraints=CA:FALSE");
    folder.write("ca.pem", read("client.pem"));
    assert_eq!((is_renewed, folder.identity().is_ok()), (true, false));
}

#[cfg(unix)]
#[test]
fn order_of_certificates_with_same_name_is_irrelevant() {
    let folder = TempDir::new();
    let new = "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    for root in ["ca", "unknown"] {
        folder.openssl(&format!("{new} -x509 -subj /CN={root} -keyout {root}.key -out {root}.pem"));
    }
    for (key, name) in [("mid", "mid"), ("rekeyed", "mid"), ("node", "node")] {
        folder.openssl(&format!("{new} -subj /CN={name} -keyout {key}.key -out {key}.csr"));
    }
    let ca_extension = "basicConstraints=CA:TRUE";
    let node_extension = "subjectAltName=IP:127.0.0.1";
    let sign = |key: &str, issuer: &str, extension: &str, days: i32| {
        folder.write("ext", extension);
        let sign =
            format!("x509 -req -in {key}.csr -set_serial 7 -CA {issuer}.pem -CAkey {issuer}.key");
        folder.openssl(&format!("{sign} -days {days} -extfile ext -out {key}.pem"));
        fs::read_to_string(folder.0.join(format!("{key}.pem"))).unwrap()
    };
    let right = sign("mid", "ca", ca_extension, 90) + &sign("node", "mid", node_extension, 90);
    let others = [
        sign("rekeyed", "ca", ca_extension, 90),
        sign("mid", "unknown", ca_extension, 90),
        sign("mid", "ca", ca_extension, 1),
        sign("node", "mid", node_extension, 1),
    ];
    let address = "tls://Shop@127.0.0.1:1".parse().unwrap();
    let mut concerns = Vec::new();
    for both in others.iter().flat_map(|other| [[&**other, &*right], [&*right, &**other]]) {
        folder.write("node.pem", both.concat());
        concerns.extend(Tls::new(folder.identity().unwrap()).concerns(&address));
    }
    assert_eq!(concerns, [""; 0]);
}

#[cfg(unix)]
#[test]
fn hanging_file_read_is_reported_without_blocking() {
    let (folder, _) = folder();
    let tls = Tls::new(folder.identity().unwrap());
    let key = folder.0.join("node.key");
    fs::remove_file(&key).unwrap();
    assert!(Command::new("mkfifo").arg(&key).status().unwrap().success());
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let address = "tls://Shop@127.0.0.1:1".parse().unwrap();
        while tls.concerns(&address).is_empty() {
            std::thread::sleep(Duration::from_millis(100));
        }
        sender.send(tls.concerns(&address).concat()).unwrap();
    });
    let warning = receiver.recv_timeout(Duration::from_secs(30)).unwrap();
    assert!(warning.contains("node.key") && warning.contains("timed out reading"), "{warning}");
}
