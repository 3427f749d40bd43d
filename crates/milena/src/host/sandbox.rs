//! Names the directive of a systemd unit that keeps the process from a path.
//!
//! Any component can meet the sandbox, and many keep an error only as text. So the errors are recognized where they are
//! printed: by the paths that they name, and the mounts of those.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::mounts::{Mounts, Place};

/// The folders that `ProtectHome` covers.
const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];
/// EROFS, as `io::Error` prints it.
const READ_ONLY: &str = "(os error 30)";
/// The errors for which a line of the log gets advice: also EACCES.
const ERRORS: [&str; 2] = [READ_ONLY, "(os error 13)"];
/// Limit on the paths that are looked up for one message, which may quote a client.
const MAX_PATHS: usize = 8;
const EDIT: &str = "`systemctl edit` changes the unit.";

/// systemd sets this for the processes of each unit.
fn is_in_unit() -> bool {
    std::env::var_os("INVOCATION_ID").is_some()
}

/// Why the unit keeps the process from writing here, as a predicate, and the remedy.
pub(super) fn write_problem(place: &Place<'_>) -> Option<(String, String)> {
    hidden_home(place).or_else(|| read_only(place)).filter(|_| is_in_unit())
}

fn hidden_home(place: &Place<'_>) -> Option<(String, String)> {
    let mount = place.mount.filter(|mount| HOMES.iter().any(|home| mount.point == Path::new(home)))?;
    // `ProtectHome=tmpfs` mounts an empty directory, and `yes` one without permissions.
    let is_hidden = (mount.is_in_memory() && mount.is_read_only)
        || mount.point.metadata().is_ok_and(|it| it.permissions().mode() & 0o777 == 0);
    let advice = format!("Move it, or set ProtectHome=read-only, and ReadWritePaths if it is written; {EDIT}");
    is_hidden.then(|| ("is hidden by the systemd unit's ProtectHome".to_owned(), advice))
}

fn read_only(place: &Place<'_>) -> Option<(String, String)> {
    // A file system that is itself read-only has a failed disk, or was mounted that way.
    place.mount.filter(|mount| mount.is_read_only && !mount.has_source_option("ro"))?;
    let advice = format!("Create its directory, and add that to ReadWritePaths; {EDIT}");
    Some(("is read-only in the systemd unit's sandbox".to_owned(), advice))
}

fn missing_in_private_tmp(place: &Place<'_>) -> Option<(String, String)> {
    let is_missing = place.is_private_tmp() && !place.path.exists();
    is_missing
        .then(|| ("is hidden by the systemd unit's PrivateTmp".to_owned(), "Move it to another folder.".to_owned()))
}

/// The cause and the remedy of an error with this text, if the sandbox has caused it.
pub fn advice(error: &str) -> Option<String> {
    if !is_in_unit() || error.contains("PrivateTmp") {
        return None;
    }

    let is_read_only = error.contains(READ_ONLY);
    let mounts = Mounts::read();
    paths(error).take(MAX_PATHS).find_map(|path| {
        let place = mounts.place(path.as_ref());
        let problem = if is_read_only { read_only(&place) } else { missing_in_private_tmp(&place) };
        let (problem, advice) = hidden_home(&place).or(problem)?;
        Some(format!("{path} {problem}. {advice}"))
    })
}

/// As [`advice`], for any line of the log.
pub fn log_advice(line: &str) -> Option<String> {
    if ERRORS.iter().any(|error| line.contains(error)) { advice(line) } else { None }
}

/// The words that are absolute paths.
fn paths(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| c.is_whitespace() || "\"'`=,;()[]\\".contains(c));
    let words = words.map(|word| word.strip_prefix("file://").unwrap_or(word).trim_end_matches([':', '.']));
    words.filter(|word| word.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_paths_of_a_message_are_found() {
        let text = r#"cannot open a.b=/x/y.log: dir="/z", file:///tier (s3://b/c) and/or `/last`."#;
        assert_eq!(Vec::from_iter(paths(text)), ["/x/y.log", "/z", "/tier", "/last"]);
    }

    #[test]
    fn a_failed_disk_is_not_blamed_on_the_sandbox() {
        let mounts = Mounts::parse("2 1 8:1 / / ro - ext4 a rw\n3 2 8:2 / /none/failed ro - ext4 b ro");
        let is_blamed = |path: &str| read_only(&mounts.place(path.as_ref())).is_some();
        assert_eq!(["/none/other", "/none/failed/data"].map(is_blamed), [true, false]);
    }
}
