//! Fields of the stores' XML responses, which have no attributes and no nested elements of one name.

/// The raw content of each element with this name.
pub(crate) fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let end = format!("</{name}>");
    xml.split(&format!("<{name}>")).skip(1).filter_map(|rest| Some(rest.split_once(&end)?.0)).collect()
}

/// The text of the first element with this name.
pub(crate) fn text(xml: &str, name: &str) -> Option<String> {
    Some(quick_xml::escape::unescape(elements(xml, name).first()?).ok()?.into_owned())
}
