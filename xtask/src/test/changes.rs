//! Remembers the inputs with which each job has passed, for `--changed`.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;
use std::{env, fs};

use anyhow::{Context, Result};
use milena_testkit::cache;
use milena_testkit::system::{self, Unavailable};

use super::Level;
use super::job::Job;
use crate::cargo::target_dir;

/// The input that stands for the whole repository.
pub(super) const EVERYTHING: &str = "";
/// The prefixes of the environment variables that change what a job builds or checks.
const VARIABLES: [&str; 4] = ["MILENA_", "UPDATE_", "RUSTFLAGS", "CARGO_PROFILE_"];

/// The files that `git ls-files` lists with these options.
pub(super) fn git_files(options: &[&str]) -> Result<Vec<String>> {
    system::need("git")?;
    let mut git = Command::new("git");
    git.args(["ls-files", "-z"]).args(options).current_dir(cache::repository());
    let listing = system::output(&mut git).ok().filter(|listing| !listing.is_empty());
    Ok(listing.context(Unavailable("a git clone".to_owned()))?.split_terminator('\0').map(str::to_owned).collect())
}

/// Whether a file is this input, or in it.
pub(super) fn is_within(file: &str, input: &str) -> bool {
    file.strip_prefix(input).is_some_and(|rest| input == EVERYTHING || rest.is_empty() || rest.starts_with('/'))
}

struct File {
    path: String,
    modified: SystemTime,
    hash: u64,
}

/// The repository's files at the start of a run, and a stamp for each job that has passed: the hash of its inputs.
pub(super) struct Changes {
    root: PathBuf,
    files: Vec<File>,
    stamps: PathBuf,
    /// The hash of the compiler, the variables and the right to mount.
    environment: u64,
}

impl Changes {
    pub(super) fn load(level: Level) -> Result<Self> {
        let is_relevant = |name: &str| VARIABLES.iter().any(|prefix| name.starts_with(prefix));
        let variables: BTreeMap<_, _> =
            env::vars_os().filter(|(name, _)| is_relevant(&name.to_string_lossy())).collect();
        let compiler = system::output(Command::new("rustc").arg("--version"))?;
        // Without them, the tests of full disks pass without a check.
        let can_mount = system::need_user_namespaces().is_ok();
        let paths = git_files(&["--cached", "--others", "--exclude-standard"])?;
        let stamps = target_dir().join("passed").join(format!("{level:?}").to_lowercase());
        Ok(Self::new(cache::repository(), paths, stamps, hash((compiler, variables, can_mount))))
    }

    fn new(root: PathBuf, mut paths: Vec<String>, stamps: PathBuf, environment: u64) -> Self {
        paths.sort();
        // Git also lists the files that were deleted since the last commit.
        let read = |path: String| {
            let metadata = fs::metadata(root.join(&path)).ok()?;
            let hash = hash((&path, metadata.permissions().mode(), fs::read(root.join(&path)).ok()?));
            Some(File { path, modified: metadata.modified().ok()?, hash })
        };
        let files = paths.into_iter().filter_map(read).collect();
        Self { root, files, stamps, environment }
    }

    /// Whether the job's last run has passed, with today's inputs.
    pub(super) fn has_passed(&self, job: &Job) -> bool {
        fs::read_to_string(self.stamp(job)).is_ok_and(|stamp| stamp == self.digest(job))
    }

    /// Records the result of a job. It does not count as passed if an input was edited during the run.
    pub(super) fn record(&self, job: &Job, has_passed: bool) -> Result<()> {
        let is_unchanged = self.inputs(job).all(|file| modified(&self.root.join(&file.path)) == Some(file.modified));
        fs::create_dir_all(&self.stamps)?;
        Ok(fs::write(self.stamp(job), if has_passed && is_unchanged { self.digest(job) } else { String::new() })?)
    }

    fn inputs(&self, job: &Job) -> impl Iterator<Item = &File> {
        self.files.iter().filter(|file| job.inputs.iter().any(|input| is_within(&file.path, input)))
    }

    fn digest(&self, job: &Job) -> String {
        hash((self.environment, Vec::from_iter(self.inputs(job).map(|file| file.hash)))).to_string()
    }

    fn stamp(&self, job: &Job) -> PathBuf {
        self.stamps.join(job.name.replace('/', "."))
    }
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).ok()?.modified().ok()
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::job::tests::job;

    fn load(root: &Path, environment: u64) -> Changes {
        let paths = ["log/a", "log/b", "logger"].map(str::to_owned).to_vec();
        Changes::new(root.to_owned(), paths, root.join("stamps"), environment)
    }

    fn passed_job() -> (tempfile::TempDir, Job) {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("log")).unwrap();
        fs::write(root.path().join("log/a"), "old").unwrap();
        let job = job("tests/log").reads(["log"]);
        let changes = load(root.path(), 0);
        assert!(!changes.has_passed(&job));
        changes.record(&job, true).unwrap();
        (root, job)
    }

    #[test]
    fn a_job_runs_again_only_if_its_inputs_differ() {
        for (edit, has_passed) in [
            ("printf old > log/a", true),
            ("printf new > logger", true),
            ("printf new > log/a", false),
            (": > log/b", false),
            ("mv log/a log/b", false),
            ("rm log/a", false),
            ("chmod +x log/a", false),
        ] {
            let (root, job) = passed_job();
            system::run(Command::new("sh").args(["-c", edit]).current_dir(&root)).unwrap();
            assert_eq!(load(root.path(), 0).has_passed(&job), has_passed, "{edit}");
        }
    }

    #[test]
    fn a_job_runs_again_in_another_environment_and_after_a_failure() {
        let (root, job) = passed_job();
        assert!(!load(root.path(), 1).has_passed(&job));
        load(root.path(), 0).record(&job, false).unwrap();
        assert!(!load(root.path(), 0).has_passed(&job));
    }

    #[test]
    fn an_edit_during_the_run_voids_the_pass() {
        let (root, job) = passed_job();
        let changes = load(root.path(), 0);
        fs::File::open(root.path().join("log/a")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        changes.record(&job, true).unwrap();
        assert!(!load(root.path(), 0).has_passed(&job));
    }
}
