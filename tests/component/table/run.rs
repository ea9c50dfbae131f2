//! Runs the scripts in this folder. They show operators and developers how the lock table behaves.

use sidelock_testkit::table::script;

use std::path::Path;

#[test]
fn scripts_show_what_the_table_does() {
    script::run_all(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/component/table"),
        None,
    );
}
