/** A service with the Node package. ../apps.py describes its input and output. */
import { AsyncLocalStorage } from "node:async_hooks";
import { EventEmitter, once } from "node:events";
import { createInterface } from "node:readline";
import { type Context, context, ROOT_CONTEXT, trace } from "@opentelemetry/api";
import { Client, type Lock, LockError, LockLost, type LockOptions } from "../../../../clients/typescript/sidelock.js";

type Order = { do: string; owner: string; lock: string; trace_id: string; is_sampled: boolean; fields: LockOptions };

// As an SDK of OpenTelemetry does.
const contexts = new AsyncLocalStorage<Context>();
context.setGlobalContextManager({
  active: () => contexts.getStore() ?? ROOT_CONTEXT,
  with: (active, work, self, ...rest) => contexts.run(active, () => work.apply(self, rest)),
  bind: (_, target) => target,
  enable() { return this; },
  disable() { return this; },
});

const now = () => Number(process.hrtime.bigint()) / 1e9;
const client = new Client();
const orders = new EventEmitter();

async function claim({ owner, lock: name, trace_id: traceId, is_sampled: isSampled, fields }: Order): Promise<void> {
  const record = (event: string, more = {}) => console.log(JSON.stringify({ owner, [event]: now(), ...more }));
  const request = trace.setSpanContext(ROOT_CONTEXT, { traceId, spanId: "0000000000000001", traceFlags: Number(isSampled) });
  const caller = new AbortController();
  orders.once(`hang-up ${owner}`, () => caller.abort());
  let lock: Lock;
  record("asked");
  try {
    lock = await context.with(request, () => client.lock(name, { ...fields, owner, signal: caller.signal }));
  } catch (error) {
    if (caller.signal.aborted) return record("decided", { outcome: "hang-up" });
    if (!(error instanceof LockError)) throw error;
    return record("decided", { outcome: error.code, problem: error.problem });
  }
  lock.signal.addEventListener("abort", () => record("lost", { lost: now() - Math.max(performance.now() - lock.deadline, 0) / 1000 }));
  record("decided", { outcome: "granted", claim_id: lock.claimId, token: lock.token });
  await once(orders, `release ${owner}`);
  record("ending");
  try {
    await lock.release();
  } catch (error) {
    if (!(error instanceof LockLost)) throw error;
    return record("ended", { end: "lost" });
  }
  record("ended", { end: "released" });
}

for await (const line of createInterface({ input: process.stdin })) {
  const order: Order = JSON.parse(line);
  if (order.do === "claim") void claim(order);
  else orders.emit(`${order.do} ${order.owner}`);
}
process.exit();
