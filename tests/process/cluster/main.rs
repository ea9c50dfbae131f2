//! Tests with real core processes: they form a cluster, replace the leader, lose disks, and change the membership.

mod backup;
mod backup_files;
mod claim_ids;
mod deposed_leader;
mod failover;
mod fleet_names;
mod forming;
mod http_api;
mod limits;
mod membership;
mod operator;
mod policies;
mod prefixes;
mod presence;
mod relay;
mod remembered_nodes;
mod restores;
mod sent_backups;
use sidelock_testkit::cluster::processor;
mod rollback;
mod rolling;
mod routes;
mod snapshot;
mod teams;
mod thin_link;
mod token_floor;
