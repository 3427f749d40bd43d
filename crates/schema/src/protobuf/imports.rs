//! Loads the files of a schema.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet, VecDeque};
use std::path::Path;

use indexmap::IndexMap;

use super::ast::{File, ImportKind};
use super::model::{Model, ROOT_FILE};
use super::{Budget, built_in, descriptor, link, text};
use crate::{Checks, Result, source};

pub(super) struct Files {
    /// By import path. The root file has the empty path, and the built-in files are borrowed.
    pub(super) loaded: IndexMap<String, Cow<'static, File>>,
    /// The first import that does not exist. It matters only if a type is missing.
    pub(super) missing: Option<String>,
}

impl Files {
    pub(super) fn root(&self) -> &File {
        &self.loaded[ROOT_FILE]
    }

    /// The root file, its imports, and the files that those import publicly.
    pub(super) fn visible(&self) -> HashSet<usize> {
        let mut visible = HashSet::from([ROOT_FILE]);
        let mut pending: Vec<_> = self.root().imports.iter().collect();
        while let Some(import) = pending.pop() {
            if let Some((index, _, file)) = self.loaded.get_full(&import.path)
                && visible.insert(index)
            {
                pending.extend(file.imports.iter().filter(|import| import.kind == ImportKind::Public));
            }
        }
        visible
    }
}

/// Where imports are found.
#[derive(Default)]
pub(super) struct Imports<'s> {
    pub(super) references: &'s [(String, String)],
    /// The path of a local schema. Without one, no file is read.
    pub(super) path: Option<&'s Path>,
}

impl Imports<'_> {
    pub(super) fn compile(&self, text: &str, checks: Checks) -> Result<(Files, Model)> {
        let link = |files: Files| link::link(&files, checks).map(|model| (files, model));
        match link(self.load(text, Vec::new())?) {
            // A schema from another registry may use a reference or a built-in file without importing it.
            Err(error) if checks == Checks::Lenient => {
                let paths = self.references.iter().map(|(name, _)| name.clone()).chain(built_in::paths());
                self.load(text, paths.collect()).and_then(link).map_err(|_| error)
            }
            outcome => outcome,
        }
    }

    fn load(&self, text: &str, implied: Vec<String>) -> Result<Files> {
        let budget = &mut Budget::default();
        let references: HashMap<_, _> = self.references.iter().map(|(name, text)| (name, text.as_str())).collect();
        let root = parse(text, budget)?;
        let mut pending: VecDeque<_> = root.imports.iter().map(|import| import.path.clone()).chain(implied).collect();
        let mut files = Files { loaded: IndexMap::from([(String::new(), Cow::Owned(root))]), missing: None };
        while let Some(path) = pending.pop_front() {
            if files.loaded.contains_key(&path) {
                continue;
            }
            let file = self.open(&path, references.get(&path).copied(), budget);
            if let Some(file) = file.map_err(|error| error.within(format_args!("{path}")))? {
                pending.extend(file.imports.iter().map(|import| import.path.clone()));
                files.loaded.insert(path, file);
            } else {
                files.missing.get_or_insert(path);
            }
        }
        Ok(files)
    }

    fn open(&self, path: &str, reference: Option<&str>, budget: &mut Budget) -> Result<Option<Cow<'static, File>>> {
        // The JSON mapping depends on the fields of these files, so nothing replaces them.
        if let Some(file) = built_in::well_known(path) {
            return Ok(Some(Cow::Borrowed(file)));
        }
        // An import is relative to the root of the source tree, which is one of the directories above the file.
        let directories = self.path.iter().flat_map(|path| path.ancestors().skip(1));
        let local = directories.map(|directory| directory.join(path)).find(|path| path.is_file());
        let local = local.map(|path| source::read(&path)).transpose()?;
        match reference.or(local.as_deref()) {
            Some(text) => Ok(Some(Cow::Owned(parse(text, budget)?))),
            None => Ok(built_in::common(path).map(Cow::Borrowed)),
        }
    }
}

fn parse(text: &str, budget: &mut Budget) -> Result<File> {
    match descriptor::from_base64(text) {
        Some(bytes) => descriptor::read(&bytes, None, budget),
        None => text::parse(text, budget),
    }
}
