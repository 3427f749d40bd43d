//! Finds and reads the files of a run. Whatever cannot be read is an error, because `--prune` would delete its contents.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::{fs, io};

use anyhow::{Context, Result, bail, ensure};
use milena_cli::input::text::{self, MAX_BYTES};

use super::schemas;
use super::source::Source;
use super::yaml::{self, Node, Parsed};

const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
/// Limit on the files and folders that a run visits.
const MAX_ENTRIES: usize = 100_000;

/// The contents of the arguments.
pub(super) struct Contents {
    /// The document of each file.
    pub documents: Vec<Parsed<Node>>,
    /// The entries of folders that are neither a document nor a schema, sorted.
    pub skipped: Vec<PathBuf>,
}

/// The sizes of all files are checked before any is parsed.
pub(super) fn read(arguments: &[PathBuf]) -> Result<Contents> {
    let mut skipped = Vec::new();
    let mut remaining = MAX_BYTES;
    let mut texts = Vec::new();
    for path in find(arguments, &mut skipped)? {
        let bytes = match text::read_bytes(&path, remaining) {
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                let others = if texts.is_empty() { "" } else { " together with the files before it" };
                bail!("{}: larger than {MAX_BYTES} bytes ({} MiB){others}", reading(&path), MAX_BYTES >> 20)
            }
            bytes => bytes.with_context(|| reading(&path))?,
        };
        remaining -= bytes.len();
        texts.push((text::from_bytes(&bytes).with_context(|| reading(&path))?, path));
    }
    let budget = Rc::default();
    let parse = |(text, path): (String, PathBuf)| (identity(&path), yaml::parse(&text, Source::new(path, &budget)));
    let documents = Vec::from_iter(texts.into_iter().map(parse));
    // A JSON Schema may be in the same folder as the file that names it.
    let roots = documents.iter().filter_map(|(_, root)| root.as_ref().ok());
    let schemas: HashSet<_> = roots.flat_map(schemas::files).filter_map(|path| path.canonicalize().ok()).collect();
    let is_schema = |path: &PathBuf| schemas.contains(path) && has_extension(path, &["json"]);

    // Another argument or a link may lead to an entry that its folder has skipped.
    let mut seen: HashSet<_> = documents.iter().map(|(path, _)| path).chain(&schemas).cloned().collect();
    seen.extend(arguments.iter().map(|path| identity(path)));
    skipped.sort();
    skipped.retain(|path| seen.insert(identity(path)));

    let documents = documents.into_iter().filter(|(path, _)| !is_schema(path)).map(|(_, root)| root).collect();
    Ok(Contents { documents, skipped })
}

fn reading(path: &Path) -> String {
    format!("reading {}", text::name(path))
}

/// The same for all paths of a file. A pipe has no canonical path.
fn identity(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|own| extensions.iter().any(|known| own.eq_ignore_ascii_case(known)))
}

/// Replaces each folder with its files. A file that several arguments or links lead to is listed once.
fn find(arguments: &[PathBuf], skipped: &mut Vec<PathBuf>) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut entries = 0;
    for argument in arguments {
        if !text::is_stdin(argument) && argument.is_dir() {
            let found = walk(argument, &mut entries, skipped)?;
            ensure!(!found.is_empty(), "{} has no .yaml, .yml or .json file", argument.display());
            files.extend(found);
        } else {
            files.push(argument.clone());
        }
    }
    let mut seen = HashSet::new();
    files.retain(|path| seen.insert(identity(path)));
    Ok(files)
}

/// Follows links and skips hidden names, as a checkout and a mounted ConfigMap need.
fn walk(root: &Path, entries: &mut usize, skipped: &mut Vec<PathBuf>) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut folders = vec![root.to_owned()];
    let mut seen = HashSet::from([identity(root)]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).with_context(|| reading(&folder))? {
            *entries += 1;
            ensure!(*entries <= MAX_ENTRIES, "{}: more than {MAX_ENTRIES} files", reading(root));
            let entry = entry.with_context(|| reading(&folder))?;
            let name = entry.file_name();
            if name.as_encoded_bytes().starts_with(b".") {
                // Git and Kubernetes keep their own data under these names.
                if name != ".git" && !name.as_encoded_bytes().starts_with(b"..") {
                    skipped.push(entry.path());
                }
                continue;
            }
            let path = entry.path();
            let metadata = path.metadata().with_context(|| reading(&path))?;
            if metadata.is_dir() {
                folders.extend(seen.insert(identity(&path)).then_some(path));
            } else if has_extension(&path, &EXTENSIONS) {
                ensure!(metadata.is_file(), "{} is not a regular file", path.display());
                files.push(path);
            } else {
                skipped.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}
