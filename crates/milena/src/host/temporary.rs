//! The places whose files the host deletes.

use super::mounts::{Place, resolve};

/// They are emptied at a boot, or by age.
const FOLDERS: [&str; 2] = ["/tmp", "/var/tmp"];
const ADVICE: &str = "Unless its data may be lost, stop the node and move it to a lasting place, such as /var/lib/milena \
                      or a volume.";
const PRIVATE_ADVICE: &str = "Unless its data may be lost, copy it to a lasting place, such as /var/lib/milena, before the \
                              unit stops.";

/// What deletes the files in this place, as a predicate, and the remedy.
pub(super) fn problem(place: &Place<'_>) -> Option<(String, String)> {
    if place.is_private_tmp() {
        let problem = "is deleted at each stop, because the systemd unit has PrivateTmp";
        return Some((problem.to_owned(), PRIVATE_ADVICE.to_owned()));
    }
    // A read-only one only hides other files.
    if place.mount.is_some_and(|mount| mount.is_in_memory() && !mount.is_read_only) {
        return Some(("is on a tmpfs, which a reboot empties".to_owned(), ADVICE.to_owned()));
    }

    let folder = FOLDERS.into_iter().find(|folder| {
        let folder = resolve(folder.as_ref());
        // A volume that is mounted below the folder is left alone.
        let is_volume = place.mount.is_some_and(|mount| mount.point.starts_with(&folder) && mount.point != folder);
        place.path.starts_with(&folder) && !is_volume
    })?;
    let problem =
        format!("is in {folder}, which the host may empty, as a systemd unit with PrivateTmp does at each stop");
    Some((problem, ADVICE.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::super::mounts::Mounts;
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn temporary_folders_and_memory_are_found_but_no_volume_below_them() {
        let mounts = Mounts::parse(
            "2 1 8:1 / / rw - ext4 a rw\n3 2 8:2 / /tmp/volume rw - xfs b rw\n4 2 0:9 / /none/memory rw - tmpfs c rw",
        );
        let found = |path: &str| problem(&mounts.place(path.as_ref())).map(|(problem, _)| problem).unwrap_or_default();
        assert!(found("/tmp/none").starts_with("is in /tmp,"));
        assert!(found("/var/tmp/none").starts_with("is in /var/tmp,"));
        assert!(found("/none/memory/a").starts_with("is on a tmpfs"));
        assert_eq!(["/tmp/volume", "/tmp/volume/a", "/tmpfiles", "/none/tmp"].map(found), ["", "", "", ""]);
    }
}
