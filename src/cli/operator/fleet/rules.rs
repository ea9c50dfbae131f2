//! The policies and closures of clusters. The same rules must hold for a lock wherever it is.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use futures::future::join_all;
use reqwest::Method;
use serde::Serialize;
use serde_json::{Value, json};

use super::clusters::Clusters;
use crate::admin_client::cluster::ClusterClient;
use crate::admin_client::{Page, REQUEST_TIMEOUT, encode_path_segment, parse};
use crate::cli::exit::{self, Failure};
use crate::cli::print;
use crate::fleet::slot_move::Move;
use crate::http::closure_bodies::ClosureList;

pub const ADVICE: &str = "repeat `sidelock policies apply`, `locks close` or `locks open`";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum RuleKind {
    Policy,
    Closure,
}

/// A policy of any release, whatever its rules are.
#[derive(serde::Deserialize)]
struct AnyPolicy {
    prefix: String,
}

/// By kind and prefix, the body that sets each rule.
pub struct Rules(BTreeMap<(RuleKind, String), Value>);

/// A rule that is not the same in all clusters.
#[derive(Serialize)]
pub struct RuleDifference {
    kind: RuleKind,
    prefix: String,
    /// The clusters that have the rule, in groups that agree.
    variants: Vec<Vec<String>>,
    absent: Vec<String>,
}

impl Rules {
    pub async fn load(cluster: &ClusterClient) -> Result<Self, Failure> {
        let mut rules = BTreeMap::new();
        let policies: Page = cluster.get("/v1/policies?consistency=linearizable").await?;
        // A listed policy is its own request, so it keeps the rules of later releases.
        for policy in policies.items {
            let prefix = parse::<AnyPolicy>(&policy)?.prefix;
            rules.insert((RuleKind::Policy, prefix), policy);
        }
        let closures: Value = cluster.get("/v1/closures?consistency=linearizable").await?;
        for closure in parse::<ClosureList>(&closures)?.items {
            // The empty prefix is the quarantine after a restore, which concerns only that cluster.
            if !closure.prefix.is_empty() {
                let key = (RuleKind::Closure, closure.prefix.to_owned());
                rules.insert(key, json!(closure.to_request()));
            }
        }
        Ok(Self(rules))
    }
}

/// The rules of each cluster that has answered so far, unless it was removed.
pub async fn load_all(clusters: &Clusters) -> Vec<(String, Result<Rules, Failure>)> {
    let members = clusters.reached.iter().filter(|(_, it)| !it.body.removed);
    let reads =
        members.map(|(name, it)| async move { (name.clone(), Rules::load(&it.client).await) });
    join_all(reads).await
}

pub fn differences(clusters: &[(String, Rules)]) -> Vec<RuleDifference> {
    let keys: BTreeSet<_> = clusters.iter().flat_map(|(_, it)| it.0.keys()).collect();
    let compared = keys.into_iter().filter_map(|key| {
        let mut groups: BTreeMap<Option<String>, Vec<String>> = BTreeMap::new();
        for (name, rules) in clusters {
            let rule = rules.0.get(key).map(Value::to_string);
            groups.entry(rule).or_default().push(name.clone());
        }
        let is_different = groups.len() > 1;
        let absent = groups.remove(&None).unwrap_or_default();
        is_different.then(|| RuleDifference {
            kind: key.0,
            prefix: key.1.clone(),
            variants: groups.into_values().collect(),
            absent,
        })
    });
    compared.collect()
}

/// Refuses moves that would change the rules of locks.
pub async fn check_moves(clusters: &Clusters, planned: &[Move]) -> Result<(), Failure> {
    let pairs: BTreeSet<[&String; 2]> = planned.iter().map(|it| [&it.from, &it.to]).collect();
    for pair in pairs {
        let mut rules = Vec::new();
        for name in pair {
            rules.push((
                name.clone(),
                Rules::load(&clusters.get(name)?.client).await?,
            ));
        }
        if let Some(difference) = differences(&rules).first() {
            let [from, to] = pair;
            let text = format!(
                "cluster {to} has other rules than {from} ({difference}): {ADVICE}, or pass --allow-other-rules"
            );
            return Err(Failure::new(exit::FAILED, text));
        }
    }
    Ok(())
}

/// Gives a cluster the rules on which the others agree, before it serves locks. It deletes none, and overwrites none that is
/// in dispute: only the operator knows which cluster is right. A restored cluster that is not back yet has the rules of its backup,
/// so it counts only if all others are in that state.
pub async fn copy(others: &Clusters, name: &str, new: &ClusterClient) -> Result<(), Failure> {
    let mut all = Vec::new();
    for (other, rules) in load_all(others).await {
        all.push((other, rules?));
    }
    let survey = others.survey();
    let not_back = survey.restored();
    let is_current = |(other, _): &(String, Rules)| !not_back.contains(&other.as_str());
    if all.iter().any(is_current) {
        all.retain(is_current);
    }
    let mut own = Rules::load(new).await?;
    for (key, rule) in all.iter().take(1).flat_map(|(_, rules)| &rules.0) {
        let is_agreed = all.iter().all(|(_, it)| it.0.get(key) == Some(rule));
        if own.0.get(key).is_some_and(|it| it == rule || !is_agreed) {
            continue;
        }
        let (method, path) = match key.0 {
            RuleKind::Policy => (
                Method::PUT,
                format!("/v1/policies/{}", encode_path_segment(&key.1)),
            ),
            RuleKind::Closure => (Method::POST, "/v1/closures".to_owned()),
        };
        new.request(method, &path, Some(rule), REQUEST_TIMEOUT)
            .await
            .map_err(|error| {
                let Failure { exit_code, message } = error.into();
                Failure::new(
                    exit_code,
                    format_args!("cannot copy {rule} to cluster {name}: {message}"),
                )
            })?;
        if let Some(old) = own.0.insert(key.clone(), rule.clone()) {
            print::note(&format!("the rule of the fleet replaces {old} in {name}"));
        }
    }
    all.push((name.to_owned(), own));
    for difference in differences(&all) {
        print::note(&format!("warning: {difference}: {ADVICE}"));
    }
    Ok(())
}

impl fmt::Display for RuleDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            RuleKind::Policy => "policy",
            RuleKind::Closure => "closure",
        };
        let mut facts = Vec::new();
        if self.variants.len() > 1 {
            let groups: Vec<String> = self.variants.iter().map(|it| it.join(", ")).collect();
            facts.push(format!("differs between {}", groups.join(" and ")));
        }
        if !self.absent.is_empty() {
            facts.push(format!("is missing in {}", self.absent.join(", ")));
        }
        write!(
            f,
            "the {kind} of {:?} {}",
            self.prefix,
            facts.join(", and ")
        )
    }
}
