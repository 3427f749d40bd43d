//! Builds the manual as a book with a search.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use milena_testkit::system;
use milena_testkit::tool::Tool::{MdBook, Tar};

use crate::packages::copy_contents;
use crate::{Part, Test};

pub(crate) fn tests() -> Vec<Test> {
    vec![Test::new("book", Part::Default, &[MdBook, Tar], |_| can_be_searched())]
}

/// Writes the book's pages to `out`. Its source is what the packages have, so that the links to the changelog, the
/// chart and the examples work as they do there.
pub fn build(out: &Path) -> Result<()> {
    let root = tempfile::tempdir()?;
    let source = root.path().join("src");
    fs::create_dir(&source)?;
    copy_contents(&source)?;
    fs::rename(source.join("docs/book.toml"), root.path().join("book.toml"))?;

    // mdBook wants the table of contents at the top, and shows it as the sidebar instead of a page.
    let contents = fs::read_to_string(source.join("docs/SUMMARY.md"))?;
    fs::write(source.join("SUMMARY.md"), contents.replace("](", "](docs/").replace("docs/../", ""))?;
    let readme = fs::read_to_string(source.join("README.md"))?;
    fs::write(source.join("README.md"), readme.replace("[The manual](docs/SUMMARY.md)", "The manual"))?;

    let mdbook = MdBook.find()?.join("bin/mdbook");
    system::run(Command::new(mdbook).arg("build").arg(root.path()).arg("--dest-dir").arg(out))
}

fn can_be_searched() -> Result<()> {
    let out = tempfile::tempdir()?;
    build(out.path())?;

    for file in ["index.html", "CHANGELOG.html", "docs/use/console.png", "deploy/alerts.yaml"] {
        ensure!(out.path().join(file).is_file(), "the book lacks {file}");
    }

    let mut index = String::new();
    for entry in fs::read_dir(out.path())? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("searchindex") {
            index += &fs::read_to_string(entry.path())?;
        }
    }
    ensure!(index.contains("docs/operate/disaster-recovery.html"), "the search does not know the manual's pages");
    Ok(())
}
