//! A sidecar answers for the whole fleet, or names the clusters that it does not cover.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use sidelock::queries::history::ListHistory;
use sidelock::queries::locks::{GetLock, ListLocks};
use sidelock::sidecar::fleet::router::FleetSidecar;
use sidelock::sidecar::runtime::driver::Driver;
use sidelock::sidecar::service::{
    ClaimAnswer, ClaimError, ClaimEventKind, ClaimRequest, ClaimState, ClusterScope, Consistency,
    ReleaseAnswer, ReleaseMode, Sidecar, TraceContext, TypedRead,
};
use sidelock::table::fleet::hash_slot::HashSlot;
use sidelock::table::fleet::last_values::SLOT_VALUES_MAX;
use sidelock::table::id::ClaimId;
use sidelock_testkit::cluster::claims::{claim_granted, exclusive, id, name, until};
use sidelock_testkit::cluster::http;
use sidelock_testkit::cluster::ports::free_port;
use sidelock_testkit::cluster::redis::redis_call;
use sidelock_testkit::cluster::test_cluster::{TestCluster, clock};
use sidelock_testkit::cluster::wait::in_time;
use sidelock_testkit::environment::clean_command;
use sidelock_testkit::retries::report_retry;

use super::{TestFleet, patient_sidecar, until_asked};

const ID: &str = "deployment-of-version-1";
/// No request that waits for so long is in time.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(25);

fn durable(lock: &str) -> ClaimRequest {
    ClaimRequest {
        is_durable: true,
        ttl: Duration::from_secs(600),
        ..exclusive(lock)
    }
}

fn all_locks() -> ListLocks {
    ListLocks {
        limit: 10,
        ..ListLocks::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sessions_with_all_clusters_rest_and_serve_claims_afterwards() {
    let fleet = TestFleet::start().await;
    fleet.run(&["move", "{a}", "--to", "second"]).await;
    let mut config = fleet.main.sidecar_config("resting");
    config.lock_manager.session_ttl = Duration::from_secs(3);
    config.lock_manager.delegations_enabled = false;
    let sidecar = FleetSidecar::start(config, clock(), None).unwrap();
    let use_both_clusters = async |round: u32| {
        for (cluster, lock) in [("second", "{a}/1"), ("main", "b")] {
            let claim = id(&format!("{cluster}-{round}"));
            let answer = sidecar.claim(claim.clone(), exclusive(lock), TraceContext::default());
            let answer = in_time(answer).await;
            assert!(matches!(answer, Ok(ClaimAnswer::Granted(_))), "{answer:?}");
            in_time(sidecar.release(&claim, ReleaseMode::Sync))
                .await
                .unwrap();
        }
    };
    use_both_clusters(1).await;
    let resting = async || {
        let sessions = sidecar.mode_view().sessions;
        let count = sessions.iter().filter_map(|it| it.resting_ttl).count();
        (count == 2).then_some(())
    };
    fleet.main.until("two resting sessions", resting).await;
    use_both_clusters(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_request_of_a_sidecar_covers_the_fleet() {
    let fleet = TestFleet::start().await;
    fleet.run(&["move", "{a}", "--to", "second"]).await;
    claim_granted(&fleet.second.sidecar("first"), ID, durable("{a}/1")).await;
    let new = || patient_sidecar(&fleet.main, "new", 10 * OUTAGE_TIMEOUT);
    let renewed = in_time(new().renew(&id(ID), None, None)).await.unwrap();
    assert_eq!(renewed.state, ClaimState::Granted);
    let list = in_time(new().read(all_locks(), Consistency::Available))
        .await
        .unwrap();
    assert_eq!(list.value.items.len(), 1);
    let mut read = ListHistory::default();
    read.query.limit = 10;
    let history = in_time(new().read(read, Consistency::Available))
        .await
        .unwrap();
    assert_eq!(history.missing_clusters, [Arc::from("second")]);
    let again = in_time(new().claim(id(ID), durable("b"), TraceContext::default())).await;
    assert_eq!(again, Err(ClaimError::Conflict(id(ID))));
    assert_eq!(
        in_time(new().release(&id(ID), ReleaseMode::Sync)).await,
        Ok(ReleaseAnswer::Released)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_do_not_wait_out_the_outage_of_another_cluster() {
    let mut fleet = TestFleet::start().await;
    claim_granted(&fleet.main.sidecar("first"), ID, durable("a")).await;
    fleet.second.shutdown(1).await;
    let sidecar = patient_sidecar(&fleet.main, "next", OUTAGE_TIMEOUT);
    in_time(sidecar.renew(&id(ID), None, None)).await.unwrap();
    let other = id("deployment-of-version-2");
    in_time(sidecar.claim(other, durable("b"), TraceContext::default()))
        .await
        .unwrap();
    let (locks, consents) = tokio::join!(
        in_time(sidecar.read(all_locks(), Consistency::Available)),
        in_time(sidecar.consents(Consistency::Available))
    );
    let locks = locks.unwrap();
    assert_eq!(locks.value.items.len(), 2);
    assert_eq!(locks.missing_clusters, [Arc::from("second")]);
    assert_eq!(consents.unwrap().missing_clusters, locks.missing_clusters);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_at_a_node_names_a_cluster_that_hangs() {
    let mut fleet = TestFleet::start().await;
    claim_granted(&fleet.main.sidecar("first"), ID, durable("a")).await;
    let address = fleet.second.place(1).http;
    fleet.second.shutdown(1).await;
    // The kernel accepts connections, and nobody answers. Another test may have got the port, and is no cluster either.
    let _hung = std::net::TcpListener::bind(address);
    let url = fleet.main.url(1, "");
    let mut list = tokio::process::Command::from(clean_command(env!("CARGO_BIN_EXE_sidelock")));
    list.args(["locks", "list", "--json", "--core-url", &url]);
    let output = in_time(list.output()).await.unwrap();
    let list: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(list["items"][0]["name"], "a");
    assert_eq!(list["missing_clusters"], json!(["second"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_client_is_told_to_try_again_during_a_move() {
    let fleet = TestFleet::start().await;
    let redis = format!("127.0.0.1:{}", free_port());
    let _pod = fleet.main.pod().flags(&["--redis", &redis]).start().await;
    let holder = patient_sidecar(&fleet.main, "holder", OUTAGE_TIMEOUT);
    let request = ClaimRequest {
        ttl: Duration::from_secs(600),
        ..exclusive("{a}/1")
    };
    in_time(holder.claim(id("holder"), request, TraceContext::default()))
        .await
        .unwrap();
    let options = ["move", "{a}", "--to", "second", "--max-closed", "20s"];
    tokio::join!(fleet.run(&options), async {
        until_asked(&*holder, "holder").await;
        let reply = redis_call(&redis, &["SET", "{a}/2", "me", "NX", "PX", "60000"]).await;
        assert!(reply.starts_with("-TRYAGAIN"), "{reply}");
        in_time(holder.release(&id("holder"), ReleaseMode::Sync))
            .await
            .unwrap();
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_follows_a_free_lock_that_moves() {
    let fleet = TestFleet::start().await;
    let (sidecar, lock) = (
        patient_sidecar(&fleet.main, "watcher", OUTAGE_TIMEOUT),
        name("{a}/1"),
    );
    let watch = async {
        let mut after = None;
        loop {
            let read = sidecar.read(
                GetLock {
                    name: lock.clone(),
                    after,
                    wait: Duration::from_secs(600),
                },
                Consistency::Linearizable,
            );
            let view = in_time(read).await.unwrap().value;
            if view.holder_count == 1 {
                return;
            }
            after = Some(view.revision);
        }
    };
    tokio::join!(watch, async {
        fleet.run(&["move", "{a}", "--to", "second"]).await;
        claim_granted(&fleet.second.sidecar("holder"), ID, durable("{a}/1")).await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_gets_the_notice_that_its_sidecar_has_missed() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let (sidecar, proxy) = cluster.sidecar_behind_proxy(Duration::from_secs(60)).await;
    // This sidecar gives up soon on a busy machine.
    in_time(async {
        while sidecar
            .claim(id("holder"), exclusive("db/1"), TraceContext::default())
            .await
            .is_err()
        {
            report_retry("the first claim failed");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    proxy.cut();
    proxy.until_called().await;
    let url = cluster.url(1, "/v1/closures");
    let closure = json!({ "prefix": "db/", "reason": "repair", "grace_ms": 600_000 });
    let closed = http::client().post(url).json(&closure).send().await;
    assert_eq!(closed.unwrap().status(), 201);
    proxy.restore();
    until(&sidecar, "holder", ClaimEventKind::RecallRequested).await;
    let claim = sidecar
        .claim_view(&id("holder"), None, Duration::ZERO)
        .await;
    assert_eq!(&*claim.unwrap().leave_notice.unwrap().reason, "repair");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_with_live_claims_in_two_clusters_is_refused() {
    let fleet = TestFleet::start().await;
    fleet.run(&["move", "{a}", "--to", "second"]).await;
    // A driver reaches only one cluster. The id ends with the slot of one of the locks.
    let first = Driver::start(fleet.main.sidecar_config("first"), clock());
    let second = Driver::start(fleet.second.sidecar_config("second"), clock());
    let twice = id(&format!("deployment-of-version-1.{}", HashSlot::of("b")));
    for (driver, lock) in [(&first, "b"), (&second, "{a}/1")] {
        let claim = driver.claim(twice.clone(), durable(lock), TraceContext::default());
        let answer = in_time(claim).await;
        assert!(matches!(answer, Ok(ClaimAnswer::Granted(_))), "{answer:?}");
    }
    let third = patient_sidecar(&fleet.main, "third", 10 * OUTAGE_TIMEOUT);
    in_time(third.policies()).await.unwrap();
    let read = || in_time(third.claim_view(&twice, None, Duration::ZERO));
    for error in [
        read().await.err(),
        in_time(third.renew(&twice, None, None)).await.err(),
        in_time(third.claim_events(&twice, None)).await.err(),
        in_time(third.release(&twice, ReleaseMode::Sync))
            .await
            .err(),
    ] {
        assert!(
            matches!(error, Some(ClaimError::AmbiguousId(_))),
            "{error:?}"
        );
    }
    // A claim that has ended does not hide the live one.
    in_time(second.release(&twice, ReleaseMode::Sync))
        .await
        .unwrap();
    assert_eq!(read().await.unwrap().locks[0].name, name("b"));
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_under_a_delegation_are_asked_to_leave_in_turn() {
    let fleet = TestFleet::start().await;
    let sidecar = fleet.main.sidecar("delegate");
    let mut holder = 0;
    while !claim_granted(&sidecar, &holder.to_string(), exclusive("{a}/1"))
        .await
        .granted_locally
    {
        in_time(sidecar.release(&id(&holder.to_string()), ReleaseMode::Sync))
            .await
            .unwrap();
        holder += 1;
        assert!(holder < 100, "the lock is never delegated");
    }
    let request = ClaimRequest {
        queue: true,
        wait: Duration::from_secs(600),
        ..exclusive("{a}/1")
    };
    in_time(sidecar.claim(id("waiter"), request, TraceContext::default()))
        .await
        .unwrap();
    let options = ["move", "{a}", "--to", "second", "--max-closed", "20s"];
    tokio::join!(fleet.run(&options), async {
        for claim in [&holder.to_string()[..], "waiter"] {
            until_asked(&*sidecar, claim).await;
            in_time(sidecar.release(&id(claim), ReleaseMode::Sync))
                .await
                .unwrap();
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_that_ends_like_a_slot_is_looked_up_in_all_clusters() {
    let fleet = TestFleet::start().await;
    fleet.run(&["move", "{a}", "--to", "second"]).await;
    let new = |identity| patient_sidecar(&fleet.main, identity, 10 * OUTAGE_TIMEOUT);
    let (first, second) = (new("first"), new("second"));
    for (start, lock) in [("job", "b"), ("0123456789abcdef0123456789abcdef", "c")] {
        let job = id(&format!("{start}.{}", HashSlot::of("{a}")));
        in_time(first.claim(job.clone(), durable(lock), TraceContext::default()))
            .await
            .unwrap();
        let again =
            in_time(second.claim(job.clone(), durable("{a}/1"), TraceContext::default())).await;
        assert_eq!(again, Err(ClaimError::Conflict(job)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn used_ids_stay_used_and_free_ids_stay_free_after_a_move() {
    let fleet = TestFleet::start().await;
    let new = |identity| patient_sidecar(&fleet.main, identity, 10 * OUTAGE_TIMEOUT);
    let (first, late) = (new("first"), new("late"));
    let claim = async |sidecar: &dyn Sidecar, id: &ClaimId, request| {
        in_time(sidecar.claim(id.clone(), request, TraceContext::default())).await
    };
    let [released, unused, refused] =
        ["released", "unused", "refused"].map(|it| id(&format!("{it}.{}", HashSlot::of("{a}"))));
    claim(&*first, &released, durable("{a}/1")).await.unwrap();
    let impatient = ClaimRequest {
        wait: Duration::from_millis(200),
        ..durable("{a}/1")
    };
    claim(&*first, &refused, impatient).await.unwrap_err();
    in_time(first.release(&released, ReleaseMode::Sync))
        .await
        .unwrap();
    claim(&*first, &unused, durable("{a}/2")).await.unwrap();
    in_time(first.release(&unused, ReleaseMode::Unused))
        .await
        .unwrap();
    fleet
        .run(&["move", "{a}", "--to", "second", "--max-closed", "20s"])
        .await;
    for used in [released, unused] {
        let repeated = claim(&*late, &used, durable("{a}/1")).await;
        assert!(
            matches!(repeated, Err(ClaimError::Ended(_))),
            "{used}: {repeated:?}"
        );
    }
    let granted = claim(&*late, &refused, durable("{a}/1")).await;
    assert!(
        matches!(granted, Ok(ClaimAnswer::Granted(_))),
        "{granted:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_used_id_stays_used_if_its_slot_moves_during_the_look_up() {
    let fleet = TestFleet::start().await;
    let new = |identity| patient_sidecar(&fleet.main, identity, 10 * OUTAGE_TIMEOUT);
    let (first, late) = (new("first"), new("late"));
    let trace = TraceContext::default;
    in_time(first.claim(id(ID), durable("{a}/1"), trace()))
        .await
        .unwrap();
    in_time(first.release(&id(ID), ReleaseMode::Sync))
        .await
        .unwrap();
    let read = || late.read(GetLock::now(name("{a}/1")), Consistency::Linearizable);
    in_time(read()).await.unwrap();
    // The request stops while it asks the second cluster for the id.
    let mut repeated = late.claim(id(ID), durable("{a}/1"), trace());
    assert!(futures::poll!(&mut repeated).is_pending());
    fleet
        .run(&["move", "{a}", "--to", "second", "--max-closed", "20s"])
        .await;
    in_time(read()).await.unwrap();
    let repeated = in_time(repeated).await;
    assert!(
        matches!(repeated, Err(ClaimError::Ended(_))),
        "{repeated:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn teams_with_the_same_id_have_different_claims_in_a_fleet() {
    let fleet = TestFleet::start().await;
    fleet.run(&["move", "{a}", "--to", "second"]).await;
    let pod = |prefix| fleet.main.pod().name_prefix(prefix).start();
    let (prod, staging) = (pod("prod/").await, pod("staging/").await);
    for (pod, lock) in [(&prod, "{a}/1"), (&staging, "{b}/1")] {
        let answer = pod
            .put(
                ID,
                json!({ "lock": lock, "durable": true, "ttl_ms": 600_000 }),
            )
            .await;
        assert_eq!(answer.status, 201, "{}", answer.body);
    }
    pod("staging/").await.release(ID).await;
    let path = format!("/v1/claims/{ID}");
    assert_eq!(staging.get(&path).await.body["state"], "released");
    assert_eq!(pod("prod/").await.get(&path).await.body["state"], "granted");
}

#[tokio::test(flavor = "multi_thread")]
async fn unused_lifts_the_minimum_hold_at_another_cluster() {
    let fleet = TestFleet::start().await;
    fleet.run(&["move", "{a}", "--to", "second"]).await;
    let request = ClaimRequest {
        min_hold: Duration::from_secs(600),
        ..durable("{a}/1")
    };
    claim_granted(&fleet.second.sidecar("first"), ID, request).await;
    let other = patient_sidecar(&fleet.main, "other", 10 * OUTAGE_TIMEOUT);
    assert_eq!(
        in_time(other.release(&id(ID), ReleaseMode::Unused)).await,
        Ok(ReleaseAnswer::Released)
    );
    in_time(other.claim(id("next"), exclusive("{a}/1"), TraceContext::default()))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_redis_holder_gets_no_token_after_a_move() {
    let fleet = TestFleet::start().await;
    let redis = format!("127.0.0.1:{}", free_port());
    let _pod = fleet
        .main
        .pod()
        .flags(&["--redis", &redis, "--name-prefix", "shop/"])
        .start()
        .await;
    let set = async |key, value| {
        let reply = redis_call(&redis, &["SET", key, value, "NX", "PX", "60000"]).await;
        assert_eq!(reply, "+OK");
        redis_call(&redis, &["SIDELOCK.TOKEN", key, value]).await
    };
    for key in ["{a}/1", "{a}/2"] {
        assert!(set(key, "host").await.starts_with(':'));
        assert_eq!(redis_call(&redis, &["DEL", key]).await, ":1");
    }
    fleet.run(&["move", "{a}", "--to", "second"]).await;
    let token = set("{a}/1", "host").await;
    assert!(
        token.contains("the holder before had the same value"),
        "{token}"
    );
    assert!(set("{a}/2", "other").await.starts_with(':'));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slot_opens_with_the_most_last_values_and_hands_them_on() {
    let fleet = TestFleet::start().await;
    let post = async |cluster: &TestCluster, verb: &str, body: Value| {
        let url = format!("http://{}/v1/fleet/slots/7/{verb}", cluster.place(1).http);
        let answer = http::client().post(url).json(&body).send().await.unwrap();
        (
            answer.status().as_u16(),
            answer.json::<Value>().await.unwrap(),
        )
    };
    let give_away = |to| json!({ "to": to, "max_closed_ms": 20_000 });
    assert_eq!(
        post(&fleet.main, "give-away", give_away("second")).await.0,
        200
    );
    let values = |count| {
        (0..count)
            .map(|it: usize| format!("{it:016x}"))
            .collect::<Value>()
    };
    for (last_values, expected) in [
        (json!(["1"]), 400),
        (values(SLOT_VALUES_MAX + 1), 400),
        (values(SLOT_VALUES_MAX), 200),
    ] {
        let open = json!({
            "cluster": "second", "cluster_id": "", "epoch": 1, "last_token": 0, "revision": 0, "last_values": last_values,
        });
        let (status, body) = post(&fleet.second, "open", open).await;
        assert_eq!(status, expected, "{body}");
    }
    let (_, handover) = post(&fleet.second, "give-away", give_away("main")).await;
    assert_eq!(handover["last_values"], values(SLOT_VALUES_MAX));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ended_attempt_does_not_answer_for_a_claim_at_a_silent_cluster() {
    let mut fleet = TestFleet::start().await;
    fleet.run(&["move", "{far}", "--to", "second"]).await;
    let first = patient_sidecar(&fleet.main, "first", OUTAGE_TIMEOUT);
    let blocker = "deployment-of-version-0";
    claim_granted(&first, blocker, durable("near")).await;
    let attempt = ClaimRequest {
        wait: Duration::from_millis(500),
        ..durable("near")
    };
    let timed_out = in_time(first.claim(id(ID), attempt, TraceContext::default())).await;
    assert!(
        matches!(timed_out, Err(ClaimError::WaitTimeout { .. })),
        "{timed_out:?}"
    );
    in_time(first.release(&id(blocker), ReleaseMode::Sync))
        .await
        .unwrap();
    claim_granted(&first, ID, durable("{far}/1")).await;
    fleet.second.shutdown(1).await;

    let next = patient_sidecar(&fleet.main, "next", super::OUTAGE_TIMEOUT);
    let renewed = in_time(next.renew(&id(ID), None, None)).await;
    assert!(
        matches!(renewed, Err(ClaimError::Unavailable(_))),
        "{renewed:?}"
    );
    let released = in_time(next.release(&id(ID), ReleaseMode::Sync)).await;
    assert!(
        matches!(released, Err(ClaimError::Unavailable(_))),
        "{released:?}"
    );
    let used_up = in_time(next.release(&id(blocker), ReleaseMode::Sync)).await;
    assert_eq!(used_up, Ok(ReleaseAnswer::Released));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_that_names_a_slot_finds_its_claim_also_if_the_slot_is_wrong() {
    let fleet = TestFleet::start().await;
    fleet.run(&["move", "{far}", "--to", "second"]).await;
    let [first, next] =
        ["first", "next"].map(|it| patient_sidecar(&fleet.main, it, OUTAGE_TIMEOUT));
    for named in ["{far}/1", "near"] {
        let claim = format!("0123456789abcdef0123456789abcdef.{}", HashSlot::of(named));
        claim_granted(&first, &claim, durable("{far}/1")).await;
        let renewed = in_time(next.renew(&id(&claim), None, None)).await;
        assert_eq!(
            renewed.expect("the claim holds").locks[0].name.as_str(),
            "{far}/1"
        );
        let released = in_time(next.release(&id(&claim), ReleaseMode::Sync)).await;
        assert_eq!(released, Ok(ReleaseAnswer::Released));
    }
}
