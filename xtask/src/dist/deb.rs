//! The Debian package, from the contents of the archive and `deploy/debian`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use milena_system_tests::packages::{Arch, CONTENTS, VERSION};
use milena_testkit::system;

use super::{COMPLETIONS, licenses};

/// Each directory of the package, and its entries from the archive.
const LAYOUT: [(&str, &[&str]); 8] = [
    ("DEBIAN", &["deploy/debian/control/."]),
    ("etc", &["deploy/debian/default"]),
    ("etc/milena", &["deploy/debian/server.properties"]),
    ("lib/systemd/system", &["deploy/milena.service", "deploy/milena-heal.service"]),
    ("usr/bin", &["milena"]),
    ("usr/share", &["man"]),
    ("usr/share/doc/milena", &CONTENTS),
    ("usr/share/doc/milena", &[licenses::FILE]),
];

pub(super) fn build(arch: Arch, archive: &Path, out: &Path) -> Result<()> {
    let temp = tempfile::tempdir()?;
    let root = temp.path();
    let copy = |dir: &str, entries: &[&str]| {
        fs::create_dir_all(root.join(dir))?;
        system::run(Command::new("cp").arg("-R").args(entries).arg(root.join(dir)).current_dir(archive))
    };
    LAYOUT.into_iter().try_for_each(|(dir, entries)| copy(dir, entries))?;
    for (_, file, dir) in COMPLETIONS {
        copy(&format!("usr/share/{dir}"), &[&format!("completions/{file}")])?;
    }
    fs::copy(archive.join("LICENSE"), root.join("usr/share/doc/milena/copyright"))?;
    system::run(Command::new("gzip").arg("-9nr").arg(root.join("usr/share/man")))?;
    for entry in fs::read_dir(root.join("lib/systemd/system"))? {
        edit(&entry?.path(), |unit| {
            unit[unit.find("[Unit]").unwrap_or(0)..].replace("/usr/local/bin/milena", "/usr/bin/milena")
        })?;
    }
    write_md5sums(root)?;
    let usage = system::output(Command::new("du").args(["-sk", "--apparent-size"]).current_dir(root))?;
    let kib = usage.trim_end_matches(['\t', '.']);
    edit(&root.join("DEBIAN/control"), |fields| {
        format!("{fields}Version: {VERSION}\nArchitecture: {}\nInstalled-Size: {kib}\n", arch.debian())
    })?;
    system::run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(root))?;
    // Debian 10 cannot read zstd, which is Ubuntu's default.
    system::run(Command::new("dpkg-deb").args(["--root-owner-group", "-Zxz", "--build"]).arg(root).arg(out))
}

/// For `dpkg --verify`. It has the checksums of the configuration files elsewhere.
fn write_md5sums(root: &Path) -> Result<()> {
    let mut find = Command::new("find");
    find.args(["lib", "usr", "-type", "f", "-exec", "md5sum", "{}", "+"]).current_dir(root);
    let sums = system::output(&mut find)?;

    let mut lines: Vec<_> = sums.lines().collect();
    lines.sort_by_key(|line| line.split_once(' ').map(|(_, path)| path));
    Ok(fs::write(root.join("DEBIAN/md5sums"), lines.join("\n") + "\n")?)
}

fn edit(path: &Path, change: impl FnOnce(&str) -> String) -> Result<()> {
    Ok(fs::write(path, change(&fs::read_to_string(path)?))?)
}
