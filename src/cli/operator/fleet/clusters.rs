//! The clusters of a fleet as their leaders report them, and requests to them.

use std::collections::BTreeMap;

use futures::future::join_all;

use crate::admin_client::cluster::ClusterClient;
use crate::cli::exit::{self, Failure};
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::fleet::slot_move::{Move, MoveError};
use crate::fleet::survey::FleetSurvey;
use crate::views::fleet::body::FleetBody;
use crate::views::fleet::requests::FleetChange;

/// A cluster that has answered.
pub struct Cluster {
    pub client: ClusterClient,
    pub body: FleetBody,
}

impl Cluster {
    pub async fn load(core: &CoreEndpoint, addresses: &[String]) -> Result<Self, Failure> {
        let mut client = ClusterClient::new(core.clients_for(addresses)?);
        client.prefer(client.node().await?);
        let body = client.get("/v1/fleet").await?;
        Ok(Self { client, body })
    }
}

/// The clusters of a fleet by name.
pub struct Clusters {
    pub reached: BTreeMap<String, Cluster>,
    /// Clusters that do not answer, with the reason.
    pub silent: BTreeMap<String, Failure>,
}

/// The name of a cluster without a fleet.
pub const ONLY_CLUSTER: &str = "(no fleet)";

impl Clusters {
    /// As [`Self::load`], for commands that move locks.
    ///
    /// # Errors
    /// There is no fleet. Or a cluster was restored from a backup, and `sidelock fleet add` has not brought it back yet: its
    /// tokens could be lower than those that it had granted.
    pub async fn load_to_move(core: &CoreEndpoint) -> Result<Self, Failure> {
        let clusters = Self::load(core).await?;
        if clusters.reached.contains_key(ONLY_CLUSTER) {
            let text = "there is no fleet: run `sidelock fleet add`";
            return Err(Failure::usage(text));
        }
        match clusters.survey().restored().first() {
            Some(name) => Err(Failure::new(exit::FAILED, restored_hint(name))),
            None => Ok(clusters),
        }
    }

    /// Asks all clusters that the one at --core-url knows.
    pub async fn load(core: &CoreEndpoint) -> Result<Self, Failure> {
        let node = core.client()?;
        let mut client = ClusterClient::new(vec![node.clone()]);
        let own: FleetBody = client.get("/v1/fleet").await?;
        if let Some(known) = own.name.as_ref().and_then(|name| own.clusters.get(name)) {
            // This node may fail meanwhile.
            let mut nodes = core.clients_for(&known.http)?;
            nodes.push(node.clone());
            client = ClusterClient::new(nodes);
            client.prefer(node);
        }
        let own_name = own.name.clone().unwrap_or_else(|| ONLY_CLUSTER.to_owned());
        let others = own.clusters.iter().filter(|(name, _)| **name != own_name);
        let others =
            others.map(async |(name, it)| (name.clone(), Cluster::load(core, &it.http).await));
        let others = join_all(others).await;
        let mut clusters = Self {
            reached: BTreeMap::from([(own_name, Cluster { client, body: own })]),
            silent: BTreeMap::new(),
        };
        for (name, reached) in others {
            match reached {
                Ok(cluster) => _ = clusters.reached.insert(name, cluster),
                Err(failure) => _ = clusters.silent.insert(name, failure),
            }
        }
        Ok(clusters)
    }

    /// # Errors
    /// A cluster does not answer.
    pub fn require_all(&self) -> Result<(), Failure> {
        match self.silent.iter().next() {
            None => Ok(()),
            Some((name, failure)) => Err(Failure::unavailable(format_args!(
                "cluster {name} must answer for this: {}",
                failure.message
            ))),
        }
    }

    pub fn get(&self, name: &str) -> Result<&Cluster, Failure> {
        self.reached.get(name).ok_or_else(|| self.not_reached(name))
    }

    fn not_reached(&self, name: &str) -> Failure {
        match self.silent.get(name) {
            Some(failure) => Failure::unavailable(format_args!(
                "cluster {name} does not answer: {}",
                failure.message
            )),
            None => {
                let known: Vec<&str> = self.reached.keys().map(String::as_str).collect();
                Failure::usage(format_args!(
                    "the fleet has no cluster {name:?}, only {}",
                    known.join(", ")
                ))
            }
        }
    }

    pub fn move_failure(&self, error: MoveError) -> Failure {
        match error {
            MoveError::UnknownSlot(slot) => {
                Failure::new(exit::FAILED, format_args!("no cluster knows slot {slot}"))
            }
            MoveError::NotReached(name) => self.not_reached(&name),
            MoveError::Restored(name) => Failure::new(exit::FAILED, restored_hint(&name)),
            MoveError::Overtaken(Move { slot, to, .. }) => Failure::new(
                exit::FAILED,
                format_args!(
                    "another operator has moved slot {slot} to cluster {to} meanwhile: run the command again"
                ),
            ),
        }
    }

    pub fn survey(&self) -> FleetSurvey<'_> {
        FleetSurvey::new(self.reached.iter().map(|(name, it)| (name, &it.body)))
    }

    /// Sends each change to its cluster, in order. Stops at the first failure.
    pub async fn send(&self, changes: &[FleetChange]) -> Result<(), Failure> {
        for change in changes {
            self.get(change.cluster())?.client.send(change).await?;
        }
        Ok(())
    }
}

pub fn restored_hint(name: &str) -> String {
    format!(
        "cluster {name} was restored from a backup: run `sidelock fleet add {name}=HOST:PORT` before anything else"
    )
}
