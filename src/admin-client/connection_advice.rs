//! Names the option that is wrong or missing when a connection fails.

/// Parts of rustls's messages, each with its advice. reqwest hands out these errors only wrapped in `io::Error`s.
const TLS_FAILURES: [(&str, &str); 5] = [
    (
        "InvalidContentType",
        "this port has no TLS: use http://, without --tls-ca and SIDELOCK_TLS_CA",
    ),
    (
        "not valid for name",
        "use a name from the node's certificate in --core-url",
    ),
    ("certificate expired", "renew the node's certificate"),
    (
        "invalid peer certificate",
        "--tls-ca must have the authority of the node's certificate",
    ),
    (
        "received fatal alert",
        "the node refuses --tls-cert: check its authority and its dates",
    ),
];

pub const FOR_TLS_PORT: &str =
    "if the node uses TLS, pass https://HOST:PORT with --tls-ca, --tls-cert and --tls-key";

pub fn for_tls_failure(reason: &str) -> Option<&'static str> {
    let mut failures = TLS_FAILURES.into_iter();
    failures.find_map(|(words, advice)| reason.contains(words).then_some(advice))
}
