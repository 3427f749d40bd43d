//! Finds the mount that a path leads to, in `/proc/self/mountinfo` (proc_pid_mountinfo(5)).

use std::path::{self, Component, Path, PathBuf};

/// As in Linux.
const MAX_LINKS: u32 = 40;

/// One line of the file.
pub(super) struct Mount {
    id: u32,
    parent: u32,
    /// The directory of the file system that is mounted.
    pub(super) root: PathBuf,
    pub(super) point: PathBuf,
    pub(super) is_read_only: bool,
    /// The type of the file system.
    pub(super) kind: String,
    source_options: String,
}

impl Mount {
    fn parse(line: &str) -> Option<Self> {
        let (mount, source) = line.split_once(" - ")?;
        let [id, parent, _, root, point, options, ..] = mount.split(' ').collect::<Vec<_>>()[..] else { return None };
        let [kind, _, source_options, ..] = source.split(' ').collect::<Vec<_>>()[..] else { return None };
        Some(Self {
            id: id.parse().ok()?,
            parent: parent.parse().ok()?,
            root: unescape(root),
            point: unescape(point),
            is_read_only: options.split(',').any(|option| option == "ro"),
            kind: kind.to_owned(),
            source_options: source_options.to_owned(),
        })
    }

    /// Whether the file system itself has the option, and not only this view of it.
    pub(super) fn has_source_option(&self, name: &str) -> bool {
        self.source_options.split(',').any(|option| option == name)
    }

    pub(super) fn is_in_memory(&self) -> bool {
        ["tmpfs", "ramfs"].contains(&self.kind.as_str())
    }
}

fn unescape(field: &str) -> PathBuf {
    field.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n").replace(r"\134", r"\").into()
}

/// The mounts of this process.
pub(super) struct Mounts(pub(super) Vec<Mount>);

/// Where a path leads.
pub(super) struct Place<'a> {
    /// Absolute, and without links.
    pub(super) path: PathBuf,
    /// `None` without `/proc`.
    pub(super) mount: Option<&'a Mount>,
}

impl Mounts {
    pub(super) fn read() -> Self {
        Self::parse(&String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo").unwrap_or_default()))
    }

    pub(super) fn parse(text: &str) -> Self {
        Self(text.lines().filter_map(Mount::parse).collect())
    }

    /// The path need not exist.
    pub(super) fn place(&self, path: &Path) -> Place<'_> {
        let path = resolve(path);
        let above = Vec::from_iter(self.0.iter().filter(|mount| path.starts_with(&mount.point)));

        // The longest mount point is not always the one, because a mount hides the earlier ones below it. So this descends
        // as the kernel does.
        let is_child = |child: &Mount, parent: &Mount| child.parent == parent.id && child.id != parent.id;
        let first = |accepts: &dyn Fn(&Mount) -> bool| {
            above.iter().copied().filter(|mount| accepts(mount)).min_by_key(|mount| mount.point.as_os_str().len())
        };
        let top = first(&|mount| !above.iter().any(|other| is_child(mount, other)));
        let mount = std::iter::successors(top, |parent| first(&|mount| is_child(mount, parent))).last();
        Place { path, mount }
    }
}

impl Place<'_> {
    /// Whether it is in the `/tmp` or `/var/tmp` of a unit with `PrivateTmp`. systemd mounts a directory such as
    /// `/tmp/systemd-private-ID-milena.service-XXXXXX/tmp` there.
    pub(super) fn is_private_tmp(&self) -> bool {
        let mut names = self.mount.iter().flat_map(|mount| &mount.root);
        names.any(|name| name.as_encoded_bytes().starts_with(b"systemd-private-"))
    }
}

/// Unlike `canonicalize`, it also follows a link to something that does not exist yet.
pub(super) fn resolve(path: &Path) -> PathBuf {
    let (mut resolved, mut links_left) = (PathBuf::new(), MAX_LINKS);
    follow(&mut resolved, &path::absolute(path).unwrap_or_default(), &mut links_left);
    resolved
}

fn follow(resolved: &mut PathBuf, path: &Path, links_left: &mut u32) {
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => _ = resolved.pop(),
            _ => resolved.push(component),
        }
        if *links_left > 0
            && let Ok(target) = resolved.read_link()
        {
            *links_left -= 1;
            resolved.pop();
            follow(resolved, &target, links_left);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_path_is_on_the_mount_that_hides_the_others() {
        let mounts = Mounts::parse(
            r"24 23 8:1 /vol /none/t/kept rw - ext4 /dev/sdb rw
20 1 8:1 / / ro,relatime shared:1 - ext4 /dev/sda rw,errors=remount-ro
21 20 8:2 / /none/t/hidden rw - xfs /dev/sdc rw
22 20 0:9 / /none/t rw - tmpfs tmpfs rw
23 22 0:9 /systemd-private-1-milena.service-a/tmp /none/t rw master:2 - tmpfs tmpfs rw
25 20 8:3 / /none/a\040b rw - ext4 /dev/sdd ro",
        );
        for (path, id) in [("t/hidden/a", 23), ("t/kept/a", 24), ("t/kept/../a", 23), ("tt", 20), ("a b/c", 25)] {
            let place = mounts.place(&Path::new("/none").join(path));
            assert_eq!((place.mount.unwrap().id, place.is_private_tmp()), (id, id == 23), "{path}");
        }
    }

    #[test]
    fn dangling_links_are_followed_and_a_loop_ends() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        for (link, target) in [("a", "./b/c"), ("b", "/none/d"), ("loop", "loop")] {
            symlink(target, dir.join(link)).unwrap();
        }
        assert_eq!(resolve(&dir.join("a/../e")), Path::new("/none/d/e"));
        assert_eq!(resolve(&dir.join("loop")), dir.join("loop"));
    }
}
