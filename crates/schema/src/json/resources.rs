//! Resolves `$ref` among the given documents. Nothing is loaded from a URL.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ptr;

use indexmap::IndexMap;
use percent_encoding::percent_decode_str;
use url::Url;

use crate::json_value::Json;
use crate::references::{Distance, Names};
use crate::{References, Result, SchemaError};

/// Maximum size of all resolved URLs. Each repeats its base, which may be long.
const MAX_URL_BYTES: usize = 16 << 20;
/// Keywords whose object has names, and not keywords, as its keys.
const NAMED: [&str; 6] =
    ["properties", "patternProperties", "dependencies", "dependentSchemas", "definitions", "$defs"];
/// Keywords that hold instances.
const INSTANCES: [&str; 4] = ["const", "enum", "default", "examples"];
static ANYTHING: Json = Json::Bool(true);

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Draft {
    V4,
    V6,
    V7,
    V2019,
    V2020,
}

impl Draft {
    fn of_url(url: &str) -> Option<Self> {
        let path = url.split_once("://")?.1.strip_prefix("json-schema.org/")?;
        let drafts = [
            ("draft-04/", Self::V4),
            ("draft-06/", Self::V6),
            ("draft-07/", Self::V7),
            ("draft/2019-09/", Self::V2019),
            ("draft/2020-12/", Self::V2020),
            ("schema", Self::V2020),
        ];
        drafts.into_iter().find(|(prefix, _)| path.starts_with(prefix)).map(|(_, draft)| draft)
    }

    fn of(schema: &Json) -> Option<Self> {
        Self::of_url(schema.get("$schema")?.as_str()?)
    }
}

/// A document, or a subschema with its own `$id`.
pub(super) struct Resource<'d> {
    url: Url,
    root: &'d Json,
    /// The index of its document among the references.
    document: usize,
    pub(super) draft: Draft,
    anchors: HashMap<&'d str, &'d Json>,
    pub(super) dynamic_anchors: IndexMap<&'d str, &'d Json>,
}

/// A subschema, and the index of the resource that it is in.
#[derive(Clone, Copy)]
pub(super) struct Located<'d> {
    pub(super) json: &'d Json,
    pub(super) resource: usize,
}

pub(super) struct Resources<'d> {
    pub(super) all: Vec<Resource<'d>>,
    references: &'d References,
    names: Names<'d>,
    /// The resource of each whole document.
    documents: Vec<usize>,
    /// The versions of a schema have the same `$id`, so a URL has a resource in each of several documents.
    by_url: HashMap<Url, BTreeMap<usize, usize>>,
    /// For each document, the targets of its own references by their URLs.
    linked: Vec<HashMap<Url, BTreeSet<usize>>>,
    by_root: HashMap<*const Json, usize>,
    url_bytes: usize,
    /// The URL that the last failed `$ref` names.
    pub(super) missing: Option<Url>,
    pub(super) conflict: Option<SchemaError>,
}

pub(super) fn split_fragment(reference: &str) -> (&str, &str) {
    reference.split_once('#').unwrap_or((reference, ""))
}

impl<'d> Resources<'d> {
    pub(super) fn new(references: &'d References) -> Self {
        Self {
            all: Vec::new(),
            references,
            names: Names::new(references, |name| split_fragment(name).0),
            documents: vec![0; references.root() + 1],
            by_url: HashMap::new(),
            linked: vec![HashMap::new(); references.root() + 1],
            by_root: HashMap::new(),
            url_bytes: 0,
            missing: None,
            conflict: None,
        }
    }

    /// Adds the parsed references, whose names are relative to `base`, and returns the schema that follows them.
    pub(super) fn add(&mut self, base: &Url, documents: &'d [Json]) -> Result<Located<'d>> {
        let root = self.references.root();
        for document in std::iter::once(root).chain(0..root) {
            let name = self.references.documents.get(document).map_or("", |it| split_fragment(&it.reference.name).0);
            let url = base.join(name).unwrap_or_else(|_| base.clone());
            // Draft 7 is the default of Confluent's serializers.
            let draft = self.all.first().map_or(Draft::V7, |root| root.draft);
            self.documents[document] = self.push(url, &documents[document], document, draft);
            self.scan(&documents[document], self.documents[document])?;
            for (name, to) in self.references.links(document) {
                if let Some(url) = self.join(self.documents[document], split_fragment(name).0)? {
                    self.linked[document].entry(url).or_default().insert(*to);
                }
            }
        }
        for (url, document) in self.names.iter().filter_map(|(name, document)| Some((base.join(name).ok()?, document)))
        {
            self.by_url.entry(url).or_default().entry(document).or_insert(self.documents[document]);
        }
        Ok(Located { json: &documents[root], resource: self.documents[root] })
    }

    fn push(&mut self, url: Url, root: &'d Json, document: usize, inherited: Draft) -> usize {
        let index = self.all.len();
        let draft = Draft::of(root).unwrap_or(inherited);
        self.by_url.entry(url.clone()).or_default().entry(document).or_insert(index);
        self.by_root.insert(root, index);
        self.all.push(Resource {
            url,
            root,
            document,
            draft,
            anchors: HashMap::new(),
            dynamic_anchors: IndexMap::new(),
        });
        index
    }

    fn join(&mut self, resource: usize, reference: &str) -> Result<Option<Url>> {
        let base = &self.all[resource].url;
        self.url_bytes += base.as_str().len() + reference.len();
        if self.url_bytes > MAX_URL_BYTES {
            return Err(SchemaError::schema("the URLs of its $id and $ref keywords are too long"));
        }
        Ok(base.join(reference).ok())
    }

    fn scan(&mut self, json: &'d Json, mut resource: usize) -> Result<()> {
        for item in json.as_array().unwrap_or_default() {
            self.scan(item, resource)?;
        }
        let Some(object) = json.as_object() else { return Ok(()) };
        resource = self.identify(json, resource)?;
        for (keyword, value) in object.iter().filter(|(keyword, _)| !INSTANCES.contains(&keyword.as_str())) {
            match value.as_object().filter(|_| NAMED.contains(&keyword.as_str())) {
                Some(named) => named.values().try_for_each(|schema| self.scan(schema, resource))?,
                None => self.scan(value, resource)?,
            }
        }
        Ok(())
    }

    /// Registers the id and the anchors of a subschema, and returns its resource.
    fn identify(&mut self, json: &'d Json, mut index: usize) -> Result<usize> {
        let text = |keyword| json.get(keyword).and_then(Json::as_str);
        let Resource { draft, document, root, .. } = self.all[index];
        let id = text(if draft == Draft::V4 { "id" } else { "$id" });
        let id = id.filter(|_| draft > Draft::V7 || text("$ref").is_none() || ptr::eq(root, json));
        let (location, fragment) = split_fragment(id.unwrap_or_default());
        if !location.is_empty()
            && let Some(url) = self.join(index, location)?
        {
            if ptr::eq(root, json) {
                self.by_url.entry(url.clone()).or_default().entry(document).or_insert(index);
                self.all[index].url = url;
            } else if url != self.all[index].url {
                index = self.push(url, json, document, draft);
            }
        }
        let resource = &mut self.all[index];
        let anchors = [Some(fragment), text("$anchor"), text("$dynamicAnchor")];
        resource.anchors.extend(anchors.into_iter().flatten().filter(|name| !name.is_empty()).map(|name| (name, json)));
        let is_recursive = json.get("$recursiveAnchor") == Some(&Json::Bool(true)) && ptr::eq(resource.root, json);
        resource.dynamic_anchors.extend(text("$dynamicAnchor").or(is_recursive.then_some("")).map(|name| (name, json)));
        Ok(index)
    }

    /// Locates a value that is directly within the resource `outer`.
    pub(super) fn locate(&self, json: &'d Json, outer: usize) -> Located<'d> {
        Located { json, resource: self.by_root.get(&ptr::from_ref(json)).copied().unwrap_or(outer) }
    }

    pub(super) fn resolve(&mut self, reference: &str, from: usize) -> Result<Located<'d>> {
        let invalid = |cause| SchemaError::Schema(format!("the $ref {reference:.200} {cause}"));
        let (location, fragment) = split_fragment(reference);
        let mut resource = from;
        if !location.is_empty() {
            let url = self.join(from, location)?;
            resource = match self.find(self.all[from].document, location, url.as_ref())[..] {
                [only] => only,
                [first, second, ..] => {
                    let documents = [first, second].map(|resource| self.all[resource].document);
                    self.conflict
                        .get_or_insert_with(|| self.references.conflict(&format!("the $ref {location}"), documents));
                    return Ok(Located { json: &ANYTHING, resource });
                }
                // A metaschema needs no reference. Its instances are not checked.
                [] if Draft::of_url(location).is_some() => return Ok(Located { json: &ANYTHING, resource }),
                [] => {
                    self.missing = url;
                    return Err(invalid(format!("is not among {}", crate::UNLISTED_REFERENCE).as_str()));
                }
            };
        }
        let fragment = percent_decode_str(fragment).decode_utf8_lossy();
        // Generators give every subschema an id, and still mean the document by `#`.
        let whole = self.documents[self.all[resource].document];
        let target = self.follow(resource, &fragment).or_else(|| self.follow(whole, &fragment));
        target.filter(|it| matches!(it.json, Json::Object(_) | Json::Bool(_))).ok_or_else(|| invalid("names no schema"))
    }

    /// The resources that a `$ref` in the document `from` can mean. A reference is named as in the `$ref`, by its URL, or
    /// by the end of that. The document's own references come first, so that it means the same in every referrer.
    fn find(&self, from: usize, location: &str, url: Option<&Url>) -> Vec<usize> {
        const MAX_SEGMENTS: usize = 16;
        let within = |limit: Distance, resources: &mut dyn Iterator<Item = usize>| {
            let near = resources.filter(|it| self.references.distance(from, self.all[*it].document) <= limit);
            Some(near.take(2).collect::<Vec<_>>()).filter(|found| !found.is_empty())
        };
        let whole = |limit, documents: &[usize]| within(limit, &mut documents.iter().map(|it| self.documents[*it]));
        let by_own_name = |name: &str| whole(Distance::Direct, self.names.own(from, name));
        let by_url = |limit| within(limit, &mut self.by_url.get(url?)?.values().copied());
        let text = url.map_or("", Url::as_str);
        let suffixes = text.rmatch_indices('/').take(MAX_SEGMENTS).map(|(at, _)| &text[at + 1..]);
        let suffixes: Vec<_> = suffixes.filter(|suffix| !suffix.is_empty()).collect();
        let by_any = |limit| {
            let by_name = |name: &str| whole(limit, self.names.all(name));
            let by_suffix = || suffixes.iter().rev().find_map(|suffix| by_own_name(suffix).or_else(|| by_name(suffix)));
            by_name(location).or_else(|| by_url(limit)).or_else(by_suffix)
        };
        by_own_name(location)
            .or_else(|| Some(self.linked[from].get(url?)?.iter().take(2).map(|it| self.documents[*it]).collect()))
            .or_else(|| [Distance::Same, Distance::Direct].into_iter().find_map(by_url))
            .or_else(|| [Distance::Indirect, Distance::Unrelated].into_iter().find_map(by_any))
            .unwrap_or_default()
    }

    /// Follows an anchor or a JSON pointer.
    fn follow(&self, resource: usize, fragment: &str) -> Option<Located<'d>> {
        let mut tokens = fragment.split('/');
        if tokens.next() != Some("") {
            return Some(Located { json: self.all[resource].anchors.get(fragment)?, resource });
        }
        tokens.try_fold(Located { json: self.all[resource].root, resource }, |outer, token| {
            let inner = match outer.json {
                Json::Array(items) => items.get(token.parse::<usize>().ok()?),
                other => other.get(&token.replace("~1", "/").replace("~0", "~")),
            };
            Some(self.locate(inner?, outer.resource))
        })
    }
}
