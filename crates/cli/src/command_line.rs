//! Accepts the flags of client commands before the command's name too. They are not global flags of clap, because commands
//! such as `start` and `storage` do not have them.

mod advice;

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};
use clap::{Args, Command};
use milena_config::secrets::{redact, redact_argument};
use milena_operations::escape::escape_except_layout;

pub use self::advice::with_advice;
use crate::connect;

/// The flags that may precede a command.
pub fn leading_flags() -> Command {
    connect::Arguments::augment_args(Command::new("milena")).mut_args(|flag| flag.global(false))
}

/// Moves the command's name in front of the leading flags.
pub fn command_first(mut words: Vec<OsString>) -> Vec<OsString> {
    if let Ok(matches) = leading_flags().allow_external_subcommands(true).try_get_matches_from(&words)
        && let Some((_, rest)) = matches.subcommand().filter(|(name, _)| *name != "help")
    {
        let end = words.len() - rest.get_raw("").map_or(0, Iterator::count);
        words[1..end].rotate_right(1);
    }
    words
}

/// A usage error without the secrets that it quotes from `arguments`.
pub fn without_secrets(mut error: clap::Error, arguments: &[String]) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand] {
        let Some(ContextValue::String(quoted)) = error.get(kind) else { continue };
        let shown = redact_argument(quoted, arguments);
        // The context may also be a flag's own usage.
        if shown != *quoted && arguments.iter().any(|argument| argument.contains(quoted.as_str())) {
            error.insert(kind, ContextValue::String(shown));
            error.remove(ContextKind::Suggested);
        }
    }
    // A value's parser may quote it too.
    let text = error.to_string();
    let shown = escape_except_layout(&redact(&text)).into_owned();
    if shown != text && error.use_stderr() {
        clap::Error::raw(error.kind(), shown.trim_start_matches("error: "))
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leading_flags_move_behind_the_command() {
        for (given, expected) in [
            ("milena -vb topic --output=json group ls -- -x", "milena group -vb topic --output=json ls -- -x"),
            ("milena -v consume -- -x", "milena consume -v -- -x"),
            ("milena -ojson top", "milena top -ojson"),
            ("milena topic ls -v", "milena topic ls -v"),
            ("milena --version", "milena --version"),
        ] {
            assert_eq!(command_first(given.split(' ').map(Into::into).collect()), Vec::from_iter(expected.split(' ')));
        }
    }
}
