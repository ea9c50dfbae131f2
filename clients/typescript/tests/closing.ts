// The thread and the connections end when no claim needs them, and not before. Asks the sidecar in SIDELOCK_URL.
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Client } from "sidelock";
import { jest, script, WITHOUT_THREADS } from "./processes.js";

const PRELUDE = `
  import assert from "node:assert/strict";
  import { readdirSync, readlinkSync } from "node:fs";
  import { setTimeout as sleep } from "node:timers/promises";
  const [client, name, threads] = [new Client(), "closing/" + process.pid, { started: 0, running: 0 }];
  process.on("worker", (worker) => {
    threads.started += 1;
    threads.running += 1;
    worker.on("exit", () => (threads.running -= 1));
  });
  const isSocket = (fd) => { try { return readlinkSync("/proc/self/fd/" + fd).startsWith("socket:"); } catch { return false; } };
  const sockets = () => readdirSync("/proc/self/fd").filter(isSocket).length;
  const atStart = sockets();
  async function nothingIsLeft(withinMs) {
    for (const until = performance.now() + withinMs; threads.running || sockets() > atStart; await sleep(10)) {
      assert.ok(performance.now() < until, threads.running + " threads and " + (sockets() - atStart) + " sockets are left");
    }
  }
  const use = () => client.withLock(name, {}, async (held) => assert.ok((await client.verify(name, held.token)) && sockets() > atStart));
`;
/** Less than the idle time. */
const CLOSE = `for (let round = 0; round < 3; round += 1) { await use(); await client.close(); await nothingIsLeft(9000); }`;

const PROGRAMS: Record<string, [body: string, ...options: string[]]> = {
  "all ends when idle, also after a loss without a release, and a later lock is renewed again": [`
    const lost = await client.lock(name + "/lost", { ttlMs: 1000, maxHoldMs: 500 });
    await client.lock(name + "/durable", { durable: true, ttlMs: 60_000 });
    assert.equal(await client.tryLock(name + "/durable"), null);
    await nothingIsLeft(60_000);
    assert.ok(lost.signal.aborted);
    await client.withLock(name, { ttlMs: 3000 }, (held) => (block(4500), held.check()));
    assert.equal(threads.started, 2);`],
  "the connections of reads end when idle": ["await client.read(name); assert.ok(sockets() > atStart); await nothingIsLeft(60_000);"],
  "close ends all, and the client stays usable": [`${CLOSE} assert.equal(threads.started, 3);`],
  "close ends the connections of renewals in the event loop": [`${CLOSE} assert.equal(threads.started, 0);`, ...WITHOUT_THREADS],
  "close ends no lock and no wait": [`
    const first = await client.lock(name);
    const second = client.lock(name, { waitMs: Infinity });
    await client.close();
    assert.ok(await client.verify(name, first.token));
    await Promise.all([first.release(), client.close()]);
    const held = await second;
    await client.close();
    assert.ok(await client.verify(name, held.token));
    await held.release();
    assert.equal(threads.started, 1);`],
  "a lock that begins while the thread ends gets a new one": [`
    for (let round = 0; round < 5; round += 1) await Promise.all([client.close(), use()]);
    assert.equal(threads.started, 5);`],
  "close after a call that was aborted during the thread's start leaves nothing": [`
    const abort = new AbortController();
    const call = client.lock(name, { signal: abort.signal });
    abort.abort();
    await assert.rejects(call, { name: "AbortError" });
    await client.close();
    await nothingIsLeft(9000);
    await use();`],
  "the thread stays for the locks at another address": [`
    const other = new Client(process.env.SIDELOCK_URL, { tokenFile: "/proc/self/root" + (process.env.SIDELOCK_API_TOKEN_FILE ?? "/dev/null") });
    await other.withLock(name + "/other", { ttlMs: 3000 }, async (held) => {
      await use();
      await client.close();
      block(4500);
      held.check();
    });
    await other.close();
    await nothingIsLeft(9000);
    assert.equal(threads.started, 1);`],
  "a new copy of the package ends the thread of an old one only if that is unused": [`
    await client.withLock(name, { ttlMs: 3000 }, async (held) => {
      const { createRequire } = await import("node:module");
      const copy = new (createRequire(process.cwd() + "/")("sidelock").Client)();
      await copy.withLock(name + "/copy", {}, () => block(4500));
      assert.ok(await client.verify(name, held.token));
    });
    assert.equal(threads.running, 2);`],
};

const JEST_FILE = `test("lock", async () => {
  await new (require("sidelock").Client)().withLock("closing/jest/" + process.pid, {}, () => {});
  const threads = require("fs").readdirSync("/proc/self/task").length;
  require("fs").writeSync(1, JSON.stringify({ threads, mib: process.memoryUsage.rss() >> 20 }) + "\\n");
}, 60_000);`;

void describe("closing", { concurrency: 4 }, () => {
  for (const [title, [body, ...options]] of Object.entries(PROGRAMS)) {
    void it(title, async () => assert.equal(await script(`${PRELUDE} ${body} console.log("done");`, ...options), "done"));
  }

  void it("forty files of Jest leave neither threads nor their memory", async () => {
    const lines = (await jest(Array(40).fill(JEST_FILE), "--logHeapUsage")).split("\n");
    const used = lines.map((line): { threads: number; mib: number } => JSON.parse(line));
    assert.equal(used.length, 40);
    assert.ok(used.every(({ threads }) => threads - used[0].threads < 5), lines.join());
    assert.ok(used[39].mib - used[0].mib < 150, lines.join()); // forty threads need over 300
  });
});

await new Client().withLock("closing/last", { waitMs: Infinity }, (held) => console.log("token", held.token));
