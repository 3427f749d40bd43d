//! Adds "did you mean" to an unknown subcommand or flag: for a typo, and for the words of other tools.

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command};

use crate::failure::names::nearest;

/// The words of other tools, and the subcommands that do their job. The first one that exists in the place applies.
const SUBCOMMANDS: &[(&[&str], &[&str])] = &[
    (&["status", "check"], &["health", "describe", "info", "list"]),
    (&["info", "show", "get", "inspect", "view", "details", "metadata"], &["describe", "show", "info", "list"]),
    (&["brokers", "nodes", "members"], &["describe"]),
    (&["ls", "list"], &["list", "describe"]),
    (&["describe"], &["show", "list"]),
    (&["create", "add", "new", "grant"], &["create", "add", "set", "register"]),
    (&["remove", "rm", "del", "drop", "delete", "revoke"], &["delete", "unset", "decommission"]),
    (&["alter", "update", "edit", "modify", "add-partitions"], &["alter", "set"]),
    (&["reset-offsets", "seek"], &["reset"]),
    (&["truncate", "trim", "trim-prefix", "purge"], &["delete-records"]),
    (&["reassign", "balance"], &["rebalance"]),
    (&["drain", "evacuate"], &["decommission"]),
];

/// The words of other tools, and the whole commands that do their job.
const COMMANDS: &[(&[&str], &str)] = &[
    (&["consumer", "console-consumer", "read", "tail", "cat", "subscribe"], "consume"),
    (&["producer", "console-producer", "write", "send", "publish"], "produce"),
    (&["consumer-group", "consumer-groups", "consumers"], "group"),
    (&["status"], "cluster health"),
    (&["info", "broker", "brokers", "node", "nodes", "metadata"], "cluster describe"),
    (&["serve", "server", "run", "up"], "start"),
    (&["alter-config", "set-config", "add-config"], "config set"),
    (&["transaction", "transactions"], "txn"),
    (&["ui", "web"], "console"),
    (&["version"], "--version"),
];

/// The flags of other tools, and what does their job. The first flag that the command has applies.
const FLAGS: &[(&[&str], &[&str])] = &[
    (&["from-beginning", "beginning", "earliest", "from-start"], &["--to earliest", "--from beginning"]),
    (&["offset"], &["--to OFFSET", "--from OFFSET"]),
    (&["broker-list", "brokers", "broker", "bootstrap", "server", "servers", "zookeeper"], &["--bootstrap-server"]),
    (&["consumer.config", "producer.config", "config", "config-file"], &["--command-config"]),
    (&["consumer-property", "producer-property", "command-property", "producer-props"], &["--property"]),
    (&["max-messages", "messages", "num", "num-records", "limit"], &["--count", "--records"]),
    (&["group-id", "consumer-group"], &["--group"]),
    (&["isolation-level"], &["--committed"]),
    (&["timeout-ms"], &["--timeout"]),
    (&["compression-codec"], &["--compression"]),
    (&["request-required-acks"], &["--acks"]),
    (&["replicas", "rf"], &["--replication-factor"]),
    (&["force", "yes"], &["--execute"]),
    (&["json"], &["--output json"]),
    (&["format"], &["--output"]),
];

/// Flags that other tools have for what is a positional argument here, and the ids of such arguments.
const POSITIONALS: &[(&[&str], &[&str])] = &[
    (&["topic", "topics", "t", "include", "whitelist", "partition", "p"], &["topic", "topics", "before", "partition"]),
    (&["group", "groups", "g"], &["group", "groups"]),
    (&["topic", "group", "entity-type", "entity-name", "add-config", "delete-config"], &["kind"]),
    (&["principal", "allow-principal", "operation"], &["principal"]),
    (&["name"], &["name", "topic", "topics", "groups"]),
];

const RENAME_STEPS: &str = "a topic cannot be renamed in place. Instead:
    1. run `milena topic copy OLD NEW`
    2. stop the applications
    3. run `milena topic copy OLD NEW --group GROUP`, with each of their groups
    4. start them on the new name
    5. delete the old topic, but only after a run that reports no further offsets. An open transaction can leave some";

/// The command in which a word is unknown.
struct Place<'c> {
    root: &'c Command,
    command: &'c Command,
    /// Such as `milena topic`.
    path: String,
}

/// Replaces the tips of a usage error. `line` includes the program, and `tools` are the names of Kafka's tools.
pub fn with_advice(mut error: clap::Error, mut root: Command, line: &[String], tools: &[&str]) -> clap::Error {
    let text = |kind| error.get(kind).map(ToString::to_string);
    let (unknown, similar) = match error.kind() {
        ErrorKind::InvalidSubcommand => (text(ContextKind::InvalidSubcommand), ContextKind::SuggestedSubcommand),
        ErrorKind::UnknownArgument => (text(ContextKind::InvalidArg), ContextKind::SuggestedArg),
        _ => return error,
    };
    let Some(unknown) = unknown else { return error };

    // This copies the global flags to the subcommands.
    root.build();
    let place = Place::find(&root, line, &unknown);
    // The most similar of clap's own suggestions is the last.
    let similar_name = text(similar).and_then(|names| names.rsplit(", ").next().map(str::to_owned));
    let tip = if let Some(command) = place.owner_of_early_flag(&unknown, line) {
        Some(format!("put `{unknown}` after `{command}`"))
    } else if std::ptr::eq(place.command, place.root) && tools.contains(&&*unknown) {
        Some(format!("`{unknown}` takes Kafka's flags, such as `--bootstrap-server`, after its name"))
    } else if ["rename", "mv"].contains(&&*unknown) && place.path.ends_with(" topic") {
        Some(RENAME_STEPS.to_owned())
    } else if unknown.starts_with('-') {
        place.flag(unknown.trim_start_matches('-'), line).or_else(|| similar_name.map(|flag| question(&flag)))
    } else {
        let found =
            place.subcommand(&unknown, line, tools).or_else(|| Some(format!("{} {}", place.path, similar_name?)));
        found.map(|command| question(&command))
    };

    if let Some(tip) = tip {
        error.remove(similar);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(tip)]));
    }
    error
}

fn question(words: &str) -> String {
    format!("did you mean `{words}`?")
}

/// The values of the rows that have `word`.
fn lookup<'t, T>(table: &'t [(&[&str], T)], word: &'t str) -> impl Iterator<Item = &'t T> {
    table.iter().filter(move |(words, _)| words.contains(&word)).map(|(_, value)| value)
}

fn words<'t, T>(table: &'t [(&'t [&'t str], T)]) -> impl Iterator<Item = &'t str> {
    table.iter().flat_map(|(words, _)| words.iter().copied())
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|it| !it.is_hide_set() && it.get_name() != "help")
}

impl<'c> Place<'c> {
    fn find(root: &'c Command, line: &[String], unknown: &str) -> Self {
        let mut place = Self { root, command: root, path: root.get_name().to_owned() };
        for word in line.iter().skip(1) {
            if let Some(inner) = place.command.find_subcommand(word) {
                place.command = inner;
                place.path += &format!(" {}", inner.get_name());
            } else if word == unknown {
                break;
            }
        }
        place
    }

    /// The subcommand on the line that has `flag`, which has come too early.
    fn owner_of_early_flag(&self, flag: &str, line: &[String]) -> Option<String> {
        let mut later = line.iter().skip_while(|word| *word != flag);
        let mut command = self.command;
        let mut path = self.path.clone();
        while let Some(inner) = later.find_map(|word| command.find_subcommand(word)) {
            command = inner;
            path += &format!(" {}", inner.get_name());
        }

        let is_named = |argument: &Arg| match flag.strip_prefix("--") {
            Some(long) => argument.get_long() == Some(long),
            None => argument.get_short().is_some_and(|short| flag == format!("-{short}")),
        };
        (path != self.path && command.get_arguments().any(is_named)).then_some(path)
    }

    /// The whole command that `word` may mean.
    fn subcommand(&self, word: &str, line: &[String], tools: &[&str]) -> Option<String> {
        if !self.command.has_subcommands() {
            return None;
        }
        let own = || subcommands(self.command).map(Command::get_name);
        let here = |name: &str| format!("{} {name}", self.path);
        let at_root = |words: &str| format!("{} {words}", self.root.get_name());

        let mut synonyms = lookup(SUBCOMMANDS, word).copied().flatten();
        if let Some(name) = synonyms.find(|name| own().any(|it| it == **name)) {
            return Some(here(name));
        }
        if let Some(words) = lookup(COMMANDS, word).next() {
            return Some(at_root(words));
        }
        if let Some(name) = nearest(word, own()) {
            return Some(here(name));
        }

        let commands = || subcommands(self.root).map(Command::get_name).chain(tools.iter().copied());
        if let Some(name) = commands().find(|it| *it == word).or_else(|| nearest(word, commands())) {
            return Some(at_root(name));
        }

        // Such as `milena health`, or `milena describe group`.
        let parents = || subcommands(self.root).filter(|it| subcommands(it).any(|inner| inner.get_name() == word));
        let is_named = |parent: &&Command| line.iter().any(|it| it.trim_end_matches('s') == parent.get_name());
        if std::ptr::eq(self.command, self.root)
            && let Some(parent) = parents().find(is_named).or_else(|| parents().next())
        {
            return Some(at_root(&format!("{} {word}", parent.get_name())));
        }
        self.subcommand(nearest(word, words(SUBCOMMANDS).chain(words(COMMANDS)))?, line, tools)
    }

    /// The tip for an unknown flag, which is given without its dashes.
    fn flag(&self, flag: &str, line: &[String]) -> Option<String> {
        let longs = || self.command.get_arguments().filter(|it| !it.is_hide_set()).filter_map(Arg::get_long);
        let has = |usage: &str| longs().any(|long| usage.split(' ').next() == Some(&format!("--{long}")));
        match (&*self.path, flag) {
            (path, "config" | "add-config" | "c") if path.ends_with(" topic alter") => {
                return Some(question(&format!("{} config set topic NAME KEY=VALUE", self.root.get_name())));
            }
            // The parser's own tip would run the command.
            (_, "dry-run") if has("--execute") => {
                return Some("there is no such flag; see `--execute` in `--help`".to_owned());
            }
            (_, "dry-run") => return Some("this command has no dry run".to_owned()),
            _ => {}
        }
        if let Some(usage) = lookup(FLAGS, flag).copied().flatten().find(|usage| has(usage)) {
            return Some(question(usage));
        }

        // Kafka's tools select their action with a flag, as in `kafka-topics --topic orders --describe`.
        for action in line.iter().filter_map(|word| word.strip_prefix("--")) {
            let mut names = [action].into_iter().chain(lookup(SUBCOMMANDS, action).copied().flatten().copied());
            if let Some(command) = names.find_map(|name| subcommands(self.command).find(|it| it.get_name() == name)) {
                return Some(question(&synopsis(&format!("{} {}", self.path, command.get_name()), command)));
            }
        }

        let mut ids = lookup(POSITIONALS, flag).copied().flatten();
        if ids.any(|id| self.command.get_positionals().any(|it| it.get_id() == id)) {
            return Some(format!("{} It takes that without a flag", question(&synopsis(&self.path, self.command))));
        }
        // One letter resembles every other.
        if flag.len() == 1 {
            return None;
        }
        match nearest(flag, longs()) {
            Some(long) => Some(question(&format!("--{long}"))),
            None => self.flag(nearest(flag, words(FLAGS))?, line),
        }
    }
}

/// A command with its positional arguments, such as `milena produce TOPIC`.
fn synopsis(path: &str, command: &Command) -> String {
    let names = command.get_positionals().filter_map(|it| it.get_value_names()?.first());
    names.fold(path.to_owned(), |text, name| format!("{text} {name}"))
}
