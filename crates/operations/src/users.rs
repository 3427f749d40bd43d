//! Logins with a password, and password changes of SCRAM users.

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

/// The `sasl.jaas.config` of a client with PLAIN or SCRAM.
pub fn password_login(mechanism: &str, user: &str, password: &str) -> String {
    let module = if mechanism == "PLAIN" { "plain.PlainLoginModule" } else { "scram.ScramLoginModule" };
    let options = [jaas_option("username", user), jaas_option("password", password)].join(" ");
    format!("org.apache.kafka.common.security.{module} required {options};")
}

/// An option of a login module, with its value quoted.
pub fn jaas_option(name: &str, value: &str) -> String {
    format!("{name}=\"{}\"", value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n"))
}
