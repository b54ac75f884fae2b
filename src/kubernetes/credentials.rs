//! The token and the CA of the API server. Kubernetes replaces both files while a pod runs.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hyper::header::HeaderValue;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use super::ConfigError;
use crate::config::decode_text;

/// The locations of the credentials.
#[derive(Debug)]
pub(super) struct Files {
    pub(super) ca: PathBuf,
    pub(super) token: PathBuf,
}

/// The contents of the files at one point in time.
pub(super) struct Credentials {
    pub(super) tls: Arc<ClientConfig>,
    pub(super) authorization: HeaderValue,
    token: String,
}

impl Files {
    /// Reads both files. The files are small and, in a pod, in memory, so the call is brief enough
    /// for an async task.
    pub(super) fn read(&self) -> Result<Credentials, ConfigError> {
        let token = read_text(&self.token)?;
        let token = token.trim();
        let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        let header = HeaderValue::from_str(&format!("Bearer {token}")).ok().filter(|_| is_token);
        let mut authorization = header
            .ok_or_else(|| file_error(&self.token, "expected a bearer token and nothing else"))?;
        authorization.set_sensitive(true);
        Ok(Credentials { tls: self.tls_config()?, authorization, token: token.to_owned() })
    }

    fn tls_config(&self) -> Result<Arc<ClientConfig>, ConfigError> {
        let pem = read_text(&self.ca)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
        if roots.is_empty() {
            return Err(file_error(&self.ca, "expected the cluster's CA certificate as PEM"));
        }
        let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| file_error(&self.ca, error))?;
        Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
    }
}

impl Credentials {
    /// Removes the token from a text that a server or a proxy has sent.
    pub(super) fn redact(&self, text: &str) -> String {
        text.replace(&self.token, "<token>")
    }
}

fn read_text(path: &Path) -> Result<String, ConfigError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes))
        .map_err(|error| file_error(path, error))?;
    Ok(decode_text(&bytes).map_err(|error| file_error(path, error))?.into_owned())
}

fn file_error(path: &Path, why: impl ToString) -> ConfigError {
    ConfigError::File { path: path.to_owned(), why: why.to_string() }
}

const MAX_FILE_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::files::saved_forms::saved_forms;

    #[test]
    fn token_and_ca_are_read_in_every_saved_form() {
        let folder = tempfile::tempdir().unwrap();
        let files = Files { ca: folder.path().join("ca.crt"), token: folder.path().join("token") };
        let ca = rcgen::generate_simple_self_signed(["api".to_owned()]).unwrap().cert.pem();
        for (ca, token) in saved_forms(&ca).into_iter().zip(saved_forms("abc.def\n")) {
            fs::write(&files.ca, ca).unwrap();
            fs::write(&files.token, token).unwrap();
            assert_eq!(files.read().unwrap().authorization, "Bearer abc.def");
        }
        fs::write(&files.token, b"caf\xe9").unwrap();
        assert!(matches!(files.read(), Err(ConfigError::File { path, .. }) if path == files.token));
    }
}
