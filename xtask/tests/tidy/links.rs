//! Every link of the docs leads somewhere, in the repository, in the packages and in the book.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use milena_system_tests::packages::CONTENTS;

use crate::{files, project_files, root, sources};

/// Each Markdown file by its path in the repository.
fn pages() -> BTreeMap<String, String> {
    let mut found = project_files();
    found.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    // Its links are those of the page that is generated from it.
    found.retain(|path| !path.ends_with("configuration_head.md"));

    let mut pages = BTreeMap::new();
    for path in found {
        let name = path.strip_prefix(root()).expect("it is in the repository").display().to_string();
        pages.insert(name, fs::read_to_string(&path).expect("a page is text"));
    }
    pages
}

/// The lines outside the fenced code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut is_fenced = false;
    page.lines().filter(move |line| {
        is_fenced ^= line.trim_start().starts_with("```");
        !is_fenced
    })
}

/// The anchors of the headings, as GitHub and mdBook make them.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = prose(page).filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    let is_kept = |c: &char| c.is_alphanumeric() || "-_ ".contains(*c);
    headings.map(|text| text.chars().filter(is_kept).collect::<String>().to_lowercase().replace(' ', "-")).collect()
}

/// The targets of a page's relative links, as paths in the repository, each with its anchor or an empty one.
fn links(name: &str, page: &str) -> Vec<(String, String)> {
    let mut links = Vec::new();
    for outside_code in prose(page).flat_map(|line| line.split('`').step_by(2)) {
        let targets = outside_code.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        for target in targets.filter(|target| !target.contains("://")) {
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            links.push((resolve(name, path), anchor.to_owned()));
        }
    }
    links
}

fn resolve(page: &str, relative: &str) -> String {
    if relative.is_empty() {
        return page.to_owned();
    }

    let mut path: Vec<_> = page.split('/').collect();
    path.pop();
    for part in relative.split('/') {
        if part != ".." || path.pop().is_none() {
            path.push(part);
        }
    }
    path.join("/")
}

fn is_packaged(path: &str) -> bool {
    path.split('/').next().is_some_and(|first| CONTENTS.contains(&first))
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let pages = pages();
    let headings: BTreeMap<_, _> = pages.iter().map(|(name, page)| (name, anchors(page))).collect();

    let mut checked = 0;
    let mut broken = Vec::new();
    for (name, page) in &pages {
        for (path, anchor) in links(name, page) {
            // A book has no page for a directory.
            let exists = if is_packaged(name) {
                is_packaged(&path) && root().join(&path).is_file()
            } else {
                root().join(&path).exists()
            };
            let has_heading = anchor.is_empty() || headings.get(&path).is_some_and(|all| all.contains(&anchor));
            if !exists || !has_heading {
                broken.push(format!("{name}: {path}#{anchor}"));
            }
            checked += 1;
        }
    }
    assert!(checked > 0 && broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn the_table_of_contents_has_every_page_that_the_manual_links_to() {
    let pages = pages();
    let listed: BTreeSet<_> = links("docs/SUMMARY.md", &pages["docs/SUMMARY.md"]).into_iter().map(|it| it.0).collect();

    let linked = listed.iter().flat_map(|name| links(name, &pages[name])).map(|(path, _)| path);
    let in_folders = pages.keys().filter(|name| name.starts_with("docs/") && name.matches('/').count() > 1).cloned();
    let mut missing: BTreeSet<_> = linked.chain(in_folders).filter(|path| pages.contains_key(path)).collect();
    missing.retain(|path| !listed.contains(path) && path != "docs/SUMMARY.md");
    assert!(missing.is_empty(), "docs/SUMMARY.md lacks {missing:?}");
}

#[test]
fn the_pages_that_code_names_exist() {
    let mut deployed = Vec::new();
    files(&root().join("deploy"), &mut deployed);
    let deployed = deployed.iter().map(|path| fs::read_to_string(path).expect("a deployed file is text"));
    let texts = sources().into_iter().map(|(_, text)| text).chain(deployed);

    let pages = pages();
    for text in texts {
        for (start, _) in text.match_indices("docs/") {
            let word = text[start..].split(|c: char| !c.is_alphanumeric() && !"/-.".contains(c)).next();
            let path = word.unwrap_or_default().trim_end_matches('.');
            assert!(path.rsplit('.').next() != Some("md") || pages.contains_key(path), "{path} does not exist");
        }
    }
}

#[test]
fn every_alert_links_to_its_own_remedy() {
    let rules = fs::read_to_string(root().join("deploy/alerts.yaml")).expect("the alerts");
    let page = &pages()["docs/troubleshoot/alerts.md"];

    let rules: Vec<_> = rules.split("- alert: ").skip(1).collect();
    assert_eq!(rules.len(), page.matches("\n### ").count());
    for rule in rules {
        let name = rule.lines().next().expect("a rule has a name");
        assert!(rule.contains(&format!("runbook: docs/troubleshoot/alerts.md#{}\n", name.to_lowercase())), "{name}");

        let section = page.split("\n### ").find(|section| section.lines().next() == Some(name)).expect(name);
        assert!(section.contains("\n\n    ") && section.contains("\n\nCheck: "), "{name} lacks its command or check");
    }
}
