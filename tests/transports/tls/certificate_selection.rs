//! Tests of certificate selection when a file has several certificates for the same key, as during
//! a renewal.

use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, CustomExtension, DnType, IsCa, Issuer, KeyPair};
use tellwire::transport::{Identity, Tls, Transport};

const DAY_SECS: i64 = 24 * 60 * 60;
const LONG_LIVED: [i64; 2] = [-90 * DAY_SECS, 90 * DAY_SECS];
const EXPIRING: [i64; 2] = [-90 * DAY_SECS, DAY_SECS];

/// The parameters and key pair of a certificate subject.
struct Subject {
    params: CertificateParams,
    key: KeyPair,
}

impl Subject {
    fn node() -> Self {
        let params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        Self { params, key: KeyPair::generate().unwrap() }
    }

    fn authority(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self { params, key: KeyPair::generate().unwrap() }
    }

    /// Returns a certificate signed by `by`. `times` gives the start and end of the validity
    /// period, in seconds from now.
    fn signed(&self, by: &Self, times: [i64; 2]) -> String {
        let from_now = |time: i64| match Duration::from_secs(time.unsigned_abs()) {
            ago if time < 0 => (SystemTime::now() - ago).into(),
            ahead => (SystemTime::now() + ahead).into(),
        };
        let mut params = self.params.clone();
        [params.not_before, params.not_after] = times.map(from_now);
        params.signed_by(&self.key, &Issuer::from_params(&by.params, &by.key)).unwrap().pem()
    }

    fn presenting(&self, certificates: &[String], root: &Self) -> Tls {
        let key = self.key.serialize_pem();
        let root = root.signed(root, LONG_LIVED);
        Tls::new(Identity::from_pem(certificates.concat(), key, root).unwrap())
    }
}

fn concerns(tls: &Tls) -> String {
    tls.concerns(&"tls://Shop@127.0.0.1:1".parse().unwrap()).join("; ")
}

#[test]
fn future_certificate_is_presented_once_valid() {
    let node = Subject::node();
    let [root, mid] = ["root", "mid"].map(Subject::authority);
    let twice = |subject: &Subject, issuer| {
        subject.signed(issuer, EXPIRING) + &subject.signed(issuer, [2, 90 * DAY_SECS])
    };
    let both = [
        node.presenting(&[node.signed(&mid, LONG_LIVED), twice(&mid, &root)], &root),
        node.presenting(&[twice(&node, &root)], &root),
    ];
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(both.each_ref().map(concerns), [""; 2]);
}

#[test]
fn short_lived_certificate_warns_in_last_quarter_of_lifetime() {
    let node = Subject::node();
    let root = Subject::authority("root");
    let is_soon = |days: [i64; 2]| {
        let certificate = node.signed(&root, days.map(|days| days * DAY_SECS));
        concerns(&node.presenting(&[certificate], &root)).contains("expires soon")
    };
    let validity_periods = [[0, 1], [-4, 2], [-4, 1], [-350, 15], [-350, 13]];
    assert_eq!(validity_periods.map(is_soon), [false, false, true, false, true]);
}

#[test]
fn copy_from_unknown_root_does_not_hide_expiry_of_trusted_one() {
    let node = Subject::node();
    let [root, mid] = ["root", "mid"].map(Subject::authority);
    for unknown in ["root", "other"].map(Subject::authority) {
        let untrusted_chain = node.signed(&mid, LONG_LIVED) + &mid.signed(&unknown, LONG_LIVED);
        for (untrusted, trusted, expected) in [
            (&untrusted_chain, mid.signed(&root, EXPIRING), "expires soon"),
            (&untrusted_chain, mid.signed(&root, [-2 * DAY_SECS, -DAY_SECS]), "has expired"),
            (&node.signed(&unknown, LONG_LIVED), node.signed(&root, EXPIRING), "expires soon"),
        ] {
            let warnings = concerns(&node.presenting(&[untrusted.clone(), trusted], &root));
            assert!(warnings.contains(expected), "{expected}: {warnings}");
        }
    }
}

#[test]
fn unusable_renewed_intermediate_does_not_clear_warning() {
    let node = Subject::node();
    let [root, mut mid] = ["root", "mid"].map(Subject::authority);
    let former = node.signed(&mid, LONG_LIVED) + &mid.signed(&root, EXPIRING);
    mid.params.is_ca = IsCa::ExplicitNoCa;
    let warnings = concerns(&node.presenting(&[former, mid.signed(&root, LONG_LIVED)], &root));
    assert!(warnings.contains("expires soon") && warnings.contains("CA:TRUE"), "{warnings}");
}

#[test]
fn warning_distinguishes_intermediate_from_node_certificate() {
    let mut node = Subject::node();
    let [root, mut mid] = ["root", "mid"].map(Subject::authority);
    let mut unknown = CustomExtension::from_oid_content(&[1, 3, 9999, 1], vec![5, 0]);
    unknown.set_criticality(true);
    let warnings = |node: &Subject, mid: &Subject| {
        concerns(
            &node.presenting(&[node.signed(mid, LONG_LIVED), mid.signed(&root, LONG_LIVED)], &root),
        )
    };
    mid.params.custom_extensions.push(unknown);
    let mid_warnings = warnings(&node, &mid);
    assert!(
        mid_warnings.contains("intermediate CA whose certificate has an unsupported critical"),
        "{mid_warnings}"
    );
    mid.params.custom_extensions.clear();
    node.params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let node_warnings = warnings(&node, &mid);
    assert!(node_warnings.contains("this node is a CA certificate"), "{node_warnings}");
}

#[test]
fn skipped_renewed_certificate_is_reported() {
    let mut node = Subject::node();
    let root = Subject::authority("root");
    let former = node.signed(&root, EXPIRING);
    node.params = CertificateParams::new(["elsewhere".to_owned()]).unwrap();
    let tls = node.presenting(&[former, node.signed(&root, [2, 90 * DAY_SECS])], &root);
    std::thread::sleep(Duration::from_secs(3));
    let warnings = concerns(&tls);
    assert!(
        warnings.contains("is not used: it is valid for") && warnings.contains("expires soon"),
        "{warnings}"
    );
}
