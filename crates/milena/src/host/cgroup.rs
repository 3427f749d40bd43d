//! The memory limit that Linux's control groups put on a process, in version 1 and version 2.

use std::fs;
use std::path::{Component, Path};

use super::mounts::{Mount, Mounts};

/// Version 1 shows "no limit" as a number near `i64::MAX`, which depends on the page size.
const UNLIMITED: u64 = 1 << 62;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

/// The smallest limit, in bytes, of the process's cgroup and its ancestors. `None` without one, and on other systems.
pub fn memory_limit(pid: u32) -> Option<u64> {
    // The `/proc` of another PID namespace has this process under another number.
    let process = if pid == std::process::id() { "self".to_owned() } else { pid.to_string() };
    memory_limit_in(Path::new("/"), &process)
}

fn memory_limit_in(root: &Path, process: &str) -> Option<u64> {
    let memberships = read(&root.join("proc").join(process).join("cgroup"));
    let (version, cgroup) = memory_cgroup(&memberships)?;

    let mounts = Mounts::parse(&read(&root.join("proc/self/mountinfo")));
    let mut limits = Vec::new();
    for mount in mounts.0.iter().filter(|mount| is_memory_hierarchy(mount, version)) {
        // A container's mount shows only a subtree, and a cgroup outside of the namespace begins with `..`.
        let Ok(below) = cgroup.strip_prefix(&mount.root) else { continue };
        if below.components().any(|part| part == Component::ParentDir) {
            continue;
        }
        let top = root.join(mount.point.strip_prefix("/").ok()?);
        for ancestor in below.ancestors() {
            limits.extend(limits_of(&top.join(ancestor), version));
        }
    }
    limits.into_iter().filter(|limit| *limit < UNLIMITED).min()
}

/// The cgroup that has the memory controller. A hybrid system lists both versions, and the controller is in only one.
fn memory_cgroup(memberships: &str) -> Option<(Version, &Path)> {
    let find = |controller: &str| {
        memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers.split(',').any(|name| name == controller).then(|| Path::new(path))
        })
    };
    find("memory").map(|path| (Version::V1, path)).or_else(|| Some((Version::V2, find("")?)))
}

fn is_memory_hierarchy(mount: &Mount, version: Version) -> bool {
    match version {
        Version::V1 => mount.kind == "cgroup" && mount.has_source_option("memory"),
        Version::V2 => mount.kind == "cgroup2",
    }
}

/// The limits that one cgroup shows. `max` is no number, and so no limit.
fn limits_of(dir: &Path, version: Version) -> impl Iterator<Item = u64> + use<> {
    let number = |file: &str| read(&dir.join(file)).trim().parse().ok();
    let limits = match version {
        Version::V1 => {
            // This also covers the ancestors that a container cannot see.
            let stat = read(&dir.join("memory.stat"));
            let inherited = stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse().ok());
            [number("memory.limit_in_bytes"), inherited]
        }
        // Above `memory.high`, the kernel slows a process almost to a halt.
        Version::V2 => [number("memory.max"), number("memory.high")],
    };
    limits.into_iter().flatten()
}

/// An unreadable file counts as empty, because no start may fail for it.
fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE_V1: &str = "9223372036854771712";

    fn v1(top: &str) -> String {
        format!(
            "37 36 0:33 {top} /cg/cpu rw - cgroup cgroup rw,cpu\n\
             40 36 0:36 {top} /cg/memory rw shared:9 - cgroup cgroup rw,memory\n\
             46 36 0:42 / /cg/unified rw - cgroup2 cgroup2 rw\n"
        )
    }

    fn v2(top: &str) -> String {
        format!(
            "20 1 8:1 / / rw - ext4 /dev/sda1 rw\n30 20 0:26 {top} /cg rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"
        )
    }

    fn limit(memberships: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [("proc/7/cgroup", memberships), ("proc/self/mountinfo", mounts)].iter().chain(files) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        memory_limit_in(root.path(), "7")
    }

    #[test]
    fn version_2_has_the_smallest_limit_of_the_visible_ancestors() {
        let slice = "cg/a.slice/memory.max";
        let service = "cg/a.slice/b.service/memory.max";
        for (cgroup, top, files, expected) in [
            ("/a.slice/b.service", "/", &[(slice, "max"), (service, "100")][..], Some(100)),
            ("/a.slice/b.service", "/", &[(slice, "50"), (service, "100")], Some(50)),
            ("/a.slice/b.service", "/", &[(slice, "50")], Some(50)),
            ("/a.slice/b.service", "/", &[(slice, "max"), (service, "max")], None),
            ("/a.slice", "/", &[(slice, "50"), (service, "10"), ("cg/a.slice/memory.high", "40")], Some(40)),
            ("/a:b", "/", &[("cg/a:b/memory.max", "100")], Some(100)),
            // In a cgroup namespace, and outside of it.
            ("/", "/", &[("cg/memory.max", "100"), ("memory.max", "1")], Some(100)),
            ("/init", "/", &[("cg/memory.max", "100")], Some(100)),
            ("/../other", "/", &[("cg/memory.max", "100")], None),
            ("/", "/../..", &[(slice, "100")], None),
            // A mounted subtree.
            ("/a\\x2db c/d", "/a\\134x2db\\040c", &[("cg/d/memory.max", "100")], Some(100)),
            ("/ab", "/a", &[("cg/memory.max", "100")], None),
        ] {
            assert_eq!(limit(&format!("0::{cgroup}"), &v2(top), files), expected, "{cgroup} {top} {files:?}");
        }
    }

    #[test]
    fn version_1_also_has_the_limit_of_hidden_ancestors() {
        let top_limit = "cg/memory/memory.limit_in_bytes";
        let parent = "cg/memory/a/memory.limit_in_bytes";
        let own = "cg/memory/a/b/memory.limit_in_bytes";
        let stat = ("cg/memory/memory.stat", "cache 1\nhierarchical_memory_limit 70\nhierarchical_memsw_limit 9");
        for (cgroup, top, files, expected) in [
            ("/a/b", "/", &[(top_limit, NONE_V1), (own, "100")][..], Some(100)),
            ("/a/b", "/", &[(parent, "50"), (own, NONE_V1)], Some(50)),
            (
                "/a/b",
                "/",
                &[(own, NONE_V1), ("cg/unified/memory.max", "1"), ("cg/cpu/memory.limit_in_bytes", "1")],
                None,
            ),
            // In a container without a cgroup namespace, and with one.
            ("/docker/id", "/docker/id", &[(top_limit, "100")], Some(100)),
            ("/", "/", &[(top_limit, NONE_V1), stat], Some(70)),
        ] {
            let memberships = format!("5:cpu:/\n4:hugetlb,memory:{cgroup}\n1:name=systemd:/\n0::/");
            assert_eq!(limit(&memberships, &v1(top), files), expected, "{cgroup} {top} {files:?}");
        }
    }

    #[test]
    fn a_hybrid_system_may_have_the_memory_controller_in_version_2() {
        assert_eq!(limit("5:cpu:/\n0::/a", &v1("/"), &[("cg/unified/a/memory.max", "100")]), Some(100));
    }

    #[test]
    fn missing_or_malformed_files_are_no_limit() {
        assert_eq!(memory_limit_in(tempfile::tempdir().unwrap().path(), "self"), None);
        assert_eq!(limit("0::/", " - cgroup2\nnonsense", &[("cg/memory.max", "100")]), None);
        assert_eq!(limit("0::/", &v2("/"), &[("cg/memory.max", "-1")]), None);
    }
}
