// Waits whose outcome comes on the stream, behind a proxy that injects faults. Starts its servers from SIDELOCK_BIN.
import assert from "node:assert/strict";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { afterEach, beforeEach, test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "sidelock";
import { useTestServer } from "sidelock/testing";
import { captureWarnings, forward, listen, until } from "./relay.js";

const server = useTestServer({ beforeEach, afterEach });
const waitMs = 600_000;
const NOT_FOUND = '{"code":"not-found","status":404,"retryable":false}';

interface Faults {
  /** The proxy forwards the request unless this ends its response. */
  request?(request: IncomingMessage, response: ServerResponse): unknown;
  /** Can delay the response to a PUT. */
  answer?(answer: IncomingMessage): unknown;
}

/** Refuses all renewals, and the DELETE of each cancelled claim for 600 ms. */
function slowCancellations(): Faults {
  const refusedUntil = new Map<string, number>();
  return {
    request({ url = "" }, response) {
      if (url.endsWith("?unused=true") && !refusedUntil.has(url)) refusedUntil.set(url, performance.now() + 600);
      if (url.endsWith("/renew") || performance.now() < (refusedUntil.get(url) ?? 0)) response.writeHead(503).end();
    },
  };
}

async function startProxy(t: TestContext, faults: Faults = {}) {
  const target = server.url;
  const seen = { claims: [] as IncomingMessage[], streams: [] as ServerResponse[], accepted: 0, events: "", renewals: "" };
  const proxy = createServer((request, response) => {
    const { method, url = "", headers } = request;
    headers.via = "1.1 test";
    if (method === "PUT") seen.claims.push(request);
    faults.request?.(request, response);
    if (response.writableEnded) return;
    if (/^\/v1\/clients\/.*\/renew/.test(url)) request.on("data", (part) => (seen.renewals += part));
    forward(target, request, response, (answer) => {
      if (url.endsWith("/events")) {
        seen.streams.push(response);
        response.once("pipe", () => answer.on("data", (part) => (seen.events += part)));
      }
      if (answer.statusCode === 202) seen.accepted += 1;
      return method === "PUT" && faults.answer?.(answer);
    });
  });
  const url = `http://127.0.0.1:${await listen(t, proxy)}`;
  return { url, seen, client: new Client(url), warnings: captureWarnings(t) };
}

const untilQueueHas = (length: number) => until(async () => (await server.client.read("a")).queueLength === length);
const claimIdOf = (request: IncomingMessage) => /claims\/(\w+)/.exec(request.url!)![1];

for (const durable of [false, true]) {
  const kind = durable ? "a durable claim" : "a claim";

  test(`${kind} gets an outcome that overtakes its 202`, async (t) => {
    const hold = await server.hold("a");
    const { client, seen } = await startProxy(t, {
      async answer() {
        await hold.release();
        await until(() => seen.events.includes("event: outcome"));
        await sleep(50); // for the way through the worker thread
      },
    });
    await (await client.lock("a", { waitMs, durable })).release();
    assert.deepEqual([seen.claims.length, seen.accepted], [1, 1]);
  });

  test(`${kind} is cancelled by a renewal, even if its DELETE fails`, async (t) => {
    const [hold, stop] = [await server.hold("a"), new AbortController()];
    const deletions: string[] = [];
    const { client, seen } = await startProxy(t, {
      request: ({ method, url }, response) => method === "DELETE" && deletions.push(url!) && response.writeHead(400).end(),
    });
    const call = client.lock("a", { waitMs, durable, signal: stop.signal });
    await until(() => seen.accepted);
    stop.abort();
    await assert.rejects(call, { name: "AbortError" });
    await untilQueueHas(0);
    await until(() => deletions.length);
    assert.match(seen.renewals, /"abandon":\["\w+"\]/);
    assert.equal(deletions[0], `/v1/claims/${claimIdOf(seen.claims[0])}?unused=true`);
    await hold.release();
    await server.assertNothingHeld();
  });

  test(`${kind} gets its outcome on a retired stream, which then closes`, async (t) => {
    const hold = await server.hold("a");
    const { client, seen, warnings } = await startProxy(t, {
      request: ({ method }, response) => method === "PUT" && seen.claims.length === 2 && response.writeHead(404).end(NOT_FOUND),
    });
    const call = client.lock("a", { waitMs, durable, ttlMs: 3000 });
    await until(() => seen.accepted);
    await client.withLock("b", {}, () => sleep(1500)); // the package checks each second whether a retired stream is needed
    assert.deepEqual(seen.streams.map((stream) => stream.destroyed), [false, false]);
    await hold.release();
    await (await call).release();
    await until(() => seen.streams[0].destroyed);
    assert.equal(warnings("broke"), 0);
  });
}

test("a release waits for an earlier cancellation of its own lock, but not for ever", async (t) => {
  const stop = new AbortController();
  const { client, seen } = await startProxy(t, slowCancellations());
  const held = await client.lock("a", { durable: true, ttlMs: 600_000 });
  const call = assert.rejects(client.lock("a", { waitMs, signal: stop.signal }), { name: "AbortError" });
  await until(() => seen.accepted);
  await client.read("a"); // lets the call read its 202
  const began = performance.now();
  stop.abort();
  await held.release();
  assert.ok(performance.now() - began > 200);
  // On a busy machine, only some releases are quick.
  for (let tries = 1, tookMs = Infinity; tookMs > 200; tries++) {
    assert.ok(tries <= 40, "the release of another lock waits too");
    const other = await client.lock("b", { durable: true });
    const asked = performance.now();
    await other.release();
    tookMs = performance.now() - asked;
  }
  await call;
});

test("a release by id waits for earlier cancellations", async (t) => {
  const stop = new AbortController();
  const { client, seen } = await startProxy(t, slowCancellations());
  const held = await client.lock("a", { durable: true, ttlMs: 600_000 });
  const call = assert.rejects(client.lock("a", { waitMs, signal: stop.signal }), { name: "AbortError" });
  await until(() => seen.accepted);
  await client.read("a"); // lets the call read its 202
  const began = performance.now();
  stop.abort();
  await client.release(held.claimId);
  assert.ok(performance.now() - began > 200);
  await call;
});

test("a release waits only until each earlier cancelled claim is deleted", async (t) => {
  let refused = "";
  const { client, seen } = await startProxy(t, {
    request: ({ url }, response) => (url!.endsWith("/renew") || url === refused) && response.writeHead(503).end(),
  });
  await server.hold("a");
  const stops = [new AbortController(), new AbortController()];
  const calls = [];
  for (const { signal } of stops) {
    calls.push(assert.rejects(client.lock("a", { waitMs, signal }), { name: "AbortError" }));
    await until(() => seen.accepted === calls.length);
  }
  const timeRelease = async () => {
    const { claimId } = await client.lock("b", { durable: true, waitMs });
    const began = performance.now();
    await client.release(claimId);
    return performance.now() - began;
  };
  refused = `/v1/claims/${claimIdOf(seen.claims[0])}?unused=true`;
  for (const stop of stops) stop.abort();
  await Promise.all(calls);
  assert.ok((await timeRelease()) > 200);
  refused = "";
  // The DELETE is repeated within a second. On a busy machine, only some releases are quick.
  for (let tries = 1; (await timeRelease()) > 200; tries++) assert.ok(tries <= 40, "each release waits");
});

test("a try does not overtake a release by id that waits for the cancellations of another lock", async (t) => {
  const stop = new AbortController();
  const { client, seen } = await startProxy(t, slowCancellations());
  const options = { durable: true, ttlMs: 600_000 };
  const [held] = [await client.lock("a", options), await client.lock("b", options)];
  const call = assert.rejects(client.lock("b", { waitMs, signal: stop.signal }), { name: "AbortError" });
  await until(() => seen.accepted);
  await client.read("b"); // lets the call read its 202
  const began = performance.now();
  stop.abort();
  const release = client.release(held.claimId);
  await client.tryLock("a", options);
  assert.ok(performance.now() - began > 200);
  await Promise.all([release, call]);
});

test("a try does not overtake a release that waits for the cancellations of its other lock", async (t) => {
  let refused = "";
  const { client, seen } = await startProxy(t, {
    request: ({ url }, response) => (url!.endsWith("/renew") || url === refused) && response.writeHead(503).end(),
  });
  const options = { durable: true, ttlMs: 600_000 };
  const [held, stop] = [await client.lock(["a", "b"], options), new AbortController()];
  const calls = [];
  for (const name of ["b", "a"]) {
    calls.push(assert.rejects(client.lock(name, { waitMs, signal: stop.signal }), { name: "AbortError" }));
    await until(() => seen.accepted === calls.length);
  }
  await client.read("a"); // lets the calls read their 202
  refused = `/v1/claims/${claimIdOf(seen.claims[2])}?unused=true`;
  const began = performance.now();
  stop.abort();
  const release = held.release();
  await client.tryLock("b", options);
  assert.ok(performance.now() - began > 200);
  refused = "";
  await Promise.all([release, ...calls]);
});

test("only one release in a second waits for cancellations while another call wants the lock", async (t) => {
  const { client, seen } = await startProxy(t, slowCancellations());
  const options = { durable: true, ttlMs: 600_000, waitMs, mode: "shared" } as const;
  // On a busy machine, only some releases are quick.
  for (let tries = 1, tookMs = Infinity; tookMs > 200; tries++) {
    assert.ok(tries <= 10, "each release waits");
    const [name, stop] = [`a${tries}`, new AbortController()];
    const [first, second] = [await client.lock(name, options), await client.lock(name, options)];
    const accepted = seen.accepted;
    const cancelled = assert.rejects(client.lock(name, { waitMs, signal: stop.signal }), { name: "AbortError" });
    const next = client.lock(name, { waitMs, durable: true });
    await until(() => seen.accepted >= accepted + 2);
    await client.read(name); // lets the calls read their 202
    let began = performance.now();
    stop.abort();
    await first.release();
    assert.ok(performance.now() - began > 200);
    began = performance.now();
    await second.release();
    tookMs = performance.now() - began;
    await cancelled;
    await (await next).release();
  }
});

test("a try waits for an earlier cancellation of its lock, and later calls do not overtake it", async (t) => {
  const stop = new AbortController();
  const { client, seen } = await startProxy(t, slowCancellations());
  const reader = { durable: true, ttlMs: 600_000, mode: "shared" } as const;
  await client.lock("a", reader);
  const call = assert.rejects(client.lock("a", { waitMs, signal: stop.signal }), { name: "AbortError" });
  await until(() => seen.accepted);
  await client.read("a"); // lets the call read its 202
  const began = performance.now();
  stop.abort();
  const calls = [client.tryLock("a", reader), client.lock("a", { ...reader, waitMs })];
  await Promise.race(calls);
  assert.ok(performance.now() - began > 200);
  await Promise.all(calls);
  await call;
});

test("an outcome can be a refusal, with its holder", async (t) => {
  await server.hold("a");
  const { client, seen } = await startProxy(t);
  await assert.rejects(client.lock("a", { waitMs: 3000 }), (error: { code: string; holder: { owner: string } }) => {
    return error.code === "wait-timeout" && error.holder.owner === "somebody-else";
  });
  assert.equal(seen.accepted, 1);
});

test("a resting waiter is not renewed", async (t) => {
  const hold = await server.hold("a");
  const { client, seen } = await startProxy(t);
  const call = client.lock("a", { waitMs, ttlMs: 3000 });
  await until(() => seen.accepted);
  await client.withLock("b", { ttlMs: 3000 }, async ({ claimId }) => {
    await until(() => seen.renewals.includes(claimId));
    seen.renewals = "";
    await until(() => seen.renewals.split(claimId).length > 2);
  });
  assert.ok(!seen.renewals.includes(claimIdOf(seen.claims[0])));
  await hold.release();
  await (await call).release();
});

test("a waiter keeps its claim and its place when the stream breaks", async (t) => {
  const hold = await server.hold("a");
  const { url, client, seen, warnings } = await startProxy(t);
  const first = client.lock("a", { waitMs });
  await until(() => seen.accepted);
  const second = server.client.lock("a", { waitMs });
  await untilQueueHas(2);
  for (const accepted of [2, 3]) {
    seen.streams.at(-1)!.destroy();
    await until(() => seen.accepted === accepted);
  }
  await hold.release();
  const held = await Promise.race([first, second]);
  assert.deepEqual(seen.claims.map(claimIdOf), Array(3).fill(held.claimId));
  assert.equal(warnings(url, "broke"), 1);
  await held.release();
  await (await second).release();
});

test("an observer logs a broken stream, and goes on", async (t) => {
  const { url, client, seen, warnings } = await startProxy(t);
  const leaders = client.election("a").observe();
  await leaders.next();
  seen.streams[0].destroy();
  const next = leaders.next();
  await until(() => warnings(url, "broke"));
  await server.hold("a", { value: "new" });
  assert.equal((await next).value?.value, "new");
  await leaders.return();
});

test("an observer replaces a stream that falls silent behind a proxy", async (t) => {
  const { client, seen } = await startProxy(t);
  const leaders = client.election("a").observe();
  await leaders.next();
  seen.streams[0].cork();
  await server.hold("a", { value: "new" });
  assert.equal((await leaders.next()).value?.value, "new");
  assert.equal(seen.streams.length, 2);
  await leaders.return();
});

test("at a sidecar without outcomes, all waits block at once", async (t) => {
  const hold = await server.hold("a");
  const { client, seen } = await startProxy(t, { request: ({ url, headers }) => url!.endsWith("/events") && (headers.prefer = "require-renewals") });
  const calls = Array.from({ length: 260 }, () => client.withLock("a", { waitMs }, () => {})); // more than the limit for claims
  await untilQueueHas(calls.length);
  await hold.release();
  await Promise.all(calls);
  assert.ok(seen.claims.every(({ headers }) => !headers.prefer));
});

test("a sidecar without client streams ends a wait", async (t) => {
  const { client, seen } = await startProxy(t, { request: (_, response) => response.writeHead(404).end(NOT_FOUND) });
  await assert.rejects(client.lock("a", { waitMs }), { code: "sidecar-unreachable", retryable: false, detail: /older than 0\.2\.0/ });
  assert.equal(seen.claims.length, 0);
});

test("a durable claim is repeated without the stream at a sidecar that does not know it", async (t) => {
  const { client, seen } = await startProxy(t, {
    request: ({ method, url }, response) => method === "PUT" && url!.includes("client=") && response.writeHead(404).end(NOT_FOUND),
  });
  for (const name of ["a", "b"]) await (await client.lock(name, { durable: true })).release();
  const preferences = seen.claims.map(({ headers }) => headers.prefer?.toString().replace(/, claim-connections=\d+$/, ", N"));
  assert.deepEqual(preferences, ["stream-outcome=1, N", undefined, "stream-outcome=2, N", undefined]);
  assert.equal(seen.streams.length, 1);
});

test("a request outlasts its timeout in the queue only while the sidecar responds", async () => {
  // The package does not export its gate.
  const { Gate } = await import(new URL("gate.js", import.meta.resolve("sidelock")).href);
  const [gate, order] = [new Gate("url", () => 1), [] as number[]];
  const numbers = Array.from({ length: 30 }, (_, number) => number);
  await Promise.all(numbers.map((number) => gate.pass({ timeoutMs: 1000 }, () => sleep(50, order.push(number)))));
  assert.deepEqual(order, numbers);
  void gate.pass({ timeoutMs: 1000 }, () => new Promise(() => {}));
  await assert.rejects(gate.pass({ timeoutMs: 10 }, assert.fail), { code: "sidecar-unreachable", retryable: true });
});

test("the 429 of a proxy is an outage", async (t) => {
  const bodies = ["<html>", "<html>", '{"code":"rate_limited"}'];
  const { client } = await startProxy(t, { request: ({ method }, response) => method === "PUT" && bodies.length && response.writeHead(429).end(bodies.shift()) });
  await assert.rejects(client.tryLock("a"), { code: "sidecar-unreachable", retryable: true });
  await (await client.lock("a", { waitMs })).release();
  assert.equal(bodies.length, 0);
});
