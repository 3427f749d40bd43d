//! Starts Milena on a cleanly shut down directory in which a small file or the metadata log is corrupt. Either all data
//! is served, or startup fails with an error that names the file and modifies no file.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use milena_testkit::server::Options;

type Contents = BTreeMap<PathBuf, Vec<u8>>;

/// Corruptions tried per file and round. The next file gets different kinds.
const DAMAGES: u64 = 2;

/// Corrupts every file except partition log segments, one at a time. Returns the number of starts.
pub(crate) fn starts(options: &Options) -> Result<usize> {
    let mut server = options.clone().set("metadata.log.max.record.bytes.between.snapshots", "2000").start()?;
    super::fill(&server)?;
    server.stop()?;
    let intact = server.data_dir();
    let (mut tried, mut failures) = (0, Vec::new());
    let before = contents(&intact)?;
    for (file, at) in damageable(&intact)?.into_iter().zip(0..) {
        let relative = file.strip_prefix(&intact)?;
        let bytes = fs::read(&file)?;
        for number in (at * 2..).take((DAMAGES * super::rounds()) as usize) {
            let (what, damaged) = super::corruption::corrupt(&bytes, number);
            if is_undetectable(relative, &bytes, &damaged) {
                continue;
            }
            start(options, &before, relative, Some(&damaged))
                .with_context(|| format!("{}, {what}", relative.display()))?;
            tried += 1;
        }
        if may_be_missing(relative) {
            if let Err(error) = start(options, &before, relative, None) {
                failures.push(format!("{} is missing: {error:#}", relative.display()));
            }
            tried += 1;
        }
    }
    if failures.is_empty() { Ok(tried) } else { bail!("{}", failures.join("\n")) }
}

/// The files of the log directory, of the metadata log and of one partition, except that partition's log segments.
fn damageable(data: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for dir in [data.to_owned(), data.join("__cluster_metadata-0"), data.join(format!("{}-0", super::TOPIC))] {
        files.extend(super::listed(&dir)?.into_iter().filter(|path| path.is_file()));
    }
    let is_log = |path: &Path| super::has_suffix(path, "log") && !path.to_string_lossy().contains("__cluster_metadata");
    files.retain(|path| !is_log(path) && !path.ends_with(".lock") && !path.ends_with(".milena-reserve"));
    Ok(files)
}

/// A truncated metadata log is indistinguishable from an interrupted write, and a changed topic id is still a valid
/// one.
fn is_undetectable(file: &Path, intact: &[u8], damaged: &[u8]) -> bool {
    if file.ends_with("partition.metadata") && !file.starts_with("__cluster_metadata-0") {
        let text = String::from_utf8_lossy(damaged);
        return text.len() == intact.len() && text.starts_with("version: 0\ntopic_id: ");
    }
    let first = intact.iter().zip(damaged).position(|(a, b)| a != b).unwrap_or(damaged.len().min(intact.len()));
    let is_same_behind =
        damaged.len() >= intact.len() && damaged[intact.len() / 2..intact.len()] == intact[intact.len() / 2..];
    super::has_suffix(file, "log") && first < intact.len() && !is_same_behind
}

/// Whether startup should cope with the file missing. It cannot for producer snapshots (a cleanly closed log then has
/// no producers), for `meta.properties` (the directory is then unformatted), or for metadata log files (the loss is
/// undetectable).
fn may_be_missing(file: &Path) -> bool {
    let kinds = ["log", "snapshot", "checkpoint", "properties"];
    let is_kind = kinds.iter().any(|kind| super::has_suffix(file, kind));
    !is_kind || file.parent() == Some(Path::new("")) && super::has_suffix(file, "checkpoint")
}

/// Starts a server on these files, with one of them changed or removed.
fn start(options: &Options, intact: &Contents, file: &Path, bytes: Option<&[u8]>) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("milena-broken-").tempdir()?;
    let data = dir.path().join("data");
    let mut files = intact.clone();
    match bytes {
        Some(bytes) => files.insert(file.to_owned(), bytes.to_owned()),
        None => files.remove(file),
    };
    for (path, bytes) in &files {
        let path = data.join(path);
        fs::create_dir_all(path.parent().context("a file is in a directory")?)?;
        fs::write(path, bytes)?;
    }
    let outcome = match options.clone().dir(dir.path()).start() {
        Ok(server) => super::verify(&mut server.client()?).context("after a successful startup"),
        Err(error) => rejected(&format!("{error:#}"), file).and_then(|()| unchanged(file, &files, &contents(&data)?)),
    };
    if outcome.is_err() {
        eprintln!("the directory is {}", dir.keep().display());
    }
    outcome
}

/// Checks that startup failed with an error that names the file.
fn rejected(error: &str, file: &Path) -> Result<()> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let names_the_file = error.contains("exit status: 1") && error.contains(&*name) && !error.contains("panicked");
    if names_the_file { Ok(()) } else { bail!("startup failed without naming the file: {error}") }
}

fn unchanged(file: &Path, before: &Contents, after: &Contents) -> Result<()> {
    // A start that reaches the partitions has registered its broker and removed the clean-shutdown marker, so that the
    // next start runs recovery. Indexes are derived from the log, and every start rebuilds those of the metadata log.
    let partition = format!("{}-0", super::TOPIC);
    let matters = |path: &&PathBuf| {
        let is_index = super::has_suffix(path, "index") || super::has_suffix(path, "timeindex");
        let is_beyond = file.starts_with(&partition) && !path.starts_with(&partition);
        !is_index && !is_beyond && !path.ends_with(".lock")
    };
    for path in before.keys().chain(after.keys()).filter(matters) {
        if before.get(path) != after.get(path) {
            bail!("the failed startup modified {}", path.display());
        }
    }
    Ok(())
}

/// Reads every file under a directory.
fn contents(dir: &Path) -> Result<Contents> {
    let (mut all, mut dirs) = (Contents::new(), vec![dir.to_owned()]);
    while let Some(next) = dirs.pop() {
        for path in super::listed(&next)? {
            if path.is_dir() {
                dirs.push(path);
            } else {
                all.insert(path.strip_prefix(dir)?.to_owned(), fs::read(&path)?);
            }
        }
    }
    Ok(all)
}
