//! Prepares the test programs in Python, Go and JavaScript. Their libraries are installed already.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use milena_testkit::tool::{Installer, Source, Tool};
use milena_testkit::{cache, system};

/// An interpreter that has the clients and the linters.
pub(crate) fn python() -> Result<String> {
    Ok(Tool::PythonPackages.find()?.join("bin/python").display().to_string())
}

/// A `go` command in a folder of the repository. It downloads nothing.
pub(crate) fn go(folder: &str) -> Command {
    let mut command = Command::new("go");
    command.env("GOPROXY", "off").current_dir(cache::repository().join(folder));
    command
}

/// Builds a folder of the module `compat/go`, and returns the program.
pub(crate) fn build_go(folder: &str) -> Result<PathBuf> {
    let program = Tool::GoClient.find()?.join(Path::new(folder).file_name().context("the folder has a name")?);

    // Go leaves a current program alone, so only the first of several concurrent tests writes it.
    let lock = File::create(program.with_extension("lock"))?;
    lock.lock()?;
    system::run(go(folder).args(["build", "-o"]).arg(&program))?;
    Ok(program)
}

/// Copies these files of an npm project beside its installed packages, and returns that directory.
pub(crate) fn node_project(tool: Tool, files: &[&str]) -> Result<PathBuf> {
    let Source::Cache(_, Installer::NpmProject(project)) = tool.source() else { bail!("{tool} is no npm project") };
    let dir = tool.find()?;
    for file in files {
        fs::copy(cache::repository().join(project).join(file), dir.join(file)).with_context(|| (*file).to_owned())?;
    }
    Ok(dir)
}
