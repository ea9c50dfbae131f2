//! Two operators move one slot to different clusters, while the command line or the nodes are those of 0.4.0.

use serde_json::{Value, json};
use sidelock::fleet::slot_move::{Move, MoveError, Pinning, SlotMove};
use sidelock::fleet::survey::FleetSurvey;
use sidelock::table::command::Command;
use sidelock::table::fleet::command::FleetCommand;
use sidelock::table::fleet::hash_slot::HashSlot;
use sidelock::table::fleet::placement::SlotState;
use sidelock::views::fleet::moves::GiveAwayResult;
use sidelock_testkit::cluster::test_cluster::TestCluster;

use super::{TestFleet, until_asked};

const LOCK: &str = "{a}/1";
const CLOSED_MS: u32 = 60_000;

async fn fleet_body(cluster: &TestCluster) -> Value {
    let (_, body) = cluster.get(1, "/v1/fleet").await.expect("it answers");
    body
}

/// Sends the requests of 0.4.0, which opens the slot at the planned cluster, whichever one the handover names. Returns the last response.
async fn move_slot(from: &TestCluster, (name, to): (&str, &TestCluster)) -> (u16, Value) {
    let path = format!("/v1/fleet/slots/{}", HashSlot::of(LOCK));
    let request = json!({ "to": name, "max_closed_ms": CLOSED_MS });
    let (status, handover) = from.post(1, &format!("{path}/give-away"), &request).await;
    if status != 200 {
        return (status, handover);
    }
    let request = json!({
        "cluster": name,
        "cluster_id": fleet_body(to).await["cluster_id"],
        "epoch": handover["epoch"],
        "last_token": handover["last_token"],
        "revision": handover["revision"],
    });
    to.post(1, &format!("{path}/open"), &request).await
}

/// Opens the closed slot and closes it for another destination. One entry does both, so the first move cannot notice the pause.
async fn close_anew(cluster: &TestCluster, to: &str) {
    let (group, slot) = (cluster.group(1), HashSlot::of(LOCK));
    let table = group.applied_table();
    let state = table.read(|table, _| table.placement().slot(slot).state);
    let SlotState::Closing { since, .. } = state else {
        panic!("the slot should be closing, not {state:?}");
    };
    let close = FleetCommand::Close {
        slot,
        to: to.into(),
        max_closed_ms: CLOSED_MS,
    };
    let commands = [FleetCommand::Reopen { slot, since }, close];
    let commands = commands.map(|it| Command::Fleet(Box::new(it)));
    group.propose(commands.into()).await.expect("applied");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_overtaken_move_of_an_earlier_release_does_not_open_the_slot() {
    let fleet = TestFleet::start().await;
    let third = TestCluster::of(1).start_in_process().await;
    third.until_finalized().await;
    let described = format!("third={}", third.place(1).http);
    fleet.run(&["add", &described]).await;
    fleet.granted("holder", LOCK).await;

    let overtake = async {
        until_asked(&*fleet.sidecar, "holder").await;
        close_anew(&fleet.main, "third").await;
        fleet.leave_when_asked("holder").await;
        move_slot(&fleet.main, ("third", &third)).await
    };
    let (first, second) = tokio::join!(move_slot(&fleet.main, ("second", &fleet.second)), overtake);

    assert_eq!(second, (200, json!({})));
    assert_eq!(fleet_body(&third).await["slots_open"], 1);
    assert_eq!(fleet_body(&fleet.second).await["slots_open"], 0);
    let (status, problem) = first;
    let detail = problem["detail"].as_str().unwrap_or_default();
    assert_eq!(status, 409, "{problem}");
    assert!(
        detail.contains("on its way to cluster \"third\""),
        "{detail}"
    );
}

#[test]
fn a_move_stops_if_a_node_of_an_earlier_release_returns_another_handover() {
    let move_to = |to: &str| Move {
        slot: 7,
        from: "main".into(),
        to: to.into(),
    };
    let SlotMove::GiveAway(step) = SlotMove::new(move_to("second"), 500, Pinning::Pinned) else {
        panic!("a move begins at the old cluster");
    };
    let response = json!({
        "outcome": "given-away",
        "cluster": "third",
        "epoch": 1,
        "last_token": 1,
        "revision": 1,
        "refused_claims": 0,
    });
    let response: GiveAwayResult = serde_json::from_value(response).expect("a response");
    let next = step.on_response(&FleetSurvey::new([]), response);
    assert_eq!(next.err(), Some(MoveError::Overtaken(move_to("third"))));
}
