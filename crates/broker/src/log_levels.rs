//! The log levels of the process: the directives it was started with, and the levels that were set for Kafka's loggers.
//! Together they make the directives of a `tracing` filter. The program that owns the subscriber applies those.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use milena_acl::{Authorized, kind};
use milena_config::logger::{self, LOGGERS, ROOT};
use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;

/// The paths of modules in a release, and today. A directive may have either.
const MOVED_MODULES: [(&str, &str); 13] = [
    ("milena_broker::backup", "milena_remote::backup_writer"),
    ("milena_broker::controller_channel", "milena_peers::controller_channel"),
    ("milena_broker::coordinators::markers::remote", "milena_broker::coordinators::markers::peer"),
    ("milena_broker::coordinators::persister::remote", "milena_broker::coordinators::persister::peer"),
    ("milena_broker::coordinators::verify::remote", "milena_broker::coordinators::verify::peer"),
    ("milena_broker::handover", "milena_broker::withdrawal"),
    ("milena_broker::metadata_cache", "milena_peers::metadata_cache"),
    ("milena_broker::peers", "milena_peers"),
    ("milena_broker::producer_ids", "milena_peers::producer_ids"),
    ("milena_broker::remote", "milena_remote::tiering"),
    ("milena_broker::schemas_topic", "milena_registry::topic"),
    ("milena_broker::telemetry", "milena_telemetry"),
    ("milena_node::transport::remote", "milena_node::transport::peer"),
];

/// The levels, and the function that applies their directives.
type Installed = (LogLevels, Box<dyn Fn(&str) + Send>);

/// Until [`install`] is called, as inside a test's process, levels are recorded and described but have no effect.
static INSTALLED: LazyLock<Mutex<Installed>> =
    LazyLock::new(|| Mutex::new((LogLevels::parse(&LevelFilter::current().to_string()), Box::new(|_| {}))));

/// Makes `levels` those of the process; `apply` receives the new directives after each change.
pub fn install(levels: LogLevels, apply: impl Fn(&str) + Send + 'static) {
    *INSTALLED.lock() = (levels, Box::new(apply));
}

/// Sets the levels of loggers, or with `None` lets them inherit again. Names and levels are already validated.
pub fn alter<'a>(_: &Authorized<'_, kind::Cluster>, changes: impl IntoIterator<Item = (&'a str, Option<&'a str>)>) {
    let (levels, apply) = &mut *INSTALLED.lock();
    for (logger, level) in changes {
        levels.set(logger, level);
        tracing::info!(logger, level = %levels.level_of(logger), "log level changed");
    }
    apply(&levels.directives());
}

/// The effective level of every logger.
pub fn describe(_: &Authorized<'_, kind::Cluster>) -> BTreeMap<&'static str, String> {
    let (levels, _) = &*INSTALLED.lock();
    logger::names().chain([ROOT]).map(|name| (name, levels.level_of(name).to_owned())).collect()
}

/// Log levels, named as in Kafka (`INFO`, `FATAL`) or `OFF`.
#[derive(Debug, Default)]
pub struct LogLevels {
    /// The loggers that have a level of their own.
    loggers: BTreeMap<String, String>,
    /// Levels by prefix of a module path.
    modules: BTreeMap<String, String>,
    /// Other directives, which are passed on unchanged.
    verbatim: Vec<String>,
}

impl LogLevels {
    /// Reads directives that are separated by commas: `level`, `logger=level` or `module=level`. Invalid ones are kept, so
    /// that the filter rejects them.
    pub fn parse(directives: &str) -> Self {
        let mut levels = Self::default();
        for directive in directives.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
            let (name, level) = directive.split_once('=').unwrap_or((ROOT, directive));
            match level_name(level).filter(|_| !name.contains('[')) {
                Some(level) if name == ROOT || logger::exists(name) => drop(levels.loggers.insert(name.into(), level)),
                Some(level) => drop(levels.modules.insert(name.into(), level)),
                // A module's name alone enables all of its levels.
                None if directive.chars().all(|c| c.is_alphanumeric() || "_:".contains(c)) => {
                    levels.modules.insert(directive.into(), "TRACE".into());
                }
                None => levels.verbatim.push(directive.to_owned()),
            }
        }
        levels.follow_moved_modules();
        levels
    }

    /// Gives a moved module the level of its released path, unless a directive names its new one.
    fn follow_moved_modules(&mut self) {
        let given = self.modules.clone();
        for (old, new) in MOVED_MODULES {
            if given.keys().any(|path| new.starts_with(path) && !old.starts_with(path)) {
                continue;
            }
            // Of the prefixes of a path, the longest sorts last.
            for (path, level) in given.iter().rev() {
                if let Some(rest) = path.strip_prefix(old).or(old.starts_with(path).then_some("")) {
                    self.modules.entry(format!("{new}{rest}")).or_insert_with(|| level.clone());
                }
            }
        }
    }

    fn set(&mut self, logger: &str, level: Option<&str>) {
        match level {
            Some(level) => self.loggers.insert(logger.to_owned(), level.to_owned()),
            None => self.loggers.remove(logger),
        };
    }

    /// The directives for an `EnvFilter`. Every logger's targets are named, because their paths nest differently from the
    /// loggers' names.
    pub fn directives(&self) -> String {
        let filter = |level| if level == "FATAL" { "OFF" } else { level };
        let mut targets = self.modules.iter().map(|(path, level)| (&**path, &**level)).collect::<BTreeMap<_, _>>();
        for (logger, own) in LOGGERS {
            targets.extend(own.iter().map(|target| (*target, self.effective(logger, target))));
        }
        let targets = targets.into_iter().map(|(target, level)| format!("{target}={}", filter(level)));
        let root = filter(self.effective(ROOT, "")).to_owned();
        [root].into_iter().chain(targets).chain(self.verbatim.iter().cloned()).collect::<Vec<_>>().join(",")
    }

    fn level_of(&self, logger: &str) -> &str {
        let targets = LOGGERS.iter().find(|(name, _)| *name == logger).map_or(&[][..], |(_, targets)| targets);
        self.effective(logger, targets.first().unwrap_or(&""))
    }

    /// The level of the logger or of the nearest package above it, else that of the target's module, else the root's.
    fn effective(&self, logger: &str, target: &str) -> &str {
        let inherited = logger::ancestry(logger).find_map(|name| self.loggers.get(name));
        // Of the prefixes of a path, the longest sorts last.
        let of_module = || self.modules.iter().rfind(|(path, _)| target.starts_with(*path)).map(|(_, level)| level);
        inherited.or_else(of_module).or_else(|| self.loggers.get(ROOT)).map_or("OFF", String::as_str)
    }
}

fn level_name(text: &str) -> Option<String> {
    if text.eq_ignore_ascii_case("fatal") {
        return Some("FATAL".to_owned());
    }
    let level: LevelFilter = text.parse().ok().filter(|_| !text.is_empty())?;
    Some(level.to_string().to_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has(levels: &LogLevels, directive: &str) -> bool {
        levels.directives().split(',').any(|found| found == directive)
    }

    #[test]
    fn a_logger_inherits_from_its_package_then_its_module_then_the_root() {
        let mut levels = LogLevels::parse("warn,milena_net=debug,kafka.request.logger=DEBUG");
        let of = |levels: &LogLevels| {
            ["root", "kafka.network.SocketServer", "kafka.request.logger", "kafka.server"]
                .map(|name| levels.level_of(name))
                .join(" ")
        };
        assert_eq!(of(&levels), "WARN DEBUG DEBUG WARN");
        levels.set("kafka", Some("ERROR"));
        assert_eq!(of(&levels), "WARN ERROR DEBUG ERROR");
        levels.set("kafka", None);
        levels.set("kafka.request.logger", None);
        levels.set("root", Some("FATAL"));
        assert_eq!(of(&levels), "FATAL DEBUG FATAL FATAL");
        assert!(has(&levels, "OFF") && has(&levels, "milena_net=DEBUG"));
    }

    #[test]
    fn a_logger_does_not_change_the_modules_of_other_loggers() {
        let levels = LogLevels::parse("info,kafka.server=trace");
        assert!(has(&levels, "milena_broker=TRACE") && has(&levels, "milena_api::request_log=INFO"));
    }

    #[test]
    fn a_module_keeps_the_level_of_its_released_name() {
        let levels =
            LogLevels::parse("warn,milena_broker=debug,milena_broker::remote::consumer=trace,milena_peers=error");
        for directive in
            ["milena_telemetry=DEBUG", "milena_remote::tiering::consumer=TRACE", "milena_peers::sender=ERROR"]
        {
            assert!(has(&levels, directive), "{directive}");
        }
        assert!(has(&LogLevels::parse("milena_broker::handover"), "milena_broker::withdrawal=TRACE"));
    }

    #[test]
    fn a_module_alone_enables_that_module_only() {
        let levels = LogLevels::parse("milena_net");
        assert!(has(&levels, "OFF") && has(&levels, "milena_net=TRACE") && has(&levels, "milena_broker=OFF"));
    }
}
