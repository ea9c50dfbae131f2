//! Whether the relative links of all Markdown pages lead to a file, and to a heading in it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::root;

/// Folders in which builds put the pages of other projects.
const BUILD_OUTPUT: [&str; 5] = ["node_modules", "target", "dist", "build", "venv"];

/// All Markdown files in and below a folder.
pub fn pages(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in folder.read_dir().expect("the folder exists") {
        let entry = entry.expect("the folder is readable");
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
        if is_folder && !name.starts_with('.') && !BUILD_OUTPUT.contains(&name.as_str()) {
            found.extend(pages(&entry.path()));
        } else if name.ends_with(".md") {
            found.push(entry.path());
        }
    }
    found
}

pub fn read(page: &Path) -> String {
    std::fs::read_to_string(page).expect("the page is readable")
}

fn relative_links(text: &str) -> Vec<String> {
    let links = Parser::new_ext(text, Options::ENABLE_TABLES).filter_map(|event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
            Some(dest_url.to_string())
        }
        _ => None,
    });
    links.filter(|link| !link.contains(':')).collect()
}

/// The anchors of all headings, as GitHub forms them.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut title = String::new();
    for event in Parser::new(text) {
        match event {
            Event::Start(Tag::Heading { .. }) => title.clear(),
            Event::Text(text) | Event::Code(text) => title.push_str(&text),
            Event::End(TagEnd::Heading(_)) => {
                let mut first = title.to_lowercase().replace(' ', "-");
                first.retain(|it| it.is_alphanumeric() || "-_".contains(it));
                let (mut anchor, mut repeats) = (first.clone(), 0);
                while !anchors.insert(anchor) {
                    repeats += 1;
                    anchor = format!("{first}-{repeats}");
                }
            }
            _ => {}
        }
    }
    anchors
}

fn leads_somewhere(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        file => page.with_file_name(file),
    };
    match anchor {
        "" => target.exists(),
        anchor => target.is_file() && anchors(&read(&target)).contains(anchor),
    }
}

#[test]
fn every_relative_link_leads_to_a_file_and_a_heading() {
    let mut broken = Vec::new();
    for page in pages(root()) {
        for link in relative_links(&read(&page)) {
            if !leads_somewhere(&page, &link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

#[test]
fn missing_files_and_headings_are_noticed() {
    let readme = root().join("README.md");
    assert!(pages(root()).contains(&readme));
    let text = "[a](#sidelock) [b](#none) ![c](none.png) [d](docs/safety.md#none) `[e](code)` [f](https://example.org)";
    let mut links = relative_links(text);
    links.retain(|link| !leads_somewhere(&readme, link));
    assert_eq!(links, ["#none", "none.png", "docs/safety.md#none"]);
    let found = anchors("# A `b_c`, d\n```\n# comment\n```\n## A b_c d\n");
    assert_eq!(Vec::from_iter(found), ["a-b_c-d", "a-b_c-d-1"]);
}

#[test]
fn pages_and_headings_that_releases_name_exist() {
    let readme = root().join("README.md");
    let lines = include_str!("released_links.txt").lines();
    for link in lines.filter(|line| !line.starts_with('#')) {
        assert!(leads_somewhere(&readme, link), "{link} is missing");
    }
}

#[test]
fn the_table_of_contents_lists_every_page_for_users() {
    let docs = root().join("docs");
    let listed = relative_links(&read(&docs.join("README.md")));
    for folder in ["guide", "operate", "reference"] {
        for page in pages(&docs.join(folder)) {
            let is_listed = listed.iter().any(|link| docs.join(link) == page);
            assert!(is_listed, "docs/README.md lacks {}", page.display());
        }
    }
}
