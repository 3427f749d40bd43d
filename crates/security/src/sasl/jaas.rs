//! Finds the JAAS entries of a mechanism: in `sasl.jaas.config`, or in the file that the JVM would read.

mod syntax;

use std::collections::BTreeMap;
use std::path::Path;

use percent_encoding::percent_decode_str;

use super::Mechanism;
use super::oauth::{LOGIN_HANDLER, MSK_PACKAGE, MSK_SETTINGS, UNSECURED_LOGIN};
use crate::jvm::{expand, file_below, system_property};
use crate::properties::{Properties, SecurityError, kafka_class, read_file};

const SETTING: &str = "sasl.jaas.config";
const FILE: &str = "java.security.auth.login.config";
const PLAIN: &str = "plain.PlainLoginModule";
const SCRAM: &str = "scram.ScramLoginModule";
const OAUTH: &str = "oauthbearer.OAuthBearerLoginModule";
const KERBEROS: &str = "com.sun.security.auth.module.Krb5LoginModule";

/// A login module with its options.
pub(super) struct Module {
    class: String,
    pub(super) options: BTreeMap<String, String>,
}

/// The login modules of one setting or section.
pub(super) struct Context {
    /// The setting or system property that they come from.
    pub(super) source: &'static str,
    /// At least one. Those for the mechanism come first.
    pub(super) modules: Vec<Module>,
}

impl Module {
    pub(super) fn is_for(&self, mechanism: Mechanism) -> bool {
        let class = match mechanism {
            Mechanism::Plain => PLAIN,
            Mechanism::Scram(_) => SCRAM,
            Mechanism::OAuthBearer => OAUTH,
            Mechanism::Gssapi => return self.class == KERBEROS,
        };
        kafka_class(&self.class) == Some(class)
    }
}

/// The context of a node's `listener`, or of a client. `properties` are scoped to the mechanism.
pub(super) fn load(
    properties: &Properties,
    listener: Option<&str>,
    mechanism: Mechanism,
) -> Result<Context, SecurityError> {
    properties.check_class(LOGIN_HANDLER, &["oauthbearer.OAuthBearerLoginCallbackHandler", UNSECURED_LOGIN])?;
    load_modules(properties, listener, mechanism)
}

/// As [`load`], for a caller that has checked the login's handler.
pub(super) fn load_modules(
    properties: &Properties,
    listener: Option<&str>,
    mechanism: Mechanism,
) -> Result<Context, SecurityError> {
    properties.check_class("sasl.login.class", &["authenticator.DefaultLogin", "kerberos.KerberosLogin"])?;
    let (key, sections) = match listener.map(str::to_lowercase) {
        Some(listener) => (
            format!("listener.name.{listener}.{}.{SETTING}", mechanism.name().to_lowercase()),
            vec![format!("{listener}.KafkaServer"), "KafkaServer".to_owned()],
        ),
        None => (SETTING.to_owned(), vec!["KafkaClient".to_owned()]),
    };
    let mut context =
        match (properties.get(&key), system_property(FILE).or_else(|| file_below("user.home", ".java.login.config"))) {
            (Some(text), _) => {
                let module = syntax::parse_setting(text).map_err(|error| properties.error(&key, error))?;
                Context { source: SETTING, modules: vec![module] }
            }
            (None, Some(location)) => read_section(&location, &sections)?,
            (None, None) => {
                return Err(properties.error(&key, format!("it is not set, and KAFKA_OPTS has no -D{FILE}")));
            }
        };
    context.modules.sort_by_key(|module| !module.is_for(mechanism));
    let is_known = |class: &str| class == KERBEROS || matches!(kafka_class(class), Some(PLAIN | SCRAM | OAUTH));
    match context.modules.iter().find(|module| !is_known(&module.class)) {
        Some(Module { class, .. }) if listener.is_none() && class.starts_with(MSK_PACKAGE) => {
            Err(properties
                .error(context.source, format!("the login module {class:?} is not supported. {MSK_SETTINGS}")))
        }
        Some(Module { class, .. }) => {
            Err(properties.error(context.source, format!("the login module {class:?} is not supported")))
        }
        None if mechanism == Mechanism::Gssapi && !context.modules[0].is_for(mechanism) => {
            Err(properties.error(context.source, format!("GSSAPI needs {KERBEROS}")))
        }
        None => Ok(context),
    }
}

/// The path of a location, which is a path or a URL, and may refer to system properties.
fn file_path(location: &str) -> Result<String, &'static str> {
    // A second `=` tells Java to read no other file.
    let location = expand(location.trim_start_matches('='), &system_property);
    let location = location.ok_or("it refers to a property that KAFKA_OPTS does not set")?;
    let (scheme, rest) = location.split_once(':').unwrap_or_default();
    match &*scheme.to_ascii_lowercase() {
        "file" => {
            let path = rest.strip_prefix("//localhost").unwrap_or(rest);
            let decoded = percent_decode_str(path).decode_utf8_lossy();
            Ok(if Path::new(&*decoded).exists() { decoded.into_owned() } else { path.to_owned() })
        }
        "http" | "https" | "ftp" | "jar" => Err("only local files are read; copy it to one"),
        _ => Ok(location),
    }
}

/// The first of `sections` that the file has.
fn read_section(location: &str, sections: &[String]) -> Result<Context, SecurityError> {
    // The error omits the location, because a URL may have a password.
    let path =
        file_path(location).map_err(|reason| SecurityError { key: FILE.to_owned(), reason: reason.to_owned() })?;
    let error =
        |reason: String| SecurityError { key: FILE.to_owned(), reason: format!("cannot use {path:?}: {reason}") };
    let bytes = read_file(&path).map_err(|cause| error(cause.to_string()))?;
    let mut file = syntax::parse_file(&String::from_utf8_lossy(&bytes)).map_err(|cause| error(cause.to_string()))?;
    let modules = sections.iter().find_map(|name| file.remove(name).filter(|modules| !modules.is_empty()));
    let mut modules = modules.ok_or_else(|| error(format!("it has no section {}", sections.join(" or "))))?;
    for (option, value) in modules.iter_mut().flat_map(|module| &mut module.options) {
        let unset = || error(format!("the option {option:?} refers to a property that KAFKA_OPTS does not set"));
        // As in Java, an empty property must not become an empty password.
        *value = expand(value, &system_property).filter(|it| value.is_empty() || !it.is_empty()).ok_or_else(unset)?;
    }
    Ok(Context { source: FILE, modules })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seeded::{assert_mixed, mutate, rounds};

    #[test]
    fn the_location_is_a_path_or_a_file_url() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a b"), "A { }; B { c required d='${file.separator}' e=''; };").unwrap();
        let read = |location: &str| {
            read_section(&location.replace("DIR", dir.path().to_str().unwrap()), &["A", "B"].map(str::to_owned))
        };
        for location in ["DIR/a b", "=DIR${/}a b", "file:DIR/a b", "FILE://DIR/a%20b", "file://localhostDIR/a%20b"] {
            assert_eq!(read(location).unwrap().modules[0].options["d"], "/", "{location}");
        }
        for (location, reason) in [("DIR/a%20b", "No such"), ("${unset}", "not set"), ("jar:file:a!/b", "local files")]
        {
            assert!(read(location).err().unwrap().reason.contains(reason), "{location}");
        }
    }

    #[test]
    fn damaged_files_cause_no_panic() {
        let file = "A { b.C required d='é${e}' /* f */; g optional; }; // h\n'i' { };";
        assert_mixed(rounds(3000).map(|mut rng| {
            let text = String::from_utf8_lossy(&mutate(&mut rng, file.as_bytes())).into_owned();
            syntax::parse_file(&text).ok().and(expand(&text, &|name| (name == "e").then(String::new))).is_some()
        }));
    }
}
