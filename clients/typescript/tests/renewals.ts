// A busy event loop keeps its locks, however the app is built. Asks the sidecar in SIDELOCK_URL.
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { after, describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { buildSync } from "esbuild";
import { Client } from "sidelock";
import { node, script, WITHOUT_THREADS } from "./processes.js";

const APP = fileURLToPath(new URL("busy-app.js", import.meta.url));

const folder = mkdtempSync(`${tmpdir()}/sidelock-bundles-`);
after(() => rmSync(folder, { recursive: true }));

function bundle(format: "esm" | "cjs"): string {
  const outfile = `${folder}/app.${format === "esm" ? "mjs" : "cjs"}`;
  buildSync({ entryPoints: [APP], outfile, format, bundle: true, minify: true, keepNames: true, platform: "node", target: "node14" });
  return outfile;
}

const WAYS: Record<string, () => string[]> = {
  "as an ES module": () => [APP],
  "under tsx, as CommonJS": () => ["--require", "tsx/cjs", "--eval", 'require("./busy-app.ts")'],
  "in a minified ES bundle": () => [bundle("esm")],
  "in a minified CommonJS bundle": () => [bundle("cjs")],
  "in a worker thread of the app": () => ["--eval", `new worker_threads.Worker(${JSON.stringify(APP)})`],
};

/** A sidecar that grants everything, and records the `Prefer` of each stream and the time of each renewal. */
async function fakeSidecar(holdMs: number): Promise<{ url: string; preferences: unknown[]; renewals: number[] }> {
  const [preferences, renewals] = [[] as unknown[], [] as number[]];
  let [claimId, end] = ["", 0];
  const safeForMs = () => Math.max(Math.floor(Math.min(end - performance.now(), 4000)), 0);
  const server = createServer(({ method, url = "", headers }, answer) => {
    if (method === "GET" && url.endsWith("/events")) {
      preferences.push(headers.prefer);
      return answer.flushHeaders();
    }
    if (method === "PUT") [claimId, end] = [/claims\/(\w+)/.exec(url)![1], performance.now() + holdMs];
    if (method === "POST") renewals.push(performance.now());
    const claim = { state: "granted", locks: [{ name: "a", token: 1 }], safe_for_ms: safeForMs() };
    answer.end(JSON.stringify(method === "POST" ? { safe_for_ms: { [claimId]: safeForMs() } } : claim));
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  server.on("connection", (socket) => socket.unref());
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, preferences, renewals };
}

/** Holds a lock until a renewal has moved its deadline. */
const renewOnce = (url: string, firstStep = "") => `await new Client("${url}").withLock("a", {}, async (held) => {
  ${firstStep}
  for (const first = held.deadline; held.deadline === first; held.check()) await new Promise((next) => setTimeout(next, 50));
});`;

void describe("renewals", { concurrency: 4 }, () => {
  for (const [way, options] of Object.entries(WAYS)) {
    void it(`a busy app keeps its lock ${way}`, async () => assert.equal(await node(...options()), "held: true"));
  }

  void it("a busy app keeps more locks than the first table has rows", async () => {
    const body = `const [client, locks] = [new Client(), []];
      while (locks.length < 150) locks.push(await client.lock("many/" + process.pid + "/" + locks.length, { ttlMs: 4000 }));
      block(6000);
      for (const lock of locks) lock.check();
      await Promise.all(locks.map((lock) => lock.release()));
      console.log("kept");`;
    assert.equal(await script(body), "kept");
  });

  for (const [when, pauseMs] of [["before", 0], ["after", 500]]) {
    void it(`a lock that is granted while the app is busy is kept, ${when} its 202`, async () => {
      const body = `const [client, name] = [new Client(), "granted/" + process.pid];
        const first = await client.lock(name);
        const second = client.lock(name, { ttlMs: 4000, waitMs: Infinity });
        while (!(await client.read(name)).queueLength);
        await new Promise((next) => setTimeout(next, ${pauseMs}));
        const released = first.release(); // writes to a kept connection at once
        block(6000);
        const { holders } = await client.read(name);
        await released;
        const held = await second;
        console.log("held:", holders[0]?.token === held.token && (await client.verify(name, held.token)));
        await held.release();`;
      assert.equal(await script(body), "held: true");
    });
  }

  void it("the event loop takes over from a thread that is terminated", async () => {
    const { url, preferences } = await fakeSidecar(Infinity);
    await script(`const thread = new Promise((started) => process.once("worker", started)); ${renewOnce(url, "await (await thread).terminate();")}`);
    assert.deepEqual(preferences, ["require-renewals, stream-outcomes", "stream-outcomes"]);
  });

  void it("only a thread promises renewals to the sidecar, and without one the event loop renews", async () => {
    const { url, preferences } = await fakeSidecar(Infinity);
    await script(renewOnce(url));
    await script(renewOnce(url), ...WITHOUT_THREADS);
    assert.deepEqual(preferences, ["require-renewals, stream-outcomes", "stream-outcomes"]);
  });

  void it("renewals do not spin at the end of the longest hold", async () => {
    const { url, renewals } = await fakeSidecar(3000);
    const began = performance.now();
    const work = new Client(url).withLock("a", { maxHoldMs: 3000 }, (held) => sleep(60_000, 0, { signal: held.signal }));
    await assert.rejects(work, { code: "claim-lost", reason: "deadline-passed" });
    const allowed = 20 + (performance.now() - began - 3000) / 50; // on a busy machine, the loss comes late
    assert.ok(renewals.length > 0 && renewals.length < allowed, `${renewals.length} renewals`);
  });
});

await new Client().withLock("renewals/last", { waitMs: Infinity }, (held) => console.log("token", held.token));
