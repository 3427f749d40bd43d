//! Decides whether a console needs a token, and writes the token's URL where only the console's user can read it.

use std::io::{self, IsTerminal, Write};
use std::path::Path;

use milena_cli::settings::is_in_image;
use tempfile::NamedTempFile;

/// The ends of the keys that hold a secret, for the cluster or for a schema registry.
const SECRET_KEYS: [&str; 5] =
    ["sasl.jaas.config", "ssl.keystore.location", "ssl.keystore.key", "basic.auth.user.info", "bearer.auth.token"];

/// Whether a client with these settings authenticates to the cluster or to a registry.
pub fn has_credentials<'p>(mut properties: impl Iterator<Item = (&'p str, &'p str)>) -> bool {
    let is_credential = |(key, value): (&str, &str)| match key {
        // The secret may be elsewhere: in a JAAS file, a ticket cache, or an AWS role.
        "security.protocol" => value.trim().to_uppercase().starts_with("SASL_"),
        "schema.registry.url" => value.contains('@'),
        _ => !value.trim().is_empty() && SECRET_KEYS.iter().any(|end| key.ends_with(end)),
    };
    // A registry's client falls back on the JVM's key store.
    properties.any(is_credential) || milena_security::system_property("javax.net.ssl.keyStore").is_some()
}

/// Whether standard output may get the token. A container's terminal is also its log.
pub fn can_print() -> bool {
    io::stdout().is_terminal() && !is_in_image()
}

/// Writes the URL to a new file in `dir`, with the mode 0600.
pub fn write_url(dir: &Path, url: &str) -> io::Result<NamedTempFile> {
    let mut file = tempfile::Builder::new().prefix("milena-console-").suffix(".url").tempfile_in(dir)?;
    writeln!(file, "{url}")?;
    Ok(file)
}

/// The line that names that file.
pub fn file_notice(path: &Path) -> String {
    format!("milena: the URL with the console's token is in {}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_way_to_authenticate_counts_as_credentials() {
        let has = |setting: &str| has_credentials(setting.split_once('=').into_iter());
        let secrets = "security.protocol=sasl_ssl ssl.keystore.location=a ssl.keystore.key=a basic.auth.user.info=a:b \
            schema.registry.bearer.auth.token=a schema.registry.ssl.keystore.location=a schema.registry.url=http://a:b@c";
        for setting in secrets.split(' ') {
            assert!(has(setting), "{setting}");
        }

        let others = "security.protocol=SSL ssl.truststore.location=a ssl.keystore.location= ssl.keystore.type=PEM \
            schema.registry.url=http://c basic.auth.credentials.source=SASL_INHERIT";
        for setting in others.split(' ') {
            assert!(!has(setting), "{setting}");
        }
    }
}
