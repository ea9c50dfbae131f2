//! Without certificates, other machines can connect only if the user allows it.

use std::process::Output;

use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::environment::clean_command;

fn core(args: &[&str]) -> Output {
    let dir = tempfile::tempdir().expect("a folder");
    clean_command(env!("CARGO_BIN_EXE_sidelock"))
        .args([
            "core",
            "--node-id",
            "1",
            "--peers",
            "1=192.0.2.1:5626",
            "--data-dir",
        ])
        .arg(dir.path().join("data"))
        .args(args)
        .output_in_time()
        .expect("it runs")
}

#[test]
fn a_node_does_not_listen_beyond_loopback_without_certificates() {
    for args in [
        ["--grpc", "0.0.0.0:0", "--http", "127.0.0.1:0"],
        ["--grpc", "127.0.0.1:0", "--http", "[::]:0"],
        ["--grpc", "192.0.2.1:0", "--http", "127.0.0.1:0"],
    ] {
        let output = core(&args);
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(64), "{message}");
        assert!(
            message.contains("--insecure-plaintext") && message.contains("sidelock certs"),
            "{message}"
        );
    }
    // With the option it tries to listen, and fails: this machine does not have that address.
    let output = core(&[
        "--grpc",
        "192.0.2.1:5626",
        "--http",
        "127.0.0.1:0",
        "--insecure-plaintext",
    ]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}

#[test]
fn a_sidecar_listens_beyond_this_machine_only_with_the_option() {
    let sidelock = |args: &[&str]| {
        let output = clean_command(env!("CARGO_BIN_EXE_sidelock"))
            .args(args)
            .output_in_time()
            .expect("it runs");
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.code(), message)
    };
    for command in [
        &["sidecar", "--core", "127.0.0.1:1", "--http"][..],
        &["dev", "--http"],
    ] {
        for address in ["0.0.0.0:0", "[::]:0", "192.0.2.1:5625"] {
            let (code, message) = sidelock(&[command, &[address]].concat());
            assert_eq!(code, Some(64), "{message}");
            assert!(message.contains("--insecure-plaintext"), "{message}");
        }
        // With the option it tries to listen, and fails: this machine does not have that address.
        let (code, message) =
            sidelock(&[command, &["192.0.2.1:5625", "--insecure-plaintext"]].concat());
        assert_eq!(code, Some(1), "{message}");
    }
}

#[test]
fn incomplete_tls_options_are_a_usage_error() {
    for args in [
        vec!["--tls-cert", "a"],
        vec!["--tls-cert", "a", "--tls-key", "b"],
        vec!["--tls-ca", "a"],
        vec!["--rules", "a"],
        vec![
            "--tls-cert",
            "/nowhere",
            "--tls-key",
            "/nowhere",
            "--tls-ca",
            "/nowhere",
        ],
    ] {
        let output = core(&args);
        assert_eq!(output.status.code(), Some(64), "{args:?}: {output:?}");
    }
}

#[test]
fn certs_writes_private_keys_that_only_the_owner_can_read() {
    let dir = tempfile::tempdir().expect("a folder");
    let certs = || {
        clean_command(env!("CARGO_BIN_EXE_sidelock"))
            .args([
                "certs",
                "--sidecar",
                "spiffe://example.org/ns/shop/sa/till,ops",
                "--out",
            ])
            .arg(dir.path())
            .output_in_time()
            .expect("it runs")
    };
    assert!(certs().status.success());
    let mut files: Vec<String> = std::fs::read_dir(dir.path())
        .expect("a folder")
        .map(|entry| {
            entry
                .expect("a file")
                .file_name()
                .to_string_lossy()
                .into_owned()
        })
        .collect();
    files.sort();
    let expected = [
        "ca-key.pem",
        "ca.pem",
        "core-key.pem",
        "core.pem",
        "ops-key.pem",
        "ops.pem",
        "till-key.pem",
        "till.pem",
    ];
    assert_eq!(files, expected);
    use std::os::unix::fs::PermissionsExt;
    let key = std::fs::metadata(dir.path().join("core-key.pem")).expect("a file");
    assert_eq!(key.permissions().mode() & 0o777, 0o600);
    let again = certs();
    assert_eq!(again.status.code(), Some(1), "{again:?}");
}
