//! A real file system on a loop device, whose disk can lose its power or be as slow as a cloud's. It needs root.

mod device;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use milena_testkit::system;
use tempfile::NamedTempFile;

use device::{BLOCK_BYTES, Device};

/// How a disk behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Model {
    /// A file of this machine
    Plain,
    /// 1 ms for a flush, 3,000 operations a second and 125 MB/s
    Cloud,
    /// It keeps writes in memory until a flush
    #[value(skip)]
    Volatile,
}

/// A mounted disk. Dropping it removes its contents.
pub struct LoopDisk {
    path: PathBuf,
    model: Model,
    attached: Attached,
    image: NamedTempFile,
}

/// A loop device, from one power-on to the next.
struct Attached {
    name: String,
    device: Option<Device>,
}

impl LoopDisk {
    /// Mounts a new, empty file system of the `kind` "ext4" or "xfs" at `path`. Its sparse image is beside that.
    pub fn mount(path: &Path, kind: &str, model: Model, bytes: u64) -> Result<Self> {
        fs::create_dir_all(path)?;
        let image = NamedTempFile::new_in(path.parent().context("a disk needs a parent")?)?;
        image.as_file().set_len(bytes)?;

        // Lazy initialization would write in the background.
        let options = match kind {
            "ext4" => format!("-b {BLOCK_BYTES} -E lazy_itable_init=0,lazy_journal_init=0"),
            _ => format!("-s size={BLOCK_BYTES}"),
        };
        system::output(Command::new(format!("mkfs.{kind}")).arg("-q").args(options.split(' ')).arg(image.path()))?;

        let disk = Self { path: path.to_owned(), model, attached: Attached::new(image.path(), model)?, image };
        system::output(Command::new("mount").arg(&disk.attached.name).arg(path))?;
        if kind == "ext4" {
            // A log directory has only partitions.
            fs::remove_dir(path.join("lost+found"))?;
            File::open(path)?.sync_all()?;
        }
        Ok(disk)
    }

    /// The kernel's thread for the journal of ext4.
    pub fn journal_thread(&self) -> Result<u32> {
        let name = self.attached.name.trim_start_matches("/dev/");
        Ok(fs::read_to_string(format!("/sys/fs/ext4/{name}/journal_task"))?.trim().parse()?)
    }

    /// Takes a random half of the blocks that a volatile disk was not told to flush, and fails all later requests.
    pub(crate) fn cut_power(&self, random: &mut fastrand::Rng) -> Result<()> {
        self.attached.device.as_ref().context("a plain disk keeps its power")?.cut_power(random)
    }

    /// Drops the page cache of a disk that no process uses, and mounts it again.
    pub(crate) fn restore_power(&mut self) -> Result<()> {
        system::output(Command::new("umount").arg(&self.path))?;

        // The old device still has its number, so a broker sees another file system, as after a reboot.
        self.attached = Attached::new(self.image.path(), self.model)?;
        system::output(Command::new("mount").arg(&self.attached.name).arg(&self.path)).map(drop)
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.path).output();
    }
}

impl Attached {
    fn new(image: &Path, model: Model) -> Result<Self> {
        let device = (model != Model::Plain).then(|| Device::serve(image, model)).transpose()?;
        let mut losetup = Command::new("losetup");
        losetup.args(["--find", "--show", "--sector-size", &BLOCK_BYTES.to_string()]);
        match &device {
            Some(device) => losetup.arg(device.path()),
            None => losetup.arg("--direct-io").arg(image),
        };
        Ok(Self { name: system::output(&mut losetup)?.trim().to_owned(), device })
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        let _ = Command::new("losetup").args(["--detach", &self.name]).output();
    }
}
