"""What the apps do. Each scene has a lock and a class of its own. The seed chooses services, queues, times and sampling."""

import concurrent.futures
import contextlib
import time
from typing import Any

from checks.incidents import BUSY_LOCK
from deployment import HISTORY_RECORDS, Deployment
from record import Claim
from scene import PATIENT_MS, Scene

DURABLE: dict[str, Any] = {"durable": True, "ttl_ms": PATIENT_MS}
SHORT_LEASE: dict[str, Any] = {"durable": True, "ttl_ms": 6000}


def _queue_behind_slow_holder(scene: Scene, first: Claim, length: int, **fields: Any) -> None:
    """Most waiters arrive under one fast holder, and get the lock from another. The slow one is in between."""
    scene.enqueue(scene.team.slow, **fields)
    for _ in range(length):
        scene.enqueue(scene.any_fast(), **fields)
    caller = scene.enqueue(scene.any_fast(), **fields)
    impatient = [scene.enqueue(app, scene.random.randint(1200, 2000), **fields) for app in scene.team.fast]
    slow = scene.hand_over(first)
    scene.enqueue(scene.any_fast(), **fields)
    scene.try_in_vain(scene.any_fast(), **fields)
    scene.work_long(slow)
    for claim in impatient:
        scene.expect("wait-timeout", claim)
    scene.hang_up(caller)
    scene.ask_why()
    scene.drain(slow)


def orders(scene: Scene) -> None:
    _queue_behind_slow_holder(scene, scene.take(scene.any_fast()), scene.random.randint(20, 30))


def pipelines(scene: Scene) -> None:
    _queue_behind_slow_holder(scene, scene.take(scene.any_fast(), **DURABLE), scene.random.randint(3, 6), **DURABLE)


def traffic(scene: Scene) -> None:
    """A queue that never empties, with claims of both lifetimes, and the slow service now and then."""
    holder = scene.take(scene.any_fast())
    for _ in range(4):
        scene.enqueue(scene.any_fast())
    for turn in range(36):
        scene.enqueue(scene.team.slow if turn % 12 == 0 else scene.any_fast(), **scene.random.choice([{}, {}, DURABLE]))
        if holder.service == scene.team.slow.service:
            scene.work_long(holder)
        holder = scene.hand_over(holder)
    scene.drain(holder)


def batches(scene: Scene) -> None:
    """Many short holds of one service take more of a wait than the longest hold does."""
    _, busy, victim = scene.team.fast
    holder = scene.take(scene.team.slow)
    for app in [busy] * 6 + [victim]:
        scene.enqueue(app)
    for seconds in [0.7, *scene.random.sample([0.2] * 5 + [0.45], 6)]:
        time.sleep(seconds)
        holder = scene.hand_over(holder)
    scene.release(holder)


def relays(scene: Scene) -> None:
    """A pod serves its waiters in one turn. The first has mostly waited for one service, and the others for another."""
    _, served, other = scene.team.fast
    holder = scene.take(scene.team.slow)
    for app in (other, served):
        scene.enqueue(app)
    scene.work_long(holder)
    holder = scene.hand_over(holder)
    for _ in range(3):
        scene.enqueue(served)
    time.sleep(0.5)
    scene.drain(holder)


def timeouts(scene: Scene) -> None:
    """No waiter gets the lock. One times out under a new holder, after it has mostly waited for the old one."""
    slow = scene.take(scene.team.slow)
    for claim in [scene.enqueue(scene.any_fast(), scene.random.randint(300, 1500)) for _ in range(10)]:
        scene.expect("wait-timeout", claim)
    scene.enqueue(scene.team.fast[1])
    late = scene.enqueue(scene.team.fast[2], 3000)
    time.sleep(2)
    holder = scene.hand_over(slow)
    scene.expect("wait-timeout", late)
    scene.release(holder)


def catalog(scene: Scene) -> None:
    """A writer waits for three readers, of which the second is slow. Further readers wait behind the writer."""
    writer, *readers = scene.random.sample(scene.team.fast, 3)
    first, slow, third = (scene.take(app, mode="shared") for app in (readers[0], scene.team.slow, readers[1]))
    scene.enqueue(writer)
    for app in readers:
        scene.enqueue(app, mode="shared")
    scene.ask_why()
    impatient = scene.enqueue(writer, 1500)
    scene.release(first)
    scene.release(third)
    scene.work_long(slow)
    scene.expect("wait-timeout", impatient)
    holder = scene.hand_over(scene.hand_over(slow))
    for reader in (holder, scene.next_holder()):
        scene.release(reader)


def carts(scene: Scene) -> None:
    """Two services of one pod wait for each other under its delegation, so the cluster sees no queue."""
    neighbour = scene.team.fast[0]
    first = scene.take_delegated(neighbour)
    waiters = [scene.enqueue(app) for app in [scene.team.slow] + [neighbour] * scene.random.randint(3, 6)]
    impatient = scene.enqueue(neighbour, 1200)
    slow = scene.hand_over(first)
    scene.work_long(slow)
    scene.expect("wait-timeout", impatient)
    scene.look(slow)
    scene.drain(slow)
    assert all(it.is_local for it in waiters), "the waiters were not served under the delegation"


def baskets(scene: Scene) -> None:
    """A queue moves under a delegation, so only its sidecar can report its length."""
    neighbour = scene.team.fast[0]
    holders = [scene.take_delegated(neighbour)]
    for app in (scene.team.slow, neighbour):
        scene.enqueue(app)
    while not scene.contention_at_cluster().get("waiters"):
        assert len(holders) < 12, "the cluster does not show the queue"
        scene.enqueue(neighbour)
        time.sleep(0.5)
        holders.append(scene.hand_over(holders[-1]))
    assert holders[-1].is_local, "the waiters were not served under the delegation"
    scene.drain(holders[-1])


def stock(scene: Scene) -> None:
    """Other pods wait for a delegation that a fast service has earned, and that the slow one uses."""
    neighbour, *others = scene.team.fast
    first = scene.take_delegated(neighbour)
    scene.enqueue(scene.team.slow)
    slow = scene.hand_over(first)
    assert slow.is_local, "the slow service does not hold under the delegation"
    for app in others * 2:
        scene.enqueue(app)
    scene.expect("wait-timeout", scene.enqueue(scene.random.choice(others), 3000))
    scene.ask_why()
    scene.drain(slow)


def counters(scene: Scene) -> None:
    """More grants under one delegation than the history lists, and no wait."""
    app = scene.any_fast()
    for _ in range(scene.random.randint(25, 40)):
        scene.release(scene.take_delegated(app))


def hourly(scene: Scene) -> None:
    """The recipe "once an hour": one machine runs the job, the others skip it, and the lease runs out."""
    winner, *others = scene.random.sample(scene.team.fast, 3)
    claim = scene.take(winner, **SHORT_LEASE)
    for app in others:
        scene.try_in_vain(app, **SHORT_LEASE)
    scene.await_expiry(claim)
    claim.end = "expired"


def overruns(scene: Scene) -> None:
    """The same lease, but the job needs the lock for longer."""
    claim = scene.take(scene.any_fast(), **SHORT_LEASE)
    scene.await_expiry(claim)
    scene.release(claim, "lost")


def contend(deployment: Deployment, seed: int) -> None:
    """The second team uses the same names for its locks."""
    first, second = deployment.teams
    plays = [(first, it) for it in (traffic, hourly, overruns, orders, pipelines, batches, relays, timeouts, catalog, carts, baskets, stock, counters)]
    plays += [(second, pipelines), (second, carts)]
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        for running in [pool.submit(play, Scene(team, play.__name__, seed)) for team, play in plays]:
            running.result()


def use_quiet_locks(deployment: Deployment) -> None:
    """Fills the history with claims for which nobody waits, in the class of a lock that had an incident."""
    pod = deployment.teams[0].pods[0]

    def use(number: int) -> None:
        path = f"/v1/claims/quiet-{number}"
        assert pod.call("PUT", path, {"lock": f"{BUSY_LOCK.partition('/')[0]}/quiet-{number}", "wait_ms": PATIENT_MS})[0] == 201
        assert pod.call("DELETE", path)[0] < 300

    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        list(pool.map(use, range(HISTORY_RECORDS)))


def suffer_stall(deployment: Deployment, seed: int) -> None:
    """No entry commits while two waits end. The holder that they saw at their start has long gone."""
    scene, cluster = Scene(deployment.teams[0], "stalls", seed), deployment.cluster
    followers = cluster.others(cluster.wait_for_leader())
    first = scene.take(scene.any_fast())
    scene.enqueue(scene.team.slow)
    end = time.monotonic() + 3
    waiters = [scene.enqueue(scene.any_fast(), int(1000 * (end - time.monotonic())), **fields) for fields in ({}, DURABLE)]
    slow = scene.hand_over(first)
    time.sleep(max(end - 0.3 - time.monotonic(), 0))
    with contextlib.ExitStack() as stall:
        for node in followers:
            stall.enter_context(node.frozen())
        for claim in waiters:
            scene.expect("wait-timeout", claim)
    assert any(it.is_late_timeout for it in waiters), "the stall has delayed no timeout"
    scene.release(slow)


def suffer_outage(deployment: Deployment, seed: int) -> None:
    """All nodes are down until the first team's apps have lost their locks. A durable claim of each team survives."""
    team, nodes = deployment.teams[0], deployment.cluster.nodes.values()
    plain, shared, delegated = (Scene(team, name, seed) for name in ("leaders", "readers", "sessions"))
    doomed = [(plain, plain.take(team.slow)), (delegated, delegated.take_delegated(delegated.any_fast()))]
    doomed += [(shared, shared.take(app, mode="shared")) for app in team.fast]
    durable = [Scene(it, "deploys", seed) for it in deployment.teams]
    survivors = [(scene, scene.take(scene.any_fast(), **DURABLE)) for scene in durable]

    def stop_work(scene: Scene, claim: Claim) -> None:
        scene.await_loss(claim)
        scene.release(claim, "lost")

    for node in nodes:
        node.kill()
    with concurrent.futures.ThreadPoolExecutor(len(doomed)) as pool:
        for running in [pool.submit(stop_work, *it) for it in doomed]:
            running.result()
    for node in nodes:
        node.start()
    deployment.cluster.wait_for_leader().wait_until_ready()
    for sidecar in deployment.cluster.sidecars:
        sidecar.wait_until_normal()
    for scene, claim in survivors:
        scene.release(claim)
