//! What people write in files, flags and variables is read as typed, or refused with file and line.

use std::time::Duration;

use clap::ArgMatches;
use sidelock::config::api_token::ApiToken;
use sidelock::config::file::{OptionScope, apply_defaults};
use sidelock::config::token_file::TokenFile;
use sidelock::config::watched_file::WatchedFile;
use sidelock::config::yaml::Document;
use sidelock::config::{address, duration, list, prefix, text_file};
use sidelock::core::auth::rules::{AccessRules, Right};
use sidelock::views::policies::PolicyBody;
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::environment::has_passed_in_clean_process;
use tempfile::NamedTempFile;

use crate::fake_sidecar::sidelock;
use crate::operate::Dev;

fn saved(content: impl AsRef<[u8]>) -> NamedTempFile {
    let file = NamedTempFile::with_suffix(".yaml").expect("a valid value");
    std::fs::write(&file, content).expect("it is writable");
    file
}

/// The options that a command gets with this config file.
fn options(command: &str, content: impl AsRef<[u8]>) -> Result<ArgMatches, String> {
    let words = || ["sidelock"].into_iter().chain(command.split(' '));
    let given = sidelock::cli::clap_command()
        .ignore_errors(true)
        .try_get_matches_from(words());
    let definition = apply_defaults(
        &sidelock::cli::clap_command(),
        &given.expect("a valid value"),
        saved(content).path(),
        OptionScope::OneCommand,
    );
    let mut matches = definition
        .map_err(|error| error.to_string())?
        .try_get_matches_from(words())
        .expect("a valid value");
    while let Some((_, inner)) = matches.remove_subcommand() {
        matches = inner;
    }
    Ok(matches)
}

#[track_caller]
fn assert_names(error: &str, cause: &str, line: usize) {
    for part in [".yaml: ", cause, &format!("at line {line}")] {
        assert!(error.contains(part), "{part}: {error}");
    }
}

fn rules(text: &str) -> Result<std::sync::Arc<AccessRules>, String> {
    let file = saved(text);
    let rules = WatchedFile::load_one(file.path().to_owned(), AccessRules::parse);
    rules
        .map(|it| it.current())
        .map_err(|error| error.to_string())
}

#[test]
fn options_are_read_as_typed() {
    if has_passed_in_clean_process() {
        return;
    }
    for text in [
        "1.10",
        "0x10",
        "007",
        "1e3",
        "+1",
        "True",
        "no",
        ".inf",
        "99999999999999999999999",
    ] {
        let found = options(
            "sidecar --core a:1",
            format!("identity: &x {text}\nregion: *x"),
        )
        .unwrap();
        for name in ["identity", "region"] {
            assert_eq!(found.get_one::<String>(name).unwrap(), text);
        }
    }
    for mode in ["660", "0660", "0o660", "'0660'"] {
        let found = options("sidecar --core a:1", format!("socket-mode: {mode}")).unwrap();
        assert_eq!(found.get_one("socket_mode"), Some(&0o660_u32));
    }
    let found = options("locks list", "url: unix:/a\nprefix: ''").unwrap();
    assert_eq!(found.get_one::<String>("url").unwrap(), "unix:/a");
    options("run x true", "shared: False\npermits: 1/2").unwrap();
    options("cluster status --tls-ca c", "tls-cert: a\ntls-key: b").unwrap();
}

#[test]
fn doubtful_options_are_refused_with_file_and_line() {
    if has_passed_in_clean_process() {
        return;
    }
    for (text, cause) in [
        ("name-prefix: b/", "twice"),
        ("name_prefix: b/", "twice"),
        ("api-token-file:", "no value"),
        ("api-token-file: ~", "no value"),
        ("api-token-file: ''", "cannot be"),
        ("identity: [a, b]", "not a list"),
        ("identity: []", "not a list"),
        ("allow-host: [a, null]", "null list item"),
        ("identity: !web", "quotes"),
        ("http: [::1]:5625", "quotes"),
        ("\tidentity: a", "a tab"),
        ("session-ttl: 1h", "from 1s to 5m"),
        ("operator-routes: ''", "boolean"),
        ("tls-cert: a\ntls-key: b", "`tls-ca` is missing"),
        ("token-file: a", "`tls-ca` is missing"),
    ] {
        let error = options("sidecar --core a:1", format!("name-prefix: a/\n{text}\n"));
        assert_names(&error.expect_err(text), cause, 2);
    }
    assert_names(
        &options("core", "join: a:1\npeers: 1=a:1").unwrap_err(),
        "excludes",
        1,
    );
    assert_names(
        &options("core", b"\nregion: Z\xfcrich").unwrap_err(),
        "UTF-8",
        2,
    );
    assert!(
        !options("core", "a-secret")
            .unwrap_err()
            .contains("a-secret")
    );
}

#[test]
fn options_that_need_each_other_can_come_from_different_places() {
    if has_passed_in_clean_process() {
        return;
    }
    let check = |command: &str, file: &str| {
        let words = || ["sidelock"].into_iter().chain(command.split(' '));
        let given = sidelock::cli::clap_command()
            .ignore_errors(true)
            .get_matches_from(words());
        let mut definition = apply_defaults(
            &sidelock::cli::clap_command(),
            &given,
            saved(file).path(),
            OptionScope::OneCommand,
        )
        .unwrap();
        let matches = definition.try_get_matches_from_mut(words()).unwrap();
        sidelock::config::needed_options::check(&definition, &matches)
    };
    let core = |flags: &str| format!("core --node-id 1 --data-dir d {flags}");
    for (command, file, needed) in [
        (core("--restore b"), "peers: 1=a:1", "--peers"),
        (
            core("--quarantine 1s --peers 1=a:1"),
            "restore: b",
            "--restore",
        ),
        (
            core("--quarantine 1s --peers 1=a:1"),
            "await-restore: true",
            "--restore",
        ),
        (core("--token-jwks k"), "token-issuer: i", "--token-issuer"),
        (
            "sidecar --core a:1 --token-file t".to_owned(),
            "tls-ca: c",
            "--tls-ca",
        ),
        (
            "sidecar --core a:1 --socket-mode 600".to_owned(),
            "socket: s",
            "--socket",
        ),
        (
            "cluster status --tls-cert a --tls-ca c".to_owned(),
            "tls-key: b",
            "--tls-key",
        ),
        (
            "cluster --tls-cert a --tls-key b status".to_owned(),
            "tls-ca: c",
            "--tls-ca",
        ),
    ] {
        assert_eq!(check(&command, file), Ok(()), "{command}");
        let error = check(&command, "{}").unwrap_err();
        assert!(error.contains(&format!("needs {needed}:")), "{error}");
    }
    // The injector has no --tls-ca.
    let injector = "injector --image i --core a:1 --namespace n";
    check(&format!("{injector} --tls-cert a --tls-key b"), "{}").unwrap();
    check(injector, "tls-cert: a\ntls-key: b").unwrap();
    check(
        &core("--quarantine 1s --peers 1=a:1"),
        "await-restore: false",
    )
    .unwrap_err();
}

#[test]
fn a_flag_sets_aside_the_options_of_the_file_that_it_excludes() {
    if has_passed_in_clean_process() {
        return;
    }
    let found = options("core --node-id 1 --data-dir d --peers 1=a:1", "join: b:1").unwrap();
    assert_eq!(found.get_one::<String>("join"), None);
}

#[test]
fn blank_variables_switch_nothing_off() {
    let file = saved("name-prefix: a/");
    for (variable, named) in [
        ("SIDELOCK_NAME_PREFIX", "SIDELOCK_NAME_PREFIX"),
        ("SIDELOCK_API_TOKEN_FILE", "--api-token-file"),
        ("SIDELOCK_TLS_CA", "--tls-ca"),
    ] {
        let mut command = sidelock();
        command
            .args(["sidecar", "--config"])
            .arg(file.path())
            .env(variable, "");
        let error = String::from_utf8(command.output_in_time().unwrap().stderr).unwrap();
        assert!(error.lines().next().unwrap().contains(named), "{error}");
    }
    // A blank host would allow the header `Origin: null`.
    assert_eq!(list::parse_names("a, ,b,").unwrap(), ["a", "b"]);
}

#[test]
fn only_an_empty_prefix_in_quotes_allows_all_locks() {
    let with = |item| {
        rules(&format!(
            "rules:\n- identities: [cart]\n  may: [claim]\n  prefixes:\n  - {item}\n  - shop/\n"
        ))
    };
    for item in ["", "# shared/", "~", "null", "!bank/", "&bank", "|", ">-"] {
        assert_names(&with(item).expect_err(item), "prefixes", 5);
    }
    for item in ["''", "\"\""] {
        assert!(with(item).unwrap().allows("cart", Right::Claim, "bank/1"));
    }
    assert!(!with("1.10").unwrap().allows("cart", Right::Claim, "1.11"));
    assert_names(
        &with("a\n  may: [admin]\n  other:").unwrap_err(),
        "twice",
        6,
    );
    for revoked in [
        "rules:\n# - all of it",
        "rules:\n- may: [admin]\n  identities:\n  # - cart",
    ] {
        assert!(!rules(revoked).unwrap().allows("cart", Right::Admin, ""));
    }
}

#[test]
fn doubtful_policies_are_refused_with_file_and_line() {
    for (text, cause, line) in [
        ("", "value is missing", 1),
        ("- prefix: # a/", "value is missing", 2),
        ("- prefix: ~", "no `prefix`", 2),
        ("- prefix: a\n  consent:", "value is missing", 3),
        ("- prefix: a\n  ttl_ms: {max: }", "value is missing", 3),
        ("- prefix: a\n  limit: 010", "limit", 3),
        ("- prefix: a\n  limit: 0", "between", 2),
        (
            "- prefix: a\n  limit: 1h",
            "expected a whole number from",
            3,
        ),
        (
            "- prefix: a\n  max_waiters: -1",
            "expected a whole number from",
            3,
        ),
        ("- prefix: a\n  max_hold_ms: soon", "a time with a unit", 3),
        ("- prefix: a\n  max_hold_ms: '5.5'", "a time with a unit", 3),
        ("- prefix: a\n  max_hold_ms: 1.5", "a time with a unit", 3),
        (
            "- prefix: a\n  max_hold_ms: 99999999999999999999",
            "up to 31d",
            3,
        ),
        ("- prefix: a\n  max_wait_ms: 2h", "between", 2),
        (
            "- prefix: a\n  ttl_ms: [1h]",
            "the keys `default` and `max`",
            3,
        ),
        ("- prefix: a\n  consent: ops", "the keys `validators`", 3),
        ("- prefix: a\n  ttl_ms: soon", "a time with a unit", 3),
        ("  prefix: a\n  limit: 0", "between", 2),
        ("- deploy/", "expected a policy such as", 2),
        ("- prefix: a\n  delegate: never", "expected a boolean", 3),
        ("- prefix: a\n  order: strict", "`enforce` or `warn`", 3),
        ("- prefix: a\n  <<: b", "`<<` needs a mapping", 3),
        (
            "- <<: {limits: 1}\n  prefix: a",
            "unknown field `limits`",
            2,
        ),
        (
            "- {prefix: a, owner: , limit: null}\n- prefix: a",
            "same `prefix`",
            3,
        ),
    ] {
        let file = saved(format!("policies:\n{text}\n"));
        let url = format!("unix:{}.sock", file.path().display());
        let output = sidelock()
            .args(["policies", "apply", "--core-url", &url])
            .arg(file.path())
            .output_in_time()
            .unwrap();
        assert_names(&String::from_utf8_lossy(&output.stderr), cause, line);
    }
}

#[test]
fn one_item_may_stand_for_a_list() {
    let with = |prefixes| {
        rules(&format!(
            "rules:\n  identities: ops\n  may: claim\n  prefixes: {prefixes}"
        ))
    };
    let written_out = rules("rules: [{identities: [ops], may: [claim], prefixes: [shop/]}]");
    assert_eq!(with("shop/").unwrap(), written_out.unwrap());
    for doubtful in ["''", "a/,b/", "a/ b/", "-a/"] {
        assert_names(&with(doubtful).unwrap_err(), "in brackets", 4);
    }
    assert_names(&with("[]").unwrap_err(), "needs `prefixes`", 2);
}

#[test]
fn a_policy_file_may_have_short_forms() {
    let dev = Dev::start(&[]);
    let file =
        saved("policies:\n- {prefix: a/, ttl_ms: 30s, after: b/}\n- {prefix: b/, ttl_ms: 5000}");
    let path = file.path().to_str().unwrap();
    let applied = dev.run_command(&["policies", "apply", "--core-url", &dev.core_url, path]);
    assert!(applied.status.success(), "{applied:?}");
    let listed = dev.json(&["policies", "list", "--core-url", &dev.core_url, "--json"]);
    let expected = serde_json::json!([
        {"prefix": "a/", "ttl_ms": {"default": 30_000}, "after": ["b/"]},
        {"prefix": "b/", "ttl_ms": {"default": 5_000}},
    ]);
    assert_eq!(listed["items"], expected);
}

#[test]
fn a_name_prefix_without_a_separator_gets_a_warning() {
    assert!(
        prefix::name_prefix_warning("shop")
            .unwrap()
            .contains("`shoporders`")
    );
    for fine in ["", "shop/", "shop:", "shop-", "{shop}"] {
        assert_eq!(prefix::name_prefix_warning(fine), None);
    }
}

#[test]
fn merge_keys_fill_in_what_a_mapping_lacks() {
    if has_passed_in_clean_process() {
        return;
    }
    let merged = rules(
        "x-readers: &readers {prefixes: [''], may: [read]}
rules:
  - &shop {identities: [cart], prefixes: [shop/], may: [claim]}
  - &bank
    identities: [teller]
    <<: *shop
    prefixes: [bank/]
  - {<<: [*readers, *bank], identities: [ops]}
  - {<<: *bank, may: [break]}
",
    );
    let written_out = rules(
        "rules:
  - {identities: [cart], prefixes: [shop/], may: [claim]}
  - {identities: [teller], prefixes: [bank/], may: [claim]}
  - {identities: [ops], prefixes: [''], may: [read]}
  - {identities: [teller], prefixes: [bank/], may: [break]}
",
    );
    assert_eq!(merged.unwrap(), written_out.unwrap());
    let text = "x-all: &all {region: eu, identity: a}\n<<: *all\nidentity: b";
    let found = options("sidecar --core a:1", text).unwrap();
    for (name, value) in [("region", "eu"), ("identity", "b")] {
        assert_eq!(found.get_one::<String>(name).unwrap(), value);
    }
}

#[test]
fn empty_documents_are_skipped() {
    if has_passed_in_clean_process() {
        return;
    }
    for text in [
        "region: eu\n---\n",
        "---\n# ours\n---\nregion: eu\n---\n# end\n...\n",
    ] {
        let found = options("sidecar --core a:1", text).unwrap();
        assert_eq!(found.get_one::<String>("region").unwrap(), "eu");
    }
    let late = options("sidecar --core a:1", "---\n---\nregion:\n---\n");
    assert_names(&late.unwrap_err(), "no value", 3);
    let error = rules("rules: []\n---\n---\nrules: []\n").unwrap_err();
    assert!(error.contains("several YAML documents"), "{error}");
    rules("rules: []\n---\n[").unwrap_err();
}

#[test]
fn the_field_decides_what_a_value_is() {
    let policy = |fields: &str| {
        let text = format!("{{{fields}}}");
        let document = Document::parse(text.as_bytes(), "fields").unwrap();
        document.deserialize::<PolicyBody>().unwrap()
    };
    let as_json =
        r#"{"owner": "007", "max_hold_ms": 5000, "limit": 3, "max_claims": 16, "delegate": false}"#;
    assert_eq!(
        policy("owner: 007, max_hold_ms: '5000', limit: \"3\", max_claims: 0x10, delegate: no"),
        serde_json::from_str(as_json).unwrap()
    );
}

#[tokio::test]
async fn files_of_windows_editors_are_read() {
    if has_passed_in_clean_process() {
        return;
    }
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| text.into(),
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    let pem = "\u{feff}-----BEGIN CERTIFICATE-----\r\nAAAA\r\n-----END CERTIFICATE-----\r\n";
    for encode in encodings {
        let found = options("sidecar", encode("\u{feff}core: a:1\r\nregion: Zürich\r\n")).unwrap();
        assert_eq!(found.get_one::<String>("region").unwrap(), "Zürich");
        let file = saved(encode("\u{feff}0123456789abcdef\r\n"));
        let token = WatchedFile::load_one(file.path().to_owned(), ApiToken::parse).unwrap();
        assert!(!token.reload().await.unwrap());
        let sent = TokenFile::new(file.path().to_owned()).read().await.unwrap();
        assert!(token.current().matches(sent.as_bytes()));
        let chain = text_file::read(saved(encode(&pem.repeat(2))).path()).unwrap();
        assert_eq!(
            sidelock::tls::pem::parse_certificates(&chain)
                .unwrap()
                .len(),
            2
        );
    }
    assert!(
        options("core", b"a\0:\0")
            .unwrap_err()
            .contains("save it as UTF-8")
    );
}

#[test]
fn files_have_limits_of_size_and_nesting() {
    let aliased = |value: String| format!("a: &a {value}\nb: [{}]", "*a,".repeat(1_000));
    for (text, cause) in [
        (format!("rules: {}", "[".repeat(200_000)), "levels deep"),
        (
            format!("rules: {}", "{\"]\":".repeat(200_000)),
            "levels deep",
        ),
        (format!("rules:\n{}a", "- ".repeat(100)), "levels deep"),
        ("rules: &a [*a]".to_owned(), "levels deep"),
        (
            format!("rules: [{}]", "a,".repeat(300_000)),
            "200000 values",
        ),
        (
            aliased(format!("[{}]", "a,".repeat(1_000))),
            "200000 values",
        ),
        (aliased("a".repeat(10_000)), "aliases expanded"),
        (
            format!(
                "a: &a {{b: [{}]}}\nc: {{<<: [{}]}}",
                "a,".repeat(1_000),
                "*a,".repeat(1_000)
            ),
            "200000 values",
        ),
        ("rules: &a {<<: *a}".to_owned(), "levels deep"),
        ("---\n".repeat(200_001), "200000 values"),
    ] {
        let error = rules(&text).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    let endless = text_file::read_from(std::io::repeat(b'a'));
    assert!(endless.unwrap_err().to_string().contains("larger than"));
    let brackets = "- identities: ['[[']\n  may: [read] # [[\n  prefixes:\n  - jobs:{a\n";
    rules(&format!("rules:\n{}", brackets.repeat(100))).unwrap();
}

#[test]
fn the_files_of_the_packages_are_read() {
    if has_passed_in_clean_process() {
        return;
    }
    options(
        "core --node-id 1",
        include_str!("../../../packaging/config/core.yaml"),
    )
    .unwrap();
    options(
        "sidecar --core a:1",
        include_str!("../../../packaging/config/sidecar.yaml"),
    )
    .unwrap();
}

#[test]
fn durations_and_addresses_have_their_usual_forms() {
    for (text, seconds) in [
        ("1h30m", 5_400),
        ("1m0s", 60),
        ("2 h 5 min", 7_500),
        ("7d", 604_800),
    ] {
        assert_eq!(
            duration::parse_history_age(text),
            Ok(Duration::from_secs(seconds))
        );
    }
    for text in [
        "1h30", "1m1m", "1s1h", "1h-5m", "-1h90m", "1,5s", "1M", "5µs",
    ] {
        assert!(duration::parse(text).is_err(), "{text}");
    }
    for text in ["a:1, b:2,", "http://a:1/ b:2"] {
        assert_eq!(address::parse_host_ports(text).unwrap(), ["a:1", "b:2"]);
    }
    for text in ["", ",", "https://a:1", "a:1/path"] {
        assert!(address::parse_host_ports(text).is_err(), "{text}");
    }
    for (text, url) in [
        ("a:1", "https://a:1"),
        ("http://a:1 ", "http://a:1"),
        ("unix:1", "unix:1"),
    ] {
        assert_eq!(address::complete_url(text, "https://"), url);
    }
}

#[test]
fn a_key_that_is_given_as_a_path_is_not_quoted() {
    let error = WatchedFile::load_one("-----BEGIN KEY-----\nhush".into(), ApiToken::parse);
    assert!(!error.unwrap_err().to_string().contains("hush"));
}
