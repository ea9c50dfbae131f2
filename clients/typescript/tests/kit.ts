// The test kit, by itself and in Jest, Vitest and node:test. Starts its servers from SIDELOCK_BIN.
import assert from "node:assert/strict";
import { once } from "node:events";
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { Client } from "sidelock";
import { FakeLock, TestServer } from "sidelock/testing";
import { ENVIRONMENT, jest, node } from "./processes.js";

process.env.SIDELOCK_URL = "unix:/no/sidecar";
delete process.env.SIDELOCK_TEST_URL;

/** Each test leaves a lock and an outage behind. */
const TESTS = `const [app, name] = [new Client(), "a/b c"];
  const [server, election] = [useTestServer({ beforeEach, afterEach }), app.election(name)];
  const kinds = [{}, { durable: true }, { mode: "shared" }, { mode: "semaphore", limit: 2 }].map((it) => () => app.lock(name, it));
  [...kinds, () => election.campaign("me", { waitMs: 0 })].forEach((take, number) => test("kind " + number, async () => {
    const other = await server.hold(name);
    await assert.rejects(take(), { code: "lock-held" });
    await assert.rejects(server.lose(name), /does not hold/);
    await other.release();
    await server.beginOutage();
    await assert.rejects(take(), { code: "no-quorum" });
    await server.endOutage();
    const lock = await take();
    assert.ok(await election.leader());
    await assert.rejects(server.assertNothingHeld(), /still holds a.b c/);
    await server.lose(name);
    assert.ok(lock.signal.aborted);
    assert.throws(() => lock.check(), { code: "claim-lost", reason: "broken" });
    await server.assertNothingHeld();
    await take();
    await server.beginOutage();
  }));`;

async function asModule(framework: string, run: (folder: string) => Promise<string>): Promise<string> {
  const folder = mkdtempSync(`${ENVIRONMENT}/kit-`);
  const imports = `import assert from "node:assert"; import { Client } from "sidelock"; import { useTestServer } from "sidelock/testing";
    import { afterEach, beforeEach, test } from "${framework}";`;
  writeFileSync(`${folder}/kit.test.js`, imports + TESTS);
  return run(folder).finally(() => rmSync(folder, { recursive: true }));
}

const inNode = () => asModule("node:test", (folder) => node("--test-reporter=tap", `${folder}/kit.test.js`));

test("each test gets a private server", async () => assert.match(await inNode(), /# pass 5\n/));

test("Jest, Vitest and node:test take turns at one server", async () => {
  await using shared = await new TestServer().start();
  process.env.SIDELOCK_TEST_URL = shared.url;
  const requires = `const [assert, { Client }, { useTestServer }] = ["assert", "sidelock", "sidelock/testing"].map((it) => require(it));`;
  const vitest = ["node_modules/vitest/vitest.mjs", "run", "--no-color", "--testTimeout=60000", "--root"];
  const outputs = await Promise.all([
    jest([`jest.useFakeTimers(); ${requires} ${TESTS}`], "--json", "--testTimeout=60000"),
    asModule("vitest", (folder) => node(...vitest, folder)),
    inNode(),
  ]).finally(() => delete process.env.SIDELOCK_TEST_URL);
  for (const output of outputs) assert.match(output, /"numPassedTests":5,|Tests +5 passed \(5\)|# pass 5\n/);
});

test("tests share the server of an app that starts once", async () => {
  const file = `const { Client } = require("sidelock"), { TestServer, useTestServer } = require("sidelock/testing");
    const [app, suite, server] = [new Client(), new TestServer(), useTestServer({ beforeEach, afterEach })];
    let lead;
    beforeAll(async () => { await suite.start(); lead = await app.election("leader").campaign("me"); });
    afterAll(() => suite.stop());
    test.each([1, 2])("%d", async () => {
      expect(await app.verify("leader", lead.token)).toBe(true);
      lead.check();
      await server.hold("a");
      expect(await app.tryLock("a")).toBe(null);
      await server.beginOutage();
    });`;
  assert.match(await jest([file], "--json", "--testTimeout=60000"), /"numPassedTests":2,/);
});

test("the example fails a test without its check", async (t) => {
  const folder = mkdtempSync(`${ENVIRONMENT}/kit-`);
  t.after(() => rmSync(folder, { recursive: true }));
  cpSync(`${ENVIRONMENT}/node_modules/sidelock/examples/testing`, folder, { recursive: true });
  writeFileSync(`${folder}/shop.ts`, readFileSync(`${folder}/shop.ts`, "utf8").replace("lock.check();", ""));
  await assert.rejects(node("--import=tsx", "--test-reporter=tap", `${folder}/shop.test.ts`), { stdout: /not ok 3 - lost.*# pass 2\n/s });
});

test("a client of any copy of the package needs exactly one server", async () => {
  const app: Client = new (createRequire(import.meta.url)("sidelock").Client)();
  {
    await using server = await new TestServer().start();
    const lock = await app.lock("a", { durable: true });
    await server.lose("a");
    assert.throws(() => lock.check(), { reason: "broken" });
    await assert.rejects(server.start(), /another test uses this server/);
    await using second = await new TestServer().start();
    assert.notEqual(second.url, server.url);
    await assert.rejects(app.lock("a"), /several test servers/);
  }
  await assert.rejects(app.read("a"), /test server has stopped/);
  await app.close();
});

test("an address that the test sets counts, unless it is its server", async (t) => {
  t.after(() => (process.env.SIDELOCK_URL = "unix:/no/sidecar"));
  let app: Client | undefined;
  for (const name of ["first", "second"]) {
    await using server = await new TestServer().start();
    process.env.SIDELOCK_URL = server.url;
    await server.hold(name);
    await assert.rejects((app ??= new Client()).lock(name), { code: "lock-held" });
    process.env.SIDELOCK_URL = `unix:/no/proxy/${name}`;
    await assert.rejects(new Client().read(name), /no.proxy/);
  }
});

test("the end of a test fails its waiters", { timeout: 60_000 }, async () => {
  await using server = await new TestServer().start();
  const { client } = server;
  await server.hold("a");
  const waiters = [client.election("a").campaign("me"), client.withLock("a", { waitMs: 600_000 }, async () => {})];
  const failures = waiters.map((it) => assert.rejects(it, /draining: the test has ended/));
  while ((await client.read("a")).queueLength < waiters.length);
  await Promise.all([server.stop(), ...failures]);
  await assert.rejects(client.election("a").campaign("late"), { code: "sidecar-unreachable" });
});

test("the refusal of a proxy ends a wait", async (t) => {
  const statuses = [503];
  const proxy = createServer((_, response) => response.writeHead(statuses.pop() ?? 403).end()).listen(0, "127.0.0.1");
  t.after(() => proxy.close());
  await once(proxy, "listening");
  const client = new Client(`http://127.0.0.1:${(proxy.address() as AddressInfo).port}`);
  await assert.rejects(client.lock("a", { waitMs: 600_000, signal: AbortSignal.timeout(60_000) }), /status 403/);
});

test("a fake lock needs no server", async () => {
  const [released, lost] = [new FakeLock({ a: 7 }), new FakeLock({ a: 7 })];
  await released.renew();
  assert.deepEqual([released.token, released.deadline], [7, Infinity]);
  await released[Symbol.asyncDispose]();
  assert.throws(() => released.check(), { reason: "released" });
  const { signal } = lost;
  lost.lose();
  assert.ok(signal.aborted);
  await assert.rejects(lost.release(), { code: "claim-lost" });
});

test("a server that is missing is reported", async () => {
  process.env.SIDELOCK_BIN = "/no/such/program";
  await assert.rejects(new TestServer().start(), /ENOENT.*SIDELOCK_BIN/);
  process.env.SIDELOCK_TEST_URL = "no-scheme";
  await assert.rejects(new TestServer().start(), /SIDELOCK_TEST_URL=.*HOST:PORT/);
});
