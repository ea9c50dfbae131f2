//! Lists the settings that all nodes must agree on, and describes this node's values for the others.

use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::auth::access::{AccessControl, TokenKeys};
use crate::auth::issuer_keys::IssuerKeys;
use sidelock_config::duration;
use sidelock_tls::credentials::Credentials;
use sidelock_tls::pem;
use sidelock_wire::v1::NodeSettings;

/// The value of a setting that the node does not have.
const NONE: &str = "none";

/// A setting of which the leader's value counts for the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    Rules,
    Authorities,
    TokenIssuer,
    TokenAudience,
    TokenKeys,
    HistoryRecords,
    HistoryAge,
    TableQuota,
    FleetName,
}

impl Setting {
    pub const ALL: [Self; 9] = [
        Self::Rules,
        Self::Authorities,
        Self::TokenIssuer,
        Self::TokenAudience,
        Self::TokenKeys,
        Self::HistoryRecords,
        Self::HistoryAge,
        Self::TableQuota,
        Self::FleetName,
    ];

    /// The flag of `sidelock core`, without its dashes. Messages between nodes, the API and metrics use this name too.
    pub fn name(self) -> &'static str {
        match self {
            Self::Rules => "rules",
            Self::Authorities => "tls-ca",
            Self::TokenIssuer => "token-issuer",
            Self::TokenAudience => "token-audience",
            Self::TokenKeys => "token-jwks",
            Self::HistoryRecords => "history-records",
            Self::HistoryAge => "history-age",
            Self::TableQuota => "table-quota",
            Self::FleetName => "fleet-name",
        }
    }

    /// Whether the setting decides who may do what.
    pub fn controls_access(self) -> bool {
        !matches!(
            self,
            Self::HistoryRecords | Self::HistoryAge | Self::TableQuota | Self::FleetName
        )
    }

    pub fn is_set_in(self, settings: &NodeSettings) -> bool {
        self.value_in(settings) != NONE
    }

    /// A node of a release that lacks the setting differs from nobody.
    pub fn differs(self, one: &NodeSettings, other: &NodeSettings) -> bool {
        let is_known =
            |it: &NodeSettings| self != Self::TableQuota || it.values.contains_key(self.name());
        is_known(one) && is_known(other) && self.value_in(one) != self.value_in(other)
    }

    fn value_in(self, settings: &NodeSettings) -> &str {
        let value = settings.values.get(self.name());
        value.map_or(NONE, String::as_str)
    }
}

/// The source of this node's values. Simulations replace it.
pub trait SettingsSource: Send + Sync + 'static {
    /// The present values, without `rules_in_force`, which depends on the other nodes.
    fn describe(&self) -> NodeSettings;

    /// The keys for tokens, if this node gets them by OIDC discovery.
    fn issuer_keys(&self) -> Option<&Arc<IssuerKeys>> {
        None
    }

    /// Why the node still uses an earlier content of its file with access rules.
    fn rules_error(&self) -> Option<String> {
        None
    }
}

/// The values from flags, and from files, which change while the node runs.
#[derive(Debug, Clone)]
pub struct OwnSettings {
    pub access_control: AccessControl,
    pub history_records: u32,
    pub history_age: Duration,
    pub table_quota: Option<u64>,
    pub fleet_name: Option<String>,
}

impl SettingsSource for OwnSettings {
    fn describe(&self) -> NodeSettings {
        let values = Setting::ALL.into_iter().map(|setting| {
            let value = self.value(setting).unwrap_or_else(|| NONE.to_owned());
            (setting.name().to_owned(), value)
        });
        let keys = self.access_control.jwt_verifier.as_ref();
        let credentials = self.access_control.credentials.as_ref();
        NodeSettings {
            certificate_expired: credentials.is_some_and(Credentials::has_expired),
            values: values.collect(),
            has_token_keys: keys.is_some_and(TokenKeys::has_keys),
            allows_no_tokens: self.access_control.allows_no_tokens,
            rules_in_force: false,
        }
    }

    fn issuer_keys(&self) -> Option<&Arc<IssuerKeys>> {
        self.access_control.issuer_keys()
    }

    fn rules_error(&self) -> Option<String> {
        self.access_control.rules.as_ref()?.reload_error()
    }
}

impl OwnSettings {
    fn value(&self, setting: Setting) -> Option<String> {
        let access = &self.access_control;
        let keys = access.jwt_verifier.as_ref();
        Some(match setting {
            Setting::Rules => digest(access.rules.as_ref()?.current().canonical_rules()),
            Setting::Authorities => authorities_digest(access.credentials.as_ref()?),
            Setting::TokenIssuer => keys?.issuer().issuer,
            Setting::TokenAudience => keys?.issuer().audience,
            Setting::TokenKeys => match keys? {
                TokenKeys::File(file) => digest(file.current().canonical_keys()),
                // Each node fetches the issuer's keys at a time of its own.
                TokenKeys::Issuer(_) => return None,
            },
            Setting::HistoryRecords => self.history_records.to_string(),
            Setting::HistoryAge => duration::exact(self.history_age),
            Setting::TableQuota => self.table_quota?.to_string(),
            Setting::FleetName => self.fleet_name.clone()?,
        })
    }
}

fn authorities_digest(credentials: &Credentials) -> String {
    let authorities = pem::parse_certificates(&credentials.trust_bundle());
    digest(authorities.unwrap_or_default())
}

/// Stands for the content of a file. The order of the items and repeated items do not count.
fn digest(items: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
    let mut hashes: Vec<_> = items.into_iter().map(Sha256::digest).collect();
    hashes.sort();
    hashes.dedup();
    let hex = HEXLOWER.encode(&Sha256::digest(hashes.concat()));
    format!("digest {}", &hex[..16])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::rules::AccessRules;

    fn rules_digest(text: &str) -> String {
        let rules = AccessRules::parse(text.as_bytes()).unwrap();
        digest(rules.canonical_rules())
    }

    #[test]
    fn only_the_meaning_of_a_rules_file_counts() {
        let shop = "{identities: [a, b], prefixes: [shop/], may: [read, claim]}";
        let ops = "{identities: [ops], may: [admin]}";
        let original = rules_digest(&format!("rules: [{shop}, {ops}]"));
        let reordered = "{may: [claim, read], prefixes: ['shop/'], identities: [b, a]}";
        let saved_again = format!("# ours\r\nrules:\r\n  - {ops}\r\n  - {reordered}\r\n");
        assert_eq!(rules_digest(&saved_again), original);
        for (from, to) in [("shop/", "shop"), (", claim", ""), ("a, b", "'a, b'")] {
            let changed = format!("rules: [{}, {ops}]", shop.replace(from, to));
            assert_ne!(rules_digest(&changed), original, "{changed}");
        }
    }
}
