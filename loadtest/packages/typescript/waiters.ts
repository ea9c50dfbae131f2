#!/usr/bin/env node
// Measures waiting calls: waiters crowd TASKS flat|block|guard | rest WAITERS SECONDS | holds WORKERS SECONDS HOLD_MS
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, LockError } from "../../../clients/typescript/sidelock.js";

const client = new Client();
const LONG_WAIT = { waitMs: 600_000 };

async function takePermit(): Promise<void> {
  await (await client.lock("crowd/permits", { ...LONG_WAIT, mode: "semaphore", limit: 20 })).release();
}

const FORMS: Record<string, (account: string) => Promise<void>> = {
  flat: takePermit,
  block: (account) => client.withLock(account, LONG_WAIT, takePermit),
  async guard(account) {
    const held = await client.lock(account, LONG_WAIT);
    await takePermit().finally(() => held.release());
  },
};

/** Counts how the tasks end, and reports whether the process has led throughout. */
async function crowd(tasks: string, form: string): Promise<string> {
  const leader = await client.election("crowd/leader").campaign("waiters");
  const running = Promise.allSettled(Array.from({ length: Number(tasks) }, (_, number) => FORMS[form](`crowd/account/${number}`)));
  console.log("started");
  const errors: Record<string, number> = {};
  let finished = 0;
  for (const result of await running) {
    if (result.status === "fulfilled") {
      finished += 1;
    } else {
      const code = result.reason instanceof LockError ? result.reason.code : String(result.reason);
      errors[code] = (errors[code] ?? 0) + 1;
    }
  }
  const leads = !leader.signal.aborted && (await client.verify("crowd/leader", leader.token));
  return JSON.stringify({ finished, errors, leads });
}

/** The microseconds of each acquire of a free lock, in ascending order. */
async function timeAcquires(durationMs: number): Promise<number[]> {
  const times: number[] = [];
  for (const until = performance.now() + durationMs; performance.now() < until; ) {
    const began = performance.now();
    const held = await client.lock("rest/free", { waitMs: 5000 });
    times.push(1000 * (performance.now() - began));
    await held.release();
  }
  return times.sort((a, b) => a - b);
}

/** The median time of an acquire beside resting waiters. */
async function rest(waiters: string, seconds: string): Promise<number> {
  for (let number = 0; number < Number(waiters); number += 1) void client.lock("rest/hot", LONG_WAIT);
  console.log("started");
  await once(process.stdin, "data");
  await timeAcquires(Number(seconds) * 500);
  const times = await timeAcquires(Number(seconds) * 1000);
  return times[times.length >> 1];
}

/** The holds per second of workers that share one lock. */
async function holds(workers: string, seconds: string, holdMs: string): Promise<number> {
  let count = 0;
  const hold = (): Promise<void> | undefined => {
    count += 1;
    return Number(holdMs) ? sleep(Number(holdMs)) : undefined;
  };
  const work = async (): Promise<never> => {
    for (;;) await client.withLock("holds", { waitMs: 60_000 }, hold);
  };
  for (let number = 0; number < Number(workers); number += 1) void work();
  await sleep(Number(seconds) * 500);
  const [before, began] = [count, performance.now()];
  await sleep(Number(seconds) * 1000);
  return (1000 * (count - before)) / (performance.now() - began);
}

const COMMANDS: Record<string, (...words: string[]) => Promise<string | number>> = { crowd, rest, holds };
const [command, ...words] = process.argv.slice(2);
const result = await COMMANDS[command](...words);
process.stdout.write(`${result}\n`, () => process.exit());
