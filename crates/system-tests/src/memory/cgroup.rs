//! A child of the test's own memory cgroup, with a limit. Creating one needs root.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

/// It is removed when dropped, so its processes must have ended by then.
pub(super) struct Cgroup {
    dir: PathBuf,
    is_v1: bool,
}

impl Cgroup {
    pub(super) fn create(limit_bytes: u64) -> Result<Self> {
        let memberships = fs::read_to_string("/proc/self/cgroup")?;
        let own = |marker: &str| memberships.lines().find_map(|line| Some(line.split_once(marker)?.1));
        let is_v1 = own(":memory:").is_some();
        let parent = match own(":memory:") {
            Some(path) => format!("/sys/fs/cgroup/memory{path}"),
            None => format!("/sys/fs/cgroup{}", own("0::").context("this machine has no memory cgroups")?),
        };

        let dir = PathBuf::from(parent).join(format!("milena-test-{}", std::process::id()));
        fs::create_dir(&dir).with_context(|| format!("creating {}, which needs root", dir.display()))?;
        let cgroup = Self { dir, is_v1 };

        let limit = cgroup.dir.join(if is_v1 { "memory.limit_in_bytes" } else { "memory.max" });
        fs::write(&limit, limit_bytes.to_string()).with_context(|| {
            format!("writing {}, which needs the memory controller in child cgroups", limit.display())
        })?;
        // Swap would hide an excess. A kernel without it has no such file.
        _ = fs::write(cgroup.dir.join(if is_v1 { "memory.swappiness" } else { "memory.swap.max" }), "0");
        Ok(cgroup)
    }

    /// The words that run the command after them in this cgroup.
    pub(super) fn wrapper(&self) -> [String; 4] {
        ["sh", "-c", r#"echo $$ >"$0/cgroup.procs" && exec "$@""#, &self.dir.to_string_lossy()].map(str::to_owned)
    }

    /// The number of processes that the kernel has killed for memory.
    pub(super) fn kills(&self) -> Result<u64> {
        let events =
            fs::read_to_string(self.dir.join(if self.is_v1 { "memory.oom_control" } else { "memory.events" }))?;
        Ok(events.lines().find_map(|line| line.strip_prefix("oom_kill ")).context("no count of kills")?.parse()?)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.dir) {
            eprintln!("removing {}: {error}", self.dir.display());
        }
    }
}
