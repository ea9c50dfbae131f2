//! The files of the web page `/ui`, compiled into the program.

/// Allows only files of the page's own origin, no inline scripts or styles, and no frames, so that neither text from an
/// app nor an enclosing page can press a button.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
     connect-src 'self'; img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The headers of every file, except `Content-Type`.
pub const HEADERS: &[(&str, &str)] = &[
    ("content-security-policy", CONTENT_SECURITY_POLICY),
    ("cache-control", "no-cache"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
];

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JS: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// Builds the table from file names.
macro_rules! files {
    ($($name:literal $media_type:ident,)*) => {
        &[$(($name, $media_type, include_bytes!(concat!("web/", $name)).as_slice())),*]
    };
}

/// The path below `/ui/`, the media type and the contents of every file. `main.js` loads the others.
const FILES: &[(&str, &str, &[u8])] = files![
    "index.html" HTML,
    "style.css" CSS,
    "timeline.css" CSS,
    "icon.svg" SVG,
    "main.js" JS,
    "overview-stream.js" JS,
    "selected-lock.js" JS,
    "api.js" JS,
    "dom.js" JS,
    "format.js" JS,
    "table.js" JS,
    "graph.js" JS,
    "graph-layout.js" JS,
    "url-state.js" JS,
    "views.js" JS,
    "lock-history.js" JS,
    "claim-names.js" JS,
    "identity.js" JS,
    "inert-text.js" JS,
    "outage.js" JS,
    "timeline/feed.js" JS,
    "timeline/spans.js" JS,
    "timeline/lanes.js" JS,
    "timeline/local-queues.js" JS,
    "timeline/coverage.js" JS,
    "timeline/labels.js" JS,
    "timeline/chart.js" JS,
    "timeline/details.js" JS,
    "timeline/ranking.js" JS,
    "timeline/gestures.js" JS,
    "panels/timeline.js" JS,
    "panels/header.js" JS,
    "panels/search.js" JS,
    "panels/held-locks.js" JS,
    "panels/lock.js" JS,
    "panels/break-dialog.js" JS,
    "panels/cluster.js" JS,
    "panels/sidecar.js" JS,
    "panels/sessions.js" JS,
    "panels/deadlocks.js" JS,
    "panels/lock-order.js" JS,
    "panels/contention.js" JS,
    "panels/wait-graph.js" JS,
    "panels/consents.js" JS,
    "panels/drain-dialog.js" JS,
    "panels/replay.js" JS,
    "panels/status-line.js" JS,
    "panels/facts.js" JS,
];

/// Finds the media type and contents of a file by its path below `/ui`. The empty path is the page itself.
pub fn find_file(path: &str) -> Option<(&'static str, &'static [u8])> {
    let name = match path.strip_prefix('/').unwrap_or(path) {
        "" => "index.html",
        name => name,
    };
    let found = FILES.iter().find(|(known, _, _)| *known == name)?;
    Some((found.1, found.2))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn text(bytes: &'static [u8]) -> &'static str {
        std::str::from_utf8(bytes).expect("every file of the page is text")
    }

    #[test]
    fn the_page_is_found_with_and_without_a_slash() {
        for path in ["", "/", "index.html", "/index.html"] {
            let (media_type, bytes) = find_file(path).expect("the page");
            assert_eq!(media_type, HTML);
            assert!(text(bytes).starts_with("<!doctype html>"), "{path}");
        }
        assert!(find_file("files.rs").is_none());
        assert!(find_file("../lib.rs").is_none());
    }

    #[test]
    fn every_file_of_the_folder_is_served() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
        for folder in ["", "panels", "timeline"] {
            let entries = std::fs::read_dir(root.join(folder)).expect("the folder of the page");
            for entry in entries.map(|entry| entry.expect("an entry").path()) {
                let name = entry.strip_prefix(&root).expect("below the root");
                let name = name.to_str().expect("UTF-8");
                assert!(
                    entry.is_dir() || name.ends_with(".rs") || find_file(name).is_some(),
                    "{name} is not in FILES"
                );
            }
        }
    }

    #[test]
    fn every_file_that_the_page_loads_is_served() {
        for (name, _, bytes) in FILES {
            // The page refers to its files only by `./`, `../` and `/ui/`.
            for quoted in text(bytes).split(['\'', '"', '\n']) {
                let target = match quoted.rsplit_once('/') {
                    Some(("/ui", last)) if last != "live" => last.to_owned(),
                    Some((".", last)) if name.starts_with("panels/") => format!("panels/{last}"),
                    Some((".", last)) if name.starts_with("timeline/") => {
                        format!("timeline/{last}")
                    }
                    Some(("../timeline", last)) => format!("timeline/{last}"),
                    Some(("." | "..", last)) => last.to_owned(),
                    Some(("./panels", last)) => format!("panels/{last}"),
                    _ => continue,
                };
                assert!(
                    find_file(&target).is_some(),
                    "{name} loads {target}, which is not served"
                );
            }
        }
    }

    #[test]
    fn there_are_no_inline_scripts_and_no_html_from_strings() {
        let (_, page) = find_file("").expect("the page");
        for word in [" style=", "<style", " onclick=", "<script>"] {
            assert!(!text(page).contains(word), "{word} in the page");
        }
        for (name, _, bytes) in FILES.iter().filter(|(_, kind, _)| *kind == JS) {
            for word in [
                "innerHTML",
                "outerHTML",
                "insertAdjacentHTML",
                "document.write",
                "eval(",
            ] {
                assert!(!text(bytes).contains(word), "{word} in {name}");
            }
        }
    }
}
