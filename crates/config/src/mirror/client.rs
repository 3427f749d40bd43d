//! The client properties that a request may give a mirror. The caller also chooses the source's address, so a path, a URL
//! or a provider reference would send a broker's files or credentials to a host of that choice.

use crate::Overrides;
use crate::error::ConfigError;

/// The properties that a request may set.
pub const CLIENT_KEYS: [&str; 14] = [
    "client.id",
    "sasl.jaas.config",
    "sasl.mechanism",
    "security.protocol",
    "ssl.cipher.suites",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.type",
    "ssl.protocol",
    "ssl.truststore.certificates",
    "ssl.truststore.type",
];

const LOGIN_MODULES: [&str; 2] = [
    "org.apache.kafka.common.security.plain.PlainLoginModule",
    "org.apache.kafka.common.security.scram.ScramLoginModule",
];

/// Checks all client properties of a mirror, without the prefix `client.`.
///
/// # Errors
/// The first property that is not allowed or is missing. The message quotes no value.
pub fn check_client(properties: &Overrides) -> Result<(), ConfigError> {
    for (name, value) in properties {
        if let Some(defect) = defect(name, value.trim()) {
            return Err(error(name, defect));
        }
    }
    let protocol = properties.get("security.protocol").map(|value| value.trim().to_ascii_uppercase());
    let has_sasl = protocol.is_some_and(|protocol| protocol.starts_with("SASL_"));
    // Their defaults are Kerberos and the broker's own JAAS file.
    let missing = ["sasl.mechanism", "sasl.jaas.config"].into_iter().find(|name| !properties.contains_key(*name));
    missing.filter(|_| has_sasl).map_or(Ok(()), |name| Err(error(name, "is required with SASL")))
}

fn defect(name: &str, value: &str) -> Option<&'static str> {
    let is_one_of = |choices: &[&str]| choices.iter().any(|choice| choice.eq_ignore_ascii_case(value));
    let first_word = value.split_ascii_whitespace().next().unwrap_or_default();
    match name {
        _ if !CLIENT_KEYS.contains(&name) => Some("cannot be stored in a mirror"),
        _ if value.contains("${") => Some("must not contain \"${\", which refers to a config provider"),
        "security.protocol" if !is_one_of(&["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]) => {
            Some("must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")
        }
        "sasl.mechanism" if !is_one_of(&["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]) => {
            Some("must be PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512")
        }
        // The client rejects an entry with a second module.
        "sasl.jaas.config" if !LOGIN_MODULES.contains(&first_word) => {
            Some("must begin with the class of PlainLoginModule or ScramLoginModule")
        }
        "ssl.keystore.type" | "ssl.truststore.type" if !is_one_of(&["PEM"]) => Some("must be PEM"),
        "ssl.keystore.certificate.chain" | "ssl.keystore.key" | "ssl.truststore.certificates" => {
            (!value.contains("-----BEGIN")).then_some("must be PEM text")
        }
        _ => None,
    }
}

fn error(name: &str, defect: &str) -> ConfigError {
    // A line of a secret that lacks its backslash is read as a name.
    let is_name = name.len() < 100 && name.contains('.') && name.chars().all(|c| c.is_ascii_lowercase() || c == '.');
    let name = if is_name { name } else { crate::secrets::HIDDEN };
    let remedy = "A mirror stores only a PLAIN or SCRAM login and PEM text. For anything else, such as Kerberos, \
                  OAuth, or Amazon MSK's IAM login with sasl.mechanism=OAUTHBEARER, set \
                  milena.mirror.NAME.client.config to a client file on each broker.";
    ConfigError::rule(name, format!("The source's client property {name} {defect}. {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_stored_property_selects_the_aws_identity_of_a_broker() {
        let handler = "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler";
        let with = |name: &str, value: &str| {
            let login = [
                ("security.protocol", "SASL_SSL"),
                ("sasl.mechanism", "PLAIN"),
                ("sasl.jaas.config", LOGIN_MODULES[0]),
            ];
            let properties = login.into_iter().chain([(name, value)]);
            check_client(&properties.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
        };
        with("client.id", "mirror").unwrap();

        for (name, value) in [
            ("sasl.mechanism", "OAUTHBEARER"),
            ("sasl.mechanism", "AWS_MSK_IAM"),
            ("sasl.jaas.config", "software.amazon.msk.auth.iam.IAMLoginModule required;"),
            ("sasl.login.callback.handler.class", handler),
            ("sasl.client.callback.handler.class", handler),
            ("plain.sasl.login.callback.handler.class", handler),
        ] {
            let error = with(name, value).unwrap_err().to_string();
            assert!(error.contains(name) && error.contains("MSK's IAM login"), "{error}");
        }
    }
}
