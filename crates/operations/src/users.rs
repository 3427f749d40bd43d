//! Password changes of SCRAM users.

use milena_client::admin::{ScramCredentialInfo, ScramMechanism};
use milena_client::{Admin, Error};

/// The user's credential for the other mechanism, which keeps the old password valid when only `changed` gets a new one.
pub async fn other_credential(
    admin: &Admin,
    user: &str,
    changed: ScramMechanism,
) -> Result<Option<ScramCredentialInfo>, Error> {
    Ok(admin.list_scram_credentials().await?.into_iter().find(|it| it.user == user && it.mechanism != changed))
}
