//! The configs that dumps of the metadata hide.

use std::borrow::Cow;

use milena_config::definition;
use milena_config::mirror::Mirror;
use milena_config::secrets::{HIDDEN, is_secret, redact};
use milena_metadata::ConfigResourceType;

/// The value of a config without its secrets. Only brokers have secret configs, but any value may have a URL with a password.
pub(crate) fn redact_config<'v>(kind: ConfigResourceType, name: &str, value: &'v str) -> Cow<'v, str> {
    if kind == ConfigResourceType::BROKER && is_sensitive(name) { HIDDEN.into() } else { redact(value) }
}

fn is_sensitive(name: &str) -> bool {
    if let Some((_, setting)) = Mirror::split_key(name) {
        return Mirror::is_secret(setting);
    }

    let base = name.strip_prefix("listener.name.").and_then(|it| it.split_once('.')).map_or(name, |(_, base)| base);
    // As in DescribeConfigs, an unknown key may be a plugin's password. Milena's own are policies and bookkeeping.
    is_secret(name) || definition::broker().get(base).map_or(!name.starts_with("milena."), |it| it.sensitive)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_logins_and_unknown_keys_are_hidden() {
        for (name, value, is_shown) in [
            ("ssl.truststore.certificates", "hunter2", false),
            ("listener.name.l.plain.sasl.jaas.config", "hunter2", false),
            ("plugin.login", "hunter2", false),
            ("sasl.oauthbearer.jwks.endpoint.url", "https://a:hunter2@b/", false),
            (&Mirror::key("old", "client.ssl.keystore.certificate.chain"), "hunter2", false),
            (&Mirror::key("old", "bootstrap.servers"), "hunter2", true),
            ("listener.name.l.ssl.keystore.location", "hunter2", true),
            (milena_types::min_isr::ORIGIN_KEY, "hunter2", true),
        ] {
            assert_eq!(redact_config(ConfigResourceType::BROKER, name, value).contains("hunter2"), is_shown, "{name}");
        }
    }
}
