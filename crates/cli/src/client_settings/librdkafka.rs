//! Converts the settings of librdkafka, as in a config file of kcat, to those of the Java client.
//!
//! A file that serves both clients may have a setting in both forms. The Java client's then applies.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use milena_config::properties::read_text;
use milena_operations::users::{jaas_option, password_login};

use super::{Properties, ciphers, last};
use crate::failure::usage;

const JAAS: &str = "sasl.jaas.config";
const USERNAME: &str = "sasl.username";
const PASSWORD: &str = "sasl.password";
const CLIENT_SECRET: &str = "sasl.oauthbearer.client.secret";
const OAUTH_METHOD: &str = "sasl.oauthbearer.method";
const PRINCIPAL: &str = "sasl.kerberos.principal";
const SERVICE_NAME: &str = "sasl.kerberos.service.name";

/// The names of librdkafka and of the Java client. Timeouts and limits on requests in flight are left out, because the
/// Java client rejects values that are usual with librdkafka.
const NAMES: [(&str, &str); 14] = [
    ("metadata.broker.list", "bootstrap.servers"),
    ("sasl.mechanisms", "sasl.mechanism"),
    ("sasl.oauthbearer.client.id", "sasl.oauthbearer.client.credentials.client.id"),
    (CLIENT_SECRET, "sasl.oauthbearer.client.credentials.client.secret"),
    ("compression.codec", "compression.type"),
    ("request.required.acks", "acks"),
    ("queue.buffering.max.ms", "linger.ms"),
    ("message.send.max.retries", "retries"),
    ("message.max.bytes", "max.request.size"),
    ("fetch.wait.max.ms", "fetch.max.wait.ms"),
    ("fetch.message.max.bytes", "max.partition.fetch.bytes"),
    // These differ only by kcat's prefix `topic.`.
    ("acks", "acks"),
    ("auto.offset.reset", "auto.offset.reset"),
    ("compression.type", "compression.type"),
];

/// The booleans that both clients have.
const BOOLEANS: [&str; 4] = ["allow.auto.create.topics", "check.crcs", "enable.auto.commit", "enable.idempotence"];
/// The enums that librdkafka leaves as they are if the value is empty.
const ENUMS: [&str; 6] = [
    "auto.offset.reset",
    "client.dns.lookup",
    "compression.type",
    "group.protocol",
    "isolation.level",
    "metadata.recovery.strategy",
];
/// How the names of the integers end that both clients have.
const INTEGER_SUFFIXES: [&str; 6] = [".ms", ".bytes", ".size", ".records", ".per.connection", "retries"];

/// Each kind of PEM text: its file and its text for librdkafka, and its store and its text for the Java client.
const PEM_SETTINGS: [[&str; 4]; 3] = [
    ["ssl.ca.location", "ssl.ca.pem", "ssl.truststore.location", "ssl.truststore.certificates"],
    ["ssl.certificate.location", "ssl.certificate.pem", "ssl.keystore.location", "ssl.keystore.certificate.chain"],
    ["ssl.key.location", "ssl.key.pem", "ssl.keystore.location", "ssl.keystore.key"],
];
/// Limit on the certificates in a folder.
const MAX_FOLDER_BYTES: usize = 16 << 20;

/// The Java client's name for a setting of either client.
pub fn java_name(key: &str) -> &str {
    let bare = key.strip_prefix("topic.").unwrap_or(key);
    NAMES.iter().find(|(theirs, _)| *theirs == bare).map_or(key, |(_, java)| java)
}

/// Converts the settings that differ only in a name or in the form of a value.
pub(super) fn rename(mut properties: Properties) -> Properties {
    properties.retain(|(key, value)| !has_no_effect(java_name(key), value.trim()));
    let shadowed = NAMES.map(|(_, java)| last(&properties, java).map(|_| java));

    let convert = |(key, value): (String, String)| {
        let key = if shadowed.contains(&Some(java_name(&key))) { &key } else { java_name(&key) };
        (key.to_owned(), java_value(key, value.trim()).unwrap_or(value))
    };
    properties.into_iter().map(convert).collect()
}

fn has_no_effect(key: &str, value: &str) -> bool {
    (value.is_empty() && ENUMS.contains(&key)) || (key == "compression.type" && value.eq_ignore_ascii_case("inherit"))
}

/// The Java client's form of a value, or `None` to leave it as it is. librdkafka takes keywords in any letter case.
fn java_value(key: &str, value: &str) -> Option<String> {
    let lowercase = value.to_ascii_lowercase();
    if let Some(digits) = lowercase.strip_prefix("0x")
        && INTEGER_SUFFIXES.iter().any(|suffix| key.ends_with(suffix))
    {
        let decimal = u32::from_str_radix(digits, 16).ok()?.to_string();
        return java_value(key, &decimal).or(Some(decimal));
    }

    let converted = match (key, &*lowercase) {
        ("ssl.cipher.suites", _) => return ciphers::java_suites(value),
        // librdkafka takes fractions of a millisecond.
        ("linger.ms", ms) => return ms.parse().ok().map(|ms: f64| ms.floor().to_string()),
        (_, "t" | "1") if BOOLEANS.contains(&key) => "true",
        (_, "f" | "0") if BOOLEANS.contains(&key) => "false",
        // For librdkafka, 0 means no limit.
        ("delivery.timeout.ms", "0") => return Some(i32::MAX.to_string()),
        ("connections.max.idle.ms", "0") => "-1",
        ("auto.offset.reset", "smallest" | "beginning") => "earliest",
        ("auto.offset.reset", "largest" | "end") => "latest",
        ("auto.offset.reset", "error") => "none",
        ("ssl.endpoint.identification.algorithm", "none") => "",
        ("acks", word @ "all")
        | ("auto.offset.reset", word @ ("earliest" | "latest"))
        | ("compression.type", word @ ("none" | "gzip" | "snappy" | "lz4" | "zstd")) => word,
        _ => return None,
    };
    Some(converted.to_owned())
}

/// Doubles the lone backslashes in credentials, such as `CORP\ada`. kcat keeps them, and Java's syntax would drop them.
pub(crate) fn escape_credentials(text: &str) -> String {
    let mut escaped = String::new();
    for line in text.split_inclusive(['\n', '\r']) {
        let key = line.split('=').next().unwrap_or_default().trim();
        let is_credential = [USERNAME, PASSWORD, CLIENT_SECRET].contains(&key);

        let mut chars = line.chars().peekable();
        while let Some(c) = chars.next() {
            escaped.push(c);
            if is_credential && c == '\\' {
                escaped.push(chars.next_if(|next| matches!(next, '\\' | ':' | '=')).unwrap_or('\\'));
            }
        }
    }
    escaped
}

/// Removes the credentials for which a `later` source has librdkafka's form, which they would otherwise hide.
pub(super) fn remove_replaced(properties: &mut Properties, later: &Properties) {
    let has_any = |keys: &[&str]| keys.iter().any(|key| last(later, key).is_some());

    if has_any(&[USERNAME, PRINCIPAL, OAUTH_METHOD]) {
        take(properties, JAAS);
    }
    for keys @ [file, text, ..] in PEM_SETTINGS {
        if has_any(&[file, text]) {
            properties.retain(|(key, _)| !keys.contains(&key.as_str()));
        }
    }
}

/// Converts the login and the PEM files that `security.protocol` uses. Their parts may come from several sources.
///
/// # Errors
/// A file cannot be read, or a login is incomplete.
pub fn convert_credentials(properties: &mut Properties) -> Result<()> {
    let protocol = last(properties, "security.protocol").unwrap_or_default().to_ascii_uppercase();

    if protocol.ends_with("SSL") {
        convert_pem(properties)?;
    }
    if protocol.starts_with("SASL")
        && last(properties, JAAS).is_none()
        && let Some(login) = take_login(properties)?
    {
        properties.push((JAAS.to_owned(), login));
    }
    Ok(())
}

fn convert_pem(properties: &mut Properties) -> Result<()> {
    for [file, text, java_store, java_text] in PEM_SETTINGS {
        if last(properties, java_store).or(last(properties, java_text)).is_some() {
            continue;
        }

        // `probe` selects the system's authorities, which are the default.
        let pem = match take(properties, file).filter(|path| path != "probe") {
            Some(path) => Some(read_pem(Path::new(&path)).with_context(|| format!("{file}: reading {path}"))?),
            None => take(properties, text),
        };
        if let Some(pem) = pem {
            // An empty setting would count as absent, and the system's authorities would be trusted.
            ensure!(pem.contains("-----BEGIN"), "{file} or {text} has no PEM text; a folder needs `openssl rehash`");
            properties.push((java_text.to_owned(), pem));
        }
    }
    Ok(())
}

/// The text of a file, or of the certificates in a folder. OpenSSL names those `HASH.0`.
fn read_pem(path: &Path) -> Result<String> {
    if !path.is_dir() {
        return Ok(read_text(path)?);
    }

    let mut text = String::new();
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        let is_hashed = file.extension().and_then(|it| it.to_str()).is_some_and(|it| it.parse::<u8>().is_ok());
        if is_hashed && file.is_file() {
            text.extend([&read_text(&file)?, "\n"]);
            ensure!(text.len() <= MAX_FOLDER_BYTES, "more than {MAX_FOLDER_BYTES} bytes of certificates");
        }
    }
    Ok(text)
}

/// Removes librdkafka's login for the selected mechanism, and returns it in the syntax of JAAS.
fn take_login(properties: &mut Properties) -> Result<Option<String>> {
    match last(properties, "sasl.mechanism").map(str::to_owned).as_deref() {
        None if last(properties, USERNAME).is_some() => {
            Err(usage!("{USERNAME} needs sasl.mechanisms: PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512"))
        }
        None | Some("GSSAPI") => Ok(take_kerberos_login(properties)),
        Some("OAUTHBEARER") => Ok(take_oidc_login(properties)),
        Some(mechanism) => match (take(properties, USERNAME), take(properties, PASSWORD)) {
            (Some(user), Some(password)) => Ok(Some(password_login(mechanism, &user, &password))),
            (None, None) => Ok(None),
            _ => Err(usage!("a login needs both {USERNAME} and {PASSWORD}")),
        },
    }
}

fn take_kerberos_login(properties: &mut Properties) -> Option<String> {
    let principal = jaas_option("principal", &take(properties, PRINCIPAL)?);
    let source = match take(properties, "sasl.kerberos.keytab") {
        Some(keytab) => format!("useKeyTab=true {}", jaas_option("keyTab", &keytab)),
        None => "useTicketCache=true".to_owned(),
    };

    // Only librdkafka has a default for it.
    if last(properties, SERVICE_NAME).is_none() {
        properties.push((SERVICE_NAME.to_owned(), "kafka".to_owned()));
    }
    Some(format!("com.sun.security.auth.module.Krb5LoginModule required {source} {principal};"))
}

fn take_oidc_login(properties: &mut Properties) -> Option<String> {
    take(properties, OAUTH_METHOD).filter(|method| method.eq_ignore_ascii_case("oidc"))?;
    let extensions = take(properties, "sasl.oauthbearer.extensions").unwrap_or_default();

    let mut login = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required".to_owned();
    for (name, value) in extensions.split(',').filter_map(|pair| pair.trim().split_once('=')) {
        login.extend([" extension_", &jaas_option(name, value)]);
    }
    Some(login + ";")
}

/// Removes a setting, and returns its value unless that is empty.
fn take(properties: &mut Properties, name: &str) -> Option<String> {
    let value = last(properties, name).filter(|value| !value.is_empty()).map(str::to_owned);
    properties.retain(|(key, _)| key != name);
    value
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client_settings::{join, read};

    /// The value of `key` after these files, whose lines are separated by blanks.
    fn value(files: &[&str], key: &str) -> String {
        let mut properties = vec![("security.protocol".to_owned(), "sasl_plaintext".to_owned())];
        for text in files {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(&file, text.replace(' ', "\n")).unwrap();
            join(&mut properties, read(file.path()).unwrap());
        }
        convert_credentials(&mut properties).unwrap();
        last(&properties, key).expect(key).to_owned()
    }

    #[test]
    fn the_java_form_wins_within_a_file_and_the_later_file_otherwise() {
        assert_eq!(value(&["acks=1 request.required.acks=0"], "acks"), "1");
        assert_eq!(value(&["acks=1", "topic.request.required.acks=0"], "acks"), "0");
        assert_eq!(value(&["queue.buffering.max.ms=0.5"], "linger.ms"), "0");

        let login = "sasl.mechanisms=PLAIN sasl.username=a sasl.password=b";
        assert_eq!(value(&[&format!("sasl.jaas.config=java; {login}")], JAAS), "java;");
        assert_eq!(
            value(&["sasl.jaas.config=java;", login, "sasl.password=c"], JAAS),
            password_login("PLAIN", "a", "c")
        );
    }

    #[test]
    fn values_that_librdkafka_takes_get_the_java_form() {
        for (file, key, expected) in [
            ("enable.idempotence=1", "enable.idempotence", "true"),
            ("check.crcs=T", "check.crcs", "true"),
            ("enable.auto.commit=f", "enable.auto.commit", "false"),
            ("allow.auto.create.topics=0", "allow.auto.create.topics", "false"),
            ("compression.codec=LZ4", "compression.type", "lz4"),
            ("compression.codec=Zstd topic.compression.codec=INHERIT", "compression.type", "zstd"),
            ("topic.request.required.acks=ALL", "acks", "all"),
            ("topic.auto.offset.reset=Smallest auto.offset.reset=", "auto.offset.reset", "earliest"),
            ("auto.offset.reset=ERROR", "auto.offset.reset", "none"),
            ("ssl.endpoint.identification.algorithm=None", "ssl.endpoint.identification.algorithm", ""),
            ("delivery.timeout.ms=0", "delivery.timeout.ms", "2147483647"),
            ("connections.max.idle.ms=0", "connections.max.idle.ms", "-1"),
            ("queue.buffering.max.ms=.5", "linger.ms", "0"),
            ("linger.ms=1e2", "linger.ms", "100"),
            ("message.max.bytes=0xFFFFF", "max.request.size", "1048575"),
        ] {
            assert_eq!(value(&[file], key), expected, "{file}");
        }
    }

    #[test]
    fn other_values_are_unchanged() {
        for line in ["client.id=T", "sasl.password=0x1F", "acks=1", "check.crcs=yes", "compression.type=${env:Codec}"] {
            let (key, expected) = line.split_once('=').unwrap();
            assert_eq!(java_value(key, expected), None, "{line}");
        }
    }

    #[test]
    fn a_lone_backslash_in_a_credential_is_kept() {
        let file = r"sasl.username=CORP\user sasl.password=a\=b\\c\ sasl.mechanisms=PLAIN";
        assert_eq!(value(&[file], JAAS), password_login("PLAIN", r"CORP\user", r"a=b\c\"));
    }

    #[test]
    fn kerberos_and_oidc_logins_get_their_options() {
        let kerberos = ["sasl.kerberos.principal=a@B sasl.kerberos.keytab=/k"];
        assert!(
            value(&kerberos, JAAS).ends_with(r#"Krb5LoginModule required useKeyTab=true keyTab="/k" principal="a@B";"#)
        );
        assert_eq!(value(&kerberos, SERVICE_NAME), "kafka");

        let oidc = ["sasl.mechanisms=OAUTHBEARER sasl.oauthbearer.method=OIDC sasl.oauthbearer.extensions=a=1,b=2"];
        assert!(value(&oidc, JAAS).ends_with(r#"LoginModule required extension_a="1" extension_b="2";"#));
    }
}
