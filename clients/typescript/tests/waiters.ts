// Processes with more waiting calls than open files. Starts its servers from SIDELOCK_BIN.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { afterEach, beforeEach, test } from "node:test";
import { promisify } from "node:util";
import { useTestServer } from "sidelock/testing";
import { ENVIRONMENT } from "./processes.js";

useTestServer({ beforeEach, afterEach });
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

test("all waiters finish, and delay no other lock", onLinux, async () => {
  const warnings = await with256Files(`const all = many(() => client.withLock("a", { waitMs }, () => {}));
    await untilQueueHas(128);
    await assert.rejects(client.lock("a", { waitMs: 1 }), { code: "wait-timeout", detail: /open files .256/ });
    await assert.rejects(client.lock("a"), { code: "lock-held" });
    await client.withLock("b", { waitMs }, () => {});
    await held.release();
    await all;`);
  assert.doesNotMatch(warnings, /open files/);
});

test("the waiters that a leader starts queue too, and can be cancelled at once", onLinux, async () => {
  const warnings = await with256Files(`await client.election("leader").lead("me", {}, async () => {
      const stop = new AbortController(), { signal } = stop;
      const all = many(() => assert.rejects(client.withLock("a", { waitMs, signal }, () => {}), { name: "AbortError" }));
      await untilQueueHas(128);
      stop.abort();
      await Promise.all([all, untilQueueHas(0)]);
    });
    await held.release();`);
  assert.doesNotMatch(warnings, /open files/);
});

test("near the limit, only the calls of a block pass", onLinux, async () => {
  const warnings = await with256Files(`const all = many((number) => client.withLock("a", { waitMs, owner: "o" + number }, () => {}));
    await untilQueueHas(192);
    await assert.rejects(client.lock("b", { waitMs: 1 }), { code: "wait-timeout", detail: /open files/ });
    await client.withLock("b", {}, () => Promise.all(["c", "d"].map((name) => client.withLock(name, { waitMs }, () => {}))));
    await held.release();
    await all;`);
  assert.equal(warnings.match(/near its limit on open files .256/g)?.length, 1);
});

test("renewals need no further file", onLinux, () =>
  assert.doesNotReject(with256Files(`const files = [];
    const renewal = async () => { for (const before = held.deadline; held.deadline <= before; await sleep(10)) held.check(); };
    await renewal();
    assert.throws(() => { for (;;) files.push(openSync("/dev/null")); }, { code: "EMFILE" });
    await assert.rejects(new Client().read("a"), { retryable: true, detail: /raise the limit on open files/ });
    await renewal();
    files.forEach((file) => closeSync(file));
    await held.release();`)));
