//! Password changes of SCRAM users.

use milena_client::admin::ScramMechanism;
use milena_client::{Admin, Error};

/// The mechanisms and iterations of the credentials that a new password must be set for: the `chosen` ones, and the user's
/// others, which would keep the old password valid. Those keep their iterations.
pub async fn credentials_to_set(
    admin: &Admin,
    user: &str,
    chosen: &[ScramMechanism],
    iterations: i32,
) -> Result<Vec<(ScramMechanism, i32)>, Error> {
    let mut credentials: Vec<_> = chosen.iter().map(|mechanism| (*mechanism, iterations)).collect();
    // Invalid iterations fail the chosen credentials, and must then leave the others unchanged too.
    if chosen != ScramMechanism::ALL && ScramMechanism::ITERATIONS.contains(&iterations) {
        let existing = admin.list_scram_credentials().await?;
        let others = existing.iter().filter(|it| it.user == user && !chosen.contains(&it.mechanism));
        credentials.extend(others.map(|it| (it.mechanism, it.iterations)));
    }
    Ok(credentials)
}
