//! Reads a diagnostic view of the whole fleet. A sidecar merges the clusters by itself; with a node, this module does.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::admin_client::Client;
use crate::admin_client::lock_client::LockClient;
use crate::admin_client::staleness::Staleness;
use crate::cli::answers;
use crate::cli::exit::{CommandResult, Failure};
use crate::cli::layout::{self, Row};
use crate::cli::operator::routing::coverage::{SILENT_AT_SIDECAR, missing_clusters, note_missing};
use crate::cli::operator::routing::targets::Targets;
use crate::cli::print;
use crate::views::fleet::directory::MISSING_FIELD;

/// The body of a response. If it comes from the nodes of a fleet, each item also has its `cluster`.
pub struct Report(pub Value);

impl Report {
    /// Notes on stderr what is missing or out of date. Fails only if no cluster answers.
    pub async fn fetch(client: &LockClient, path: &str) -> Result<Self, Failure> {
        let body = match client {
            LockClient::Node(node) => fetch_from_clusters(node, path).await?,
            LockClient::Sidecar(sidecar) => {
                let body = sidecar.get(path).await?;
                for cluster in missing_clusters(&body) {
                    note_missing(&cluster, SILENT_AT_SIDECAR);
                }
                body
            }
        };
        let consistency: String = answers::parse(&body["consistency"])?;
        let age_ms = answers::parse(&body["age_ms"])?;
        if let Some(staleness) = Staleness::unless_current(&consistency, age_ms) {
            print::note(&staleness.describe());
        }
        if body["truncated"] == true {
            print::note("the list is incomplete: there is more than one response can hold");
        }
        Ok(Self(body))
    }

    /// Keeps the items with the greatest keys, in this order.
    pub fn keep_top<K: Ord>(&mut self, limit: u32, key: impl Fn(&Value) -> K) {
        if let Some(items) = self.0["items"].as_array_mut() {
            items.sort_by_cached_key(|item| std::cmp::Reverse(key(item)));
            items.truncate(limit as usize);
        }
    }

    pub fn print_table<T: DeserializeOwned>(
        &self,
        row: fn(T) -> Row,
        empty: &str,
    ) -> CommandResult {
        let mut rows = Vec::new();
        for item in answers::parse::<Vec<Value>>(&self.0["items"])? {
            let mut row = row(answers::parse(&item)?);
            row.push(("CLUSTER", print::field_text(&item["cluster"])));
            rows.push(row);
        }
        match rows.is_empty() {
            true => print::line(empty),
            false => layout::print_fitted(&rows),
        }
    }
}

async fn fetch_from_clusters(node: &Client, path: &str) -> Result<Value, Failure> {
    let targets = Targets::for_lists(node).await?;
    let fetch = async |node: LockClient| Ok(node.get_page(path).await?.0);
    let (mut parts, missing) = targets.gather(fetch).await?;
    if !targets.is_fleet() {
        return Ok(parts.remove(0).1);
    }
    let mut all = json!({});
    for (cluster, body) in &parts {
        merge(&mut all, body, cluster);
    }
    if !missing.is_empty() {
        all[MISSING_FIELD] = missing.into();
    }
    Ok(all)
}

/// Joins lists and adds up counts. The result is as old as its oldest part.
fn merge(all: &mut Value, body: &Value, cluster: &str) {
    for (field, value) in body.as_object().into_iter().flatten() {
        let known = &all[field];
        all[field] = match (field.as_str(), value) {
            (MISSING_FIELD, _) => continue,
            ("age_ms", _) => known.as_u64().max(value.as_u64()).into(),
            ("consistency", _) if value != "linearizable" => value.clone(),
            (_, Value::Bool(true)) => value.clone(),
            (_, Value::Number(_)) => [known, value]
                .into_iter()
                .filter_map(Value::as_u64)
                .fold(0, u64::saturating_add)
                .into(),
            (_, Value::Array(items)) => {
                let known = known.as_array().into_iter().flatten().cloned();
                known
                    .chain(items.iter().map(|it| with_cluster(it, cluster)))
                    .collect()
            }
            (_, Value::Object(_)) => {
                let mut inner = known.as_object().cloned().unwrap_or_default().into();
                merge(&mut inner, value, cluster);
                inner
            }
            _ if known.is_null() => value.clone(),
            _ => continue,
        };
    }
}

fn with_cluster(item: &Value, cluster: &str) -> Value {
    let mut item = item.clone();
    if item.is_object() {
        item["cluster"] = cluster.into();
    }
    item
}
