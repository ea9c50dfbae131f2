// Fake timers cost no lock and hide no loss, and minifiers rename no error. Asks the sidecar in SIDELOCK_URL.
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { buildSync } from "esbuild";
import { Client } from "sidelock";
import { ENVIRONMENT, jest, node } from "./processes.js";

/** Needs `Client`, and fake timers that `advance(ms)` moves. Only the sidecar's answers let real time pass. */
const UNDER_FAKE_TIMERS = `async function run(Client, advance) {
  const [assert, client, name] = [require("assert"), new Client(), "fake-timers/" + process.pid];
  await client.withLock(name, { ttlMs: 3000 }, async (held) => {
    const waiting = client.lock(name, { waitMs: 4500 });
    while (!(await client.read(name)).queueLength) advance(3_600_000);
    advance(3_600_000);
    await assert.rejects(waiting, { code: "wait-timeout" });
    held.check();
  });
  // Only the package's timer can report this loss. It does not keep the process alive, but the next wait does.
  const durable = await client.lock(name, { durable: true, ttlMs: 1000 });
  const lost = new Promise((resolve) => durable.signal.addEventListener("abort", resolve));
  await client.withLock(name, { waitMs: Infinity }, () => lost);
  assert.equal(durable.signal.reason.reason, "deadline-passed");
  require("fs").writeSync(1, "done");
}`;
/** Node's own sockets need the real `nextTick`. */
const SINON = 'const clock = require("@sinonjs/fake-timers").install({ toNotFake: ["nextTick"] });';
const LOAD = 'const { Client } = require("sidelock");';

const commonJs = (body: string) => node("--input-type=commonjs", "--eval", `${UNDER_FAKE_TIMERS} ${body}`);
const inJest = (body: string) => jest([`${UNDER_FAKE_TIMERS} ${body} test("it", () => run(Client, jest.advanceTimersByTime), 80_000);`]);

const FAKES: Record<string, () => Promise<string>> = {
  "of Jest": () => inJest(`${LOAD} jest.useFakeTimers();`),
  "of Jest, before the package is loaded": () => inJest(`jest.useFakeTimers(); ${LOAD}`),
  "of sinon": () => commonJs(`${LOAD} ${SINON} run(Client, clock.tick);`),
  "of sinon, before the package is loaded": () => commonJs(`${SINON} ${LOAD} run(Client, clock.tick);`),
  "of node:test": () => commonJs(`${LOAD} const { timers } = require("node:test").mock; timers.enable(); run(Client, (ms) => timers.tick(ms));`),
};

const ERRORS = `import { Client, LockError } from "sidelock";
  const [client, name] = [new Client(), "minified/" + process.pid];
  client.withLock(name, {}, async () => {
    const calls = [client.lock(name), client.renew("unknown"), new Client("unix:/dev/null").read(name)];
    const errors = await Promise.all(calls.map((call) => call.catch((error) => error)));
    console.log(errors.map((error) => error instanceof LockError && error.name + "/" + error.constructor.name).join());
  });`;

void describe("tools of apps", { concurrency: 3 }, () => {
  for (const [whose, run] of Object.entries(FAKES)) {
    void it(`fake timers ${whose} cost no lock, and hide no loss`, async () => assert.match(await run(), /^done/));
  }

  for (const target of ["es2016", "esnext"]) {
    void it(`errors keep their names when minified for ${target}`, async () => {
      const outfile = `${ENVIRONMENT}/minified-${target}.cjs`;
      buildSync({ stdin: { contents: ERRORS, resolveDir: ENVIRONMENT }, outfile, target, bundle: true, minify: true, platform: "node" });
      assert.equal(await node(outfile), "LockError/LockError,LockLost/LockLost,LockError/LockError");
    });
  }
});

await new Client().withLock("app-tools/last", { waitMs: Infinity }, (held) => console.log("token", held.token));
