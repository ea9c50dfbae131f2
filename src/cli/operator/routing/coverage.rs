//! Tells the operator which clusters an answer does not cover.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::cli::print;
use crate::table::Table;
use crate::views::fleet::directory::{MISSING_FIELD, other_clusters};

pub const SILENT_AT_SIDECAR: &str = "it does not answer the sidecar";

/// The clusters that a list of a server lacks.
pub fn missing_clusters(list: &Value) -> Vec<String> {
    Vec::deserialize(&list[MISSING_FIELD]).unwrap_or_default()
}

pub fn note_missing(cluster: &str, reason: &str) {
    print::note(&format!("cluster {cluster} is not covered: {reason}"));
}

/// For commands that read the backup with this table.
pub fn note_other_backups(table: &Table) {
    let others = other_clusters(table).join(", ");
    if let Some(fleet) = table.placement().fleet().filter(|_| !others.is_empty()) {
        let own = &fleet.own_name;
        print::note(&format!(
            "this covers cluster {own}, and not {others}: each has its own backup"
        ));
    }
}

/// Items of several pages or clusters.
#[derive(Default)]
pub struct MergedList {
    pub items: Vec<Value>,
    pub missing: Vec<String>,
}

impl MergedList {
    /// Notes each cluster once on stderr.
    pub fn add_missing(&mut self, cluster: String, reason: &str) {
        if !self.missing.contains(&cluster) {
            note_missing(&cluster, reason);
            self.missing.push(cluster);
        }
    }

    pub fn to_json(&self) -> Value {
        match self.missing.is_empty() {
            true => json!({ "items": self.items }),
            false => json!({ "items": self.items, MISSING_FIELD: self.missing }),
        }
    }
}
