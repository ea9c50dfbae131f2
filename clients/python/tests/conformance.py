"""Drives the client by steps: a line of JSON in, a line out. With the argument `async`, that of asyncio."""

import asyncio
import concurrent.futures
import contextlib
import inspect
import json
import queue
import signal
import subprocess
import sys
import threading
import time

import sidelock
from opentelemetry import trace

ASYNC = sys.argv[1:] == ["async"]
Client = sidelock.AsyncClient if ASYNC else sidelock.Client
locks, begun, losses, gates, elections, observers, many = {}, {}, {}, {}, {}, {}, []
works, kept = {}, {}
tasks, worked = [], []
TIMEOUT = 0.05  # seconds until the app gives up


class MainThread:
    """Runs a call that `cancel` may interrupt. Python interrupts only its main thread, so the steps run in another one."""

    def __init__(self):
        self.jobs, self.is_busy = queue.SimpleQueue(), False
        signal.signal(signal.SIGUSR1, self.on_signal)

    def on_signal(self, _number, frame):
        """Interrupts only the package, while it talks to the sidecar."""
        if self.is_busy and frame.f_globals["__name__"] == "sidelock._io":
            self.is_busy = False
            raise TimeoutError

    def serve(self):
        for function, result in iter(self.jobs.get, None):
            try:
                result.set_result(function())
            except TimeoutError:
                result.cancel()
            except Exception as error:
                result.set_exception(error)

    async def call(self, function):
        self.is_busy, result = True, concurrent.futures.Future()
        self.jobs.put((function, result))
        try:
            return await asyncio.wrap_future(result)
        finally:
            self.is_busy = False


main_thread = MainThread()


async def done(function):
    """The same for both: the calls for threads wait in one."""
    result = await asyncio.to_thread(function)
    return await result if inspect.isawaitable(result) else result


def client(step):
    return Client(step["url"], token_file=step["token_file"], holder_info=step.get("holder_info"))


def stated(step, *keys):
    """Leaves out what the step does not state, so that the package's defaults are tested."""
    return {key: step[key] for key in keys if key in step}


def options_of(step):
    """The step's `ttl_ms` and `fields`, as options of the package."""
    fields = stated(step, "ttl_ms") | step.get("fields", {})
    return {key.removesuffix("_ms"): value / 1000 if key.endswith("_ms") else value for key, value in fields.items()}


def span_of(step):
    if "traceparent" not in step:
        return contextlib.nullcontext()
    _, trace_id, span_id, flags = (int(part, 16) for part in step["traceparent"].split("-"))
    return trace.use_span(trace.NonRecordingSpan(trace.SpanContext(trace_id, span_id, False, trace.TraceFlags(flags))))


async def lock(step):
    loop, loss = asyncio.get_running_loop(), asyncio.Future()

    def on_loss(error):
        late_ms = (time.monotonic() - held.deadline) * 1000
        told = {"code": error.code, "reason": error.reason, "late_ms": late_ms}
        loop.call_soon_threadsafe(loss.set_result, told)

    ttl, wait = (step[key] / 1000 if key in step else None for key in ("ttl_ms", "wait_ms"))
    options = {"wait": sidelock.FOREVER if step.get("forever") else wait, "ttl": ttl, "on_loss": on_loss, **step.get("fields", {})}
    options |= stated(step, "async_release")
    if step["do"] == "take-over":
        held = await done(lambda: client(step).renew(locks[step["of"]].claim_id, ttl, on_loss))
    elif step["do"] == "campaign":
        election = elections[step["as"]] = client(step).election(step["lock"])
        held = await done(lambda: election.campaign(step["value"]))
    elif step["do"] == "try":
        if not (held := await done(lambda: client(step).try_lock(step["lock"], **options))):
            return {"ok": True, "none": True}
    else:
        held = client(step).lock(*step.get("locks") or [step["lock"]], **options)
        call = main_thread.call if step["do"] == "begin" and not ASYNC and not main_thread.is_busy else done
        with span_of(step):
            await call(held.acquire)
    locks[step["as"]], losses[step["as"]] = held, loss
    return {"ok": True, "token": max(held.tokens.values()), "names": [*held.tokens]}


async def cancel(name):
    task = begun.pop(name)
    if ASYNC:
        task.cancel()
    while not task.done():
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        await asyncio.wait([task], timeout=0.01)
    if not task.cancelled():
        task.result()
        await done(locks[name].release)


def block(step, key):
    wait = sidelock.FOREVER if step.get("forever") else step.get("wait_ms", 0) / 1000
    return client(step).lock(step[key], wait=wait, **stated(step, "reentrant", "async_release"))


def nest_threads(step, entered, gate):
    def inner():
        with block(step, "inner") as held:
            return {"ok": True, "token": held.token}

    with concurrent.futures.ThreadPoolExecutor() as children, block(step, "lock") as held:
        entered.set_result({"ok": True, "token": held.token})
        gate.acquire()
        if not step.get("parallel"):
            return inner()
        child = children.submit(inner)
        gate.acquire()
    return child.result()


async def nest_tasks(step, entered, gate):
    async def inner():
        async with block(step, "inner") as held:
            return {"ok": True, "token": held.token}

    async with block(step, "lock") as held:
        entered.set_result({"ok": True, "token": held.token})
        await gate.acquire()
        if not step.get("parallel"):
            return await inner()
        child = asyncio.create_task(inner())
        await gate.acquire()
    return await child


async def nest(step):
    entered, gate = concurrent.futures.Future(), (asyncio if ASYNC else threading).Semaphore(0)
    task = asyncio.create_task(done(lambda: (nest_tasks if ASYNC else nest_threads)(step, entered, gate)))
    begun[step["as"]], gates[step["as"]] = task, gate
    first, _ = await asyncio.wait([task, asyncio.wrap_future(entered)], return_when=asyncio.FIRST_COMPLETED)
    return first.pop().result()


class Work:
    """Waits for its signal, and then takes a while to end."""

    def __init__(self, step):
        self.form, self.wind_down = step["form"], step["wind_down_ms"] / 1000
        self.election = client(step).election(step["lock"])
        self.options = {"on_loss": self.on_loss, **options_of(step)} | ({"wait": sidelock.FOREVER} if "way" in step else {})
        self.request = client(step).lock(step["lock"], **self.options)
        self.running, self.signal, self.has_ended = concurrent.futures.Future(), concurrent.futures.Future(), False
        self.finishes = concurrent.futures.Future()
        self.task = asyncio.create_task(self.in_task()) if ASYNC else in_own_thread(self.in_thread)

    def on_loss(self, lost):
        self.signal.set_result(lost.reason)

    def take(self):
        if self.form in ("lead", "campaign"):
            return self.election.campaign("value", **self.options)
        return self.request.acquire()

    def in_thread(self):
        def body(held):
            self.running.set_result(held)
            concurrent.futures.wait([self.signal, self.finishes], return_when=concurrent.futures.FIRST_COMPLETED)
            time.sleep(self.wind_down)
            self.has_ended = True

        if self.form == "decorator":
            self.request(lambda: body(sidelock.current_lock()))()
        elif self.form in ("block", "lead"):
            with self.request if self.form == "block" else self.take() as held:
                body(held)
        else:
            body(held := self.take())
            held.release()

    async def in_task(self):
        async def body(held, signal):
            self.running.set_result(held)
            try:
                await signal
            finally:
                await asyncio.sleep(self.wind_down)
                self.has_ended = True

        async def decorated():
            await body(sidelock.current_lock(), asyncio.wrap_future(self.finishes))

        if self.form == "decorator":
            await self.request(decorated)()
        elif self.form in ("block", "lead"):
            async with self.request if self.form == "block" else await self.take() as held:
                await body(held, asyncio.wrap_future(self.finishes))  # the signal is a cancellation
        else:
            await body(held := await self.take(), asyncio.wrap_future(self.signal))
            await held.release()

    def stop(self, by):
        if by == "finish":
            return self.finishes.cancelled() or self.finishes.set_result(None)
        call = self.election.resign if by == "resign" else self.running.result().release
        self.stopping = asyncio.create_task(call()) if ASYNC else in_own_thread(call)

    async def stopped(self):
        await self.stopping
        return {"ok": True}

    def progress(self):
        answer = {"told": self.signal.done(), "safe": False, "ended": self.has_ended}
        with contextlib.suppress(sidelock.LockError):
            self.running.result().check()
            answer["safe"] = True
        return answer

    async def outcome(self):
        code = None
        try:
            await self.task
        except sidelock.LockError as error:
            code = error.code
        return {"reason": await asyncio.wrap_future(self.signal), "code": code}


class GivenUpWork(Work):
    """A call on which the app gives up, in one of the ways of ways.json."""

    def __init__(self, step):
        self.call, self.means = step["way"].split(".")
        self.may_end = threading.Event()
        self.gives_up = concurrent.futures.Future()
        super().__init__(step | {"form": None})

    def on_loss(self, lost):
        super().on_loss(lost)
        self.may_end.set()

    def body(self, held):
        self.running.set_result(held)
        self.may_end.wait()
        time.sleep(self.wind_down)
        self.has_ended = True

    def in_thread(self):
        def call():
            if self.call == "acquire":
                return self.request.acquire()
            with self.request as held:
                self.body(held)

        def give_up_on(future):
            self.gives_up.result()
            future.result(TIMEOUT)

        if self.call == "thread":
            with self.request as held:
                return give_up_on(submit(lambda: self.body(held)))
        try:
            give_up_on(submit(call))
        finally:
            if self.means == "result-then-release":
                self.request.release()

    async def in_task(self):
        async def call():
            if self.call == "acquire":
                return await self.request.acquire()
            async with self.request as held:
                if self.call == "thread":
                    return await self.give_up_on(asyncio.to_thread(self.body, held))
                self.running.set_result(held)
                try:
                    while not self.may_end.is_set():
                        await asyncio.sleep(0.01)
                finally:
                    await asyncio.sleep(self.wind_down)
                    self.has_ended = True

        await (call() if self.call == "thread" else self.give_up_on(call()))

    async def give_up_on(self, coroutine):
        gives_up = asyncio.wrap_future(self.gives_up)
        if self.means == "cancel":
            gives_up.add_done_callback(lambda _: self.task.cancel())
            return await coroutine
        if self.means == "timeout":
            async with asyncio.timeout(None) as scope:
                gives_up.add_done_callback(lambda _: scope.reschedule(asyncio.get_running_loop().time() + TIMEOUT))
                return await coroutine
        self.child = asyncio.create_task(coroutine)
        await gives_up
        if self.means != "wait":
            await asyncio.wait_for(asyncio.shield(self.child) if self.means == "shield" else self.child, TIMEOUT)
        elif (await asyncio.wait([self.child], timeout=TIMEOUT))[1]:
            raise TimeoutError

    def stop(self, by):
        self.may_end.set() if by == "finish" else self.gives_up.set_result(None)

    async def stopped(self):
        await asyncio.wait([self.task])
        return {"gave_up": self.task.cancelled() or isinstance(self.task.exception(), TimeoutError)}


class KeptLocks:
    """Durable locks, each with a thread or task that renews it."""

    PAUSE = 0.05  # seconds between two attempts, at least

    def __init__(self, step: dict) -> None:
        self.client, self.ttl = client(step), step["ttl_ms"] / 1000
        self.taken = {f"{step['lock']}/{number}": concurrent.futures.Future() for number in range(step["count"])}
        if ASYNC:
            self.tasks = [asyncio.create_task(self.in_task(name)) for name in self.taken]
        else:
            for name in self.taken:
                threading.Thread(target=self.in_thread, args=[name], daemon=True).start()

    def pause(self, held: sidelock.Lock | sidelock.AsyncLock | None) -> float:
        return max(held.deadline - self.ttl * 2 / 3 - time.monotonic() if held else 0, self.PAUSE)

    def in_thread(self, name: str) -> None:
        held = None
        while True:
            try:
                if held:
                    held.renew()
                else:
                    self.taken[name].set_result(held := self.client.lock(name, ttl=self.ttl, durable=True).acquire())
            except sidelock.LockError as error:
                if not error.retryable:
                    return None if held else self.taken[name].set_exception(error)
            time.sleep(self.pause(held))

    async def in_task(self, name: str) -> None:
        held = None
        while True:
            try:
                if held:
                    await held.renew()
                else:
                    self.taken[name].set_result(held := await self.client.lock(name, ttl=self.ttl, durable=True).acquire())
            except sidelock.LockError as error:
                if not error.retryable:
                    return None if held else self.taken[name].set_exception(error)
            await asyncio.sleep(self.pause(held))

    def count_lost(self) -> int:
        return sum(taken.result().lost is not None for taken in self.taken.values())


def start_tasks(step: dict) -> None:
    shared, options = client(step), options_of(step) | {"wait": step["wait_ms"] / 1000}

    def in_thread() -> None:
        with shared.lock(step["lock"], **options) as held:
            time.sleep(step["ms"] / 1000)
            worked.append(held.token)

    async def in_task() -> None:
        async with shared.lock(step["lock"], **options) as held:
            await asyncio.sleep(step["ms"] / 1000)
            worked.append(held.token)

    tasks.extend(asyncio.create_task(in_task()) if ASYNC else submit(in_thread) for _ in range(step["count"]))


def tally() -> dict:
    outcomes = [task.exception() for task in tasks if task.done()]
    return {"worked": len(worked), "succeeded": outcomes.count(None), "errors": [repr(error) for error in outcomes if error]}


def submit(function):
    """The pool of `to_thread` is too small for all work, and could give a release to the holder's thread."""
    return concurrent.futures.ThreadPoolExecutor(1).submit(function)


def in_own_thread(function):
    return asyncio.wrap_future(submit(function))


def shown(holder):
    return {"ok": True, "token": holder and holder.token, "value": holder and holder.value}


async def play(step):
    name = step["as"]
    match step["do"]:
        case "lock" | "try" | "take-over":
            return await lock(step)
        case "begin" | "campaign":
            begun[name] = asyncio.create_task(lock(step))
        case "join":
            return await begun.pop(name)
        case "cancel":
            await cancel(name)
        case "nest":
            return await nest(step)
        case "go-on":
            gates[name].release()
        case "work":
            work = works[name] = GivenUpWork(step) if "way" in step else Work(step)
            if step.get("waits"):
                return {"ok": True}
            first, _ = await asyncio.wait([work.task, asyncio.wrap_future(work.running)], return_when=asyncio.FIRST_COMPLETED)
            first.pop().result()
        case "stop":
            works[name].stop(step["by"])
        case "stopped":
            return await works[name].stopped()
        case "progress":
            return works[name].progress()
        case "worked":
            return await works[name].outcome()
        case "finished":
            await works[name].task
        case "tasks":
            start_tasks(step)
        case "tally":
            return tally()
        case "many":
            many.extend([await done(client(step).lock(f"{step['lock']}/{n}").acquire) for n in range(step["count"])])
        case "release-many":
            while many:
                await done(many.pop().release)
        case "keep":
            kept[name] = KeptLocks(step)
            await asyncio.gather(*map(asyncio.wrap_future, kept[name].taken.values()))
        case "kept":
            return {"ok": True, "lost": kept[name].count_lost()}
        case "read":
            now = await done(lambda: client(step).read(step["lock"]))
            return shown(next(iter(now.holders), None)) | {"state": now.state, "queue_length": now.queue_length}
        case "verify":
            return {"ok": True, "valid": await done(lambda: client(step).verify(step["lock"], step["fencing_token"]))}
        case "resign":
            await done(elections[name].resign)
        case "leader":
            return shown(await done(client(step).election(step["lock"]).leader))
        case "observe":
            observers[name] = client(step).election(step["lock"]).observe()
        case "observed":
            return shown(await done(lambda: (anext if ASYNC else next)(observers[name])))
        case "busy":
            time.sleep(step["ms"] / 1000)
            locks[name].check()  # before the event loop has a turn
        case "check":
            locks[name].check()
            left = locks[name].deadline - time.monotonic()
            return {"ok": True, "safe_for_ms": left * 1000, "token": max(locks[name].tokens.values())}
        case "release":
            await done(locks[name].release)
        case "renew":
            await done(lambda: locks[name].renew(step["ttl_ms"] / 1000))
        case "leave":
            leave = locks[name].__aexit__ if ASYNC else locks[name].__exit__
            await done(lambda: leave(None, None, None))
        case "release-by-id":
            await done(lambda: client(step).release(locks[name].claim_id))
        case "lost":
            return await losses[name]
        case "spawn":
            return {"pid": subprocess.Popen(["sleep", "600"]).pid}
    return {"ok": True}


async def main():
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            answer = await play(json.loads(line))
        except sidelock.LockError as error:
            answer = {"code": error.code, "retryable": error.retryable, "detail": error.detail}
            answer |= {"message": str(error), "trace_id": error.trace_id}
            answer |= {f"holder_{key}": error.holder and getattr(error.holder, key) for key in ("owner", "identity", "program")}
        print(json.dumps(answer), flush=True)


def play_all():
    try:
        asyncio.run(main())
    finally:
        main_thread.jobs.put(None)


threading.Thread(target=play_all).start()
main_thread.serve()
