//! Tells the operator which clusters an answer does not cover.

use crate::cli::print;
use crate::table::Table;
use crate::views::fleet::directory::other_clusters;

/// Notes the clusters that the list of a sidecar lacks.
pub fn note_silent(clusters: &[String]) {
    for cluster in clusters {
        note_missing(cluster, "it does not answer the sidecar");
    }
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
