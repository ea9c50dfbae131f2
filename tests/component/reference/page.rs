//! Pages with generated parts, which stand between `<!-- NAME:start -->` and `<!-- NAME:end -->`.

use std::path::PathBuf;

pub fn root() -> PathBuf {
    env!("CARGO_MANIFEST_DIR").into()
}

/// Fails unless the page has these parts. With `REWRITE=1`, writes them first.
pub fn assert_current(name: &str, parts: &[(&str, String)]) {
    let path = root().join("docs/reference").join(name);
    let read = || std::fs::read_to_string(&path).expect("the page is in the repository");
    let wanted = parts
        .iter()
        .fold(read(), |page, (part, text)| replace_part(&page, part, text));
    if std::env::var("REWRITE").is_ok_and(|value| value == "1") {
        std::fs::write(&path, &wanted).expect("a writable page");
    }
    let page = read();
    let difference = page
        .lines()
        .zip(wanted.lines())
        .find(|(is, wanted)| is != wanted);
    assert!(
        page == wanted,
        "docs/reference/{name} differs from the code; run `make reference`. Page and code: {difference:#?}"
    );
}

fn replace_part(page: &str, name: &str, text: &str) -> String {
    let start = format!("<!-- {name}:start -->\n");
    let end = format!("<!-- {name}:end -->");
    let (before, rest) = page.split_once(&start).expect("the page has the marker");
    let (_, after) = rest.split_once(&end).expect("the page has the marker");
    format!("{before}{start}{text}{end}{after}")
}

pub fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// A row of a Markdown table.
pub fn row(cells: &[&str]) -> String {
    let cells: Vec<String> = cells
        .iter()
        .map(|cell| one_line(cell).replace('|', "\\|"))
        .collect();
    format!("| {} |\n", cells.join(" | "))
}
