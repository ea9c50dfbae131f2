//! The variables of the developer's shell do not reach the code under test.

use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::environment::assert_passes_with;

#[tokio::test]
async fn a_node_gets_the_variables_of_its_test_and_no_others() {
    let builder = TestCluster::of(1).env(&[("OTEL_OF_THE_TEST", "1")]);
    let cluster = builder.start_ready().await;
    // One warning names all unknown variables.
    let warning = async || (cluster.count_log_lines(1, "OTEL_OF_THE_TEST") > 0).then_some(());
    cluster.until("a warning", warning).await;
    assert_eq!(cluster.count_log_lines(1, "OTEL_OF_THE_SHELL"), 0);
}

#[test]
fn tests_pass_in_a_shell_with_settings() {
    let shell = [
        ("SIDELOCK_CONFIG", "/missing/sidelock.yaml"),
        ("SIDELOCK_SOCKET_MODE", "invalid"),
        ("OTEL_OF_THE_SHELL", "1"),
    ];
    for test in [
        "environment::a_node_gets_the_variables_of_its_test_and_no_others",
        "files::options_are_read_as_typed",
        "flock::the_command_inherits_what_flock_passes_on",
    ] {
        assert_passes_with(test, &shell);
    }
}
