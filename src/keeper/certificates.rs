//! Creates and renews certificates in secrets, for tools that render the Helm chart without seeing the cluster.
//!
//! The keeper never replaces an authority, because running sidecars trust it. It renews the authority's certificate with the
//! same key.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::kubernetes::{Kind, Kubernetes, ListVersion, own_labels, text};
use super::retry::ProblemLog;
use sidelock_admin_client::exit::{self, Failure};
use sidelock_tls::certificate_authority::{
    CertificateAuthority, Subject, days_left, names_issuer_key,
};

/// The keeper may read secrets only by name, and does not watch them.
const CHECK_PERIOD: Duration = Duration::from_secs(60);
/// Helm and Argo CD would delete a secret that an earlier rendering of the chart had.
const KEEP_ANNOTATIONS: [(&str, &str); 3] = [
    ("helm.sh/resource-policy", "keep"),
    (
        "argocd.argoproj.io/sync-options",
        "Prune=false,Delete=false",
    ),
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
];

#[derive(Debug, clap::Args)]
pub struct CertificateArgs {
    /// Secret with the certificate authority, as ca.crt and ca.key. Created if it is missing
    #[arg(long, value_name = "NAME", env = "SIDELOCK_KEEPER_CA_SECRET")]
    ca_secret: Option<String>,
    /// Issue a certificate from this authority for the common name NAME and the given hosts, and store it in the secret SECRET.
    /// Can be repeated
    #[arg(long, value_name = "SECRET=NAME,HOST,...", env = "SIDELOCK_KEEPER_CERTIFICATE", value_parser = parse_certificate)]
    certificate: Vec<(String, Subject)>,
    /// MutatingWebhookConfiguration whose webhooks are to trust this authority
    #[arg(long, value_name = "NAME", env = "SIDELOCK_KEEPER_WEBHOOK")]
    webhook: Option<String>,
    /// Lifetime of a new or renewed authority
    #[arg(
        long,
        value_name = "DAYS",
        env = "SIDELOCK_KEEPER_CA_DAYS",
        default_value_t = 3650
    )]
    ca_days: u16,
    /// Lifetime of a new certificate
    #[arg(
        long,
        value_name = "DAYS",
        env = "SIDELOCK_KEEPER_CERTIFICATE_DAYS",
        default_value_t = 1095
    )]
    certificate_days: u16,
    /// Renew a certificate or the authority when it has fewer days left than this
    #[arg(
        long,
        value_name = "DAYS",
        env = "SIDELOCK_KEEPER_RENEW_DAYS",
        default_value_t = 365
    )]
    renew_days: u16,
}

impl CertificateArgs {
    pub fn check(&self) -> Result<(), Failure> {
        if self.ca_secret.is_none() && (self.webhook.is_some() || !self.certificate.is_empty()) {
            return Err(Failure::usage(
                "--certificate and --webhook need --ca-secret",
            ));
        }
        match self.renew_days < self.certificate_days {
            true => Ok(()),
            false => Err(Failure::usage(
                "--renew-days must be less than --certificate-days",
            )),
        }
    }

    /// Creates the secrets that are missing, and renews those that are due. Returns the authority's certificate.
    pub async fn issue(&self, kubernetes: &Kubernetes) -> Result<Option<String>, Failure> {
        let Some(name) = &self.ca_secret else {
            return Ok(None);
        };
        let authority = self.authority(kubernetes, name).await?;
        for (secret, subject) in &self.certificate {
            self.issue_one(kubernetes, &authority, secret, subject)
                .await?;
        }
        Ok(Some(authority.pem))
    }

    /// Returns only if there is no authority to keep.
    pub async fn keep_current(&self, kubernetes: &Kubernetes, period: Duration) {
        let mut problems = ProblemLog::default();
        while self.ca_secret.is_some() {
            let checked = match self.issue(kubernetes).await {
                Ok(pem) => {
                    self.fill_webhooks(kubernetes, &pem.unwrap_or_default())
                        .await
                }
                Err(failure) => Err(failure),
            };
            match problems.record("cannot keep the certificates current", checked) {
                Some(Some(webhook)) => {
                    drop(timeout(CHECK_PERIOD, kubernetes.wait_for_change(&webhook)).await)
                }
                Some(None) => sleep(CHECK_PERIOD).await,
                None => sleep(period).await,
            }
        }
    }

    async fn authority(
        &self,
        kubernetes: &Kubernetes,
        name: &str,
    ) -> Result<CertificateAuthority, Failure> {
        let failed =
            |problem: String| Failure::new(exit::FAILED, format!("secret {name}: {problem}"));
        let (pem, key_pem) = match kubernetes.get(Kind::Secret, name).await? {
            Some(secret) => {
                protect(kubernetes, name, &secret).await?;
                (field(&secret, "ca.crt"), field(&secret, "ca.key"))
            }
            None => {
                let new = CertificateAuthority::new(name, self.ca_days);
                let new = new.map_err(|error| failed(error.to_string()))?;
                let (pem, key_pem) = (new.pem.clone(), new.key_pem());
                // Fails if another keeper was quicker. The next attempt then finds its authority.
                let secret = new_secret(name, "Opaque", &json!({"ca.crt": pem, "ca.key": key_pem}));
                kubernetes.create(Kind::Secret, &secret).await?;
                tracing::info!(secret = name, "created a certificate authority");
                (pem, key_pem)
            }
        };
        let load = |pem: &str| CertificateAuthority::load(pem, &key_pem, self.certificate_days);
        let authority = load(&pem).map_err(failed)?;
        let Some(renewed) = self.renew_if_due(&authority, name) else {
            return Ok(authority);
        };
        let patch = json!({"stringData": {"ca.crt": renewed}});
        kubernetes.patch(Kind::Secret, name, &patch).await?;
        tracing::info!(
            secret = name,
            days = self.ca_days,
            "renewed the certificate authority"
        );
        load(&renewed).map_err(failed)
    }

    /// The new certificate of an authority that expires soon. One that cannot be renewed stays in use.
    fn renew_if_due(&self, authority: &CertificateAuthority, secret: &str) -> Option<String> {
        // Otherwise a short-lived authority would be due again at once.
        let due_days = self.renew_days.min(self.ca_days / 2);
        let days_left = days_left(&authority.pem).filter(|days| *days < due_days.into())?;
        let warn = |cause| {
            tracing::warn!(
                secret,
                days_left,
                cause,
                "cannot renew the certificate authority"
            )
        };
        authority.renewed_pem(self.ca_days).map_err(warn).ok()
    }

    async fn issue_one(
        &self,
        kubernetes: &Kubernetes,
        authority: &CertificateAuthority,
        name: &str,
        subject: &Subject,
    ) -> Result<(), Failure> {
        let existing = kubernetes.get(Kind::Secret, name).await?;
        if let Some(secret) = &existing {
            protect(kubernetes, name, secret).await?;
            if self.is_current(secret, &authority.pem, subject) {
                return Ok(());
            }
        }
        let issued = authority.issue(subject);
        let issued =
            issued.map_err(|error| Failure::usage(format!("--certificate {name}: {error}")))?;
        let files =
            json!({"tls.crt": issued.pem, "tls.key": issued.key_pem, "ca.crt": authority.pem});
        if existing.is_some() {
            // With this annotation, Helm would take the certificate for its own.
            let annotations =
                json!({"sidelock.dev/certificate-id": null, "sidelock.dev/valid-until": null});
            let patch = json!({"metadata": {"annotations": annotations}, "stringData": files});
            kubernetes.patch(Kind::Secret, name, &patch).await?;
        } else {
            kubernetes
                .create(Kind::Secret, &new_secret(name, "kubernetes.io/tls", &files))
                .await?;
        }
        tracing::info!(
            secret = name,
            days = self.certificate_days,
            "issued a certificate"
        );
        Ok(())
    }

    fn is_current(&self, secret: &Value, authority_pem: &str, subject: &Subject) -> bool {
        let pem = field(secret, "tls.crt");
        field(secret, "ca.crt") == authority_pem
            && !field(secret, "tls.key").is_empty()
            && subject.matches(&pem)
            && names_issuer_key(&pem)
            && days_left(&pem) >= Some(self.renew_days.into())
    }

    /// Returns the list to watch: the configuration may be created after the keeper, or be replaced.
    async fn fill_webhooks(
        &self,
        kubernetes: &Kubernetes,
        pem: &str,
    ) -> Result<Option<ListVersion>, Failure> {
        let Some(name) = &self.webhook else {
            return Ok(None);
        };
        let (configuration, version) = kubernetes
            .list_named(Kind::WebhookConfiguration, name)
            .await?;
        let (configuration, bundle) = (configuration.unwrap_or_default(), STANDARD.encode(pem));
        let webhooks = configuration["webhooks"].as_array().into_iter().flatten();
        let changes: Vec<Value> = webhooks
            .filter(|webhook| webhook["clientConfig"]["caBundle"] != bundle)
            .map(|webhook| json!({"name": webhook["name"], "clientConfig": {"caBundle": bundle}}))
            .collect();
        if !changes.is_empty() {
            kubernetes
                .patch(
                    Kind::WebhookConfiguration,
                    name,
                    &json!({"webhooks": changes}),
                )
                .await?;
            tracing::info!(webhook = name, "the webhook trusts the authority now");
        }
        Ok(Some(version))
    }
}

async fn protect(kubernetes: &Kubernetes, name: &str, secret: &Value) -> Result<(), Failure> {
    let annotations = &secret["metadata"]["annotations"];
    if KEEP_ANNOTATIONS
        .iter()
        .all(|(key, value)| annotations[key] == *value)
    {
        return Ok(());
    }
    let patch = json!({"metadata": {"annotations": Value::from_iter(KEEP_ANNOTATIONS)}});
    kubernetes.patch(Kind::Secret, name, &patch).await
}

fn new_secret(name: &str, kind: &str, files: &Value) -> Value {
    let annotations = Value::from_iter(KEEP_ANNOTATIONS);
    json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "type": kind,
        "metadata": {"name": name, "labels": own_labels(), "annotations": annotations},
        "stringData": files,
    })
}

/// A file of a secret; empty if it is missing.
fn field(secret: &Value, file: &str) -> String {
    let bytes = STANDARD
        .decode(text(&secret["data"][file]))
        .unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

fn parse_certificate(text: &str) -> Result<(String, Subject), String> {
    let (secret, names) = text.split_once('=').unwrap_or_default();
    let mut names = names.split(',').map(str::to_owned);
    let subject = Subject {
        common_name: names.next().unwrap_or_default(),
        hosts: names.collect(),
        uris: Vec::new(),
    };
    match secret.is_empty() || subject.common_name.is_empty() {
        true => Err("expected SECRET=NAME,HOST,... such as core-tls=core,localhost".to_owned()),
        false => Ok((secret.to_owned(), subject)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sidelock_tls::chain::{Chain, Usage};
    use sidelock_tls::pem::parse_certificates;

    #[test]
    fn an_authority_is_renewed_once_and_keeps_its_certificates_valid() {
        let args = CertificateArgs {
            ca_secret: None,
            certificate: Vec::new(),
            webhook: None,
            ca_days: 100,
            certificate_days: 900,
            renew_days: 365,
        };
        let old = CertificateAuthority::new("ca", 2).unwrap();
        let pem = args.renew_if_due(&old, "ca").unwrap();
        assert!(days_left(&pem) >= Some(99));
        let new = CertificateAuthority::load(&pem, &old.key_pem(), 900).unwrap();
        assert_eq!(args.renew_if_due(&new, "ca"), None);
        let subject = parse_certificate("tls=core,localhost").unwrap().1;
        let parse = |pem: &str| parse_certificates(pem.as_bytes()).unwrap();
        let leaves = [&old, &new].map(|it| parse(&it.issue(&subject).unwrap().pem));
        let trusted = [&old, &new].map(|it| parse(&it.pem));
        let working = Chain::new(&leaves[0], &trusted[0]);
        for (leaf, authority) in [(0, 1), (1, 0), (1, 1)] {
            let mixed = Chain::new(&leaves[leaf], &trusted[authority]);
            working
                .check_replacement(&mixed, Usage::ClientAndServer)
                .unwrap();
        }
    }

    #[test]
    fn a_certificate_is_renewed_when_it_is_due_or_its_names_or_authority_change() {
        let subject = |text| parse_certificate(text).unwrap().1;
        let wanted = subject("tls=core,*.nodes,127.0.0.1,::1");
        let authority = CertificateAuthority::new("ca", 30).unwrap();
        let loaded = CertificateAuthority::load(&authority.pem, &authority.key_pem(), 10).unwrap();
        let issued = loaded.issue(&wanted).unwrap();
        let secret = json!({"data": {
            "tls.crt": STANDARD.encode(issued.pem),
            "tls.key": STANDARD.encode(issued.key_pem),
            "ca.crt": STANDARD.encode(&authority.pem),
        }});
        let is_current = |renew_days, pem: &str, subject: &Subject| {
            let args = CertificateArgs {
                ca_secret: None,
                certificate: Vec::new(),
                webhook: None,
                ca_days: 30,
                certificate_days: 10,
                renew_days,
            };
            args.is_current(&secret, pem, subject)
        };
        assert!(is_current(9, &authority.pem, &wanted));
        assert!(is_current(
            9,
            &authority.pem,
            &subject("tls=core,0::1,127.0.0.1,*.nodes")
        ));
        assert!(!is_current(11, &authority.pem, &wanted));
        assert!(!is_current(9, "another authority", &wanted));
        assert!(!is_current(
            9,
            &authority.pem,
            &subject("tls=other,*.nodes,127.0.0.1,::1")
        ));
        assert!(!is_current(
            9,
            &authority.pem,
            &subject("tls=core,*.nodes,127.0.0.1")
        ));
    }
}
