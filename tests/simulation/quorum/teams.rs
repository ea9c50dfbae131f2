//! Divides the pods among two teams, as `docs/operate/security.md` describes. Both use the same lock names.

use std::sync::Arc;

use sidelock::config::watched_file::WatchedFile;
use sidelock::core::auth::access::AccessControl;
use sidelock::core::auth::rules::AccessRules;
use sidelock::queries::NamePrefix;
use sidelock::sidecar::lock_manager::state::LockManager;
use sidelock::table::version::Feature;

use crate::world::{PODS, World};

const NAMESPACES: [&str; PODS] = ["shop", "shop", "bank"];
const SHARED_PREFIXES: [&str; 2] = ["c", "pool"];

impl World {
    /// Must come before the first step. The manual allows shared prefixes only once the table knows teams.
    pub fn use_teams(&mut self, table_version: u32) {
        let shared = SHARED_PREFIXES
            .into_iter()
            .filter(|_| table_version >= Feature::Teams.since());
        let shared: Vec<_> = shared.map(str::to_owned).collect();
        let rules = format!(
            "rules: [{{identities: ['system:serviceaccount:*'], own_namespace: true, prefixes: {shared:?}, may: [read, claim, break]}}]"
        );
        let rules = WatchedFile::load(Vec::new(), move |_| AccessRules::parse(rules.as_bytes()));
        let access = AccessControl {
            rules: Some(Arc::new(rules.expect("the rules are valid"))),
            ..AccessControl::default()
        };
        for (pod, namespace) in self.pods.iter_mut().zip(NAMESPACES) {
            let prefix = NamePrefix::new(&format!("{namespace}/")).sharing(&shared);
            pod.config.name_prefix = prefix.expect("the prefixes do not overlap");
            pod.manager = LockManager::new(pod.config.clone(), pod.clock(self.now_us));
            let identity = format!("system:serviceaccount:{namespace}:app");
            pod.rights = access.identity_rights(Some(identity.into()));
        }
    }
}
