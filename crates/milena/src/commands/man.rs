//! `milena man`: writes the man pages.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap_mangen::roff::{Roff, roman};

/// Arguments of `milena man`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Directory for the pages, such as ~/.local/share/man/man1.
    dir: PathBuf,
}

/// Writes one page for each command.
pub fn run(Arguments { dir }: &Arguments, definition: clap::Command) -> Result<ExitCode> {
    let mut definition = definition.disable_help_subcommand(true);
    definition.build();
    let written = std::fs::create_dir_all(dir).and_then(|()| write_pages(&definition, dir));
    written.with_context(|| format!("writing to {}", dir.display()))?;
    Ok(ExitCode::SUCCESS)
}

fn write_pages(command: &clap::Command, dir: &Path) -> std::io::Result<()> {
    let page = clap_mangen::Man::new(command.clone().override_usage(synopsis(command)).after_help(None));
    let mut file = File::create(dir.join(page.get_filename()))?;
    page.source(concat!("milena ", env!("CARGO_PKG_VERSION"))).render(&mut file)?;
    if let Some(text) = command.get_after_help() {
        notes(&text.to_string()).to_writer(&mut file)?;
    }

    command.get_subcommands().filter(|it| !it.is_hide_set()).try_for_each(|it| write_pages(it, dir))
}

/// The end of `--help`, line by line. The library would join its examples into one paragraph.
fn notes(text: &str) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["NOTES"]).control("nf", []);
    for line in text.lines() {
        roff.text([roman(line)]);
    }
    roff.control("fi", []);
    roff
}

/// The usage of `--help` with its options spelled out. The library's own synopsis leaves out their values.
fn synopsis(command: &clap::Command) -> String {
    let usage = command.clone().render_usage().to_string().replace("Usage: ", "");
    let options = command.get_arguments().filter(|it| !it.is_positional() && !it.is_hide_set());
    let optional: Vec<_> = options.filter(|it| !usage.contains(&it.to_string())).map(|it| format!("[{it}]")).collect();
    usage.replace("[OPTIONS]", &optional.join(" "))
}
