//! `milena schema diff`.

use std::path::PathBuf;

use anyhow::{Context, Result};
use console::Style;
use milena_cli::failure::NotFound;
use milena_cli::input::text;
use milena_cli::output::{Output, escape, print_raw};
use milena_schema::{Definition, DiffLine, Format, ParsedSchema, RegistryClient, SubjectVersion, diff};
use serde_json::json;

use super::{Version, file};

#[derive(clap::Args)]
#[group(skip)]
pub(super) struct Arguments {
    /// Subject name.
    subject: String,
    /// The old version. The default is the one before the latest, or with --file the latest.
    old: Option<Version>,
    /// The new version.
    #[arg(default_value = "latest")]
    new: Version,
    /// Takes this file as the new version.
    #[arg(long, conflicts_with = "new")]
    file: Option<PathBuf>,
}

pub(super) fn run(registry: &RegistryClient, output: Output, arguments: &Arguments) -> Result<()> {
    let Arguments { subject, old, new, file } = arguments;
    let old = match (old, file) {
        (Some(version), _) => version.0,
        (None, Some(_)) => None,
        (None, None) => {
            let previous = registry.versions(subject, false)?.into_iter().nth_back(1);
            Some(previous.ok_or_else(|| NotFound(format!("{subject} has only one version")))?)
        }
    };
    let mut old = registry.version(subject, old)?;
    let label = |it: &SubjectVersion| format!("{subject} version {} (id {})", it.version, it.id);
    let (new_label, new) = match file {
        Some(path) => {
            let text = reprint(registry, &mut old, &file::read(path)?).with_context(|| text::name(path))?;
            (text::name(path), Definition { text, ..old.definition.clone() })
        }
        None => registry.version(subject, new.0).map(|new| (label(&new), new.definition))?,
    };
    let lines = unified(&diff(&old.definition.listing(), &new.listing()));
    if !output.is_table() {
        output.value(&json!({ "old": label(&old), "new": new_label, "equal": lines.is_empty(), "lines": lines }));
    } else if !lines.is_empty() {
        for line in [format!("--- {}", label(&old)), format!("+++ {new_label}")].iter().chain(&lines) {
            print_line(output, "", line);
        }
    }
    Ok(())
}

/// Prints a line of a difference in the colour of its sign.
pub(crate) fn print_line(output: Output, indent: &str, line: &str) {
    let style = match line.chars().next() {
        Some('-') => Style::new().red(),
        Some('+') => Style::new().green(),
        _ => Style::new(),
    };
    print_raw(&format!("{indent}{}\n", style.force_styling(output.has_colours()).apply_to(escape(line))));
}

/// Prints `old` and `text` as a registry stores them, so that layout and comments make no difference. A text that needs other
/// references, or is in another language, stays as it is.
fn reprint(registry: &RegistryClient, old: &mut SubjectVersion, text: &str) -> Result<String> {
    let references = registry.reference_texts(old)?;
    let format = Format::from_schema_type(&old.definition.schema_type);
    let print = |text: &str| Some(ParsedSchema::parse_stored(format?, text, &references).ok()?.text());
    let Some((old_text, new_text)) = print(&old.definition.text).zip(print(text)) else { return Ok(text.to_owned()) };
    old.definition.text = old_text;
    Ok(new_text)
}

/// The lines of the unified format.
pub(crate) fn unified(hunks: &[Vec<DiffLine>]) -> Vec<String> {
    let mut lines = Vec::new();
    for hunk in hunks {
        let range = |number: fn(&DiffLine) -> Option<usize>| {
            format!("{},{}", hunk.iter().find_map(number).unwrap_or(0), hunk.iter().filter_map(number).count())
        };
        lines.push(format!("@@ -{} +{} @@", range(|line| line.old), range(|line| line.new)));
        lines.extend(hunk.iter().map(|line| format!("{}{}", line.sign, line.text)));
    }
    lines
}
