//! `sidelock fleet add`: a new cluster joins, or a restored one comes back. Repeating it renews what the clusters know of each other.

use std::collections::BTreeMap;

use serde_json::json;

use super::clusters::{Cluster, ClusterClient, Clusters, ONLY_CLUSTER};
use super::options::NamedCluster;
use super::rules;
use crate::cli::exit::{self, CommandResult, Failure};
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::cli::print;
use crate::platform::clock::unix_nanos;
use crate::table::fleet::placement::FIRST_CLUSTER;
use crate::table::token_floor::{UsedNumbers, rejoin_floor};
use crate::views::fleet::body::{ClusterBody, FleetBody};
use crate::views::fleet::owners::restored_slots;

pub async fn run(
    core: &CoreEndpoint,
    new: NamedCluster,
    own_name: Option<String>,
) -> CommandResult {
    let client = ClusterClient::new(core, &new.addresses)?;
    let body: FleetBody = client.get("/v1/fleet").await?;
    let added = Cluster { client, body };
    let is_restored = added.body.restored && added.body.name.as_ref() == Some(&new.name);
    let mut others = load_others(core, &new.name, &added.body, is_restored).await?;
    if let Some(mut first) = others.reached.remove(ONLY_CLUSTER) {
        let own_name = own_name.or_else(|| first.body.configured_name.clone());
        let own_name = own_name.unwrap_or_else(|| FIRST_CLUSTER.to_owned());
        if new.name == own_name {
            let text = format!(
                "the present cluster gets the name {own_name}: use another name for the new one"
            );
            return Err(Failure::usage(text));
        }
        // A cluster without a fleet does not know its name yet.
        let unnamed = first.body.slots.iter_mut();
        unnamed.for_each(|range| range.cluster.clone_from(&own_name));
        others.reached.insert(own_name, first);
    }
    let (version, mut list) = others.newest_list();
    for (name, cluster) in others.reached.iter().chain([(&new.name, &added)]) {
        let described = cluster.client.describe(&cluster.body).await?;
        list.insert(name.clone(), described);
    }
    let version = version.max(added.body.version) + 1;
    let is_member = added.body.name.is_some();
    let own_entry = added.body.clusters.get(&new.name);
    let has_old_rules = is_restored && own_entry.is_some_and(|it| it.id != added.body.cluster_id);
    // A cluster that has granted locks is refused below, and must keep its rules.
    if has_old_rules || !is_member && added.body.last_token == 0 {
        rules::copy(&others, &new.name, &added.client).await?;
    }
    if is_restored {
        return bring_back(core, &new.name, &added, &others, (version, &list)).await;
    }
    // The new cluster first, so that it never takes locks that others serve.
    let owners = others.owners();
    let client = &added.client;
    client
        .put_fleet(&new.name, (version, &list), &owners, true)
        .await?;
    others.publish(version, &list, &owners).await?;
    if is_member {
        return print::line(&format!("{} belongs to the fleet", new.name));
    }
    print::line(&format!(
        "added {}, which serves no slots yet: run `sidelock fleet rebalance` or `sidelock fleet move`",
        new.name
    ))?;
    print::note("run `sidelock backup --all-clusters`: earlier backups do not know this fleet");
    Ok(exit::OK)
}

/// All clusters of the fleet but the one that is added. All must answer.
async fn load_others(
    core: &CoreEndpoint,
    name: &str,
    added: &FleetBody,
    is_restored: bool,
) -> Result<Clusters, Failure> {
    let mut clusters = Clusters::load(core).await?;
    // A cluster that was lost cannot answer, and its successor has its name.
    clusters.silent.remove(name);
    let known = clusters.reached.remove(name);
    let known_id = known.map(|known| known.body.cluster_id);
    if known_id.is_some_and(|id| id != added.cluster_id) && !is_restored {
        let text = format!("the fleet has another cluster {name}: use a new name");
        return Err(Failure::new(exit::FAILED, text));
    }
    clusters.require_all()?;
    let mut reached = clusters.reached.iter();
    if let Some((known, _)) = reached.find(|(_, it)| it.body.cluster_id == added.cluster_id) {
        let text = match known.as_str() {
            ONLY_CLUSTER => format!("{name} is the cluster at --core-url"),
            known => format!("the fleet has this cluster already, with the name {known}"),
        };
        return Err(Failure::usage(text));
    }
    Ok(clusters)
}

/// Opens the slots that the restored cluster served before, unless another one has got them since.
async fn bring_back(
    core: &CoreEndpoint,
    name: &str,
    restored: &Cluster,
    others: &Clusters,
    (version, list): (u64, &BTreeMap<String, ClusterBody>),
) -> CommandResult {
    if others.reached.is_empty() {
        return Err(Failure::usage(
            "--core-url must name a node of another cluster of the fleet",
        ));
    }
    let next = restored_slots(&restored.body, &others.owners());
    let mut owners = others.owners();
    owners.extend(next.clone());
    // The lost cluster may have given a slot away shortly before its end. From here on, the others refuse to open it.
    others.publish(version, list, &owners).await?;
    let others = load_others(core, name, &restored.body, true).await?;
    let owners = others.owners();
    let client = &restored.client;
    client
        .put_fleet(name, (version, list), &owners, false)
        .await?;
    let last_token = token_floor(&restored.body, &others);
    let mut opened = 0;
    for (slot, owner) in next {
        if owners.get(&slot).is_some_and(|it| it.cluster != name) {
            continue;
        }
        let open = json!({
            "cluster": name,
            "cluster_id": restored.body.cluster_id,
            "epoch": owner.epoch,
            "last_token": last_token,
            "revision": restored.body.revision,
        });
        let path = format!("/v1/fleet/slots/{slot}/open");
        restored.client.post(&path, &open).await?;
        opened += 1;
    }
    // Some slots may have been opened elsewhere before the others refused it.
    others.publish(version, list, &owners).await?;
    print::line(&format!(
        "{name} is back, with {opened} slots that no other cluster has"
    ))
}

/// A number above all tokens that the lost cluster has granted.
fn token_floor(restored: &FleetBody, others: &Clusters) -> u64 {
    let unix_ms = unix_nanos() / 1_000_000;
    let numbers = |body: &FleetBody| UsedNumbers {
        greatest: body.last_token,
        clock_lead: body.clock_lead.unwrap_or(0),
        unix_ms,
    };
    let others = others.reached.values().map(|other| numbers(&other.body));
    rejoin_floor(numbers(restored), &others.collect::<Vec<_>>())
}
