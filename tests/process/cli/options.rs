//! Options: precedence of flags, environment and config file, and error messages.

use std::process::{Output, Stdio};

use sidelock::tls::credentials::{CredentialFiles, Credentials};
use sidelock_testkit::cluster::child::{TimedChild, TimedCommand};
use sidelock_testkit::environment::has_passed_in_clean_process;

use crate::fake_sidecar::sidelock;

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Starts a server that sends this response to each request. Returns its URL.
fn respond_with(response: &'static str) -> String {
    use std::io::{Read, Write};
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            // Otherwise the client could send its next request on a connection that is closing.
            let response = response.replacen("\r\n", "\r\nconnection: close\r\n", 1);
            std::thread::spawn(move || {
                drop(stream.read(&mut [0; 4096]));
                drop(stream.write_all(response.as_bytes()));
                // To close with a part of the request unread would reset the connection.
                drop(stream.shutdown(std::net::Shutdown::Write));
                drop(std::io::copy(&mut stream, &mut std::io::sink()));
            });
        }
    });
    url
}

#[test]
fn definition_is_sound_and_no_flag_ends_in_port() {
    let command = sidelock::cli::clap_command();
    command.clone().debug_assert();
    let mut left = vec![command];
    while let Some(command) = left.pop() {
        for argument in command.get_arguments() {
            for name in argument.get_long_and_visible_aliases().unwrap_or_default() {
                assert!(!name.ends_with("port"), "Kubernetes would set --{name}");
            }
        }
        left.extend(command.get_subcommands().cloned());
    }
}

#[test]
fn flag_beats_environment_beats_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("run.yaml");
    // Nothing listens on these ports of 127.0.0.0/8; the message names the one that was tried.
    std::fs::write(&file, "url: http://127.0.0.3:1\n").expect("a file");
    let tried = |environment: Option<&str>, flag: Option<&str>| {
        let mut command = sidelock();
        command.arg("run").arg("--config").arg(&file);
        if let Some(url) = environment {
            command.env("SIDELOCK_URL", url);
        }
        if let Some(url) = flag {
            command.args(["--url", url]);
        }
        let output = command
            .args(["x", "true"])
            .output_in_time()
            .expect("it runs");
        assert_eq!(output.status.code(), Some(69), "{}", text(&output));
        text(&output)
    };
    assert!(tried(None, None).contains("127.0.0.3"));
    assert!(tried(Some("http://127.0.0.4:1"), None).contains("127.0.0.4"));
    let flag = tried(Some("http://127.0.0.4:1"), Some("http://127.0.0.5:1"));
    assert!(flag.contains("127.0.0.5"), "{flag}");
}

#[test]
fn a_file_supplies_required_options_lists_and_switches() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("core.yaml");
    let refused = |text_of_file: &str| {
        std::fs::write(&file, text_of_file).expect("a file");
        let output = sidelock()
            .arg("core")
            .arg("--config")
            .arg(&file)
            .output_in_time()
            .expect("it runs");
        assert_eq!(output.status.code(), Some(64), "{}", text(&output));
        text(&output)
    };
    // Values of the file pass the same checks as flags.
    assert!(refused("node-id: 0\ndata-dir: d\n").contains("1 to 65535"));
    assert!(refused("node_id: 1\ndata-dir: d\npeers: [1=a:1, 2=b]\n").contains("NUMBER=HOST:PORT"));
    let unknown = refused("node-id: 1\nnode: 2\n");
    assert!(
        unknown.contains("`node`") && unknown.contains("data-dir"),
        "{unknown}"
    );
    assert!(refused("node-id: {a: 1}\n").contains("node-id"));
    assert!(refused("- 1\n").contains("core.yaml"));
    assert!(refused("# nothing\n").contains("--data-dir"));
}

#[test]
fn peers_must_have_different_ids_and_addresses() {
    let directory = tempfile::tempdir().expect("a directory");
    let data = directory.path().join("data");
    for (peers, word) in [
        ("1=a:1,1=b:1", "node 1 is named twice"),
        ("1=a:1,2=a:1", "nodes 1 and 2 have the same address"),
    ] {
        let mut command = sidelock();
        let command = command.args(["core", "--node-id", "1", "--peers", peers]);
        let output = command.arg("--data-dir").arg(&data).output_in_time();
        let output = output.expect("it runs");
        assert_eq!(output.status.code(), Some(64), "{}", text(&output));
        assert!(text(&output).contains(word), "{}", text(&output));
        assert!(!data.exists(), "nothing was opened");
    }
}

#[test]
fn a_config_file_of_the_environment_may_have_options_of_other_commands() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("sidecar.yaml");
    let run = |text_of_file: &str, flag: bool| {
        std::fs::write(&file, text_of_file).expect("a file");
        let mut command = sidelock();
        match flag {
            true => command.arg("--config").arg(&file),
            false => command.env("SIDELOCK_CONFIG", &file),
        };
        let command = command.args(["run", "x", "true"]);
        let output = command.output_in_time().expect("it runs");
        (output.status.code(), text(&output))
    };
    // `run` uses `url` and ignores the option of another command.
    let (code, message) = run("core: [a:1]\nurl: http://127.0.0.3:1\n", false);
    assert_eq!(code, Some(69), "{message}");
    assert!(message.contains("127.0.0.3"), "{message}");
    let (code, message) = run("core: [a:1]\n", true);
    assert_eq!(
        code,
        Some(64),
        "with --config, all options must belong to the command: {message}"
    );
    let (code, message) = run("cores: [a:1]\n", false);
    assert_eq!(code, Some(64), "no command has this option: {message}");
    assert!(message.contains("`cores`"), "{message}");
}

#[test]
fn boolean_variables_accept_yes_no_and_similar() {
    let directory = tempfile::tempdir().expect("a directory");
    let started = |switch: &str| {
        let output = sidelock()
            .args(["core", "--node-id", "1", "--data-dir"])
            .arg(directory.path().join("data"))
            .args(["--tls-cert", "none.pem", "--tls-key", "none.pem"])
            .args(["--tls-ca", "none.pem"])
            .env("SIDELOCK_INSECURE_PLAINTEXT", switch)
            .output_in_time()
            .expect("it runs");
        assert_eq!(output.status.code(), Some(64), "{}", text(&output));
        text(&output)
    };
    for switch in ["false", "0", "no", "true", "1", "yes"] {
        assert!(started(switch).contains("none.pem"), "{switch}");
    }
    assert!(started("perhaps").contains("not a boolean"));
}

#[test]
fn certs_issues_missing_certificates_and_overwrites_no_files() {
    let directory = tempfile::tempdir().expect("a directory");
    let out = directory.path().join("tls");
    let made = |more: &[&str]| {
        let mut command = sidelock();
        let command = command.args(["certs", "--out"]).arg(&out).args(more);
        command.output_in_time().expect("it runs").status.code()
    };
    let authority = || std::fs::read(out.join("ca.pem")).expect("it is there");
    assert_eq!(made(&["--if-absent"]), Some(0));
    let first = authority();
    assert_eq!(made(&["--if-absent"]), Some(0));
    assert_eq!(made(&[]), Some(1), "nothing is overwritten");
    assert_eq!(made(&["--sidecar", "sidecar,another"]), Some(0));
    assert_eq!(made(&["--sidecar", "spiffe://a/another,third"]), Some(1));
    let new_host = ["--host", "core-4.example", "--sidecar", "third"];
    for file in ["core.pem", "core-key.pem"] {
        assert_eq!(made(&new_host), Some(1), "{file} is in the way");
        assert!(!out.join("third.pem").exists());
        std::fs::remove_file(out.join(file)).unwrap();
    }
    assert_eq!(made(&new_host), Some(0));
    assert_eq!(authority(), first);
    for name in ["core", "sidecar", "another", "third"] {
        let own = (
            out.join(format!("{name}.pem")),
            out.join(format!("{name}-key.pem")),
        );
        let files = CredentialFiles {
            certificate_and_key: Some(own),
            authorities: out.join("ca.pem"),
        };
        let loaded = Credentials::load(&files).unwrap();
        assert!(
            loaded.authority_of(&loaded.own_chain().unwrap()).is_some(),
            "{name}"
        );
    }
    std::fs::copy(out.join("core-key.pem"), out.join("ca-key.pem")).unwrap();
    assert_eq!(
        made(&["--sidecar", "fourth"]),
        Some(1),
        "the key is not the authority's"
    );
}

#[test]
fn certs_refuses_two_identities_with_the_same_file_name() {
    let directory = tempfile::tempdir().expect("a directory");
    let out = directory.path().join("tls");
    for clash in ["core", "ca", "core-key", "a/till,b/till", "a,a", "a/"] {
        let mut command = sidelock();
        let command = command
            .args(["certs", "--sidecar", clash, "--out"])
            .arg(&out);
        let output = command.output_in_time().expect("it runs");
        assert_eq!(output.status.code(), Some(64), "{clash}: {}", text(&output));
        assert!(!out.exists(), "{clash}");
    }
}

#[test]
fn wrong_usage_exits_with_64_and_help_with_0() {
    for arguments in [
        &[][..],
        &["nonsense"],
        &["run"],
        &["run", "x"],
        &["run", "-w", "-1", "x", "true"],
        &["run", "-n", "-w", "1", "x", "true"],
        &["run", "-p", "3/2", "x", "true"],
        &["run", "-p", "1/2", "-s", "x", "true"],
        &["run", "--ttl", "499ms", "x", "true"],
        &["run", "--url", "ftp://x", "x", "true"],
        &["sidecar"],
        &["sidecar", "--core", "nowhere"],
        &["dev", "--http", "5625"],
        &["cluster", "add", "one"],
        &["cluster", "add", "0"],
        &["locks", "list", "--limit", "0"],
        &["claims", "list", "--limit", "0"],
        &["cluster", "transfer", "0"],
    ] {
        let output = sidelock()
            .args(arguments)
            .output_in_time()
            .expect("it runs");
        assert_eq!(
            output.status.code(),
            Some(64),
            "{arguments:?}: {}",
            text(&output)
        );
    }
    for arguments in [
        &["--help"][..],
        &["run", "--help"],
        &["--version"],
        &["version"],
    ] {
        let output = sidelock()
            .args(arguments)
            .output_in_time()
            .expect("it runs");
        assert_eq!(
            output.status.code(),
            Some(0),
            "{arguments:?}: {}",
            text(&output)
        );
        assert!(!output.stdout.is_empty());
    }
}

#[test]
fn an_error_after_a_redirect_names_both_servers() {
    let url = respond_with(
        "HTTP/1.1 307 X\r\nlocation: http://127.0.0.3:1/v1/cluster/transfer\r\ncontent-length: 0\r\n\r\n",
    );
    let output = sidelock()
        .args(["cluster", "transfer", "--core-url", &url])
        .output_in_time()
        .expect("it runs");
    assert_eq!(output.status.code(), Some(69), "{}", text(&output));
    let message = format!("the core at http://127.0.0.3:1, to which {url} redirected: ");
    assert!(text(&output).contains(&message), "{}", text(&output));
}

#[test]
fn lists_that_are_not_current_come_with_a_note() {
    let url = respond_with(
        "HTTP/1.1 200 OK\r\nsidelock-mode: normal\r\nsidelock-consistency: cached\r\nage: 3\r\n\
         content-length: 12\r\n\r\n{\"items\":[]}",
    );
    let output = sidelock()
        .args(["locks", "list", "--url", &url])
        .output_in_time();
    let output = output.expect("it runs");
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    let message = "this answer is cached, at most 3.0 s old";
    assert!(text(&output).contains(message), "{}", text(&output));
}

#[test]
fn a_wait_rides_through_a_proxy_without_a_sidecar_but_not_through_its_refusal() {
    for (answer, is_outage) in [
        (
            "HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n",
            true,
        ),
        ("HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n", false),
    ] {
        let url = respond_with(answer);
        let arguments = ["acquire", "-w", "2", "job", "--url", &url];
        let output = sidelock()
            .args(arguments)
            .output_in_time()
            .expect("it runs");
        let text = text(&output);
        assert_eq!(output.status.code(), Some(69), "{text}");
        assert_eq!(text.contains("trying again"), is_outage, "{text}");
        // The proxy may have forwarded the claim.
        assert_eq!(text.contains("`sidelock release "), is_outage, "{text}");
    }
}

#[test]
fn whatever_is_no_answer_of_a_sidecar_exits_with_69() {
    for answer in [
        // A page, of a web server and of a proxy with nobody behind it.
        "HTTP/1.1 200 OK\r\ncontent-length: 13\r\n\r\n<html></html>",
        "HTTP/1.1 502 Bad Gateway\r\ncontent-length: 13\r\n\r\n<html></html>",
        // A core, and another service with a JSON API.
        "HTTP/1.1 404 Not Found\r\ncontent-length: 20\r\n\r\n{\"code\":\"not-found\"}",
        "HTTP/1.1 200 OK\r\ncontent-length: 12\r\n\r\n{\"items\":[]}",
        "HTTP/1.1 204 No Content\r\n\r\n",
        "HTTP/1.1 302 Found\r\nlocation: http://127.0.0.3:1/\r\ncontent-length: 0\r\n\r\n",
        // An endless one.
        "HTTP/1.1 200 OK\r\n\r\n{",
        // Half an answer of a sidecar, and one that is cut off where nobody can see it.
        "HTTP/1.1 200 OK\r\nsidelock-mode: normal\r\ncontent-length: 99\r\n\r\n{\"items\":",
        "HTTP/1.1 200 OK\r\nsidelock-mode: normal\r\n\r\n{\"items\":",
        "HTTP/1.1 200 OK\r\nsidel",
        // TLS, SSH, and a service that hangs up.
        "\u{15}\u{3}\u{3}\0\u{2}\u{2}\u{46}",
        "SSH-2.0-OpenSSH_9.2p1\r\n",
        "",
    ] {
        let url = respond_with(answer);
        for arguments in [
            &["run", "-n", "-E", "0", "x", "echo", "ran"][..],
            &["run", "x", "echo", "ran"],
            &["locks", "list"],
            &["locks", "get", "x"],
            &["locks", "why", "x"],
            &["locks", "verify", "x", "1"],
            &["locks", "break", "x", "--reason", "a test"],
            &["claims", "list"],
            &["drain"],
        ] {
            let output = sidelock()
                .args(arguments)
                .env("SIDELOCK_URL", &url)
                .output_in_time();
            let output = output.expect("it runs");
            let case = format!("{arguments:?}, {answer:?}: {output:?}");
            assert_eq!(output.status.code(), Some(69), "{case}");
            assert!(output.stdout.is_empty(), "{case}");
            assert!(text(&output).contains(&url), "{case}");
        }
        let healthy = sidelock().args(["healthcheck", &url]).output_in_time();
        let code = healthy.expect("it runs").status.code();
        assert_eq!(code, Some(1), "{answer:?}");
    }
}

#[test]
fn cluster_commands_detect_that_the_server_is_a_sidecar() {
    let url = respond_with(
        "HTTP/1.1 404 X\r\nsidelock-mode: normal\r\ncontent-length: 20\r\n\r\n{\"code\":\"not-found\"}",
    );
    let status = sidelock()
        .args(["cluster", "status", "--core-url", &url])
        .output_in_time();
    let status = status.expect("it runs");
    assert_eq!(status.status.code(), Some(69), "{status:?}");
    assert!(text(&status).contains("--core-url"), "{status:?}");
}

#[test]
fn errors_repeat_the_url_as_it_was_given() {
    for (arguments, code, word) in [
        (
            &["cluster", "status", "--core-url", "https://a:1"][..],
            64,
            "--tls-ca",
        ),
        (&["healthcheck", "https://127.0.0.1:1"], 64, "--tls-ca"),
        (
            &["claims", "list", "--url", "https://a:1"],
            64,
            "plain HTTP",
        ),
        (
            &["claims", "list", "--url", "unix:/nowhere/socket"],
            69,
            "unix:/nowhere/socket",
        ),
    ] {
        let output = sidelock()
            .args(arguments)
            .output_in_time()
            .expect("it runs");
        let message = text(&output);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {message}");
        assert!(message.contains(word), "{arguments:?}: {message}");
    }
}

#[test]
fn completion_names_every_command() {
    for shell in ["bash", "zsh", "fish"] {
        let output = sidelock()
            .args(["completion", shell])
            .output_in_time()
            .expect("it runs");
        let script = String::from_utf8_lossy(&output.stdout);
        for name in [
            "dev", "core", "sidecar", "run", "locks", "claims", "cluster",
        ] {
            assert!(script.contains(name), "{shell}: {name}");
        }
    }
}

#[test]
fn a_closed_stdout_is_not_an_error() {
    for arguments in [&["completion", "bash"][..], &["version"]] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let child = sidelock()
            .args(arguments)
            .stdout(writer)
            .stderr(Stdio::piped())
            .spawn();
        let output = child.expect("it starts").output_in_time();
        let output = output.expect("it runs");
        assert_eq!(output.status.code(), Some(0), "{}", text(&output));
        assert_eq!(text(&output), "");
    }
}

#[test]
fn a_command_without_its_group_gets_the_whole_command() {
    for (typed, tip) in [
        (&["status"][..], "'cluster status', 'fleet status'"),
        (&["why", "a"], "'locks why'"),
        (&["break", "a"], "'locks break'"),
        (&["list"], "'locks list'"),
        (&["aquire"], "'acquire'"),
    ] {
        let output = sidelock().args(typed).output_in_time().unwrap();
        assert_eq!(output.status.code(), Some(64));
        let text = text(&output);
        assert!(text.contains(tip), "{text}");
        assert!(
            !text.contains("backup") && !text.contains("history"),
            "{text}"
        );
    }
}

#[test]
fn the_help_of_each_server_says_how_to_turn_tracing_on() {
    for command in ["dev", "sidecar", "core"] {
        let output = sidelock().args([command, "--help"]).output_in_time();
        let help = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(help.contains("OTEL_EXPORTER_OTLP_ENDPOINT"), "{help}");
    }
}

#[test]
fn the_first_help_starts_with_valid_examples() {
    if has_passed_in_clean_process() {
        return;
    }
    let help = sidelock().arg("--help").output_in_time().unwrap().stdout;
    let help = String::from_utf8(help).unwrap();
    let heading = help.lines().find(|it| it.ends_with(':')).unwrap();
    let commands = heading.split('`').skip(1).step_by(2).map(|example| {
        let parsed = sidelock::cli::clap_command().try_get_matches_from(example.split(' '));
        parsed.unwrap().remove_subcommand().unwrap().0
    });
    assert_eq!(Vec::from_iter(commands), ["dev", "run"]);
}
