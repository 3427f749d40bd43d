//! Apache Kafka's own clients and tools, run as small Java programs from `compat/files`.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, bail};
use milena_testkit::{cache, oracle};

/// Compiles programs of a folder in `compat/`, cached by a hash of their sources, and returns the class directory.
pub(crate) fn classes(libs: &Path, folder: &str, programs: &[&str]) -> Result<PathBuf> {
    // The threads of a test would compile into the same temporary directory.
    static JAVAC: Mutex<()> = Mutex::new(());
    let _javac = JAVAC.lock().unwrap_or_else(PoisonError::into_inner);
    let folder = cache::repository().join("compat").join(folder);
    let sources: Vec<_> = programs.iter().map(|name| folder.join(name).with_extension("java")).collect();
    let mut hasher = DefaultHasher::new();
    for source in &sources {
        fs::read(source)?.hash(&mut hasher);
    }
    let classes = cache::dir().join(format!("classes-{:016x}", hasher.finish()));
    if classes.exists() {
        return Ok(classes);
    }
    let partial = classes.with_extension(std::process::id().to_string());
    let mut command = Command::new("javac");
    command.args(["-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC", "-proc:none"]);
    command.arg("-cp").arg(format!("{}/*", libs.display())).arg("-d").arg(&partial).args(&sources);
    let run_output = run_output(&mut command)?;
    if run_output.code != 0 {
        bail!("javac: {}{}", run_output.out, run_output.err);
    }
    // Another process may have won the race.
    if let Err(error) = fs::rename(&partial, &classes)
        && !classes.exists()
    {
        return Err(error.into());
    }
    Ok(classes)
}

/// The class path of Kafka's jars and these programs of a folder in `compat/`.
pub(crate) fn class_path(libs: &Path, folder: &str, programs: &[&str]) -> Result<String> {
    Ok(format!("{}/*:{}", libs.display(), classes(libs, folder, programs)?.display()))
}

/// A command that runs one of the programs.
pub(super) fn java(libs: &Path, program: &str) -> Result<Command> {
    let mut command = oracle::java(libs, 256);
    // Log lines would interleave with the program's output.
    command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=off").arg("-Dfile.encoding=UTF-8");
    command.arg("-cp").arg(class_path(libs, "files", &["Files", "Tools"])?).arg(program);
    Ok(command)
}

/// Runs one of the commands of `Files.java` and returns its output.
pub(crate) fn files(libs: &Path, args: &[&str]) -> Result<String> {
    let output = java(libs, "Files")?.args(args).output().context("java cannot be run")?;
    if !output.status.success() {
        bail!("Files.java {args:?} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// The exit code and output of a tool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ToolOutput {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

/// Runs a command to completion.
pub(crate) fn run_output(command: &mut Command) -> Result<ToolOutput> {
    let output = command.output().with_context(|| format!("{command:?} cannot be run"))?;
    Ok(ToolOutput {
        code: output.status.code().unwrap_or(-1),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// Tools that need their own JVM, because they exit it and print more during shutdown.
const SEPARATE_JVM: [&str; 3] = ["VerifiableConsumer", "VerifiableProducer", "VerifiableShareConsumer"];

/// One JVM that runs Apache Kafka's tools repeatedly.
pub(crate) struct Tools {
    libs: PathBuf,
    child: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl Tools {
    /// Starts the JVM.
    pub(crate) fn start(libs: &Path) -> Result<Tools> {
        let mut command = java(libs, "Tools")?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context("java cannot be run")?;
        let stdin = child.stdin.take().context("no standard input")?;
        let stdout = BufReader::new(child.stdout.take().context("no standard output")?);
        Ok(Tools { libs: libs.to_owned(), child, stdin, stdout })
    }

    /// Runs a tool of the package `org.apache.kafka.tools`. `input` is the file for its standard input, or empty.
    pub(crate) fn run(&mut self, tool: &str, input: &str, args: &[String]) -> Result<ToolOutput> {
        if SEPARATE_JVM.contains(&tool) {
            return run_output(java(&self.libs, &format!("org.apache.kafka.tools.{tool}"))?.args(args));
        }
        writeln!(self.stdin, "org.apache.kafka.tools.{tool}\t{input}\t{}", args.join("\t"))?;
        self.stdin.flush()?;
        let code = self.number()?;
        let (out, err) = (self.number()?, self.number()?);
        Ok(ToolOutput { code, out: self.text(out)?, err: self.text(err)? })
    }

    fn number(&mut self) -> Result<i32> {
        let mut bytes = [0; 4];
        self.stdout.read_exact(&mut bytes)?;
        Ok(i32::from_be_bytes(bytes))
    }

    fn text(&mut self, length: i32) -> Result<String> {
        let mut bytes = vec![0; usize::try_from(length)?];
        self.stdout.read_exact(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

impl Drop for Tools {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
