// Drives the client by steps: a line of JSON in, a line out.
import { AsyncLocalStorage } from "node:async_hooks";
import { spawn } from "node:child_process";
import { EventEmitter, once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { type Context, context, ROOT_CONTEXT, trace } from "@opentelemetry/api";
import { Client, Election, type Holder, Lock, LockError, LockLost, type LockOptions } from "sidelock";

interface Step {
  do: string;
  as: string;
  of?: string;
  url: string;
  token_file: string | null;
  lock: string;
  locks?: string[];
  wait_ms?: number;
  ttl_ms?: number;
  fields?: Record<string, unknown>;
  forever?: boolean;
  holder_info?: boolean;
  traceparent?: string;
  inner: string;
  reentrant?: boolean;
  async_release?: boolean;
  parallel?: boolean;
  count: number;
  ms: number;
  fencing_token: number;
  value: string;
  form: "block" | "lead" | "lock" | "campaign";
  wind_down_ms: number;
  by: "release" | "resign" | "give-up" | "finish";
  way?: string;
  waits?: boolean;
}

const locks = new Map<string, Lock>();
const begun = new Map<string, Promise<unknown>>();
const losses = new Map<string, Promise<unknown>>();
const cancels = new Map<string, AbortController>();
const elections = new Map<string, Election>();
const observers = new Map<string, AsyncGenerator<Holder | null, void>>();
const endedWork = new Set<string>();
const stops = new Map<string, Promise<unknown>>();
const givenUp = new Map<string, Record<"give-up" | "finish", AbortController>>();
const TIMEOUT_MS = 50;
const RETRY_MS = 50;
const many: Lock[] = [];
const kept: Lock[] = [];
const tally = { worked: 0, succeeded: 0, errors: [] as string[] };
const goOn = new EventEmitter();

// As an SDK of OpenTelemetry does.
const contexts = new AsyncLocalStorage<Context>();
context.setGlobalContextManager({
  active: () => contexts.getStore() ?? ROOT_CONTEXT,
  with: (active, work, self, ...rest) => contexts.run(active, () => work.apply(self, rest)),
  bind: (_, target) => target,
  enable() { return this; },
  disable() { return this; },
});

const client = (step: Step) => new Client(step.url, { tokenFile: step.token_file ?? undefined, holderInfo: step.holder_info });

function optionsOf(step: Step): LockOptions {
  const { max_hold_ms: maxHoldMs, ...fields } = step.fields ?? {};
  return { ttlMs: step.ttl_ms, maxHoldMs: maxHoldMs as number | undefined, ...fields };
}

async function take(step: Step, signal?: AbortSignal): Promise<unknown> {
  const options = { waitMs: step.forever ? Infinity : step.wait_ms, signal, asyncRelease: step.async_release, ...optionsOf(step) };
  const [, traceId, spanId] = step.traceparent?.split("-") ?? [];
  const active = traceId ? trace.setSpanContext(ROOT_CONTEXT, { traceId, spanId, traceFlags: 1 }) : ROOT_CONTEXT;
  const lock = await context.with(active, () => client(step)[step.do === "try" ? "tryLock" : "lock"](step.locks ?? step.lock, options));
  return lock ? hold(step, lock) : { ok: true, none: true };
}

/** Takes a durable lock, and renews it until it is lost. */
async function keep(from: Client, name: string, ttlMs: number): Promise<void> {
  const unlessRetryable = (error: LockError) => (error.retryable ? sleep(RETRY_MS) : Promise.reject(error));
  const lock = await from.lock(name, { ttlMs, durable: true }).catch(unlessRetryable);
  if (!lock) return keep(from, name, ttlMs);
  kept.push(lock);
  const renewAll = async () => {
    for (;;) {
      await sleep(Math.max(lock.deadline - (ttlMs * 2) / 3 - performance.now(), 0));
      await lock.renew().catch(unlessRetryable);
    }
  };
  renewAll().catch(() => {}); // `kept` reports the loss
}

function startTasks(step: Step): void {
  const [shared, options] = [client(step), { waitMs: step.wait_ms, ...optionsOf(step) }];
  const body = () => sleep(step.ms).then(() => tally.worked++);
  for (let number = 0; number < step.count; number++) {
    shared.withLock(step.lock, options, body).then(() => tally.succeeded++, (error) => tally.errors.push(String(error)));
  }
}

function begin(step: Step, work: Promise<unknown>): void {
  begun.set(step.as, work);
  work.catch(() => {}); // `join` reports it
}

async function nest(step: Step, entered: (answer: unknown) => void): Promise<unknown> {
  const options = { waitMs: step.wait_ms, reentrant: step.reentrant, asyncRelease: step.async_release };
  let inner: Promise<unknown> | undefined;
  await client(step).withLock(step.lock, options, async ({ token }) => {
    entered({ ok: true, token });
    await once(goOn, step.as);
    inner = client(step).withLock(step.inner, options, ({ token }) => ({ ok: true, token }));
    await (step.parallel ? once(goOn, step.as) : inner);
  });
  return inner;
}

/** Waits for its signal, and then takes a while to end. */
async function work(step: Step, running: (answer: unknown) => void): Promise<void> {
  const election = client(step).election(step.lock);
  elections.set(step.as, election);
  const body = async (lock: Lock) => {
    running(hold(step, lock));
    await Promise.race([once(lock.signal, "abort"), once(goOn, step.as)]);
    await sleep(step.wind_down_ms);
    endedWork.add(step.as);
  };
  const options = optionsOf(step);
  if (step.form === "block") return client(step).withLock(step.lock, options, body);
  if (step.form === "lead") return election.lead("value", options, body);
  const lock = await (step.form === "lock" ? client(step).lock(step.lock, options) : election.campaign("value", options));
  await body(lock);
  await lock.release();
}

/** A call on which the app gives up, in one of the ways of ways.json. Rejects with what the app gets then. */
async function giveUp(step: Step, running: (answer: unknown) => void): Promise<unknown> {
  const [call, means] = step.way!.split(".");
  const [begin, finish, end] = [new AbortController(), new AbortController(), new AbortController()];
  givenUp.set(step.as, { "give-up": begin, finish });
  const timeout = once(begin.signal, "abort").then(async () => {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    await once(signal, "abort");
    if (means === "timeout") end.abort(signal.reason);
    if (means === "abort") end.abort();
    throw signal.reason;
  });
  const body = async (lock: Lock) => {
    running(hold(step, lock));
    if (!finish.signal.aborted) await Promise.race([once(lock.signal, "abort"), once(finish.signal, "abort")]);
    await sleep(step.wind_down_ms);
    endedWork.add(step.as);
  };
  const options = { waitMs: Infinity, signal: end.signal };
  if (call === "promise") return client(step).withLock(step.lock, options, (lock) => Promise.race([body(lock), timeout]));
  const result = call === "lock" ? client(step).lock(step.lock, options) : client(step).withLock(step.lock, options, body);
  if (step.waits && !means.startsWith("race")) return Promise.all([result, timeout.catch(() => {})]);
  try {
    return await Promise.race([result, timeout]);
  } finally {
    if (means === "race-then-abort") end.abort();
    if (means === "race-then-release") await locks.get(step.as)!.release();
  }
}

/** Calls from a timer, because any async function counts as the holder of a plain lock. */
function stop(step: Step): Promise<void> {
  const call = () => (step.by === "resign" ? elections.get(step.as)!.resign() : locks.get(step.as)!.release());
  return new Promise((resolve) => setTimeout(() => resolve(call())));
}

function isSafe(lock: Lock): boolean {
  try {
    lock.check();
    return true;
  } catch {
    return false;
  }
}

function hold(step: Step, lock: Lock): unknown {
  locks.set(step.as, lock);
  const loss = new Promise((tell) => {
    lock.signal.addEventListener("abort", () => {
      const { code, reason } = lock.signal.reason as LockLost;
      tell({ code, reason, late_ms: performance.now() - lock.deadline });
    });
  });
  losses.set(step.as, loss);
  return { ok: true, token: Math.max(...lock.tokens.values()), names: [...lock.tokens.keys()] };
}

async function play(step: Step): Promise<unknown> {
  switch (step.do) {
    case "lock":
    case "try":
      return take(step);
    case "begin":
      cancels.set(step.as, new AbortController());
      begin(step, take(step, cancels.get(step.as)!.signal));
      break;
    case "cancel":
      cancels.get(step.as)!.abort();
      await begun.get(step.as)!.then(() => locks.get(step.as)!.release(), () => {});
      break;
    case "nest":
      return new Promise((entered, failed) => {
        begin(step, nest(step, entered));
        begun.get(step.as)!.catch(failed);
      });
    case "go-on":
      goOn.emit(step.as);
      break;
    case "work":
      if (step.way) {
        return new Promise((running) => {
          const gaveUp = (error: Error) => ({ gave_up: ["TimeoutError", "AbortError"].includes(error.name) });
          stops.set(step.as, giveUp(step, running).then(() => ({ gave_up: false }), gaveUp));
          if (step.waits) running({ ok: true });
        });
      }
      return new Promise((running, failed) => {
        begin(step, work(step, running));
        begun.get(step.as)!.catch(failed);
      });
    case "stop":
      if (step.by === "give-up" || step.by === "finish") {
        if (step.way) givenUp.get(step.as)![step.by].abort();
        else goOn.emit(step.as);
        break;
      }
      stops.set(step.as, stop(step));
      stops.get(step.as)!.catch(() => {}); // `stopped` reports it
      break;
    case "stopped":
      return (await stops.get(step.as)) ?? { ok: true };
    case "progress":
      return { told: locks.get(step.as)!.signal.aborted, safe: isSafe(locks.get(step.as)!), ended: endedWork.has(step.as) };
    case "worked": {
      const code = await begun.get(step.as)!.then(() => null, (error: LockError) => error.code);
      return { reason: (locks.get(step.as)!.signal.reason as LockLost).reason, code };
    }
    case "finished":
      await begun.get(step.as)!;
      break;
    case "tasks":
      startTasks(step);
      break;
    case "tally":
      return tally;
    case "many":
      while (many.length < step.count) many.push(await client(step).lock(`${step.lock}/${many.length}`));
      break;
    case "release-many":
      for (const lock of many.splice(0)) await lock.release();
      break;
    case "keep": {
      const from = client(step);
      await Promise.all(Array.from({ length: step.count }, (_, number) => keep(from, `${step.lock}/${number}`, step.ttl_ms!)));
      break;
    }
    case "kept":
      return { ok: true, lost: kept.filter((lock) => !isSafe(lock)).length };
    case "read": {
      const { state, holders, queueLength } = await client(step).read(step.lock);
      return { ok: true, state, token: holders[0]?.token, value: holders[0]?.value, queue_length: queueLength };
    }
    case "verify":
      return { ok: true, valid: await client(step).verify(step.lock, step.fencing_token) };
    case "campaign":
      elections.set(step.as, client(step).election(step.lock));
      begin(step, elections.get(step.as)!.campaign(step.value).then((lock) => hold(step, lock)));
      break;
    case "resign":
      await elections.get(step.as)!.resign();
      break;
    case "leader":
      return { ok: true, value: (await client(step).election(step.lock).leader())?.value };
    case "observe":
      observers.set(step.as, client(step).election(step.lock).observe());
      break;
    case "observed":
      return { ok: true, value: ((await observers.get(step.as)!.next()).value || null)?.value };
    case "join":
      return begun.get(step.as);
    case "check": {
      const lock = locks.get(step.as)!;
      lock.check();
      return { ok: true, safe_for_ms: lock.deadline - performance.now(), token: Math.max(...lock.tokens.values()) };
    }
    case "busy":
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, step.ms);
      locks.get(step.as)!.check(); // before the event loop has turned
      break;
    case "release":
      await locks.get(step.as)?.release();
      break;
    case "lost":
      return losses.get(step.as);
    case "renew":
      await locks.get(step.as)!.renew(step.ttl_ms);
      break;
    case "take-over":
      return hold(step, await client(step).renew(locks.get(step.of!)!.claimId, step.ttl_ms));
    case "leave":
      await locks.get(step.as)![Symbol.asyncDispose]();
      break;
    case "release-by-id":
      await client(step).release(locks.get(step.as)!.claimId);
      break;
    case "spawn":
      return { pid: spawn("sleep", ["600"]).pid };
  }
  return { ok: true };
}

for await (const line of createInterface({ input: process.stdin })) {
  let answer: unknown;
  try {
    answer = await play(JSON.parse(line) as Step);
  } catch (error) {
    if (!(error instanceof LockError)) throw error;
    const { code, retryable, detail, message, traceId = null, holder: { owner = null, identity = null, program = null } = {} } = error;
    answer = { code, retryable, detail, message, trace_id: traceId, holder_owner: owner, holder_identity: identity, holder_program: program };
  }
  console.log(JSON.stringify(answer));
}
