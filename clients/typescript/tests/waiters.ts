// Processes that wait, also with more calls than open files. Starts its servers from SIDELOCK_BIN.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { afterEach, beforeEach, test } from "node:test";
import { promisify } from "node:util";
import { useTestServer } from "sidelock/testing";
import { ENVIRONMENT, script, WITHOUT_THREADS } from "./processes.js";
import { until } from "./relay.js";

const server = useTestServer({ beforeEach, afterEach });
const onLinux = { skip: process.platform !== "linux" };

const PRELUDE = `import assert from "node:assert/strict"; import { closeSync, openSync } from "node:fs"; import { Client } from "sidelock";
  import { setTimeout as sleep } from "node:timers/promises";
  const client = new Client(undefined, { tokenFile: "/dev/null" }), waitMs = 600_000;
  const many = (call) => Promise.all(Array.from({ length: 300 }, (_, number) => call(number)));
  const untilQueueHas = async (length) => { while ((await client.read("a")).queueLength !== length) await sleep(10); };
  const held = await client.lock("a");`;

/** Runs the body of a module, which must release `held`. Resolves with its warnings. */
async function with256Files(body: string): Promise<string> {
  const command = ["-c", 'ulimit -n 256 && exec "$@"', "sh", process.execPath, "--input-type=module", "--eval", PRELUDE + body];
  return (await promisify(execFile)("sh", command, { cwd: ENVIRONMENT, timeout: 180_000 })).stderr;
}

test("the sidecar sees all waiters, and their holder gets another lock", onLinux, async () => {
  const warnings = await with256Files(`const all = many(() => client.withLock("a", { waitMs }, () => {}));
    await untilQueueHas(300);
    await assert.rejects(client.lock("a", { waitMs: 1 }), (error) => error.code === "wait-timeout" && !!error.holder);
    await client.withLock("b", { waitMs }, () => {});
    await held.release();
    await all;`);
  assert.equal(warnings, "");
});

test("nested and durable waiters need no files either", onLinux, async () => {
  const warnings = await with256Files(`const take = async (durable) => (await client.lock("a", { waitMs, durable })).release();
    const all = many((number) => client.withLock("outer/" + number, { waitMs }, () => Promise.all([take(false), take(true)])));
    await untilQueueHas(600);
    held.check();
    await held.release();
    await all;`);
  assert.equal(warnings, "");
});

test("all waiters can be cancelled at once, and leave no claim", onLinux, async () => {
  const warnings = await with256Files(`const stop = new AbortController(), { signal } = stop;
    const all = many((number) => assert.rejects(client.lock("a", { waitMs, signal, durable: number % 2 > 0 }), { name: "AbortError" }));
    await untilQueueHas(300);
    stop.abort();
    await Promise.all([all, untilQueueHas(0)]);
    await held.release();`);
  assert.equal(warnings, "");
  await server.assertNothingHeld();
});

/** After this time, a wait has given its connection back. */
const ON_STREAM_MS = 1300;
const untilOneWaits = () => until(async () => (await server.client.read("a")).queueLength === 1);

for (const [mode, options] of Object.entries({ "with a thread": [], "without a thread": WITHOUT_THREADS })) {
  test(`a wait keeps the process alive until it ends, ${mode}`, async () => {
    const hold = await server.hold("a");
    const output = script(`const client = new Client("${server.url}");
      await client.lock("a", { waitMs: Infinity, signal: AbortSignal.timeout(${ON_STREAM_MS}) }).catch(() => {});
      const waiting = client.withLock("a", { waitMs: Infinity }, () => "granted");
      await client.tryLock("a", { waitMs: ${ON_STREAM_MS} });
      await client.lock("ready", { durable: true, ttlMs: 600_000 });
      await client.close();
      console.log(await waiting);`, ...options);
    await until(async () => (await server.client.read("ready")).holders.length);
    await untilOneWaits();
    await hold.release();
    assert.equal(await output, "granted");
  });
}

test("an outcome that lies unread is not overdue", async () => {
  await server.hold("a");
  const body = `const client = new Client("${server.url}");
    const waiting = client.lock("a", { waitMs: 2500 }).catch((error) => error.code);
    await client.tryLock("a", { waitMs: ${ON_STREAM_MS} });
    block(12_000);
    console.log(await waiting);`;
  assert.deepEqual(await Promise.all([script(body), script(body, ...WITHOUT_THREADS)]), ["wait-timeout", "wait-timeout"]);
});

for (const [place, delayMs] of Object.entries({ "on its connection": 300, "on the stream": ON_STREAM_MS })) {
  test(`a wait ${place} goes on after the end of the thread that has its stream`, async () => {
    const hold = await server.hold("a");
    const output = script(`const [client, thread] = [new Client("${server.url}"), new Promise((started) => process.once("worker", started))];
      const waiting = client.withLock("a", { waitMs: Infinity }, () => "granted");
      await client.tryLock("a", { waitMs: ${delayMs} });
      await (await thread).terminate();
      await client.lock("ready", { durable: true, ttlMs: 600_000 });
      console.log(await waiting);`);
    await until(async () => (await server.client.read("ready")).holders.length);
    await untilOneWaits();
    await hold.release();
    assert.equal(await output, "granted");
  });
}

test("renewals need no further file", onLinux, () =>
  assert.doesNotReject(with256Files(`const files = [];
    const renewal = async () => { for (const before = held.deadline; held.deadline <= before; await sleep(10)) held.check(); };
    assert.throws(() => { for (;;) files.push(openSync("/dev/null")); }, { code: "EMFILE" });
    await assert.rejects(new Client().read("a"), { retryable: true, detail: /raise the limit on open files/ });
    await renewal();
    files.forEach((file) => closeSync(file));
    await held.release();`)));
