"""Checks docker/compose.yaml: claims continue while a node is killed, another is disconnected, and a sidecar is killed."""

import time

import ledger
from cluster import APPS, CORES, SIDECARS
from image import health
from ledger import Hold

START_MAX = 120.0  # seconds from the start until both apps get locks
RECOVERY_MAX = 20.0  # seconds from a failure until claims succeed again, after an election and the sidecars' reconnect
HANDOVERS = 3  # changes of the lock's holder between the pods; each needs the cluster, even with delegations
CALM = 2.0  # seconds between two failures
HOLDS_LEAST = 100  # for each app, over the whole test


def start(world, cluster, followed):
    """Starts the containers. Returns the seconds until the lock changes between the pods."""
    began = ledger.now()
    cluster.up()
    for app in APPS:
        followed.follow(app, ["docker", "logs", "--follow", cluster.ids[app]], world.docker.environment)
    took = followed.wait_handovers(began, HANDOVERS, START_MAX)
    assert took is not None, f"no claims within {START_MAX:.0f} s; {followed.refusals()}"
    return took


def continues_after(world, failure, what):
    """Causes a failure, and checks that afterwards both apps get the lock in turns, within RECOVERY_MAX."""
    before = ledger.now()
    failure()
    done = ledger.now()
    took = world.ledger.wait_handovers(done, HANDOVERS, RECOVERY_MAX)
    assert took is not None, f"{what}: no {HANDOVERS} hand-overs within {RECOVERY_MAX:.0f} s; {world.ledger.refusals()}"
    time.sleep(CALM)
    pause = world.ledger.longest_pause(before)
    world.say(f"{what}: the lock stayed with one pod for {pause:.1f} s; {HANDOVERS} hand-overs {took:.1f} s later")


def judge_finds_errors(_world):
    """The function that checks the holds finds errors."""
    good = [Hold(1.0, 2.0, 5, "a"), Hold(2.0, 3.0, 6, "b"), Hold(3.5, 4.0, 9, "a")]
    assert ledger.find_errors(good) == []
    for wrong in (Hold(3.9, 4.5, 10, "b"), Hold(5.0, 6.0, 9, "b"), Hold(5.0, 6.0, 8, "b")):
        assert len(ledger.find_errors([*good, wrong])) == 1, wrong
    assert ledger.handovers(good, since=1.5) == [3.5]


def starts_and_grants(world):
    """Both apps get locks soon after the start."""
    took = start(world, world.cluster, world.ledger)
    world.say(f"both apps get the lock in turns {took:.1f} s after `compose up`; {world.cluster.leader()} leads")


def is_healthy(world):
    """Every container with a health check becomes healthy."""
    for service in (*CORES, *SIDECARS, "prometheus"):
        container = world.cluster.ids[service]
        world.wait_for(f"{service} to be healthy", lambda it=container: health(world.docker, it) == "healthy")


def has_no_privileges(world):
    """The kernel shows no root user, no capabilities, no new privileges, and seccomp. The root directory is read-only."""
    for service in (*CORES, *SIDECARS, *APPS):
        container = world.cluster.ids[service]
        status = world.docker.status(container)
        user = "65534" if service in APPS else "65532"
        assert set(status["Uid"].split()) == {user}, f"{service}: {status['Uid']}"
        for capabilities in ("CapEff", "CapPrm", "CapBnd", "CapAmb"):
            assert int(status[capabilities], 16) == 0, f"{service}: {capabilities} {status[capabilities]}"
        assert (status["NoNewPrivs"].strip(), status["Seccomp"].strip()) == ("1", "2"), f"{service}: {status}"
        assert world.docker.inspect(container)["HostConfig"]["ReadonlyRootfs"], service


def is_scraped(world):
    """Prometheus scrapes every node and sidecar, and evaluates the project's rules."""
    query = world.cluster.query
    world.wait_for("five scraped targets", lambda: query('sum(up{job=~"sidelock-.*"})') == 5)
    world.wait_for("the recorded rate of decisions", lambda: (query("sum(sidelock:decisions:rate5m)") or 0) > 0)
    world.wait_for("Prometheus' own metrics", lambda: query("sum(prometheus_rule_evaluations_total)"))
    assert query("sum(prometheus_rule_evaluation_failures_total)") == 0


def survives_a_kill(world):
    """The leader is killed. Another node leads, and the first one rejoins."""
    cluster = world.cluster
    leader = world.wait_for("a leader", cluster.leader)

    def kill():
        world.docker("kill", cluster.ids[leader])
        world.docker("wait", cluster.ids[leader])

    continues_after(world, kill, f"killed the leader, {leader}")
    assert not world.docker.inspect(cluster.ids[leader])["State"]["Running"], "the killed node was restarted too early"
    others = [core for core in CORES if core != leader]
    successor = world.wait_for("a new leader", lambda: cluster.leader(others))
    world.docker("start", cluster.ids[leader])
    world.wait_for(f"{leader} to rejoin", cluster.whole)
    world.say(f"{successor} leads; {leader} has rejoined")


def survives_a_disconnect(world):
    """The leader loses its network. Another node leads, and the first one rejoins."""
    cluster = world.cluster
    leader = world.wait_for("a leader", cluster.leader)
    continues_after(world, lambda: cluster.cut(leader), f"disconnected the leader, {leader}")
    others = [core for core in CORES if core != leader]
    world.wait_for(f"the others to report {leader} as unreachable", lambda: cluster.misses(leader, others))
    assert world.docker.inspect(cluster.ids[leader])["State"]["Running"], "the disconnected node has stopped"
    cluster.mend(leader)
    world.wait_for(f"{leader} to rejoin", cluster.whole)
    world.say(f"{cluster.leader()} leads; {leader} has rejoined")


def keeps_claims_of_a_killed_sidecar(world):
    """A sidecar is killed and restarted. Its app keeps the claim and the token."""
    cluster, claim = world.cluster, "/v1/claims/kept-over-a-restart"
    granted = cluster.ask("app-1", "PUT", claim, {"lock": "kept", "ttl_ms": 60_000})
    assert granted.get("state") == "granted", granted

    def restart():
        world.docker("kill", cluster.ids["sidecar-1"])
        world.docker("wait", cluster.ids["sidecar-1"])
        world.docker("start", cluster.ids["sidecar-1"])

    def again():
        answer = cluster.ask("app-1", "GET", claim)
        # The claim is in `jeopardy` until the sidecar has reconnected to the cluster.
        return answer if answer and answer.get("state") != "jeopardy" else None

    continues_after(world, restart, "killed and started sidecar-1")
    after = world.wait_for("the sidecar to answer", again)
    assert (after.get("state"), after.get("token")) == ("granted", granted["token"]), (granted, after)
    cluster.ask("app-1", "DELETE", claim)


def stops_cleanly(world):
    """`compose stop` ends apps, sidecars and nodes in time, with exit code 0."""
    began = time.monotonic()
    world.cluster.compose("stop")
    world.say(f"stopped in {time.monotonic() - began:.1f} s")
    for service in (*APPS, *SIDECARS, *CORES):
        code = world.docker.inspect(world.cluster.ids[service])["State"]["ExitCode"]
        assert code == 0, f"{service}: {code}\n{world.cluster.logs(service)}"


def never_has_two_holders(world):
    """In the whole test, tokens grow with every hold, and no two holds overlap."""
    world.ledger.ended()
    holds = world.ledger.holds()
    each = {app: sum(hold.app == app for hold in holds) for app in APPS}
    world.say(f"{len(holds)} holds, {each}; refused meanwhile: {world.ledger.refusals()}")
    assert min(each.values()) >= HOLDS_LEAST, each
    wrong = ledger.find_errors(holds)
    assert not wrong, f"{len(wrong)} errors, such as: {wrong[0]}"

