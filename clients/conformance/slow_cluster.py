"""The steps about slow disks, and their cluster."""

import concurrent.futures
import threading
import time
from typing import Any

from driver import Driver
from pykit import Cluster, SlowDisks, call, wait_for  # type: ignore[import-not-found]  # `run` puts it on the path

Json = dict[str, Any]

ATTEMPTS = 3
RIVALS = 16  # threads


def _report_retry(driver: Driver, step: Json, failure: Json) -> None:
    """scripts/stages copies this line into its summary."""
    print(f"retried: {driver.language}, {step['step']}: {failure}", flush=True)


class SlowCluster:
    """`cluster` has not started. It has one sidecar for the drivers, and one for their rivals."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._disks, self._turn = cluster, SlowDisks(cluster), threading.Lock()
        self._url = cluster.sidecars[0].url

    def start(self) -> None:
        self._cluster.start()
        self._cluster.wait_for_leader().wait_for_table_version()

    def delay_syncs(self, ms: int) -> None:
        self._disks.delay_syncs(ms)

    def time_calls(self, driver: Driver, step: Json) -> Json:
        """Takes a lock, renews it and takes it over. `too_early` has the calls whose deadline is less than `wanted_ms` after their
        start, and `fastest_ms` shows that all have waited for a slow sync.

        A package that counts the commit twice loses a whole sync in each attempt. A busy machine spoils only a few."""
        answer: Json = {}
        for attempt in range(ATTEMPTS):
            if attempt:
                _report_retry(driver, step, answer)
            answer = self._time_calls_once(driver, step | {"url": self._url, "of": step["as"], "lock": f"{step['lock']}/{attempt}"})
            if answer.get("too_early") == []:
                break
        return answer

    def _time_calls_once(self, driver: Driver, step: Json) -> Json:
        took_ms, deadline_ms = {}, {}
        for action, name in (("lock", step["as"]), ("renew", step["as"]), ("take-over", f"{step['as']}/successor")):
            began = time.monotonic()
            for do in (action, "check"):
                if not (answer := driver.ask(step | {"do": do, "as": name})).get("ok"):
                    return answer
            took_ms[action] = (time.monotonic() - began) * 1000
            deadline_ms[action] = took_ms[action] + answer["safe_for_ms"]
        too_early = [action for action, ms in deadline_ms.items() if ms < step["wanted_ms"]]
        return {"too_early": too_early, "fastest_ms": min(took_ms.values()), "deadline_ms": deadline_ms}

    def keep(self, driver: Driver, step: Json) -> Json:
        """A process takes its locks, and keeps them for a whole lease after the last grant, while each sync takes `sync_ms`.
        Its soft limit of file descriptors is `open_files`. Drivers take turns, so that they do not compete for the CPU.

        To the answer of `kept`, this adds `rival_got`, and `slow_syncs`: the least number that a node has made meanwhile.

        Renewals that wait for each other lose locks in each attempt. A machine that starves the process for two thirds of a
        lease spoils only a few. No repeat excuses a lock that a rival has got without its holder's knowledge."""
        answer: Json = {}
        with self._turn:
            for attempt in range(ATTEMPTS):
                if attempt:
                    _report_retry(driver, step, answer)
                answer = self._keep_once(driver, step | {"url": self._url, "lock": f"{step['lock']}/{attempt}"})
                if answer.get("lost") == 0 or answer.get("rival_got", 0) > answer.get("lost", 0):
                    break
        return answer

    def _keep_once(self, driver: Driver, step: Json) -> Json:
        # A new process, because the renewals end only with it.
        holder = Driver(driver.language, f"prlimit --nofile={step['open_files']}: {driver.command}")
        try:
            return self._keep_in(holder, step)
        except TimeoutError as error:
            return {"timeout": str(error)}
        finally:
            holder.kill()

    def _keep_in(self, holder: Driver, step: Json) -> Json:
        self.delay_syncs(step["sync_ms"])
        if not (taken := holder.ask(step | {"do": "keep"})).get("ok"):
            return taken
        before = self._disks.delayed_syncs()
        time.sleep(step["ttl_ms"] / 1000)
        slow_syncs = min(now - then for now, then in zip(self._disks.delayed_syncs(), before, strict=True))
        self.delay_syncs(0)
        # A holder never claims a lock again, so one that has expired at any time is still free.
        with concurrent.futures.ThreadPoolExecutor(RIVALS) as rivals:
            rival_got = sum(rivals.map(self._rival_gets, [f"{step['lock']}/{number}" for number in range(step["count"])]))
        return holder.ask(step | {"do": "kept"}) | {"rival_got": rival_got, "slow_syncs": slow_syncs}

    def _rival_gets(self, lock: str) -> bool:
        status, _ = wait_for(
            f"a decision about {lock}", lambda: call(self._cluster.sidecars_http[1], "POST", "/v1/claims", {"lock": lock}),
            lambda response: response[0] == 201 or response[1]["code"] == "lock-held")
        return bool(status == 201)
