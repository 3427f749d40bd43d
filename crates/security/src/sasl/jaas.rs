//! Finds the JAAS entries of a mechanism: in `sasl.jaas.config`, or in the file that `KAFKA_OPTS` names.

mod syntax;

use std::collections::BTreeMap;

use super::Mechanism;
use super::oauth::{LOGIN_HANDLER, UNSECURED_LOGIN};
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
    properties.check_class("sasl.login.class", &["authenticator.DefaultLogin", "kerberos.KerberosLogin"])?;
    properties.check_class(LOGIN_HANDLER, &["oauthbearer.OAuthBearerLoginCallbackHandler", UNSECURED_LOGIN])?;
    let (key, sections) = match listener.map(str::to_lowercase) {
        Some(listener) => (
            format!("listener.name.{listener}.{}.{SETTING}", mechanism.name().to_lowercase()),
            vec![format!("{listener}.KafkaServer"), "KafkaServer".to_owned()],
        ),
        None => (SETTING.to_owned(), vec!["KafkaClient".to_owned()]),
    };
    let options = java_options();
    let mut context = match (properties.get(&key), system_property(&options, FILE)) {
        (Some(text), _) => {
            let module = syntax::parse_setting(text).map_err(|error| properties.error(&key, error))?;
            Context { source: SETTING, modules: vec![module] }
        }
        // A second `=` tells Java to read no other file.
        (None, Some(path)) => {
            read_section(path.trim_start_matches('=').trim_start_matches("file:"), &sections, &options)?
        }
        (None, None) => return Err(properties.error(&key, format!("it is not set, and KAFKA_OPTS has no -D{FILE}"))),
    };
    context.modules.sort_by_key(|module| !module.is_for(mechanism));
    let is_known = |class: &str| class == KERBEROS || matches!(kafka_class(class), Some(PLAIN | SCRAM | OAUTH));
    match context.modules.iter().find(|module| !is_known(&module.class)) {
        Some(Module { class, .. }) => {
            Err(properties.error(context.source, format!("the login module {class:?} is not supported")))
        }
        None if mechanism == Mechanism::Gssapi && !context.modules[0].is_for(mechanism) => {
            Err(properties.error(context.source, format!("GSSAPI needs {KERBEROS}")))
        }
        None => Ok(context),
    }
}

/// The first of `sections` that the file has.
fn read_section(path: &str, sections: &[String], options: &str) -> Result<Context, SecurityError> {
    let error =
        |reason: String| SecurityError { key: FILE.to_owned(), reason: format!("cannot use {path:?}: {reason}") };
    let bytes = read_file(path).map_err(|cause| error(cause.to_string()))?;
    let mut file = syntax::parse_file(&String::from_utf8_lossy(&bytes)).map_err(|cause| error(cause.to_string()))?;
    let modules = sections.iter().find_map(|name| file.remove(name)).filter(|modules| !modules.is_empty());
    let mut modules = modules.ok_or_else(|| error(format!("it has no section {}", sections.join(" or "))))?;
    for (option, value) in modules.iter_mut().flat_map(|module| &mut module.options) {
        let unset = || error(format!("the option {option:?} refers to a property that KAFKA_OPTS does not set"));
        *value = expand(value, options).ok_or_else(unset)?;
    }
    Ok(Context { source: FILE, modules })
}

pub(super) fn java_options() -> String {
    std::env::var("KAFKA_OPTS").unwrap_or_default()
}

/// The value of `-Dname=value` among a JVM's options.
pub(super) fn system_property<'a>(options: &'a str, name: &str) -> Option<&'a str> {
    options.split_whitespace().rev().find_map(|option| option.strip_prefix("-D")?.strip_prefix(name)?.strip_prefix('='))
}

/// Replaces each `${name}` with that system property.
fn expand(mut value: &str, options: &str) -> Option<String> {
    let mut expanded = String::new();
    while let Some((before, rest)) = value.split_once("${")
        && let Some((name, after)) = rest.split_once('}')
    {
        expanded.extend([before, system_property(options, name)?]);
        value = after;
    }
    Some(expanded + value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seeded::{assert_mixed, mutate, rounds};

    #[test]
    fn damaged_files_cause_no_panic() {
        let file = "A { b.C required d='é${e}' /* f */; g optional; }; // h\n'i' { };";
        assert_mixed(rounds(3000).map(|mut rng| {
            let text = String::from_utf8_lossy(&mutate(&mut rng, file.as_bytes())).into_owned();
            syntax::parse_file(&text).ok().and(expand(&text, "-De=x")).is_some()
        }));
    }
}
