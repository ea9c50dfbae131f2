//! Data directories in which a node has few permissions.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::test_cluster::TestCluster;

/// A node to which the modes of files apply, even if root runs the test.
fn unprivileged_node() -> TestCluster {
    let launcher: &[&str] = match rustix::process::geteuid().is_root() {
        true => &[
            "setpriv",
            "--bounding-set=-dac_override,-dac_read_search",
            "--inh-caps=-all",
        ],
        false => &[],
    };
    TestCluster::of(1).started_by(launcher).prepare()
}

#[tokio::test]
async fn a_node_starts_below_a_directory_that_it_cannot_list() {
    let mut cluster = unprivileged_node();
    let parent = cluster.data_dir(1);
    cluster.place_mut(1).data_dir.push("locks");
    fs::create_dir_all(cluster.data_dir(1)).unwrap();
    fs::set_permissions(&parent, Permissions::from_mode(0o111)).unwrap();
    cluster.start_founders();
    cluster.until_ready().await;
    fs::set_permissions(&parent, Permissions::from_mode(0o700)).unwrap();
}

#[tokio::test]
async fn a_lock_file_without_permission_is_not_reported_as_in_use() {
    let cluster = unprivileged_node();
    let database = cluster.data_dir(1).join("db");
    fs::create_dir_all(&database).unwrap();
    let file = fs::File::create(database.join("LOCK")).unwrap();
    file.set_permissions(Permissions::from_mode(0o400)).unwrap();
    let output = cluster.member_command(1, &[]).output_in_time().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("LOCK: Permission denied"), "{error}");
}
