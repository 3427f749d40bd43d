//! Changes one bit or digit in a file that is not a segment. That destroys no record, so the oracle excuses nothing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::Accidents;
use super::files::{METADATA_DIR, all_files, content};
use crate::topology::Node;

pub(super) struct ChangedFile {
    node: Node,
    path: PathBuf,
    position: usize,
    /// The flipped bits.
    mask: u8,
    /// The content after the change.
    content: Vec<u8>,
}

fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

impl Accidents<'_> {
    /// Changes a file whose path contains `part`. Every kind of file is as likely, however many there are of it.
    pub(super) fn change_file(&mut self, node: Node, part: &str) {
        let disk = self.sim.disk(node).clone();
        let mut kinds = BTreeMap::<_, Vec<_>>::new();
        for path in all_files(&disk, Path::new("/")) {
            let kind = name(&path).trim_start_matches(|it: char| it.is_ascii_digit() || it == '-').to_owned();
            let has_records = kind.starts_with(".log") || kind.ends_with(".deleted");
            if !has_records && path.to_string_lossy().contains(part) && !content(&disk, &path).is_empty() {
                kinds.entry(kind).or_default().push(path);
            }
        }
        if kinds.is_empty() {
            return;
        }
        let paths = self.sim.pick(&Vec::from_iter(kinds.values()));
        let path = self.sim.pick(&Vec::from_iter(paths)).clone();
        let is_quorum_file = path.starts_with(METADATA_DIR) && !name(&path).starts_with("replica-");
        if is_quorum_file && self.topology.controllers.len() > 1 && !self.claim_metadata(node) {
            return;
        }
        // A checkpoint and its copy confirm each other.
        let twin = path.with_extension(if name(&path).ends_with(".copy") { "" } else { "copy" });
        if self.changed_files.iter().any(|change| change.node == node && change.path == twin) {
            return;
        }
        let before = content(&disk, &path);
        let (position, mask) = self.choose_change(&before);
        self.enlarge_disk(node);
        self.flip_bits(node, &path, position, mask);
        let after = content(&disk, &path);
        if is_text(&before) {
            self.sim.record(format_args!("  from {}\n{:15}to {}", before.escape_ascii(), "", after.escape_ascii()));
        }
        self.changed_files.push(ChangedFile { node, path, position, mask, content: after });
        self.last_victim = Some(node);
    }

    /// A position and the bits to flip there. Most changes of a text leave it well-formed.
    fn choose_change(&mut self, bytes: &[u8]) -> (usize, u8) {
        let digits = Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at].is_ascii_digit()));
        if !is_text(bytes) || digits.is_empty() || self.sim.random_below(5) == 0 {
            return (self.sim.random_below(bytes.len() as u64) as usize, 1 << self.sim.random_below(8));
        }
        // Prefer the offsets at the ends of lines to the version and the count, whose changes are easy to detect.
        let is_offset = |at: &usize| *at > 3 && bytes[*at..].iter().find(|it| !it.is_ascii_digit()) == Some(&b'\n');
        let candidates = [(); 6].map(|()| self.sim.pick(&digits));
        let position = candidates.into_iter().find(is_offset).unwrap_or(candidates[0]);
        let any = 1 + self.sim.random_below(9) as u8;
        let digit = b'0' + (bytes[position] - b'0' + self.sim.pick(&[1, 9, any, any])) % 10;
        (position, bytes[position] ^ digit)
    }

    fn flip_bits(&mut self, node: Node, path: &Path, position: usize, mask: u8) {
        for bit in (0..8).filter(|bit| mask & (1 << bit) != 0) {
            self.sim.flip_bit(node, path, position as u64, bit);
        }
    }

    /// Undoes the changes of the files that a message names. Returns whether there were any.
    pub(super) fn restore_named_files(&mut self, node: Node, message: &str) -> bool {
        let changes = std::mem::take(&mut self.changed_files);
        let existing = all_files(self.sim.disk(node), Path::new("/"));
        // The log's line about a failed directory has the file.
        let is_about_directory = message.contains("directory.id") || message.contains("log directories have failed");
        let mut is_restored = false;
        for change in changes.iter().rev().filter(|it| it.node == node && existing.contains(&it.path)) {
            let file = name(&change.path);
            let is_named = message.contains(file) || (file == "meta.properties" && is_about_directory);
            if is_named && content(self.sim.disk(node), &change.path) == change.content {
                self.sim.record(format_args!("operator: restore {} on {node}", change.path.display()));
                self.flip_bits(node, &change.path, change.position, change.mask);
                is_restored = true;
            }
        }
        // A backup may bring a change back.
        self.changed_files = changes;
        is_restored
    }
}

fn is_text(bytes: &[u8]) -> bool {
    !bytes.contains(&0)
}
