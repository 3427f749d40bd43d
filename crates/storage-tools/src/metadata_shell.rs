//! `kafka-metadata-shell`: browses the cluster's metadata in a snapshot or a log.

mod image;
mod shell;
mod terminal;
mod tree;

use std::io::{IsTerminal, stdin};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, ensure};
use milena_cli::output::{print, warn};
use milena_io::RealDisk;
use milena_metadata::Image;
use milena_quorum::{StoredMetadata, read_image};

use shell::{PROMPT, Shell};

/// Browses the cluster's metadata as a tree of files.
#[derive(clap::Parser)]
#[command(name = "kafka-metadata-shell", no_binary_name = true)]
pub struct Arguments {
    /// A metadata snapshot, the first segment of the metadata log, or the directory __cluster_metadata-0.
    #[arg(long, short)]
    snapshot: PathBuf,
    /// Shows passwords, SCRAM keys and mirrors' logins.
    #[arg(long)]
    show_secrets: bool,
    /// cat, find, ls or tree, with paths. Without it, the commands are read from standard input.
    command: Vec<String>,
}

/// Runs the given command, or else those on standard input.
pub fn run(Arguments { snapshot, show_secrets, command }: Arguments) -> Result<ExitCode> {
    let root = image::root(&load(&snapshot)?, show_secrets);
    let mut shell = Shell::new(&root, command.is_empty());
    if !command.is_empty() {
        shell.run(&command);
        return Ok(ExitCode::SUCCESS);
    }
    print("Loading...\nStarting...\n[ Kafka Metadata Shell ]\n");
    if stdin().is_terminal() {
        terminal::run(shell)?;
        return Ok(ExitCode::SUCCESS);
    }
    while !shell.has_exited {
        print(PROMPT);
        let Some(line) = stdin().lines().next().transpose()? else { break };
        shell.run_line(line.trim_start_matches('\u{feff}'));
    }
    Ok(ExitCode::SUCCESS)
}

fn load(path: &Path) -> Result<Image> {
    let disk = RealDisk::new();
    let image = if path.is_dir() {
        let StoredMetadata { image, damage, .. } = StoredMetadata::read(&disk, path)?;
        damage.iter().for_each(|damage| warn(&format!("later records are left out: {damage}")));
        image
    } else {
        read_image(&disk, path)?
    };
    let has_records = image.provenance().last_contained_offset.is_some();
    ensure!(has_records, "{} has no metadata; give __cluster_metadata-0 or a snapshot in it", path.display());
    Ok(image)
}
