//! The options, checks and output that the tools for consumer, share and Streams groups have in common.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use milena_cli::connect::Connection;
use milena_cli::outage;
use milena_cli::output::{Cell, column_width, escape, print, print_error};
use milena_client::admin::GroupListing;
use milena_client::{Admin, Error};
use milena_kafka_tools::jopt_simple::{Flag, OptionError, Options, usage};
use milena_kafka_tools::{JavaException, ToolError, end, java, reject_combination};
use milena_protocol::ErrorCode;

/// The actions of the share and Streams tools.
pub(crate) const ACTIONS: [&str; 5] = ["list", "describe", "delete", "reset-offsets", "delete-offsets"];

/// Options that are valid only with certain actions, as jopt-simple checks them.
const ONLY_WITH: [(&str, &[&str]); 6] = [
    ("members", &["describe"]),
    ("verbose", &["describe"]),
    ("offsets", &["describe"]),
    ("topology", &["describe"]),
    ("state", &["describe", "list"]),
    ("type", &["list"]),
];

/// Runs the tool for groups of this `kind`. An illegal argument is a usage error. Any other error of `execute` is printed,
/// and ends the tool with `failure_code`.
pub(crate) fn run(
    (kind, failure_code): (&str, u8),
    flags: &[Flag],
    options: Result<Options, ToolError>,
    execute: fn(&Options) -> Result<(), ToolError>,
) -> ExitCode {
    let options = match options {
        Ok(options) => options,
        Err(error @ ToolError::Exception(_)) => return java::uncaught(error),
        Err(error) => return end(Err(error), flags, |_| 1),
    };
    end(execute(&options), flags, |exception| {
        if exception.class == java::ILLEGAL_ARGUMENT {
            print_error(&format!("{}\n{}", exception.message, usage(flags)));
            return 1;
        }
        let (message, text) = exception.caught();
        print_failure(&format!("Executing {kind} group command failed due to {message}"));
        print_error(&format!("{text}\n"));
        failure_code
    })
}

/// Prints an error as these tools do, on standard output.
pub(crate) fn print_failure(message: &str) {
    print(&format!("\nError: {}\n", escape(message)));
}

/// The connection config, with `--timeout`.
pub(crate) fn connection(options: &Options) -> Result<Connection, ToolError> {
    let timeout: i64 = options.number("timeout")?.unwrap_or(30_000);
    let timeout = Duration::from_millis(timeout.max(0).unsigned_abs());
    Ok(super::connection(options, options.value("command-config")?)?.with_timeout(timeout))
}

/// The number of these options that were given.
pub(crate) fn count(options: &Options, names: &[&str]) -> usize {
    names.iter().filter(|name| options.has(name)).count()
}

/// Fails with "Option [`name`] `rule`" if that option was given and the rule `is_broken`.
pub(crate) fn check_rule(options: &Options, name: &str, is_broken: bool, rule: &str) -> Result<(), ToolError> {
    if options.has(name) && is_broken { Err(ToolError::Usage(format!("Option [{name}] {rule}"))) } else { Ok(()) }
}

/// Requires one of the sorted `others` together with the option `name`.
pub(crate) fn takes_one_of(options: &Options, name: &str, others: &[&str]) -> Result<(), ToolError> {
    let rule = format!("takes one of these options: [{}]", others.join("], ["));
    check_rule(options, name, count(options, others) == 0, &rule)
}

/// Rejects any two of these options.
pub(crate) fn check_exclusive(options: &Options, names: &[&str]) -> Result<(), ToolError> {
    names.iter().enumerate().try_for_each(|(index, name)| reject_combination(options, name, &names[index + 1..]))
}

/// Rejects options that belong to another action.
pub(crate) fn check_available(options: &Options) -> Result<(), OptionError> {
    match ONLY_WITH.iter().find(|(option, actions)| options.has(option) && count(options, actions) == 0) {
        Some((option, _)) => Err(OptionError::unavailable(option)),
        None => Ok(()),
    }
}

/// Checks the options of `--describe`, which has these sorted `views`.
pub(crate) fn check_describe(options: &Options, views: &[&str]) -> Result<(), ToolError> {
    takes_one_of(options, "describe", &["all-groups", "group"])?;
    let rule = format!("takes at most one of these options: [{}]", views.join("], ["));
    check_rule(options, "describe", count(options, views) > 1, &rule)?;
    check_rule(options, "describe", !options.values("state").is_empty(), "does not take a value for [state]")
}

/// Requires either `--dry-run` or `--execute` for a reset.
pub(crate) fn check_execution(options: &Options) -> Result<(), ToolError> {
    let given = count(options, &["dry-run", "execute"]);
    check_rule(options, "reset-offsets", given == 2, "only accepts one of [execute] and [dry-run]")?;
    check_rule(options, "reset-offsets", given == 0, "takes the option: [execute] or [dry-run]")
}

/// Parses an option's comma-separated values, each of which must be in `valid`.
pub(crate) fn words(options: &Options, option: &str, noun: &str, valid: &[&str]) -> Result<Vec<String>, ToolError> {
    let Some(text) = options.value(option)?.filter(|text| !text.is_empty()) else { return Ok(Vec::new()) };
    let find = |word: &str| valid.iter().find(|valid| valid.eq_ignore_ascii_case(word.trim()));
    let words: Option<Vec<String>> = text.split(',').map(|word| find(word).map(|word| (*word).to_owned())).collect();
    words.ok_or_else(|| {
        let plural = format!("{}s", noun.trim_end_matches('s'));
        JavaException::argument(format!("Invalid {noun} list '{text}'. Valid {plural} are: {}", valid.join(", ")))
            .into()
    })
}

/// The values of `--group`, without repetitions.
pub(crate) fn named(options: &Options) -> Vec<String> {
    let mut seen = BTreeSet::new();
    options.values("group").into_iter().filter(|group| seen.insert(*group)).map(str::to_owned).collect()
}

/// The groups of `--group`, or with `--all-groups` those of this `kind`.
pub(crate) async fn selected(admin: &Admin, options: &Options, kind: &str) -> Result<Vec<String>, Error> {
    if !options.has("all-groups") {
        return Ok(named(options));
    }
    Ok(outage::list_groups(admin, &[], &[kind.to_owned()]).await?.into_iter().map(|group| group.id).collect())
}

/// `--list` for share or Streams groups, which can have these `states`.
pub(crate) async fn list(admin: &Admin, options: &Options, kind: &str, states: &[&str]) -> Result<(), ToolError> {
    let groups = outage::list_groups(admin, &words(options, "state", "state", states)?, &[kind.to_owned()]).await?;
    let rows: Vec<_> = groups.into_iter().map(|group| vec![group.id, group.state]).collect();
    print(&match options.has("state") {
        true => table(&[Column::new("GROUP", 15), Column::new("STATE", 0)], &rows, false),
        false => rows.iter().map(|row| format!("{}\n", escape(&row[0]))).collect(),
    });
    Ok(())
}

/// Splits the selected groups into the empty ones of this `kind`, and the others with the reason against their deletion.
pub(crate) async fn deletable(
    admin: &Admin,
    options: &Options,
    kind: &str,
    not_found: fn(&str) -> JavaException,
) -> Result<(Vec<String>, Vec<(String, JavaException)>), Error> {
    let listed = outage::list_groups(admin, &[], &[kind.to_owned()]).await?;
    let (mut empty, mut failed) = (Vec::new(), Vec::new());
    for id in selected(admin, options, kind).await? {
        match listed.iter().find(|group| group.id == id) {
            Some(GroupListing { state, .. }) if state == "Empty" => empty.push(id),
            Some(_) => {
                let message = format!("{} group '{id}' is not EMPTY.", java::group_type(kind));
                failed.push((id, JavaException::new(java::class(ErrorCode::NON_EMPTY_GROUP), message)));
            }
            None => failed.push((id.clone(), not_found(&id))),
        }
    }
    Ok((empty, failed))
}

/// Deletes groups, and prints the outcomes together with those that `failed` before. Returns the deleted groups.
pub(crate) async fn delete(
    admin: &Admin,
    kind: &str,
    groups: &[String],
    mut failed: Vec<(String, JavaException)>,
) -> Result<Vec<String>, Error> {
    let mut deleted = Vec::new();
    for (group, outcome) in admin.delete_groups(groups).await? {
        match outcome {
            Ok(()) => deleted.push(group),
            Err(error) => failed.push((group, java::exception(&error))),
        }
    }
    let names = deleted.iter().map(|group| format!("'{}'", escape(group))).collect::<Vec<_>>().join(", ");
    if failed.is_empty() {
        print(&format!("Deletion of requested {kind} groups ({names}) was successful.\n"));
        return Ok(deleted);
    }
    print_failure(&format!("Deletion of some {kind} groups failed:"));
    for (group, reason) in failed {
        print(&format!("* Group '{}' could not be deleted due to: {}\n", escape(&group), reason.text()));
    }
    if !deleted.is_empty() {
        let end = if kind == "streams" { "." } else { "" };
        print(&format!("\nThese {kind} groups were deleted successfully: {names}{end}\n"));
    }
    Ok(deleted)
}

/// A column of a [`table`].
pub(crate) struct Column {
    header: &'static str,
    /// With 0, the cells are not padded.
    min_width: usize,
    is_verbose: bool,
}

impl Column {
    /// A column that is always shown.
    pub(crate) const fn new(header: &'static str, min_width: usize) -> Self {
        Self { header, min_width, is_verbose: false }
    }

    /// A column that only `--verbose` shows.
    pub(crate) const fn verbose(header: &'static str, min_width: usize) -> Self {
        Self { header, min_width, is_verbose: true }
    }
}

/// Aligns the rows, which have a cell for every column, with one space between columns.
pub(crate) fn table(columns: &[Column], rows: &[Vec<String>], verbose: bool) -> String {
    let mut lines = vec![String::new(); rows.len() + 1];
    for (index, column) in columns.iter().enumerate().filter(|(_, column)| verbose || !column.is_verbose) {
        let cells = || std::iter::once(column.header).chain(rows.iter().map(|row| &*row[index]));
        let width = if column.min_width == 0 { 0 } else { column_width(column.min_width, cells()) };
        for (line, cell) in lines.iter_mut().zip(cells()) {
            let _ = write!(line, "{}{:<width$}", if index == 0 { "" } else { " " }, Cell(cell));
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_escaped_cells() {
        let columns = [Column::new("A", 2), Column::verbose("B", 3), Column::new("LAST", 0)];
        let rows = [["a\nb", "1", "x"].map(str::to_owned).to_vec()];
        assert_eq!(table(&columns, &rows, false), "A    LAST\na\\nb x\n");
        assert_eq!(table(&columns, &rows, true), "A    B   LAST\na\\nb 1   x\n");
    }
}
