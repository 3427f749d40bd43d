//! `cargo xtask setup`: installs the tools that tests need. The testkit's [`Tool`] has their sources and versions.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_system_tests::Part;
use milena_testkit::tool::{Installer, Source, Tool};
use milena_testkit::{cache, oracle, system};

use crate::selection::Selection;

/// Options of `cargo xtask setup`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Also install the tools of these comma-separated parts of `cargo xtask test --full`, or of all
    #[arg(long, value_name = "PARTS", value_delimiter = ',', num_args = 0..=1)]
    full: Option<Vec<Part>>,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let full = match args.full.as_deref() {
        Some([]) => &Part::FULL,
        parts => parts.unwrap_or_default(),
    };
    let parts = [&[Part::Default, Part::Recordings], full].concat();
    install(&Vec::from_iter(parts.into_iter().flat_map(|part| Selection::of(part).tools())))?;
    println!("the tools are installed; the downloads are in {}", cache::dir().display());
    Ok(())
}

/// Installs a tool of the cache if it is missing, and returns its directory.
pub(crate) fn fetch(tool: Tool) -> Result<PathBuf> {
    install(&[tool])?;
    tool.find()
}

/// Installs those of the tools that are missing.
pub(crate) fn install(tools: &[Tool]) -> Result<()> {
    fs::create_dir_all(cache::dir()).with_context(|| cache::dir().display().to_string())?;
    let lock = File::create(cache::dir().join("setup.lock"))?;
    lock.lock()?;

    let mut missing = BTreeSet::from_iter(tools.iter().chain(tools.iter().flat_map(|tool| runtime(*tool))).copied());
    missing.retain(|tool| match tool.source() {
        // Only Go and Maven know whether their own caches still have the files.
        Source::Cache(_, Installer::GoModules(_) | Installer::MavenBuild(_) | Installer::MavenTests(_)) => true,
        _ => !tool.is_present(),
    });
    if let Some(tool) = missing.iter().find(|tool| matches!(tool.source(), Source::Cache(_, Installer::Conda(_)))) {
        ensure!(
            system::exists("micromamba"),
            "{tool} comes from conda-forge; install micromamba first: https://mamba.readthedocs.io"
        );
    }

    // The other installers are among the system's packages.
    install_packages(&missing)?;
    for tool in missing {
        install_one(tool).with_context(|| format!("installing {tool}"))?;
    }
    Ok(())
}

/// The system's tools that install and run a tool of the cache.
fn runtime(tool: Tool) -> &'static [Tool] {
    match tool.source() {
        Source::Cache(_, Installer::Jars(_) | Installer::MavenBuild(_) | Installer::MavenTests(_)) => {
            &[Tool::Java, Tool::Maven]
        }
        Source::Cache(_, Installer::NpmPackage(_) | Installer::NpmProject(_)) => &[Tool::Node],
        Source::Cache(_, Installer::GoModules(_)) => &[Tool::Go],
        Source::Cache(_, Installer::Debootstrap(_)) => &[Tool::Debootstrap, Tool::Iproute2],
        Source::Cache(_, Installer::Pip(_)) => &[Tool::Python],
        _ => &[],
    }
}

fn install_packages(tools: &BTreeSet<Tool>) -> Result<()> {
    let mut packages = Vec::new();
    for tool in tools {
        if let Source::System(names, _) = tool.source() {
            packages.extend(names.split(' '));
        }
    }
    if packages.is_empty() {
        return Ok(());
    }

    let list = packages.join(" ");
    ensure!(system::exists("apt-get"), "install your system's counterparts of these Debian packages first: {list}");
    ensure!(Tool::Root.is_present(), "system packages need root; run this first:\n\n    sudo xtask/apt-install {list}");
    eprintln!("installing {list}");
    system::run(Command::new(cache::repository().join("xtask/apt-install")).args(packages))
}

fn install_one(tool: Tool) -> Result<()> {
    match tool.source() {
        Source::System(_, probe) => ensure!(tool.is_present(), "`{probe}` still fails"),
        Source::Right(probe) => eprintln!("warning: `{probe}` fails, and so will the tests that need {tool}"),
        Source::Component(name) => system::run(Command::new("rustup").args(["component", "add", name]))?,
        Source::Target(name) => system::run(Command::new("rustup").args(["target", "add", name]))?,
        Source::Cache(_, installer) => {
            eprintln!("installing {tool}");
            let dir = tool.dir();
            // It has another version, or an installation was interrupted.
            if dir.exists() {
                fs::remove_dir_all(&dir)?;
            }
            fill(&dir, installer)?;
            if tool == Tool::Kafka
                && let Err(error) = oracle::archive_classes(&dir)
            {
                eprintln!("warning: Kafka will start slowly, without a class archive: {error:#}");
            }
            tool.mark_installed()?;
        }
    }
    Ok(())
}

fn fill(dir: &Path, installer: Installer) -> Result<()> {
    match installer {
        Installer::Conda(packages) => {
            let mut micromamba = system::command("micromamba");
            system::run(
                micromamba.args(["create", "-y", "-c", "conda-forge", "--prefix"]).arg(dir).args(packages.split(' ')),
            )
        }
        Installer::Debootstrap(script) => {
            Tool::Root.require()?;
            system::run(Command::new(cache::repository().join(script)).arg(dir))
        }
        Installer::GoModules(project) => {
            // Unlike `go mod download`, this fetches only the modules that a build imports.
            system::run(in_project("go", project).args(["list", "-deps", "-test", "./..."]))
        }
        Installer::Jars(project) => {
            let output = format!("-DoutputDirectory={}", dir.display());
            system::run(maven(project).args(["dependency:copy-dependencies", "-DincludeScope=runtime", &output]))
        }
        Installer::MavenBuild(project) => system::run(maven(project).arg("compile")),
        // Surefire fetches its JUnit provider only when it runs. No test has this tag.
        Installer::MavenTests(project) => system::run(maven(project).args(["test", "-Dgroups=setup"])),
        Installer::NpmPackage(package) => {
            let mut npm = Command::new("npm");
            system::run(
                npm.args(["install", "--ignore-scripts", "--no-audit", "--no-fund", package, "--prefix"]).arg(dir),
            )
        }
        Installer::NpmProject(project) => {
            fs::create_dir_all(dir)?;
            for file in ["package.json", "package-lock.json", ".npmrc"] {
                fs::copy(cache::repository().join(project).join(file), dir.join(file)).context(file)?;
            }
            system::run(Command::new("npm").args(["ci", "--ignore-scripts", "--no-audit"]).current_dir(dir))
        }
        Installer::Pip(packages) => system::venv(dir, &Vec::from_iter(packages.split(' '))).map(drop),
    }
}

fn in_project(program: &str, project: &str) -> Command {
    let mut command = Command::new(program);
    command.current_dir(cache::repository().join(project));
    command
}

fn maven(project: &str) -> Command {
    let mut maven = in_project("mvn", project);
    maven.args(["-q", "-B", "-ntp", "-Dstyle.color=never"]);
    maven.env("MAVEN_OPTS", format!("{} {}", oracle::QUICK.join(" "), std::env::var("MAVEN_OPTS").unwrap_or_default()));
    maven
}
