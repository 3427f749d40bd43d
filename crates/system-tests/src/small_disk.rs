//! A small disk that tests can fill. It is a tmpfs in a mount namespace that a helper process keeps alive. Other
//! processes reach it through the helper's entry in `/proc`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

/// The size of the disk.
const MIB: usize = 48;
/// Where it is mounted in the namespace.
const MOUNTED: &str = "/tmp";
/// Bytes per write when filling the disk.
const PIECE: usize = 16 << 10;

/// The disk. Dropping it removes the file system.
pub(crate) struct SmallDisk {
    keeper: Child,
}

impl SmallDisk {
    /// Mounts a disk. That needs user namespaces.
    pub(crate) fn mount() -> Result<Self> {
        let script = format!("mount -t tmpfs -o size={MIB}m tmpfs {MOUNTED} && echo mounted && read _");
        let mut command = Command::new("unshare");
        command.args(["-Urm", "sh", "-c", &script]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut keeper = command.spawn().context("unshare")?;
        let mut line_read = String::new();
        BufReader::new(keeper.stdout.take().context("its output")?).read_line(&mut line_read)?;
        let disk = Self { keeper };
        ensure!(line_read == "mounted\n", "a tmpfs cannot be mounted in a user namespace");
        Ok(disk)
    }

    /// The path of the disk from outside the namespace.
    pub(crate) fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{MOUNTED}", self.keeper.id()))
    }

    /// Fills all free space with a file, and returns its path.
    pub(crate) fn fill(&self) -> Result<PathBuf> {
        let path = self.path().join("filler");
        let mut file = fs::File::create(&path)?;
        while file.write_all(&[1; PIECE]).is_ok() {}
        Ok(path)
    }

    /// Fills all free space and releases it after a few milliseconds.
    pub(crate) fn fill_for_a_while(&self, random: &mut fastrand::Rng) -> Result<()> {
        let path = self.fill()?;
        std::thread::sleep(Duration::from_millis(random.u64(..60)));
        fs::remove_file(&path)?;
        std::thread::sleep(Duration::from_millis(random.u64(..60)));
        Ok(())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.keeper.kill();
        let _ = self.keeper.wait();
    }
}
