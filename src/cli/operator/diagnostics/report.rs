//! Reads a diagnostic view of the whole fleet. A sidecar merges the clusters by itself; with a node, this module does.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::admin_client::lock_client::LockClient;
use crate::admin_client::staleness::Staleness;
use crate::admin_client::{Client, parse, parse_all};
use crate::cli::exit::{CommandResult, Failure};
use crate::cli::layout::{self, Row};
use crate::cli::operator::routing::coverage::note_silent;
use crate::cli::operator::routing::targets::Targets;
use crate::cli::print;
use crate::views::fleet::directory::MISSING_FIELD;
use crate::views::freshness::FreshnessBody;

/// The time that a report covers. Of several clusters, the least counts.
const COVERS_FIELD: &str = "covers_ms";

/// The body of a response as it came, so that `--json` also prints the fields of later releases.
#[derive(Serialize, Deserialize)]
pub struct Report {
    items: Vec<Value>,
    #[serde(flatten)]
    other_fields: Value,
}

/// An item of a report. It names its cluster if the report comes from the nodes of a fleet.
#[derive(Serialize, Deserialize)]
pub struct InCluster<'a, T> {
    pub cluster: Option<&'a str>,
    #[serde(flatten)]
    pub item: T,
}

/// Notes on stderr what is missing or out of date. Fails only if no cluster answers.
pub async fn fetch(client: &LockClient, path: &str) -> Result<Value, Failure> {
    let body = match client {
        LockClient::Node(node) => fetch_from_clusters(node, path).await?,
        LockClient::Sidecar(sidecar) => sidecar.get(path).await?,
    };
    let freshness: FreshnessBody = parse(&body)?;
    if matches!(client, LockClient::Sidecar(_)) {
        note_silent(&freshness.missing_clusters);
    }
    if let Some(staleness) = Staleness::unless_current(freshness.consistency, freshness.age_ms) {
        print::note(&staleness.describe());
    }
    Ok(body)
}

impl Report {
    /// Keeps the items with the greatest keys, in this order.
    pub fn keep_top<K: Ord>(&mut self, limit: u32, key: impl Fn(&Value) -> K) {
        self.items.sort_by_cached_key(|item| Reverse(key(item)));
        self.items.truncate(limit as usize);
    }

    pub fn covers_ms(&self) -> Option<u64> {
        self.other_fields[COVERS_FIELD].as_u64()
    }

    pub fn items<'a, T: Deserialize<'a>>(&'a self) -> Result<Vec<InCluster<'a, T>>, Failure> {
        Ok(parse_all(&self.items)?)
    }

    pub fn print_table<'a, T: Deserialize<'a>>(
        &'a self,
        row: fn(T) -> Row,
        empty: &str,
    ) -> CommandResult {
        let mut rows = Vec::new();
        for InCluster { cluster, item } in self.items()? {
            let mut row = row(item);
            row.push(("CLUSTER", print::optional(cluster)));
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
    let mut freshness: FreshnessBody = parse(&parts[0].1)?;
    freshness.missing_clusters = missing;
    let mut all = Value::Null;
    for (cluster, body) in &parts {
        merge(&mut all, body, cluster);
        // The result is as old as its oldest part.
        let part: FreshnessBody = parse(body)?;
        freshness.age_ms = freshness.age_ms.max(part.age_ms);
        if part.consistency != "linearizable" {
            freshness.consistency = part.consistency;
        }
    }
    let mut fields: Map<String, Value> = parse(&all)?;
    if let Some(least) = parts
        .iter()
        .filter_map(|(_, it)| it[COVERS_FIELD].as_u64())
        .min()
    {
        fields.insert(COVERS_FIELD.into(), least.into());
    }
    fields.remove(MISSING_FIELD);
    fields.append(&mut parse(&json!(freshness))?);
    Ok(fields.into())
}

/// Joins lists and adds up counts. It goes by the shape of the JSON, because the types would drop the fields of later releases.
fn merge(all: &mut Value, part: &Value, cluster: &str) {
    match part {
        Value::Object(fields) if all.is_null() || all.is_object() => {
            for (name, value) in fields {
                merge(&mut all[name], value, cluster);
            }
        }
        Value::Array(items) => {
            let cluster = Some(cluster);
            let items = items.iter().map(|item| match item.is_object() {
                true => json!(InCluster { cluster, item }),
                false => item.clone(),
            });
            let known = all.as_array().into_iter().flatten().cloned();
            *all = known.chain(items).collect();
        }
        Value::Number(count) => {
            let known = all.as_u64().unwrap_or(0);
            *all = known.saturating_add(count.as_u64().unwrap_or(0)).into();
        }
        _ if all.is_null() || part.as_bool() == Some(true) => *all = part.clone(),
        _ => {}
    }
}
