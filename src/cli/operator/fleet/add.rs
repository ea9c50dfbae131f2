//! `sidelock fleet add`: a new cluster joins, or a restored one comes back. Repeating it renews what the clusters know of each other.

use super::clusters::{Cluster, Clusters, ONLY_CLUSTER, restored_hint};
use super::options::NamedCluster;
use super::rules;
use crate::cli::exit::{self, CommandResult, Failure};
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::cli::print;
use crate::fleet::membership::{Rejoin, join, token_floor};
use crate::fleet::survey::ClusterList;
use crate::platform::clock::unix_nanos;
use crate::table::fleet::placement::FIRST_CLUSTER;
use crate::views::fleet::body::FleetBody;
use crate::views::fleet::requests::FleetChange;

pub async fn run(
    core: &CoreEndpoint,
    new: NamedCluster,
    own_name: Option<String>,
) -> CommandResult {
    let added = Cluster::load(core, &new.addresses).await?;
    let is_restored = is_restored_as(&added.body, &new.name);
    let mut others = load_others(core, &new.name, &added.body).await?;
    name_first_cluster(&mut others, own_name, &new.name)?;
    let mut list = others.survey().newest_list();
    // Their former ids stay in the list: that marks them as restored until they are added themselves.
    let not_back: Vec<String> = others
        .survey()
        .restored()
        .into_iter()
        .map(Into::into)
        .collect();
    let members = others
        .reached
        .iter()
        .filter(|(name, _)| !not_back.contains(name));
    for (name, cluster) in members.chain([(&new.name, &added)]) {
        let described = cluster.client.describe(&cluster.body).await?;
        list.clusters.insert(name.clone(), described);
    }
    list.version = list.version.max(added.body.version) + 1;
    let is_member = added.body.name.is_some();
    let own_entry = added.body.clusters.get(&new.name);
    let has_old_rules = is_restored && own_entry.is_some_and(|it| it.id != added.body.cluster_id);
    // A cluster that has granted locks is refused below, and must keep its rules.
    if has_old_rules || !is_member && added.body.last_token == 0 {
        rules::copy(&others, &new.name, &added.client).await?;
    }
    for name in &not_back {
        print::note(&format!("warning: {}", restored_hint(name)));
    }
    if is_restored {
        return bring_back(core, &new.name, added, &others, &list).await;
    }
    let changes = join(&others.survey(), &new.name, &list);
    others.reached.insert(new.name.clone(), added);
    others.send(&changes).await?;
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

/// Whether the cluster was restored from a backup of the member `name`.
fn is_restored_as(cluster: &FleetBody, name: &str) -> bool {
    cluster.restored && cluster.name.as_deref() == Some(name)
}

/// Names the present cluster, if it belongs to no fleet yet.
fn name_first_cluster(
    others: &mut Clusters,
    own_name: Option<String>,
    new_name: &str,
) -> Result<(), Failure> {
    if let Some(mut first) = others.reached.remove(ONLY_CLUSTER) {
        let own_name = own_name.or_else(|| first.body.configured_name.clone());
        let own_name = own_name.unwrap_or_else(|| FIRST_CLUSTER.to_owned());
        if new_name == own_name {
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
    Ok(())
}

/// All clusters of the fleet but the one that is added. All must answer.
async fn load_others(
    core: &CoreEndpoint,
    name: &str,
    added: &FleetBody,
) -> Result<Clusters, Failure> {
    let mut clusters = Clusters::load(core).await?;
    // A cluster that was lost cannot answer, and its successor has its name.
    clusters.silent.remove(name);
    let known = clusters.reached.remove(name);
    let known_id = known.map(|known| known.body.cluster_id);
    if known_id.is_some_and(|id| id != added.cluster_id) && !is_restored_as(added, name) {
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
    restored: Cluster,
    others: &Clusters,
    list: &ClusterList,
) -> CommandResult {
    if others.reached.is_empty() {
        return Err(Failure::usage(
            "--core-url must name a node of another cluster of the fleet",
        ));
    }
    let (fence, rejoin) = Rejoin::fence(&others.survey(), name, &restored.body, list);
    others.send(&fence).await?;
    let mut clusters = load_others(core, name, &restored.body).await?;
    let others = clusters.survey();
    let last_token = token_floor(&restored.body, &others, unix_nanos() / 1_000_000);
    let changes = rejoin.reopen(&others, last_token);
    clusters.reached.insert(name.to_owned(), restored);
    clusters.send(&changes).await?;
    let is_open = |change: &&FleetChange| matches!(change, FleetChange::Open { .. });
    let opened = changes.iter().filter(is_open).count();
    print::line(&format!(
        "{name} is back, with {opened} slots that no other cluster has"
    ))
}
