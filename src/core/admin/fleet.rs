//! Hash slots and the other clusters of the fleet. `sidelock fleet` calls these routes at each cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use utoipa::OpenApi;

use super::authorization::{AdminRequest, authorize_and_parse};
use super::consistent_read::{ALL_LOCKS, ConsistentRead};
use super::context::{AdminContext, AdminState, Server};
use super::problem::{task_ended, unavailable};
use super::routing::handover;
use crate::auth::rules::Right;
use sidelock_http::json::{OK, json_response};
use sidelock_http::route::{ResponseFormat, Route};
use sidelock_table::command::{Command, FleetCommand};
use sidelock_table::fleet::command::{FleetError, FleetReply};
use sidelock_table::fleet::hash_slot::{HASH_SLOTS, HashSlot};
use sidelock_table::reply::Reply;
use sidelock_table::views::locks::Consistency;
use sidelock_tls::connection::ConnectionInfo;
use sidelock_views::fleet::body::FleetBody;
use sidelock_views::fleet::moves::{GiveAwayResult, HandoverBody};
use sidelock_views::fleet::requests::{GiveAwayBody, OpenBody, UpdateBody, parse_slot};
use sidelock_views::problem::{Problem, ProblemCode};

/// A slot that is closed for longer should not move at this time.
const CLOSED_MS_MAX: u32 = 60_000;
/// A slot that does not change is asked for again after this time.
const SLOT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Greater numbers would leave none for the cluster itself.
const NUMBER_MAX: u64 = sidelock_table::token_floor::FLOOR_MAX;

type SlotPath = Result<Path<u16>, PathRejection>;
type Caller = Option<Extension<ConnectionInfo>>;

pub(super) fn routes() -> Vec<Route<AdminContext>> {
    vec![
        (
            "/v1/fleet",
            ResponseFormat::Json,
            get(get_fleet).put(update_fleet),
        ),
        ("/v1/fleet/retire", ResponseFormat::Json, post(retire)),
        (
            "/v1/fleet/slots/{slot}/give-away",
            ResponseFormat::Json,
            post(give_slot_away),
        ),
        (
            "/v1/fleet/slots/{slot}/open",
            ResponseFormat::Json,
            post(open_slot),
        ),
    ]
}

#[derive(OpenApi)]
#[openapi(paths(get_fleet, update_fleet, retire, give_slot_away, open_slot))]
pub(super) struct Operations;

/// Show the fleet
///
/// The response has the clusters and the owners of the hash slots, as this cluster knows them. It is linearizable.
#[utoipa::path(
    get, path = "/v1/fleet", operation_id = "getFleet", tag = "fleet",
    responses((status = 200, description = "The fleet", body = FleetBody)),
)]
async fn get_fleet(request: AdminRequest) -> Result<Response, Problem> {
    let Server::Node(admin) = &request.server else {
        return Err(Problem::new(ProblemCode::NotFound, "a replay has no fleet"));
    };
    let read = ConsistentRead::begin(&request, ALL_LOCKS, Consistency::Linearizable).await?;
    let table = admin.table()?;
    let body = FleetBody {
        cluster_id: table.group().cluster_id().to_owned(),
        configured_name: admin.fleet_name.clone(),
        region: admin.local_node.config().region.clone(),
        claims_per_second: table.reader().grants_per_second(),
        ..table.reader().read(FleetBody::from_table)
    };
    Ok(read.response(&body))
}

/// Tell this cluster about its fleet
///
/// The body has the clusters and the owners of hash slots. Needs the right `admin`.
#[utoipa::path(
    put, path = "/v1/fleet", operation_id = "updateFleet", tag = "fleet",
    request_body = UpdateBody,
    responses(
        (status = 200, description = "An empty object", body = Object),
        (status = 409, description = "membership-conflict"),
    ),
)]
async fn update_fleet(
    State(admin): AdminState,
    caller: Caller,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let body: UpdateBody = parse(&admin, &caller, &headers, &body)?;
    let epochs = body.slots.iter().map(|range| range.epoch);
    check_numbers(epochs.chain([body.version]))?;
    propose(&admin, body.into_command()?)
        .await?
        .map_err(fleet_problem)?;
    Ok(axum::Json(json!({})).into_response())
}

/// Remove this cluster from its fleet
///
/// The cluster must have given all its slots away. The body is an empty object. Needs the right `admin`.
#[utoipa::path(
    post, path = "/v1/fleet/retire", operation_id = "retireCluster", tag = "fleet",
    request_body = Object,
    responses(
        (status = 200, description = "An empty object", body = Object),
        (status = 409, description = "membership-conflict"),
    ),
)]
async fn retire(
    State(admin): AdminState,
    caller: Caller,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let _body: BTreeMap<String, Value> = parse(&admin, &caller, &headers, &body)?;
    propose(&admin, FleetCommand::Retire)
        .await?
        .map_err(fleet_problem)?;
    Ok(axum::Json(json!({})).into_response())
}

/// Give a hash slot away
///
/// Closes the slot, waits until nothing in it is in use, and gives it away. If that takes too long, the slot opens
/// again, and the response names the claims that were in the way. Needs the right `admin`.
#[utoipa::path(
    post, path = "/v1/fleet/slots/{slot}/give-away", operation_id = "giveSlotAway", tag = "fleet",
    params(("slot" = u16, Path, description = "The number of the hash slot", maximum = 1023)),
    request_body = GiveAwayBody,
    responses(
        (status = 200, description = "Whether the slot was given away", body = GiveAwayResult),
        (status = 409, description = "membership-conflict"),
    ),
)]
async fn give_slot_away(
    State(admin): AdminState,
    caller: Caller,
    slot: SlotPath,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let body: GiveAwayBody = parse(&admin, &caller, &headers, &body)?;
    let slot = slot_in_path(slot)?;
    if body.max_closed_ms > CLOSED_MS_MAX {
        let text = format!("`max_closed_ms` must be at most {CLOSED_MS_MAX}");
        return Err(Problem::invalid(text));
    }
    let to = body.to.clone();
    propose(&admin, body.into_close(slot))
        .await?
        .map_err(fleet_problem)?;
    let operator = caller.and_then(|it| it.identity.clone());
    let mut holders = Vec::new();
    loop {
        let table = admin.table()?;
        // Before the attempt, so that no change is missed.
        let change = table.reader().watch_slot(slot);
        let attempt = tokio::spawn(try_to_give_away(Arc::clone(&admin), operator.clone(), slot));
        match attempt.await.map_err(task_ended)?? {
            Ok(FleetReply::GivenAway(handover)) => {
                handover.check_destination(&to).map_err(fleet_problem)?;
                let body = GiveAwayResult::GivenAway(HandoverBody::from(&handover));
                return Ok(json_response(OK, &body));
            }
            Err(FleetError::InUse(_)) => {}
            // The leader has opened the slot again.
            Err(FleetError::NotClosed(_)) => {
                let body = GiveAwayResult::InUse { holders };
                return Ok(json_response(OK, &body));
            }
            Ok(FleetReply::Done) => unreachable!("a slot that is given away has a handover"),
            Err(error) => return Err(fleet_problem(error)),
        }
        holders = table.reader().slot_holders(slot);
        if let Some(mut change) = change
            && tokio::time::timeout(SLOT_POLL_INTERVAL, change.changed())
                .await
                .is_err()
        {
            tracing::debug!(%slot, "slot still in use");
        }
    }
}

/// Once the slot is given away, this node sees to it that the next cluster opens it, even if the caller has left.
async fn try_to_give_away(
    admin: Arc<AdminContext>,
    operator: Option<Arc<str>>,
    slot: HashSlot,
) -> Result<Result<FleetReply, FleetError>, Problem> {
    let reply = propose(&admin, FleetCommand::GiveAway { slot }).await?;
    if let Ok(FleetReply::GivenAway(handover)) = &reply {
        let shutdown = admin.shutdown_token.clone();
        let open = handover::open_later(admin, operator, slot.number(), handover.into());
        tokio::spawn(shutdown.run_until_cancelled_owned(open));
    }
    Ok(reply)
}

/// Open a hash slot in this cluster
///
/// The body has the numbers with which the old cluster gave the slot away, and the `cluster_id` of this one. Needs the
/// right `admin`.
#[utoipa::path(
    post, path = "/v1/fleet/slots/{slot}/open", operation_id = "openSlot", tag = "fleet",
    params(("slot" = u16, Path, description = "The number of the hash slot", maximum = 1023)),
    request_body = OpenBody,
    responses(
        (status = 200, description = "An empty object", body = Object),
        (status = 409, description = "membership-conflict"),
    ),
)]
async fn open_slot(
    State(admin): AdminState,
    caller: Caller,
    slot: SlotPath,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let body: OpenBody = parse(&admin, &caller, &headers, &body)?;
    check_numbers([body.epoch, body.last_token, body.revision])?;
    // The table knows only its ancestors, and not the clusters that were restored beside them.
    let table = admin.table()?;
    let is_restored = table
        .reader()
        .read(|it| !it.origin().predecessors.is_empty());
    if is_restored && body.cluster_id != table.group().cluster_id() {
        return Err(fleet_problem(FleetError::Restored));
    }
    propose(&admin, body.into_command(slot_in_path(slot)?)?)
        .await?
        .map_err(fleet_problem)?;
    Ok(axum::Json(json!({})).into_response())
}

fn parse<T: Serialize + DeserializeOwned>(
    admin: &AdminContext,
    caller: &Caller,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<T, Problem> {
    authorize_and_parse(admin, caller.as_deref(), (Right::Admin, ""), headers, body)
}

async fn propose(
    admin: &AdminContext,
    command: FleetCommand,
) -> Result<Result<FleetReply, FleetError>, Problem> {
    match admin.propose(Command::Fleet(Box::new(command))).await? {
        Reply::Fleet(reply) => Ok(reply),
        other => unreachable!("a fleet command has the reply {other:?}"),
    }
}

fn slot_in_path(path: SlotPath) -> Result<HashSlot, Problem> {
    let Path(number) = path
        .map_err(|_| Problem::invalid(format!("the slot must be a number below {HASH_SLOTS}")))?;
    parse_slot(number)
}

fn check_numbers(numbers: impl IntoIterator<Item = u64>) -> Result<(), Problem> {
    match numbers.into_iter().find(|number| *number > NUMBER_MAX) {
        None => Ok(()),
        Some(number) => Err(Problem::invalid(format!(
            "{number} is too large: versions, epochs, tokens and revisions are at most {NUMBER_MAX}"
        ))),
    }
}

fn fleet_problem(error: FleetError) -> Problem {
    match error {
        FleetError::NotReady => unavailable(ProblemCode::NotReady, error),
        _ => Problem::new(ProblemCode::MembershipConflict, error.to_string()),
    }
}
