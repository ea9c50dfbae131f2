//! The commands of operators against `sidelock dev`. `pods/dev_defaults.rs` tries the default ports.

use crate::operate::Dev;

fn succeeds(dev: &Dev, arguments: &[&str]) -> String {
    let output = dev.run_command(&[arguments, &["--core-url", &dev.core_url]].concat());
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn each_of_several_processes_serves_operators_at_the_address_that_it_prints() {
    let (one, other) = (Dev::start(&[]), Dev::start(&[]));
    assert!(one.core_url.starts_with("http://127.0.0.1:"));
    assert!(succeeds(&one, &["cluster", "status"]).contains("leader"));
    succeeds(&one, &["locks", "close", "db/", "--reason", "a test"]);
    let take = ["run", "--nonblock", "db/1", "--", "true"];
    assert_eq!(one.run_command(&take).status.code(), Some(1));
    assert_eq!(other.run_command(&take).status.code(), Some(0));
}
