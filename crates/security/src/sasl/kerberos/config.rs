//! krb5.conf, and the options of `Krb5LoginModule` whose defaults come from it.

use std::io;
use std::path::Path;

use jiff::{SignedDuration, Span, SpanRelativeTo};

use super::{KerberosError, Name, enctypes};
use crate::dns::Resolver;
use crate::jvm::{file_below, system_property};
use crate::properties::{Properties, read_file};

const DEFAULT_SKEW_SECONDS: i64 = 300;
/// Ends a cycle of includes.
const MAX_INCLUDE_DEPTH: usize = 8;
const MAX_NESTING: usize = 8;

/// The values with their paths, such as `realms`, `EXAMPLE.COM`, `kdc`. The first of several has precedence.
#[derive(Default)]
pub(super) struct Config(Vec<(Vec<String>, String)>);

impl Config {
    pub(super) fn load() -> Result<Self, KerberosError> {
        let mut config = Self::default();
        let property = |name| system_property(&format!("java.security.krb5.{name}"));
        if let Some((realm, hosts)) = property("realm").zip(property("kdc")) {
            config.add(&["libdefaults"], "default_realm", &realm);
            hosts.split(':').for_each(|host| config.add(&["realms", &realm], "kdc", host));
        }
        if let Some(path) = property("conf") {
            config.include(&path, 0)?;
        } else {
            // As in MIT Kerberos, these files are optional.
            let paths = std::env::var("KRB5_CONFIG").unwrap_or_else(|_| default_path());
            paths.split(':').filter(|path| Path::new(path).is_file()).try_for_each(|path| config.include(path, 0))?;
        }
        Ok(config)
    }

    fn include(&mut self, path: &str, depth: usize) -> Result<(), KerberosError> {
        if depth > MAX_INCLUDE_DEPTH {
            return Err(KerberosError::file(path, "the includes are nested too deeply"));
        }
        let bytes = read_file(path).map_err(|error| KerberosError::file(path, error))?;
        self.parse(&String::from_utf8_lossy(&bytes), path, depth)
    }

    /// Adds the values in the text of the file `path`.
    pub(super) fn parse(&mut self, text: &str, path: &str, depth: usize) -> Result<(), KerberosError> {
        let (mut scope, mut last_key) = (Vec::new(), "");
        for (index, line) in text.lines().map(str::trim).enumerate() {
            let invalid = || KerberosError::file(path, format!("line {} is malformed", index + 1));
            if let Some(file) = line.strip_prefix("include ") {
                self.include(file.trim(), depth + 1)?;
            } else if let Some(dir) = line.strip_prefix("includedir ").map(str::trim) {
                let files = included_files(dir).map_err(|error| KerberosError::file(dir, error))?;
                files.iter().try_for_each(|file| self.include(file, depth + 1))?;
            } else if let Some((section, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                scope = vec![section];
            } else if line.starts_with('}') && scope.len() > 1 {
                scope.pop();
            } else if !(line.is_empty() || line.starts_with(['#', ';']) || scope.is_empty()) {
                // A brace may stand on the line after its key.
                let relation = if line == "{" { Some((last_key, line)) } else { line.split_once('=') };
                let (key, value) = relation.filter(|_| scope.len() < MAX_NESTING).ok_or_else(invalid)?;
                last_key = key.trim().trim_end_matches('*');
                match value.trim() {
                    "{" => scope.push(last_key),
                    value => self.add(&scope, last_key, value.trim_matches('"')),
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, scope: &[&str], key: &str, value: &str) {
        self.0.push((scope.iter().copied().chain([key]).map(str::to_owned).collect(), value.to_owned()));
    }

    fn values(&self, path: &[&str]) -> Vec<&str> {
        self.0.iter().filter(|(own, _)| own == path).map(|(_, value)| value.as_str()).collect()
    }

    fn default_of(&self, key: &str) -> Option<&str> {
        self.values(&["libdefaults", key]).first().copied()
    }

    pub(super) fn default_realm(&self) -> Option<&str> {
        self.default_of("default_realm")
    }

    fn is_disabled(&self, key: &str) -> bool {
        self.default_of(key).is_some_and(|value| matches!(&*value.to_ascii_lowercase(), "false" | "no"))
    }

    /// The host in the principal of a service on `host`, and another for a KDC that does not know that principal.
    pub(super) fn service_hosts(&self, host: &str, resolver: Resolver) -> (String, Option<String>) {
        let normalize = |name: &str| name.trim_end_matches('.').to_lowercase();
        let address = host.parse().ok();
        let resolved = match address {
            Some(address) => (resolver.reverse)(address),
            None if self.is_disabled("dns_canonicalize_hostname") => None,
            // As in Java, DNS may only complete a name. It is not trusted to replace an alias.
            None => resolver
                .canonical_names(host)
                .next()
                .filter(|name| name.to_lowercase().starts_with(&(host.to_lowercase() + "."))),
        };
        match resolved.as_deref().map(normalize) {
            // Kafka ignores `rdns`, so the name must still work.
            Some(name) if address.is_some() && self.is_disabled("rdns") => (normalize(host), Some(name)),
            Some(name) => (name, Some(normalize(host))),
            None => (normalize(host), None),
        }
    }

    pub(super) fn skew_seconds(&self) -> Result<i64, KerberosError> {
        let Some(text) = self.default_of("clockskew") else { return Ok(DEFAULT_SKEW_SECONDS) };
        let with_units = || text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok();
        let seconds = text.parse::<u32>().ok().map(i64::from);
        let seconds = seconds.or_else(|| with_units().as_ref().map(SignedDuration::as_secs));
        seconds.ok_or_else(|| KerberosError::file("krb5.conf", "clockskew is not a duration"))
    }

    /// The encryption types to offer in the AS exchange, the preferred one first.
    pub(super) fn as_enctypes(&self) -> Vec<i64> {
        self.enctypes("default_tkt_enctypes")
    }

    /// The encryption types to offer in the TGS exchange, the preferred one first.
    pub(super) fn tgs_enctypes(&self) -> Vec<i64> {
        self.enctypes("default_tgs_enctypes")
    }

    fn enctypes(&self, key: &str) -> Vec<i64> {
        enctypes::parse(self.default_of(key).or(self.default_of("permitted_enctypes")).unwrap_or_default())
    }

    pub(super) fn kdcs(&self, realm: &str) -> Vec<&str> {
        self.values(&["realms", realm, "kdc"]).into_iter().flat_map(str::split_whitespace).collect()
    }

    /// The realm of the most specific entry for a host or its domains.
    pub(super) fn realm_of(&self, host: &str) -> Option<&str> {
        let domains = host.match_indices('.').flat_map(|(at, _)| [&host[at..], &host[at + 1..]]);
        [host].into_iter().chain(domains).find_map(|name| self.values(&["domain_realm", name]).first().copied())
    }

    /// The option `principal` or the system property that overrides it, unless it is `*`.
    pub(super) fn principal(&self, options: &Properties) -> Result<Option<Name>, KerberosError> {
        let error = KerberosError::Options("a realm in the option principal, or default_realm in krb5.conf");
        let text = principal_text(options).filter(|text| text != "*");
        text.map(|text| Name::parse(&text, self.default_realm()).ok_or(error)).transpose()
    }

    /// The keytab's name, if the options enable one.
    pub(super) fn keytab(&self, options: &Properties) -> Option<String> {
        let in_home = || {
            let own = format!("{}/krb5.keytab", std::env::var("HOME").unwrap_or_default());
            file_below("user.home", "krb5.keytab").filter(|_| !Path::new(&own).is_file()).unwrap_or(own)
        };
        let name = options.get("keyTab").or(self.default_of("default_keytab_name"));
        options.is_true("useKeyTab").then(|| name.map_or_else(in_home, str::to_owned))
    }

    /// The ticket cache's name, if the options enable one.
    pub(super) fn ticket_cache(&self, options: &Properties) -> Option<String> {
        let variable = std::env::var("KRB5CCNAME").ok();
        let name = options.get("ticketCache").or(variable.as_deref()).or(self.default_of("default_ccache_name"));
        let user = rustix::process::getuid().as_raw().to_string();
        options.is_true("useTicketCache").then(|| name.unwrap_or("/tmp/krb5cc_%{uid}").replace("%{uid}", &user))
    }
}

pub(super) fn principal_text(options: &Properties) -> Option<String> {
    system_property("sun.security.krb5.principal").or_else(|| options.get("principal").map(str::to_owned))
}

fn default_path() -> String {
    file_below("java.home", "conf/security/krb5.conf").unwrap_or_else(|| "/etc/krb5.conf".to_owned())
}

/// The files of an `includedir` in order, without the backups of editors and package managers.
fn included_files(dir: &str) -> io::Result<Vec<String>> {
    let is_plain = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let names = std::fs::read_dir(dir)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let names = names.filter(|name| is_plain(name) || (name.ends_with(".conf") && !name.starts_with('.')));
    let mut files: Vec<_> = names.map(|name| format!("{dir}/{name}")).filter(|it| Path::new(it).is_file()).collect();
    files.sort();
    Ok(files)
}
