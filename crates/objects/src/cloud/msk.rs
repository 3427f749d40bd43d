//! Gives Amazon MSK's IAM login the credentials that an S3 store would use.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use milena_security::sasl::{AwsIdentity, AwsKeys, AwsOptions, set_aws_finder};
use object_store::aws::AwsCredentialProvider;

use super::backend::io_error;
use super::renewal::Issuer;
use super::s3::{self, USUAL_VARIABLES};
use crate::bucket::{Bucket, Provider};
use crate::error::OpenError;
use crate::http;
use crate::variables::Variables;
use crate::workers::Workers;

/// How long a login waits for a token service: less than the default timeout of a connection's setup, which would hide
/// the cause. The request goes on, and serves the next connection.
const LOGIN_WAIT: Duration = Duration::from_secs(7);

/// Lets the Kafka clients of this process log in at Amazon MSK with its AWS credentials, if their properties ask for that.
pub fn enable_msk_login() {
    set_aws_finder(|options| Ok(aws_identity(options, &Variables::of_process())?));
}

/// Chooses the source of AWS credentials. It sends no request.
///
/// # Errors
/// No source has credentials, or the first one cannot be used.
pub fn aws_identity(options: AwsOptions<'_>, variables: &Variables) -> Result<Box<dyn AwsIdentity>, OpenError> {
    // Only its options are used.
    let mut bucket = Bucket::new(Provider::S3, "msk")?;
    if let Some(profile) = options.profile {
        bucket.set("profile", profile)?;
    }
    if options.uses_instance {
        bucket.set("instance_credentials", "true")?;
    }

    let Some((_, source)) = s3::find_credentials(&bucket, variables)? else {
        let advice = format!(
            "set {USUAL_VARIABLES}; to use the role of this EC2 instance, add the option instance_credentials=true to \
             sasl.jaas.config"
        );
        return Err(OpenError::new("no AWS credentials were found", advice));
    };

    let bucket = s3::with_defaults(&bucket, variables)?;
    // Without a store's URL, a missing trust store fails only the requests that need it.
    let [_, tokens] = http::clients("", &bucket, variables)?;
    Ok(Box::new(Identity {
        provider: s3::provider(source, Issuer::new(tokens), &bucket, variables)?,
        region: bucket.get("region").map(str::to_owned),
        workers: Workers::start(1)?,
    }))
}

struct Identity {
    provider: AwsCredentialProvider,
    region: Option<String>,
    workers: Workers,
}

impl AwsIdentity for Identity {
    fn keys(&self) -> io::Result<AwsKeys> {
        let (sender, receiver) = mpsc::channel();
        let provider = self.provider.clone();
        self.workers.runtime().spawn(async move {
            // The login may have stopped waiting.
            let _ = sender.send(provider.get_credential().await);
        });

        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "the service for AWS credentials has not responded yet");
        let keys = receiver.recv_timeout(LOGIN_WAIT).map_err(late)?.map_err(io_error)?;
        Ok(AwsKeys { id: keys.key_id.clone(), secret: keys.secret_key.clone(), session_token: keys.token.clone() })
    }

    fn region(&self) -> Option<&str> {
        self.region.as_deref()
    }
}
