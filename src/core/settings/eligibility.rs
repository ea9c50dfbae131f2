//! Decides from the settings of the voters whether a node may lead.
//!
//! A node is refused only in favour of a majority, so every quorum has a node that may lead. The exception is access rules:
//! once they are in force, the cluster rather has no leader than one without them.

use std::fmt;

use super::setting::Setting;
use sidelock_wire::v1::NodeSettings;

/// Why a node may not become the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    NoRules,
    ExpiredCertificate,
    NoTokenKeys,
    /// A majority of the voters agrees on other values of these settings.
    Differs(Vec<Setting>),
}

impl Obstacle {
    /// Why a node with these settings turns away sidecars that it is set up to admit. Such a node is not ready. It still leads
    /// and serves unless a majority can do better, because open streams and sidecars with certificates work there.
    pub(super) fn to_admission(node: &NodeSettings) -> Option<Self> {
        let needs_keys = Setting::TokenIssuer.is_set_in(node) && !node.allows_no_tokens;
        if node.certificate_expired {
            Some(Self::ExpiredCertificate)
        } else {
            (needs_keys && !node.has_token_keys).then_some(Self::NoTokenKeys)
        }
    }

    /// Whether the node must not serve anybody. A node that only differs does, and a leader stays in office: files reach the
    /// nodes one after the other, and that must not cost an election.
    pub fn stops_serving(&self) -> bool {
        !matches!(self, Self::Differs(_))
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoRules => f.write_str(
                "the cluster has access rules, but this node has none: start it with the --rules of the others",
            ),
            Self::ExpiredCertificate => f.write_str(
                "this node's certificate has expired, so no sidecar can connect: renew the file of --tls-cert, or correct the clock",
            ),
            Self::NoTokenKeys => f.write_str(
                "the cluster accepts tokens, but this node has no keys to check them: start it with the --token-issuer and --token-jwks of the others, or let it reach the issuer. To turn tokens off, pass --allow-no-tokens",
            ),
            Self::Differs(settings) => {
                let flags: Vec<_> = settings.iter().map(|it| it.name()).collect();
                write!(f, "this node differs from a majority of the voters in --{}", flags.join(", --"))
            }
        }
    }
}

/// The last known settings of each voter. `None` if a voter has never answered, or runs a release that reports none.
#[derive(Debug, Clone, Default)]
pub(super) struct Voters(pub(super) Vec<Option<NodeSettings>>);

impl Voters {
    /// Rules come into force when half of the known voters have them, and stay until no voter has them any more.
    pub(super) fn require_rules(&self) -> bool {
        let with_rules = self.known().filter(|it| Setting::Rules.is_set_in(it));
        let with_rules = with_rules.count();
        self.known().any(|voter| voter.rules_in_force)
            || (with_rules > 0 && 2 * with_rules >= self.known().count())
    }

    /// `None` if a node with these settings may lead.
    pub(super) fn obstacle_for(&self, node: &NodeSettings) -> Option<Obstacle> {
        // Without TLS no caller has an identity. Such a node cannot talk to nodes with TLS.
        if !Setting::Authorities.is_set_in(node) {
            None
        } else if self.lacks_rules(node) {
            Some(Obstacle::NoRules)
        } else if self.lacks_certificate(node) {
            Some(Obstacle::ExpiredCertificate)
        } else if self.lacks_token_keys(node) {
            Some(Obstacle::NoTokenKeys)
        } else {
            let differences = access_differences(node, self.majority_settings()?);
            (!differences.is_empty()).then_some(Obstacle::Differs(differences))
        }
    }

    fn lacks_rules(&self, node: &NodeSettings) -> bool {
        !Setting::Rules.is_set_in(node) && self.require_rules()
    }

    fn lacks_certificate(&self, node: &NodeSettings) -> bool {
        let valid = self.known().filter(|it| !it.certificate_expired);
        let valid = valid.filter(|it| !self.lacks_rules(it));
        node.certificate_expired && self.is_majority(valid.count())
    }

    /// The voters that lack neither rules nor a valid certificate.
    fn candidates(&self) -> impl Iterator<Item = &NodeSettings> {
        let known = self.known();
        known.filter(|it| !self.lacks_rules(it) && !self.lacks_certificate(it))
    }

    fn lacks_token_keys(&self, node: &NodeSettings) -> bool {
        let has_opted_out = node.allows_no_tokens && !Setting::TokenIssuer.is_set_in(node);
        let with_keys = self.candidates().filter(|it| it.has_token_keys);
        !node.has_token_keys && !has_opted_out && self.is_majority(with_keys.count())
    }

    /// The access settings of a majority of voters that lack nothing.
    fn majority_settings(&self) -> Option<&NodeSettings> {
        let complete = self.candidates().filter(|it| !self.lacks_token_keys(it));
        let complete: Vec<_> = complete.collect();
        complete.iter().copied().find(|voter| {
            let same = complete.iter();
            let same = same.filter(|other| access_differences(voter, other).is_empty());
            self.is_majority(same.count())
        })
    }

    fn is_majority(&self, count: usize) -> bool {
        count > self.0.len() / 2
    }

    fn known(&self) -> impl Iterator<Item = &NodeSettings> {
        self.0.iter().flatten()
    }
}

fn access_differences(one: &NodeSettings, other: &NodeSettings) -> Vec<Setting> {
    let access = Setting::ALL.into_iter().filter(|it| it.controls_access());
    access.filter(|it| it.differs(one, other)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node with TLS. Each letter adds something: rules `a` or `b`, rules in force `F`, an issuer with keys `k` or `l`, an
    /// issuer without keys `i`, `--allow-no-tokens` `N`, a history limit `h`, an expired certificate `x`. `?` is a node whose
    /// settings are unknown.
    fn node(letters: &str) -> Option<NodeSettings> {
        let mut settings = NodeSettings {
            has_token_keys: letters.contains(['k', 'l']),
            allows_no_tokens: letters.contains('N'),
            certificate_expired: letters.contains('x'),
            rules_in_force: letters.contains('F'),
            ..NodeSettings::default()
        };
        let values = letters.chars().filter_map(|letter| match letter {
            'a' | 'b' => Some((Setting::Rules, letter)),
            'k' | 'i' => Some((Setting::TokenIssuer, 'k')),
            'l' => Some((Setting::TokenIssuer, 'l')),
            'h' => Some((Setting::HistoryRecords, '1')),
            _ => None,
        });
        for (setting, value) in values.chain([(Setting::Authorities, 'c')]) {
            settings.values.insert(setting.name().into(), value.into());
        }
        (letters != "?").then_some(settings)
    }

    /// For each voter: `.` may lead, `R` lacks rules, `X` lacks a valid certificate, `T` lacks keys for tokens, `D` differs,
    /// `?` is unknown.
    fn verdicts(voters: &[&str]) -> String {
        let voters = Voters(voters.iter().map(|letters| node(letters)).collect());
        let verdict = |voter: &Option<NodeSettings>| {
            voter
                .as_ref()
                .map_or('?', |it| match voters.obstacle_for(it) {
                    None => '.',
                    Some(Obstacle::NoRules) => 'R',
                    Some(Obstacle::ExpiredCertificate) => 'X',
                    Some(Obstacle::NoTokenKeys) => 'T',
                    Some(Obstacle::Differs(_)) => 'D',
                })
        };
        voters.0.iter().map(verdict).collect()
    }

    #[test]
    fn rules_stay_in_force_until_no_voter_has_them() {
        assert_eq!(verdicts(&["aF", "aF", ""]), "..R");
        assert_eq!(verdicts(&["aF", "", ""]), ".RR");
        assert_eq!(verdicts(&["a", "", "?"]), ".R?");
        assert_eq!(verdicts(&["", "", ""]), "...");
    }

    #[test]
    fn a_planned_change_takes_effect_with_the_majority() {
        assert_eq!(verdicts(&["a", "", ""]), "D..");
        assert_eq!(verdicts(&["a", "a", ""]), "..R");
        assert_eq!(verdicts(&["bF", "aF", "aF"]), "D..");
        assert_eq!(verdicts(&["bF", "bF", "aF"]), "..D");
        assert_eq!(verdicts(&["N", "k", "k"]), "D..");
        assert_eq!(verdicts(&["N", "N", "k"]), "..D");
        assert_eq!(verdicts(&["h", "", ""]), "...");
    }

    #[test]
    fn a_node_needs_keys_if_a_majority_has_them() {
        assert_eq!(verdicts(&["", "k", "k"]), "T..");
        assert_eq!(verdicts(&["i", "k", "k"]), "T..");
        assert_eq!(verdicts(&["iN", "k", "k"]), "T..");
        assert_eq!(verdicts(&["l", "k", "k"]), "D..");
        assert_eq!(verdicts(&["i", "i", "i"]), "...");
    }

    #[test]
    fn a_node_needs_a_valid_certificate_if_a_majority_has_one() {
        assert_eq!(verdicts(&["x", "", ""]), "X..");
        assert_eq!(verdicts(&["x", "x", ""]), "...");
        assert_eq!(verdicts(&["kx", "i", "k"]), "X..");
    }

    #[test]
    fn a_node_that_turns_sidecars_away_is_not_ready() {
        let obstacle = |letters| Obstacle::to_admission(&node(letters).unwrap());
        assert_eq!(obstacle("i"), Some(Obstacle::NoTokenKeys));
        assert_eq!(obstacle("kx"), Some(Obstacle::ExpiredCertificate));
        assert_eq!(["", "k", "iN"].map(obstacle), [None, None, None]);
    }

    #[test]
    fn every_quorum_with_the_rules_has_a_node_that_may_lead() {
        let kinds = ["", "a", "aF", "bF"]
            .map(|rules| ["", "N", "i", "k", "l", "kx"].map(|it| rules.to_owned() + it));
        let kinds = kinds.as_flattened();
        for number in 0..kinds.len().pow(3) {
            let voters = [0, 1, 2].map(|at| &*kinds[number / kinds.len().pow(at) % kinds.len()]);
            let verdicts = verdicts(&voters);
            for away in 0..3 {
                let mut quorum = verdicts.clone();
                quorum.remove(away);
                assert!(
                    quorum.contains('.') || quorum == "RR",
                    "{voters:?}: {verdicts}"
                );
            }
        }
    }
}
