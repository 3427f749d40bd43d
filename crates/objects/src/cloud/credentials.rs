//! What the providers' credentials have in common: files, their rotation, and errors.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use object_store::CredentialProvider;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::OpenError;

const MAX_FILE_BYTES: u64 = 4 << 20;
pub(super) const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// The error for a store without credentials, given the usual way to provide them.
pub(super) fn missing(usual: &str) -> OpenError {
    let instance = "to use the identity of this cloud instance, set milena.remote.instance.credentials.enable=true or add \
                    instance_credentials=true to the URL";
    OpenError::new("no credentials were found", format!("set {usual}; {instance}"))
}

pub(super) fn malformed(error: object_store::Error) -> OpenError {
    OpenError::new(error, "check the credentials")
}

/// Reads UTF-8 or, as PowerShell saves it, UTF-16.
pub(super) fn read_text(path: &str) -> Result<String, OpenError> {
    let mut bytes = Vec::new();
    File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)).map_err(|error| {
        let path = if path.starts_with('{') { "JSON in place of a path" } else { path };
        OpenError::new(format!("{path}: {error}"), "name a credentials file that the node's user can read")
    })?;
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&Vec::from_iter(bytes.as_chunks().0.iter().copied().map(unit)))
    };
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(&bytes).into_owned(),
    };
    Ok(text.replace('\u{feff}', ""))
}

/// A credential from a file that another program renews. The last one stays in use while the file is unusable.
pub(super) struct Reloaded<T> {
    load: Box<dyn Fn() -> Option<T> + Send + Sync>,
    /// With the time of the last attempt to load it.
    current: Mutex<(Arc<T>, Instant)>,
}

impl<T> Reloaded<T> {
    pub(super) fn new(first: T, load: impl Fn() -> Option<T> + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { load: Box::new(load), current: Mutex::new((Arc::new(first), Instant::now())) })
    }
}

#[async_trait]
impl<T: Send + Sync> CredentialProvider for Reloaded<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let (credential, loaded) = &mut *self.current.lock();
        if loaded.elapsed() >= RELOAD_INTERVAL {
            *loaded = Instant::now();
            *credential = (self.load)().map_or_else(|| credential.clone(), Arc::new);
        }
        Ok(credential.clone())
    }
}

impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reloaded")
    }
}
