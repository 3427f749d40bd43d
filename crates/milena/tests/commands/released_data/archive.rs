//! Reads the archives of the fixtures. They are in the ustar format and have only regular files, so that the tests need no `tar`.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;

const BLOCK_BYTES: usize = 512;

/// Writes a fixture such as `format-3`, or one of its folders such as `format-1/stopped`, to the new directory `to`.
pub(crate) fn copy_fixture(name: &str, to: &Path) {
    let (format, folder) = name.split_once('/').unwrap_or((name, ""));

    for (path, content) in files(format) {
        let Ok(relative) = path.strip_prefix(folder) else { continue };
        let target = to.join(relative);
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::write(target, content).unwrap();
    }
    assert!(to.is_dir(), "{name} has no files");
}

fn files(format: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/data/{format}.tar.gz"));
    let mut archive = Vec::new();
    GzDecoder::new(File::open(path).unwrap()).read_to_end(&mut archive).unwrap();

    let mut files = Vec::new();
    let mut remaining = archive.as_slice();
    // A block of zeros ends the archive.
    while remaining[0] != 0 {
        let (header, rest) = remaining.split_at(BLOCK_BYTES);
        let [name, size, kind, prefix] = [0..100, 124..136, 156..157, 345..500]
            .map(|field| str::from_utf8(&header[field]).unwrap().trim_end_matches('\0'));
        assert_eq!(kind, "0", "{name} is not a regular file");

        let size = usize::from_str_radix(size, 8).unwrap();
        files.push((Path::new(prefix).join(name), rest[..size].to_vec()));
        remaining = &rest[size.next_multiple_of(BLOCK_BYTES)..];
    }
    files
}
