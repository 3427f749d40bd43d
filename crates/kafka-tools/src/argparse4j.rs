//! Emulates argparse4j, including its error messages, for tools without subcommands.

use std::process::ExitCode;
use std::str::FromStr;

use milena_cli::output::{print, print_error};

/// Line width of the usage text.
const WIDTH: usize = 75;

/// If `usage: <name>` is at least this wide, the arguments start on the next line.
const LONG_NAME: usize = 30;

/// The type of an argument's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// No value.
    Switch,
    /// Any string.
    Text,
    /// One of these strings.
    Choice(&'static [&'static str]),
    /// One of these integers.
    IntChoice(&'static [&'static str]),
    /// One or more strings, up to the next option.
    Many,
    /// A 32-bit integer.
    Integer,
    /// A 64-bit integer.
    Long,
    /// A floating point number.
    Double,
}

/// An argument of a tool.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Argument {
    /// The name without dashes.
    pub name: &'static str,
    /// The placeholder for the value in the usage text.
    pub metavar: &'static str,
    /// The type of the value.
    pub kind: Kind,
    /// Whether the argument is required.
    pub required: bool,
    /// One line of help.
    pub help: &'static str,
}

impl Argument {
    /// Creates an optional argument.
    pub(crate) const fn new(name: &'static str, metavar: &'static str, kind: Kind, help: &'static str) -> Self {
        Self { name, metavar, kind, required: false, help }
    }

    /// Makes the argument required.
    pub(crate) const fn required(self) -> Self {
        Self { required: true, ..self }
    }

    fn usage(&self) -> String {
        match self.kind {
            Kind::Switch => format!("--{}", self.name),
            Kind::Many => format!("--{} {m} [{m} ...]", self.name, m = self.metavar),
            _ => format!("--{} {}", self.name, self.metavar),
        }
    }
}

/// The definition of a tool's command line.
pub(crate) struct Parser {
    /// The tool name in usage and error messages.
    pub name: &'static str,
    /// The description in the help.
    pub about: &'static str,
    /// The accepted arguments.
    pub arguments: &'static [Argument],
    /// A group of arguments of which exactly one is required; empty if there is no such group.
    pub one_of: &'static [&'static str],
}

/// The parsed arguments.
#[derive(Debug, Default)]
pub(crate) struct Values(Vec<(&'static str, String)>);

/// Why parsing stopped.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ParseExit {
    /// `-h` or `--help` was given.
    Help,
    /// The command line is invalid.
    Invalid(String),
}

impl Values {
    /// Whether the argument was given.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(given, _)| *given == name)
    }

    /// The last value of an argument.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().rfind(|(given, _)| *given == name).map(|(_, value)| &**value)
    }

    /// All values of an argument.
    pub(crate) fn all(&self, name: &str) -> Vec<&str> {
        self.0.iter().filter(|(given, _)| *given == name).map(|(_, value)| &**value).collect()
    }

    /// The value of a numeric argument, which was validated during parsing.
    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Option<T> {
        self.get(name)?.parse().ok()
    }
}

impl Parser {
    /// Parses the arguments after the tool name.
    pub(crate) fn parse(&self, line: &[String]) -> Result<Values, ParseExit> {
        let mut values = Values::default();
        let mut rest = line.iter().map(String::as_str).peekable();
        while let Some(word) = rest.next() {
            if ["-h", "--help"].contains(&word) {
                return Err(ParseExit::Help);
            }
            let unknown = || ParseExit::Invalid(format!("unrecognized arguments: '{word}'"));
            let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
            let argument = name.strip_prefix("--").map(|name| self.find(name)).transpose()?.flatten();
            let argument = argument.ok_or_else(unknown)?;
            let expected =
                |expectation: &str| ParseExit::Invalid(format!("argument --{}: expected {expectation}", argument.name));
            match (argument.kind, value) {
                (Kind::Switch, _) => values.0.push((argument.name, String::new())),
                (Kind::Many, value) => {
                    let mut some = value.is_some();
                    values.0.extend(value.map(|value| (argument.name, value.to_owned())));
                    while let Some(value) = rest.next_if(|word| !is_option(word)) {
                        values.0.push((argument.name, value.to_owned()));
                        some = true;
                    }
                    if !some {
                        return Err(expected("at least one argument"));
                    }
                }
                (_, value) => {
                    let value = value.or_else(|| rest.next_if(|word| !is_option(word)));
                    let value = value.ok_or_else(|| expected("one argument"))?;
                    argument.check(value)?;
                    values.0.push((argument.name, value.to_owned()));
                }
            }
            self.check_one_of(&values, argument.name)?;
        }
        self.check_required(&values)?;
        Ok(values)
    }

    /// Finds an argument by its exact name or an unambiguous prefix.
    fn find(&self, name: &str) -> Result<Option<&'static Argument>, ParseExit> {
        if let Some(exact) = self.arguments.iter().find(|argument| argument.name == name) {
            return Ok(Some(exact));
        }
        let matching: Vec<&Argument> =
            self.arguments.iter().filter(|argument| argument.name.starts_with(name)).collect();
        match matching[..] {
            [] => Ok(None),
            [one] => Ok(Some(one)),
            _ => {
                let names: Vec<String> = matching.iter().map(|argument| format!("--{}", argument.name)).collect();
                Err(ParseExit::Invalid(format!("ambiguous option: --{name} could match {}", names.join(", "))))
            }
        }
    }

    fn check_one_of(&self, values: &Values, name: &'static str) -> Result<(), ParseExit> {
        let in_group = self.one_of.contains(&name);
        let other = self.one_of.iter().find(|other| in_group && **other != name && values.has(other));
        match other {
            Some(other) => Err(ParseExit::Invalid(format!("argument --{name}: not allowed with argument --{other}"))),
            None => Ok(()),
        }
    }

    fn check_required(&self, values: &Values) -> Result<(), ParseExit> {
        let missing = self.arguments.iter().find(|argument| argument.required && !values.has(argument.name));
        if let Some(missing) = missing {
            return Err(ParseExit::Invalid(format!("argument --{} is required", missing.name)));
        }
        if self.one_of.is_empty() || self.one_of.iter().any(|name| values.has(name)) {
            return Ok(());
        }
        let names: Vec<String> = self.one_of.iter().map(|name| format!("--{name}")).collect();
        Err(ParseExit::Invalid(format!("one of the arguments {} is required", names.join(" "))))
    }

    /// Prints the usage and an error message, and returns the failure exit code.
    pub(crate) fn usage_error(&self, message: &str) -> ExitCode {
        print_error(&format!("{}{}: error: {message}\n", self.usage(), self.name));
        ExitCode::FAILURE
    }

    /// The usage text, wrapped to `WIDTH`.
    fn usage(&self) -> String {
        let front = format!("usage: {}", self.name);
        // After a short name, the arguments start on the same line.
        let same_line = front.len() < LONG_NAME;
        let indent = if same_line { front.len() + 1 } else { "usage: ".len() };
        let in_group = |argument: &&Argument| self.one_of.contains(&argument.name);
        let items = self.arguments.iter().filter(|argument| !in_group(argument)).map(|argument| {
            let usage = argument.usage();
            if argument.required { usage } else { format!("[{usage}]") }
        });
        let group: Vec<String> = self.arguments.iter().filter(in_group).map(Argument::usage).collect();
        let last = group.len().saturating_sub(1);
        let group = group.iter().enumerate().map(|(index, usage)| {
            let open = if index == 0 && last > 0 { "(" } else { "" };
            let close = if last == 0 { "" } else { ")" };
            format!("{open}{usage}{}", if index == last { close } else { " |" })
        });
        let items: Vec<String> = ["[-h]".to_owned()].into_iter().chain(items).chain(group).collect();
        let between = if same_line { " ".to_owned() } else { format!("\n{:indent$}", "") };
        let (mut text, mut column) = (front + &between, indent);
        for (index, item) in items.iter().enumerate() {
            if index > 0 && column + 1 + item.len() > WIDTH {
                text += &format!("\n{:indent$}", "");
                column = indent;
            } else if index > 0 {
                text.push(' ');
                column += 1;
            }
            text += item;
            column += item.len();
        }
        text + "\n"
    }

    /// Prints the help.
    pub(crate) fn print_help(&self) {
        let width = self.arguments.iter().map(|argument| argument.usage().len()).max().unwrap_or(0);
        let line = |argument: &Argument| format!("  {:<width$}  {}\n", argument.usage(), argument.help);
        let lines: String = self.arguments.iter().map(line).collect();
        print(&format!("{}\n{}\n\nnamed arguments:\n{lines}", self.usage(), self.about));
    }
}

impl Argument {
    /// Validates a value against the argument's type.
    fn check(&self, value: &str) -> Result<(), ParseExit> {
        let convert = |is_valid: bool, class: &str| match is_valid {
            true => Ok(()),
            false => {
                let name = self.name;
                let reason = format!("could not convert '{value}' to {class} (For input string: \"{value}\")");
                Err(ParseExit::Invalid(format!("argument --{name}: {reason}")))
            }
        };
        let chosen = |choices: &[&str]| match choices.contains(&value) {
            true => Ok(()),
            false => {
                let (name, choices) = (self.name, choices.join(","));
                Err(ParseExit::Invalid(format!(
                    "argument --{name}: invalid choice: '{value}' (choose from {{{choices}}})"
                )))
            }
        };
        match self.kind {
            Kind::Integer => convert(value.parse::<i32>().is_ok(), "Integer"),
            Kind::Long => convert(value.parse::<i64>().is_ok(), "Long"),
            Kind::Double => convert(value.parse::<f64>().is_ok(), "Double"),
            Kind::Choice(choices) => chosen(choices),
            Kind::IntChoice(choices) => {
                convert(value.parse::<i32>().is_ok(), "Integer")?;
                chosen(choices)
            }
            Kind::Switch | Kind::Text | Kind::Many => Ok(()),
        }
    }
}

/// Whether a word is an option name rather than a value; `-1` is a value.
fn is_option(word: &str) -> bool {
    word.len() > 1 && word.starts_with('-') && word.parse::<f64>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARSER: Parser = Parser {
        name: "tool",
        about: "Does it.",
        arguments: &[
            Argument::new("topic", "TOPIC", Kind::Text, "a topic").required(),
            Argument::new("count", "COUNT", Kind::Long, "how many"),
            Argument::new("props", "PROP", Kind::Many, "settings"),
            Argument::new("acks", "ACKS", Kind::IntChoice(&["0", "1", "-1"]), "acks"),
            Argument::new("size", "SIZE", Kind::Integer, "size"),
            Argument::new("file", "FILE", Kind::Text, "file"),
            Argument::new("flag", "", Kind::Switch, "flag"),
        ],
        one_of: &["size", "file"],
    };

    fn parse(line: &str) -> Result<Values, String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        PARSER.parse(&words).map_err(|exit| match exit {
            ParseExit::Help => "help".to_owned(),
            ParseExit::Invalid(message) => message,
        })
    }

    #[test]
    fn negative_numbers_are_values_and_lists_end_at_the_next_argument() {
        let values = parse("--topic t --count -1 --props a=1 b=2 --size=3 --flag").unwrap();
        assert_eq!(values.number::<i64>("count"), Some(-1));
        assert_eq!(values.all("props"), ["a=1", "b=2"]);
        assert_eq!(values.number::<i32>("size"), Some(3));
        assert!(values.has("flag") && !values.has("file"));
    }

    #[test]
    fn errors_have_the_wording_of_argparse4j() {
        let error = |line: &str| parse(line).unwrap_err();
        assert_eq!(error("--size 1"), "argument --topic is required");
        assert_eq!(error("--topic t"), "one of the arguments --size --file is required");
        assert_eq!(error("--topic t --size 1 --file f"), "argument --file: not allowed with argument --size");
        assert_eq!(error("--topic"), "argument --topic: expected one argument");
        assert_eq!(error("--props --topic t"), "argument --props: expected at least one argument");
        assert_eq!(error("--count x"), "argument --count: could not convert 'x' to Long (For input string: \"x\")");
        assert_eq!(error("--acks 5"), "argument --acks: invalid choice: '5' (choose from {0,1,-1})");
        assert_eq!(error("--nope 1"), "unrecognized arguments: '--nope'");
        assert_eq!(error("--f x"), "ambiguous option: --f could match --file, --flag");
        assert_eq!(error("-h"), "help");
    }

    #[test]
    fn the_usage_is_wrapped_to_its_width() {
        let expected = "usage: tool [-h] --topic TOPIC [--count COUNT] [--props PROP [PROP ...]]\n            \
                        [--acks ACKS] [--flag] (--size SIZE | --file FILE)\n";
        assert_eq!(PARSER.usage(), expected);
    }
}
