//! X.509 certificate parsing: names, validity periods and signatures.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, SystemTime};

use rustls::crypto::CryptoProvider;
use x509_cert::Certificate;
use x509_cert::der::asn1::{ObjectIdentifier, UintRef};
use x509_cert::der::{DateTime, Decode, Encode, Reader, SliceReader};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAltName};
use x509_cert::name::Name;
use x509_cert::spki::SubjectPublicKeyInfoOwned;

/// The certificate fields that nodes use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Facts {
    pub(crate) names: Vec<String>,
    pub(super) from: DateTime,
    pub(super) until: DateTime,
    /// The DER-encoded subject name. `issuer` uses the same encoding.
    pub(super) subject: Vec<u8>,
    pub(super) issuer: Vec<u8>,
    /// Whether the certificate is a CA certificate. `None` if the certificate does not state its
    /// purpose, as is the case for old certificates.
    pub(super) may_sign: Option<bool>,
    /// The key length in bits, for RSA keys.
    rsa_bits: Option<usize>,
}

/// Parses a DER certificate. Returns `None` if the certificate is malformed.
pub(crate) fn read(der: &[u8]) -> Option<Facts> {
    let certificate = Certificate::from_der(der).ok()?.tbs_certificate;
    let names: Vec<_> = match certificate.get::<SubjectAltName>() {
        Ok(Some((_, SubjectAltName(names)))) => names.iter().filter_map(name).collect(),
        Ok(None) => Vec::new(),
        Err(_) => return None,
    };
    let is_used = !names.is_empty() || matches!(certificate.get::<ExtendedKeyUsage>(), Ok(Some(_)));
    let may_sign = match (certificate.get::<BasicConstraints>(), certificate.get::<KeyUsage>()) {
        (Ok(Some((_, constraints))), _) => Some(constraints.ca),
        _ if is_used => Some(false),
        (_, Ok(Some((_, usage)))) => Some(usage.key_cert_sign()),
        _ => None,
    };
    Some(Facts {
        may_sign,
        names,
        from: certificate.validity.not_before.to_date_time(),
        until: certificate.validity.not_after.to_date_time(),
        subject: certificate.subject.to_der().ok()?,
        issuer: certificate.issuer.to_der().ok()?,
        rsa_bits: rsa_bits(&certificate.subject_public_key_info),
    })
}

fn rsa_bits(key: &SubjectPublicKeyInfoOwned) -> Option<usize> {
    if key.algorithm.oid != RSA {
        return None;
    }
    let mut reader = SliceReader::new(key.subject_public_key.as_bytes()?).ok()?;
    let modulus = reader.sequence(|numbers| {
        let modulus = UintRef::decode(numbers)?;
        UintRef::decode(numbers)?;
        Ok(modulus)
    });
    Some(modulus.ok()?.as_bytes().len() * 8)
}

/// Converts a subject alternative name to a string, or returns `None` if the name is unsupported or
/// unsafe.
///
/// Names with whitespace or control characters are rejected, because they could forge log lines. A
/// DNS name that looks like a URI, or a URI that looks like a host name, is also rejected: a CA may
/// sign a string as one type of name for an owner to whom the CA would deny the same string as the
/// other type.
fn name(name: &GeneralName) -> Option<String> {
    let printable =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_graphic()).then(|| name.to_owned());
    match name {
        GeneralName::DnsName(name) => printable(name.as_str()).filter(|it| !is_uri(it)),
        GeneralName::UniformResourceIdentifier(uri) => {
            printable(uri.as_str()).filter(|it| is_uri(it))
        }
        GeneralName::IpAddress(ip) => {
            let bytes = ip.as_bytes();
            let v4 = <[u8; 4]>::try_from(bytes).map(|bytes| IpAddr::V4(Ipv4Addr::from(bytes)));
            let v6 = <[u8; 16]>::try_from(bytes).map(|bytes| IpAddr::V6(Ipv6Addr::from(bytes)));
            v4.or(v6).ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

/// Returns whether a certificate is a node or client certificate that is not self-signed. The
/// issuer may have the same name as the subject.
pub(super) fn is_issued_leaf(der: &[u8], provider: &CryptoProvider) -> bool {
    read(der).is_some_and(|it| {
        let is_root = || is_signed_by(der, der, provider).unwrap_or(it.may_sign.is_none());
        let is_root = it.subject == it.issuer && (it.has_weak_key() || is_root());
        it.may_sign != Some(true) && !is_root
    })
}

/// Returns whether the certificate `der` was signed with the key of the certificate `signer`.
///
/// Returns `None` if a certificate is malformed or the signature algorithm is unsupported, as with
/// old CAs.
pub(super) fn is_signed_by(der: &[u8], signer: &[u8], provider: &CryptoProvider) -> Option<bool> {
    let signer = Certificate::from_der(signer).ok()?.tbs_certificate;
    let Certificate { tbs_certificate: signed, signature_algorithm, signature } =
        Certificate::from_der(der).ok()?;
    let (way, bytes) = (signature_algorithm.to_der().ok()?, signed.to_der().ok()?);
    let key = signer.subject_public_key_info.subject_public_key.raw_bytes();
    let ways = provider.signature_verification_algorithms.all.iter();
    let fitting = ways.filter(|it| way.ends_with(&it.signature_alg_id()));
    fitting.map(|it| it.verify_signature(key, &bytes, signature.raw_bytes()).is_ok()).max()
}

/// Returns whether no signature made with this certificate's key can be accepted.
pub(super) fn has_unusable_key(der: &[u8], provider: &CryptoProvider) -> bool {
    let Ok(certificate) = Certificate::from_der(der) else { return false };
    let key = certificate.tbs_certificate.subject_public_key_info;
    let algorithm = key.algorithm.to_der().unwrap_or_default();
    let mut supported = provider.signature_verification_algorithms.all.iter();
    rsa_bits(&key).is_some_and(|bits| !RSA_BITS.contains(&bits))
        || !supported.any(|supported| algorithm.ends_with(&supported.public_key_alg_id()))
}

/// Returns whether a certificate is signed with SHA-1 or MD5.
pub(super) fn has_weak_digest(der: &[u8]) -> bool {
    Certificate::from_der(der)
        .is_ok_and(|certificate| WEAK_SIGNATURES.contains(&certificate.signature_algorithm.oid))
}

fn is_uri(name: &str) -> bool {
    name.contains(':') && name.parse::<IpAddr>().is_err()
}

impl Facts {
    /// Returns whether the key is an RSA key outside the accepted sizes, whose signatures are
    /// always rejected.
    pub(super) fn has_weak_key(&self) -> bool {
        self.rsa_bits.is_some_and(|bits| !RSA_BITS.contains(&bits))
    }

    /// Returns the subject name as a string.
    pub(super) fn title(&self) -> String {
        Name::from_der(&self.subject).map(|name| name.to_string()).unwrap_or_default()
    }

    /// Formats the validity period.
    pub(super) fn dates(&self) -> String {
        format!("valid from {} until {}", self.from, self.until)
    }

    /// Clamps `time`, measured from the Unix epoch, to the certificate's validity period.
    pub(super) fn nearest_valid(&self, time: Duration) -> Duration {
        time.max(self.from.unix_duration()).min(self.until.unix_duration())
    }

    /// Ranks the certificate by validity, lower being better: 0 if valid, 1 if expiring soon, and
    /// `INVALID` outside the validity period.
    pub(super) fn rank(&self, now: SystemTime) -> u8 {
        match self.age(now) {
            None => 0,
            Some(EXPIRES_SOON) => 1,
            Some(_) => INVALID,
        }
    }

    /// Returns a description if the certificate is not yet valid, has expired or expires soon.
    pub(super) fn age(&self, now: SystemTime) -> Option<&'static str> {
        let (from, until) = (self.from.to_system_time(), self.until.to_system_time());
        let life = until.duration_since(from).unwrap_or_default();
        match now {
            _ if now < from => Some("is not valid yet"),
            // The certificate is valid throughout its last second, as in the peers' verification.
            _ if now >= until + Duration::from_secs(1) => Some("has expired"),
            _ if now + SOON.min(life / LAST_PART) > until => Some(EXPIRES_SOON),
            _ => None,
        }
    }
}

/// The rank of a certificate outside its validity period.
pub(super) const INVALID: u8 = 2;
pub(super) const EXPIRES_SOON: &str = "expires soon";
const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
/// MD5 with RSA, and SHA-1 with RSA (two identifiers), DSA and ECDSA.
const WEAK_SIGNATURES: [ObjectIdentifier; 5] = [
    ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.4"),
    ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.5"),
    ObjectIdentifier::new_unwrap("1.3.14.3.2.29"),
    ObjectIdentifier::new_unwrap("1.2.840.10040.4.3"),
    ObjectIdentifier::new_unwrap("1.2.840.10045.4.1"),
];
/// The accepted RSA key sizes, in bits.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;
/// How long before expiry a certificate is reported as expiring. Leaves enough time for a manual
/// renewal.
const SOON: Duration = Duration::from_secs(14 * 24 * 60 * 60);
/// A short-lived certificate is reported only in the last quarter of its lifetime, because
/// automatic renewal usually happens when a third remains.
const LAST_PART: u32 = 4;

#[cfg(test)]
mod tests {
    use x509_cert::der::asn1::Ia5String;

    use super::*;

    #[test]
    fn a_name_of_one_kind_does_not_pass_for_one_of_another() {
        let kinds = [GeneralName::DnsName, GeneralName::UniformResourceIdentifier];
        let read = |text| kinds.map(|kind| name(&kind(Ia5String::new(text).unwrap())).is_some());
        assert_eq!(read("web-1.shop"), [true, false]);
        assert_eq!(read("10.0.0.7"), [true, false]);
        assert_eq!(read("spiffe://shop/admin"), [false, true]);
        assert_eq!(read("urn:shop:admin"), [false, true]);
        assert_eq!(read("fd00::7"), [true, false]);
    }
}
