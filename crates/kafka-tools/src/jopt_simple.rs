//! Emulates jopt-simple, the option parser of Kafka's tools, including its error messages. Long options take one or two
//! dashes, may be abbreviated, and have `=` or a space before the value.

use std::fmt::Write as _;
use std::str::FromStr;

/// An option of a tool.
#[derive(Debug, Clone, Copy)]
pub struct Flag {
    /// The name without dashes.
    pub name: &'static str,
    /// A one-letter alias; empty if there is none.
    pub short: &'static str,
    /// Whether the option takes a value.
    pub value_kind: ValueKind,
    /// One line of help.
    pub help: &'static str,
}

/// The kind of value that an option takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    /// No value.
    None,
    /// A required value.
    Required,
    /// An optional value: the next argument, unless that is an option. A negative number is a value.
    Optional,
    /// Comma-separated values.
    List,
}

impl Flag {
    /// An option without a value.
    pub const fn switch(name: &'static str, help: &'static str) -> Self {
        Self { name, short: "", value_kind: ValueKind::None, help }
    }

    /// An option with a required value.
    pub const fn value(name: &'static str, help: &'static str) -> Self {
        Self { name, short: "", value_kind: ValueKind::Required, help }
    }

    /// An option with an optional value.
    pub const fn optional(name: &'static str, help: &'static str) -> Self {
        Self { name, short: "", value_kind: ValueKind::Optional, help }
    }

    /// An option with comma-separated values.
    pub const fn list(name: &'static str, help: &'static str) -> Self {
        Self { name, short: "", value_kind: ValueKind::List, help }
    }
}

impl Flag {
    /// Adds a one-letter alias.
    pub const fn short(self, short: &'static str) -> Self {
        Self { short, ..self }
    }
}

/// A command-line error with jopt-simple's wording.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OptionError {
    /// The jopt-simple exception class.
    pub class: &'static str,
    /// The exception message.
    pub message: String,
}

impl OptionError {
    fn new(class: &'static str, message: String) -> Self {
        Self { class, message }
    }

    /// The error for an option that is not allowed with the other options.
    pub fn unavailable(option: &str) -> Self {
        let message = format!("Option(s) [{option}] are unavailable given other options on the command line");
        Self::new("joptsimple.UnavailableOptionException", message)
    }
}

/// The parsed options.
#[derive(Debug, Default)]
pub struct Options {
    given: Vec<(&'static str, Option<String>)>,
}

impl Options {
    /// Parses the arguments after the tool name. Arguments that are not options are ignored.
    ///
    /// # Errors
    /// An option is unknown or lacks its value.
    pub fn parse(flags: &'static [Flag], arguments: &[String]) -> Result<Self, OptionError> {
        let mut options = Self::default();
        let mut rest = arguments;
        while !rest.is_empty() {
            let (front, remaining) = Self::parse_front(flags, rest)?;
            options.given.extend(front.given);
            rest = remaining.get(1..).unwrap_or_default();
            if remaining.first().is_some_and(|argument| argument == "--") {
                break;
            }
        }
        Ok(options)
    }

    /// Parses the leading options. Also returns the remaining arguments, starting at the first non-option.
    ///
    /// # Errors
    /// As [`Options::parse`].
    pub fn parse_front<'a>(
        flags: &'static [Flag],
        arguments: &'a [String],
    ) -> Result<(Self, &'a [String]), OptionError> {
        let mut given = Vec::new();
        let mut rest = arguments.iter().peekable();
        let mut remaining = arguments;
        while let Some(argument) = rest.next() {
            let Some(text) = name_of(argument) else { break };
            let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
            let Some(flag) = find(flags, name) else { return Err(unrecognized(argument, name)) };
            let mut add = |value: Option<&str>| given.push((flag.name, value.map(str::to_owned)));
            let value = value.filter(|value| !value.is_empty());
            let looks_like_option = |text: &&String| name_of(text).is_some() || text.as_str() == "--";
            match flag.value_kind {
                ValueKind::None => add(None),
                ValueKind::Optional if value.is_none() => {
                    let is_value = |text: &&String| !looks_like_option(text) || text.parse::<i64>().is_ok();
                    add(rest.next_if(is_value).map(String::as_str));
                }
                ValueKind::Optional => add(value),
                ValueKind::Required | ValueKind::List => {
                    let value = value.or_else(|| rest.next().map(String::as_str));
                    let value = value.ok_or_else(|| {
                        let message = format!("Option {} requires an argument", flag.name);
                        OptionError::new("joptsimple.OptionMissingRequiredArgumentException", message)
                    })?;
                    let list = flag.value_kind == ValueKind::List;
                    let values = if list { value.split(',').collect() } else { vec![value] };
                    values.into_iter().for_each(|value| add(Some(value)));
                }
            }
            remaining = &arguments[arguments.len() - rest.len()..];
        }
        Ok((Self { given }, remaining))
    }

    /// Appends other options.
    pub fn and(mut self, others: Self) -> Self {
        self.given.extend(others.given);
        self
    }

    /// Whether the option was given.
    pub fn has(&self, name: &str) -> bool {
        self.given.iter().any(|(given, _)| *given == name)
    }

    /// All values of an option, in order.
    pub fn values<'o>(&'o self, name: &str) -> Vec<&'o str> {
        self.given.iter().filter(|(given, _)| *given == name).filter_map(|(_, value)| value.as_deref()).collect()
    }

    /// The names of the options, in the order in which they were given.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.given.iter().map(|(name, _)| *name)
    }

    /// The value of a single-valued option.
    ///
    /// # Errors
    /// The option has several values.
    pub fn value<'o>(&'o self, name: &str) -> Result<Option<&'o str>, OptionError> {
        match self.values(name)[..] {
            [] => Ok(None),
            [value] => Ok(Some(value)),
            _ => {
                let message = format!("Found multiple arguments for option {name}, but you asked for only one");
                Err(OptionError::new("joptsimple.MultipleArgumentsForOptionException", message))
            }
        }
    }

    /// The value of a numeric option.
    ///
    /// # Errors
    /// The value is not a number, or there are several values.
    pub fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, OptionError> {
        let parse = |text: &str| {
            let message = || format!("Cannot parse argument '{text}' of option {name}");
            text.parse().map_err(|_| OptionError::new("joptsimple.OptionArgumentConversionException", message()))
        };
        self.value(name)?.map(parse).transpose()
    }
}

/// The text after the dashes, or `None` if the argument is not an option.
fn name_of(argument: &str) -> Option<&str> {
    let text = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'))?;
    (!text.is_empty()).then_some(text)
}

/// Finds an option by its exact name or an unambiguous prefix.
fn find(flags: &'static [Flag], name: &str) -> Option<&'static Flag> {
    let exact = flags.iter().find(|flag| flag.name == name || flag.short == name);
    let mut beginning = flags.iter().filter(|flag| flag.name.starts_with(name));
    exact.or_else(|| beginning.next().filter(|_| beginning.next().is_none()))
}

/// After a single dash, jopt-simple falls back to one-letter options, so the error names the first letter.
fn unrecognized(argument: &str, name: &str) -> OptionError {
    let one_letter = !argument.starts_with("--");
    let name: String = if one_letter { name.chars().take(1).collect() } else { name.to_owned() };
    OptionError::new("joptsimple.UnrecognizedOptionException", format!("{name} is not a recognized option"))
}

/// The usage text, with one option per line.
pub fn usage(flags: &[Flag]) -> String {
    let left = |flag: &Flag| match flag.value_kind {
        ValueKind::None => format!("--{}", flag.name),
        ValueKind::Required => format!("--{} <value>", flag.name),
        ValueKind::Optional => format!("--{} [value]", flag.name),
        ValueKind::List => format!("--{} <value,...>", flag.name),
    };
    let width = flags.iter().map(|flag| left(flag).len()).max().unwrap_or(0);
    let mut text = format!("{:<width$}  Description\n{:<width$}  -----------\n", "Option", "------");
    for flag in flags {
        let _ = writeln!(text, "{:<width$}  {}", left(flag), flag.help);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAGS: &[Flag] = &[
        Flag::switch("list", "List."),
        Flag::value("topic", "Topic."),
        Flag::value("topic-id", "Id."),
        Flag::value("bootstrap-server", "Where."),
        Flag::optional("state", "State."),
        Flag::list("delete-config", "Keys."),
    ];

    fn parse(line: &str) -> Result<Options, OptionError> {
        Options::parse(FLAGS, &line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn a_value_follows_a_space_or_an_equals_sign() {
        for line in ["--topic a --list", "--topic=a --list", "-topic a -list", "--topic= a -- --state"] {
            assert_eq!(parse(line).unwrap().value("topic"), Ok(Some("a")), "{line}");
        }
        assert_eq!(parse("--topic --list").unwrap().value("topic"), Ok(Some("--list")));
    }

    #[test]
    fn an_unambiguous_prefix_selects_an_option() {
        let options = parse("--boot here --li --topic x").unwrap();
        assert!(options.has("bootstrap-server") && options.has("list") && options.has("topic"));
        assert_eq!(parse("--topi x").unwrap_err().message, "topi is not a recognized option");
        assert_eq!(parse("--nope").unwrap_err().message, "nope is not a recognized option");
        assert_eq!(parse("-nope").unwrap_err().message, "n is not a recognized option");
    }

    #[test]
    fn a_missing_or_repeated_value_is_an_error() {
        assert_eq!(parse("--topic").unwrap_err().message, "Option topic requires an argument");
        let twice = parse("--topic a --topic b").unwrap();
        assert_eq!(twice.values("topic"), ["a", "b"]);
        let expected = "Found multiple arguments for option topic, but you asked for only one";
        assert_eq!(twice.value("topic").unwrap_err().message, expected);
        let number = parse("--topic a").unwrap().number::<i32>("topic");
        assert_eq!(number.unwrap_err().message, "Cannot parse argument 'a' of option topic");
    }

    #[test]
    fn an_option_is_not_taken_as_an_optional_value() {
        assert_eq!(parse("--state --list").unwrap().value("state"), Ok(None));
        assert_eq!(parse("--state Stable --list").unwrap().value("state"), Ok(Some("Stable")));
        assert_eq!(parse("--delete-config a,b").unwrap().values("delete-config"), ["a", "b"]);
    }
}
