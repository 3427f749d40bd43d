//! The command that this process runs, and the names in its arguments. An error of the cluster has only a code, so the
//! advice on it takes the operation and the resource from here.

use std::sync::OnceLock;

use clap::ArgMatches;
use clap::parser::ValueSource;

static CURRENT: OnceLock<Invocation> = OnceLock::new();

/// A parsed command line.
pub(crate) struct Invocation {
    /// The command with its subcommand, such as `topic create`.
    pub(crate) command: String,
    arguments: ArgMatches,
}

/// Records the command line of one of Milena's own commands.
pub fn remember(mut matches: &ArgMatches) {
    let mut words = Vec::new();
    while let Some((word, inner)) = matches.subcommand() {
        words.push(word);
        matches = inner;
    }
    CURRENT.get_or_init(|| Invocation { command: words.join(" "), arguments: matches.clone() });
}

/// `None` in Kafka's tools.
pub(crate) fn current() -> Option<&'static Invocation> {
    CURRENT.get()
}

impl Invocation {
    /// Whether the argument with this id was typed.
    pub(crate) fn has(&self, id: &str) -> bool {
        self.arguments.ids().any(|it| it == id) && self.arguments.value_source(id) == Some(ValueSource::CommandLine)
    }

    /// The values that were typed for an argument.
    pub(crate) fn values(&self, id: &str) -> Vec<&str> {
        let values = self.has(id).then(|| self.arguments.get_raw(id)).flatten();
        values.into_iter().flatten().filter_map(|value| value.to_str()).collect()
    }

    /// The topics in the arguments, without their partitions and offsets.
    pub(crate) fn topics(&self) -> Vec<&str> {
        let mut ids = vec!["topic", "topics"];
        match &*self.command {
            "topic delete-records" => ids.push("before"),
            "txn producers" | "txn abort" => ids.push("partition"),
            _ if self.configures("topic") => ids.push("name"),
            _ => {}
        }
        ids.into_iter().flat_map(|id| self.values(id)).filter_map(|text| text.split(':').next()).collect()
    }

    /// The groups in the arguments.
    pub(crate) fn groups(&self) -> Vec<&str> {
        let mut ids = vec!["group", "groups"];
        match &*self.command {
            "group copy" => ids.extend(["from", "to"]),
            _ if self.configures("group") => ids.push("name"),
            _ => {}
        }
        ids.into_iter().flat_map(|id| self.values(id)).collect()
    }

    fn configures(&self, kind: &str) -> bool {
        self.command.starts_with("config ") && self.values("kind") == [kind]
    }
}
