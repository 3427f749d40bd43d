//! The parts of a URL's path: `PREFIX/PAGE`, or `PREFIX/clusters/NAME/PAGE` if there are several clusters.
//!
//! The cluster is in the URL and not in a cookie, so that each tab stays with the cluster that it shows.

pub(crate) const CLUSTERS: &str = "/clusters";

/// Where a request leads.
pub(crate) struct Place<'r> {
    /// What precedes the page's path in the browser.
    pub(crate) base: String,
    /// The page's path.
    pub(crate) path: &'r str,
    /// Empty if the console has one cluster without a name.
    pub(crate) clusters: Vec<ClusterLink>,
}

#[derive(Clone)]
pub(crate) struct ClusterLink {
    pub(crate) name: String,
    pub(crate) base: String,
    pub(crate) is_current: bool,
}

impl<'r> Place<'r> {
    /// `path` is without the prefix.
    pub(crate) fn new<'n>(prefix: &str, path: &'r str, names: impl Iterator<Item = &'n str>) -> Self {
        let mut place = Self { base: prefix.to_owned(), path, clusters: Vec::new() };
        for name in names {
            let root = format!("{CLUSTERS}/{}", String::from_iter(form_urlencoded::byte_serialize(name.as_bytes())));
            let base = format!("{prefix}{root}");
            let page = below(path, &root);
            if let Some(page) = page {
                place.base.clone_from(&base);
                place.path = page;
            }
            place.clusters.push(ClusterLink { name: name.to_owned(), base, is_current: page.is_some() });
        }
        place
    }
}

/// The rest of `path`, if it starts with the segments of `parent`.
pub(crate) fn below<'p>(path: &'p str, parent: &str) -> Option<&'p str> {
    match path.strip_prefix(parent)? {
        "" => Some("/"),
        rest => rest.starts_with('/').then_some(rest),
    }
}
