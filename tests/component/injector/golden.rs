//! Compares whole pods with files in `pods/`: `NAME.yaml` is a pod before the injection, `NAME.out.yaml` the outcome, the
//! warnings and the pod after it. `SIDELOCK_REWRITE=1 cargo test --test injector golden` updates the latter.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use sidelock::injector::settings::DefaultPortExclusions;

use crate::support::{review, settings, submit};

#[test]
fn injected_pods_match_the_files() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/component/injector/pods");
    let rewrite = std::env::var_os("SIDELOCK_REWRITE").is_some();
    let paths = input_files(&folder);
    assert!(paths.len() >= 8, "only {} pods", paths.len());
    for path in paths {
        let text = std::fs::read_to_string(&path).expect("a pod");
        let pod: Value = serde_yaml_ng::from_str(&text).expect("YAML");
        let out = path.with_extension("out.yaml");
        let actual = render_injected(&pod);
        if rewrite {
            std::fs::write(&out, &actual).expect("written");
        }
        let expected = std::fs::read_to_string(&out).unwrap_or_default();
        assert_eq!(actual, expected, "{}", out.display());
    }
}

fn input_files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("a folder");
    let mut paths: Vec<PathBuf> = entries
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| {
            let name = path.to_string_lossy();
            name.ends_with(".yaml") && !name.ends_with(".out.yaml")
        })
        .collect();
    paths.sort();
    paths
}

fn render_injected(pod: &Value) -> String {
    let mut settings = settings();
    settings.default_exclusions = DefaultPortExclusions {
        outbound: "4567,4568".to_owned(),
        inbound: "4567,4568".to_owned(),
    };
    let reviewed = submit(&review(pod, "shop"), &settings);
    let mut injected = reviewed.pod;
    let mark = &mut injected["metadata"]["annotations"]["sidelock.dev/injected"];
    if !mark.is_null() {
        assert_eq!(*mark, env!("CARGO_PKG_VERSION"));
        *mark = json!("VERSION");
    }
    let warnings: String = reviewed
        .warnings
        .iter()
        .map(|warning| format!("# {warning}\n"))
        .collect();
    let outcome = reviewed.outcome;
    let pod = serde_yaml_ng::to_string(&injected).expect("YAML");
    format!("# {outcome:?}\n{warnings}{pod}")
}
