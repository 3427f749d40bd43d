//! The certificates that Milena issues itself, for `milena start --secure` and `milena certificate`.

mod renewal;
mod secret;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use rcgen::{CertificateParams, DistinguishedName};
use tempfile::NamedTempFile;

pub use renewal::{keep_renewed, renew};
pub use secret::{Certificates, JoinSecret};

/// The trust store.
pub const AUTHORITY_FILE: &str = "ca.crt";
/// The key of the CA, which is the join secret.
pub const AUTHORITY_KEY_FILE: &str = "ca.key";
/// The node's key and certificate.
pub const NODE_FILE: &str = "node.pem";

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const NODE_DAYS: u32 = 365;

fn parameters(subject: DistinguishedName, hosts: Vec<String>, days: u32) -> Result<CertificateParams> {
    let mut parameters = CertificateParams::new(hosts)?;
    parameters.distinguished_name = subject;
    // A client's clock may be behind.
    parameters.not_before = (SystemTime::now() - DAY).into();
    parameters.not_after = (SystemTime::now() + DAY * days).into();
    // Python's default verification requires it.
    parameters.use_authority_key_identifier_extension = true;
    Ok(parameters)
}

/// Writes and fsyncs a file atomically. A new one has the mode 0600.
pub fn write(dir: &Path, name: &str, text: &str) -> Result<()> {
    let path = dir.join(name);
    let written = NamedTempFile::new_in(dir).and_then(|mut file| {
        // The node must still be able to read a file that root has replaced. Other users cannot give a file away.
        if let Ok(old) = fs::metadata(&path) {
            let owner = rustix::process::geteuid().is_root().then_some(old.uid());
            if fchown(file.as_file(), owner, Some(old.gid())).is_ok() {
                file.as_file().set_permissions(fs::Permissions::from_mode(old.mode() & 0o660))?;
            }
        }

        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        File::open(dir)?.sync_all()
    });
    written.with_context(|| format!("writing {}", path.display()))
}
