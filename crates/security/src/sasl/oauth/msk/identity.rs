//! The AWS credentials of a login. Finding them takes the libraries of the object stores, which no client should have
//! to build, so the program supplies that function.

use std::error::Error;
use std::sync::OnceLock;
use std::{fmt, io};

/// Chooses the source of the credentials. It sends no request, and its error quotes no secret.
pub type AwsFinder = fn(AwsOptions<'_>) -> Result<Box<dyn AwsIdentity>, Box<dyn Error + Send + Sync>>;

static FINDER: OnceLock<AwsFinder> = OnceLock::new();

/// Enables Amazon MSK's IAM login in this process. Only the first call has an effect.
pub fn set_aws_finder(finder: AwsFinder) {
    FINDER.get_or_init(|| finder);
}

pub(super) fn find(options: AwsOptions<'_>) -> Result<Box<dyn AwsIdentity>, Box<dyn Error + Send + Sync>> {
    let finder =
        FINDER.get().ok_or("this program has no AWS credentials; call milena_objects::enable_msk_login first")?;
    finder(options)
}

/// What a client's settings say about its credentials.
#[derive(Debug, Clone, Copy, Default)]
pub struct AwsOptions<'a> {
    /// The profile that has them. No other source is then tried.
    pub profile: Option<&'a str>,
    /// Whether the instance metadata service is the last source.
    pub uses_instance: bool,
}

/// A source of AWS keys.
pub trait AwsIdentity: Send + Sync {
    /// The current keys. It blocks while it has none that are valid.
    ///
    /// # Errors
    /// When a token service fails, or has not responded yet.
    fn keys(&self) -> io::Result<AwsKeys>;

    /// The region of the environment or the profile.
    fn region(&self) -> Option<&str>;
}

/// An access key. `Debug` hides it.
#[derive(Clone)]
pub struct AwsKeys {
    /// The access key id.
    pub id: String,
    /// The secret access key.
    pub secret: String,
    /// Temporary keys have one.
    pub session_token: Option<String>,
}

impl fmt::Debug for AwsKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AwsKeys")
    }
}
