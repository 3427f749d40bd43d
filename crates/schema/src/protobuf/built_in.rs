//! The files that a schema can import without a reference.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, FileDescriptor};

use super::ast::File;
use super::{Budget, descriptor, text};

static WELL_KNOWN: LazyLock<BTreeMap<String, File>> = LazyLock::new(|| {
    let read = |file: FileDescriptor| {
        let tree = descriptor::read(&file.encode_to_vec(), None, &mut Budget::default());
        (file.name().to_owned(), tree.expect("Google's descriptors are valid"))
    };
    DescriptorPool::global().files().map(read).collect::<BTreeMap<_, _>>()
});

static COMMON: LazyLock<BTreeMap<String, File>> = LazyLock::new(|| {
    let parse = |section: &str| {
        let (path, body) = section.split_once('\n').unwrap_or_default();
        let package = path.rsplit_once('/').unwrap_or_default().0.replace('/', ".");
        let tree = text::parse(&format!("syntax = 'proto3'; package {package}; {body}"), &mut Budget::default());
        (path.trim().to_owned(), tree.expect("the built-in files are valid"))
    };
    include_str!("built_in.txt").split("\n== ").skip(1).map(parse).collect::<BTreeMap<_, _>>()
});

/// A file in `google/protobuf`.
pub(super) fn well_known(path: &str) -> Option<&'static File> {
    if path.starts_with("google/protobuf/") { WELL_KNOWN.get(path) } else { None }
}

/// A file in `google/type` or `confluent`.
pub(super) fn common(path: &str) -> Option<&'static File> {
    COMMON.get(path)
}

pub(super) fn paths() -> impl Iterator<Item = String> {
    WELL_KNOWN.keys().chain(COMMON.keys()).cloned()
}
