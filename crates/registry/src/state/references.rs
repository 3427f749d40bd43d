//! Follows references in both directions.

use std::collections::BTreeMap;

use milena_schema::limits::{MAX_REFERENCE_DEPTH, MAX_REFERENCES, MAX_TOTAL_BYTES};

use super::{Entry, State};
use crate::error::{ApiError, Result};
use crate::schema::Schema;

impl State {
    /// The name and text of all direct and indirect references, each after its own.
    ///
    /// # Errors
    /// When one is missing, or they exceed a limit.
    pub fn references_of(&self, schema: &Schema) -> Result<Vec<(String, String)>, ApiError> {
        let mut resolver = Resolver { state: self, heights: BTreeMap::new(), texts: Vec::new(), bytes: 0 };
        resolver.visit(schema, 0)?;
        Ok(resolver.texts)
    }

    /// The versions that refer directly to `entry`, by id.
    pub(crate) fn referrers<'a>(&'a self, entry: Entry<'_>) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        let usages = self.referrers.get(&(entry.subject.to_owned(), entry.version.number));
        usages.into_iter().flatten().map(|usage| self.entry(usage))
    }
}

struct Resolver<'a> {
    state: &'a State,
    /// The longest chain of references below each resolved name.
    heights: BTreeMap<&'a str, usize>,
    texts: Vec<(String, String)>,
    bytes: usize,
}

impl<'a> Resolver<'a> {
    /// Returns the height of `schema`. The depth limit also ends a cycle in another writer's log.
    fn visit(&mut self, schema: &'a Schema, depth: usize) -> Result<usize> {
        check_limit(depth, MAX_REFERENCE_DEPTH, "levels of references")?;
        let mut height = 0;
        for reference in schema.references() {
            if !self.heights.contains_key(&*reference.name) {
                let subject = schema.target(reference);
                let number = reference.version;
                let target = self.state.version(&subject, number).ok_or_else(|| {
                    ApiError::invalid_schema(&format!("the referenced subject '{subject}' has no version {number}"))
                })?;
                self.add(&reference.name, target.schema(), depth + 1)?;
            }
            height = height.max(self.heights[&*reference.name] + 1);
        }
        check_limit(height, MAX_REFERENCE_DEPTH, "levels of references")?;
        Ok(height)
    }

    fn add(&mut self, name: &'a str, schema: &'a Schema, depth: usize) -> Result<()> {
        let height = self.visit(schema, depth)?;
        self.heights.insert(name, height);
        self.bytes += name.len() + schema.text().len();
        self.texts.push((name.to_owned(), schema.text().to_owned()));
        check_limit(self.bytes, MAX_TOTAL_BYTES, "bytes of references")?;
        check_limit(self.texts.len(), MAX_REFERENCES, "references")
    }
}

fn check_limit(count: usize, limit: usize, unit: &str) -> Result<()> {
    if count > limit { Err(ApiError::invalid_schema(&format!("it has more than {limit} {unit}"))) } else { Ok(()) }
}
