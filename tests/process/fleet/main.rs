//! A sidecar with two real clusters, which the command `sidelock fleet` has joined. See `run` for a whole fleet under faults.

mod differential;
mod routing;
mod two_moves;

use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use sidelock::queries::history::ListHistory;
use sidelock::queries::locks::GetLock;
use sidelock::sidecar::fleet::router::FleetSidecar;
use sidelock::sidecar::service::{
    ClaimAnswer, ClaimError, ClaimRequest, ClaimState, ClaimView, ClusterScope, Consistency,
    ReleaseMode, Sidecar, TraceContext, TypedRead,
};
use sidelock::table::command::{Compare, Transaction};
use sidelock::table::id::{Revision, SessionId};
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::claims::{exclusive, id, name, waiting};
use sidelock_testkit::cluster::test_cluster::{TestCluster, clock};
use sidelock_testkit::cluster::wait::{in_call_time, in_time};
use sidelock_testkit::environment::clean_command;

/// How long the sidecar waits for a cluster that does not answer.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(3);

/// The first cluster has all slots.
struct TestFleet {
    main: TestCluster,
    second: TestCluster,
    sidecar: Arc<FleetSidecar>,
}

impl TestFleet {
    async fn start() -> Self {
        let (main, second) = (
            TestCluster::of(1).start_in_process().await,
            TestCluster::of(1).start_in_process().await,
        );
        tokio::join!(main.until_finalized(), second.until_finalized());
        let mut config = main.sidecar_config("pod");
        config.lock_manager.no_quorum_after = OUTAGE_TIMEOUT;
        let sidecar = FleetSidecar::start(config, clock(), None).expect("needs no directory");
        let fleet = Self {
            main,
            second,
            sidecar,
        };
        let described = format!("second={}", fleet.second.place(1).http);
        fleet.run(&["add", &described]).await;
        fleet
    }

    /// Runs `sidelock fleet`, which must succeed.
    async fn run(&self, arguments: &[&str]) -> String {
        let output = fleet_command(&self.main, arguments).await;
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).expect("text")
    }

    async fn granted(&self, claim: &str, lock: &str) -> ClaimView {
        let claimed = self
            .sidecar
            .claim(id(claim), waiting(lock), TraceContext::default());
        match in_time(claimed).await {
            Ok(ClaimAnswer::Granted(view)) => view,
            other => panic!("{claim} should be granted, not {other:?}"),
        }
    }

    /// Releases a claim as soon as its lock is to move.
    async fn leave_when_asked(&self, claim: &str) {
        until_asked(&*self.sidecar, claim).await;
        in_time(self.sidecar.release(&id(claim), ReleaseMode::Sync))
            .await
            .expect("released");
    }
}

/// Waits until a claim is asked to leave.
async fn until_asked(sidecar: &dyn Sidecar, claim: &str) {
    let (claim, mut seen) = (id(claim), Some(0));
    in_call_time(async {
        loop {
            let changed = sidecar.claim_view(&claim, seen, Duration::from_secs(10));
            let view = in_time(changed).await.expect("the claim is known");
            if view.leave_notice.is_some() {
                return;
            }
            assert!(!view.state.has_ended(), "{view:?}");
            seen = Some(view.revision);
        }
    })
    .await;
}

/// A sidecar that takes no slow cluster for a silent one. Without delegations, the clusters see each claim.
fn patient_sidecar(
    cluster: &TestCluster,
    identity: &str,
    outage_timeout: Duration,
) -> Arc<FleetSidecar> {
    let mut config = cluster.sidecar_config(identity);
    config.lock_manager.no_quorum_after = outage_timeout;
    config.lock_manager.session_ttl = Duration::from_secs(60);
    config.lock_manager.delegations_enabled = false;
    FleetSidecar::start(config, clock(), None).expect("needs no directory")
}

/// Runs `sidelock fleet` for a cluster.
async fn fleet_command(cluster: &TestCluster, arguments: &[&str]) -> Output {
    let url = cluster.url(1, "");
    let mut command = clean_command(env!("CARGO_BIN_EXE_sidelock"));
    command.arg("fleet").args(arguments);
    command.args(["--core-url", &url]);
    let output = tokio::task::spawn_blocking(move || command.output_in_time());
    output.await.expect("no panic").expect("the program runs")
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_follow_a_lock_that_moves() {
    let fleet = TestFleet::start().await;
    let before = fleet.granted("first", "{a}/1").await;
    // The slot is closed until its holder has finished, and a new claim waits for its next cluster.
    let options = ["move", "{a}", "--to", "second", "--max-closed", "20s"];
    let moving = fleet.run(&options);
    let next = async {
        until_asked(&*fleet.sidecar, "first").await;
        tokio::join!(
            fleet.granted("second", "{a}/1"),
            fleet.leave_when_asked("first")
        )
        .0
    };
    let (report, after) = tokio::join!(moving, next);
    assert!(report.contains("moved from main to second"), "{report}");
    assert!(after.tokens[0] > before.tokens[0]);
    let (lock, current) = (name("{a}/1"), Consistency::Linearizable);
    let read = fleet.sidecar.read(GetLock::now(lock.clone()), current);
    let view = in_time(read).await.expect("the lock can be read").value;
    assert_eq!(view.holder_count, 1);
    let modes = fleet.sidecar.mode_view().clusters;
    assert_eq!(modes.len(), 2);
    for cluster in ["main", "second"] {
        let part = fleet.sidecar.part_with_cluster(cluster).expect("exists");
        let mut read = ListHistory::default();
        read.query.limit = 10;
        let page = in_time(part.read(read, Consistency::Available))
            .await
            .expect("answers");
        assert!(
            !page.value.records.is_empty(),
            "{cluster} has granted claims"
        );
    }
    assert!(fleet.sidecar.part_with_cluster("third").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queued_durable_claim_has_its_turn_before_its_lock_moves() {
    let fleet = TestFleet::start().await;
    let before = fleet.granted("first", "{a}/1").await;
    let request = ClaimRequest {
        is_durable: true,
        queue: true,
        ..waiting("{a}/1")
    };
    let queued = id("0123456789abcdef");
    let claimed = fleet
        .sidecar
        .claim(queued.clone(), request, TraceContext::default());
    match in_time(claimed).await {
        Ok(ClaimAnswer::Queued(_)) => {}
        other => panic!("the claim should wait, not {other:?}"),
    }
    let options = ["move", "{a}", "--to", "second", "--max-closed", "20s"];
    let read = async {
        let mut seen = None;
        loop {
            let changed = fleet
                .sidecar
                .claim_view(&queued, seen, Duration::from_secs(10));
            let view = in_time(changed).await.expect("the claim is known");
            match view.state {
                ClaimState::Queued => seen = Some(view.revision),
                ClaimState::Granted => {
                    fleet.leave_when_asked(queued.as_str()).await;
                    return view;
                }
                _ended => panic!("the claim should keep its place: {view:?}"),
            }
        }
    };
    let (report, after, ()) = tokio::join!(
        fleet.run(&options),
        in_call_time(read),
        fleet.leave_when_asked("first")
    );
    assert!(report.contains("moved from main to second"), "{report}");
    assert!(after.tokens[0] > before.tokens[0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_over_two_clusters_is_refused() {
    let fleet = TestFleet::start().await;
    fleet.run(&["move", "{a}", "--to", "second"]).await;
    fleet.granted("second", "{a}/1").await;
    let mut request = exclusive("{a}/2");
    request.locks.extend(exclusive("b").locks);
    let claimed = fleet
        .sidecar
        .claim(id("both"), request, TraceContext::default());
    match in_time(claimed).await {
        Err(ClaimError::SpansClusters(places)) => assert_eq!(places.len(), 2),
        other => panic!("should be refused, not {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_over_two_clusters_is_refused() {
    let fleet = TestFleet::start().await;
    let transact = |lock: &str| {
        let keys = [name("{a}/1"), name(lock)].into_iter();
        let compares = keys.map(|lock| Compare::new(lock, Revision(0)));
        let transaction = Transaction {
            session: SessionId(0),
            attempt: 1,
            compares: compares.collect(),
            changes: Vec::new(),
        };
        in_time(fleet.sidecar.transact(transaction, TraceContext::default()))
    };
    let reply = transact("{b}/1").await.expect("both are free");
    assert!(reply.is_applied);
    // The sidecar learns only from the answer that the second key has moved.
    fleet.run(&["move", "{b}", "--to", "second"]).await;
    match transact("{b}/1").await {
        Err(ClaimError::SpansClusters(places)) => assert_eq!(places.len(), 2),
        other => panic!("should be refused, not {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_names_and_a_missing_fleet_are_explained() {
    let (main, second) = (
        TestCluster::of(1).start_in_process().await,
        TestCluster::of(1).start_in_process().await,
    );
    let second = second.place(1).http;
    let [own, new, again] = ["main", "second", "third"].map(|name| format!("{name}={second}"));
    for (arguments, problem) in [
        (["rebalance", "--dry-run"], "there is no fleet"),
        (["remove", "second"], "there is no fleet"),
        (["add", &own], "use another name for the new one"),
        (["add", &new], ""),
        (["add", &again], "already, with the name second"),
    ] {
        let output = fleet_command(&main, &arguments).await;
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.success(), problem.is_empty(), "{errors}");
        assert!(errors.contains(problem), "{arguments:?}: {errors}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_at_a_silent_cluster_is_not_unknown() {
    let fleet = TestFleet::start().await;
    fleet.run(&["move", "{a}", "--to", "second"]).await;
    fleet.granted("second", "{a}/1").await;
    let TestFleet {
        main: _main,
        mut second,
        sidecar,
    } = fleet;
    let unknown = id("unknown");
    let ask = || in_time(sidecar.claim_view(&unknown, None, Duration::ZERO));
    assert!(matches!(ask().await, Err(ClaimError::NotFound(_))));
    second.shutdown(1).await;
    match ask().await {
        Err(ClaimError::Unavailable(_)) => {}
        other => panic!("the silent cluster may have the claim, but the answer is {other:?}"),
    }
}

/// The old cluster knows of no later grant, and would call the token current.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_verifies_no_token_of_a_lock_that_has_moved() {
    let fleet = TestFleet::start().await;
    let token = fleet.granted("first", "a").await.tokens[0].get();
    let verify = async |cluster: &TestCluster| {
        let url = cluster.url(1, "/v1/locks/a/verify");
        let request = sidelock_testkit::cluster::http::client().post(url);
        let request = request.json(&serde_json::json!({ "token": token }));
        request.send().await.expect("an answer").status()
    };
    assert_eq!(verify(&fleet.main).await, 200);
    let options = ["move", "{a}", "--to", "second", "--max-closed", "20s"];
    tokio::join!(fleet.run(&options), fleet.leave_when_asked("first"));
    assert_eq!(verify(&fleet.main).await, 421);
    assert_eq!(verify(&fleet.second).await, 200);
}
