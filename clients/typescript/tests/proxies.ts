// https, requests that fail on the way, and the errors that the app gets. Starts its servers from SIDELOCK_BIN, and needs openssl.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer as createPlainServer, type IncomingMessage, type ServerResponse } from "node:http";
import { createServer } from "node:https";
import { createRequire } from "node:module";
import { devNull, tmpdir } from "node:os";
import { afterEach, beforeEach, test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { TLSSocket } from "node:tls";
import { inspect } from "node:util";
import { Client, type ClientOptions, LockError, LockLost } from "sidelock";
import { useTestServer } from "sidelock/testing";
import { captureWarnings, forward, listen, until } from "./relay.js";

const server = useTestServer({ beforeEach, afterEach });
const [MINUTE, HOUR] = [60_000, 3_600_000];

const folder = mkdtempSync(`${tmpdir()}/sidelock-tls-`);
process.on("exit", () => rmSync(folder, { recursive: true }));
const SELF_SIGN = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -subj /CN=localhost";
execFileSync("openssl", SELF_SIGN.split(" "), { cwd: folder, stdio: "pipe" });
const [key, cert] = ["key", "cert"].map((name) => readFileSync(`${folder}/${name}`, "utf8"));
const caFile = `${folder}/ca.pem`;
writeFileSync(caFile, `\ufeff${cert}# a comment\n`.replaceAll("\n", "\r\n"));

/** Adds no header, as a TLS tunnel. It forwards each request whose response `intercept` has not ended. */
async function startProxy(t: TestContext, intercept: (request: IncomingMessage, response: ServerResponse) => unknown) {
  const target = server.url;
  const proxy = createServer({ key, cert }, async (request, response) => {
    await intercept(request, response);
    if (!response.writableEnded) forward(target, request, response);
  });
  const url = `https://localhost:${await listen(t, proxy)}`;
  return { url, client: new Client(url, { caFile }), cut: () => proxy.closeAllConnections() };
}

function setVariable(t: TestContext, name: string, value: string): void {
  process.env[name] = value;
  t.after(() => delete process.env[name]);
}

test("a lock over https outlasts a gateway timeout and a cut stream", async (t) => {
  let [claims, streams] = [0, 0];
  const proxy = await startProxy(t, ({ method, url, socket }, response) => {
    if (url!.endsWith("/events")) streams += 1;
    if ((socket as TLSSocket & { servername: string }).servername !== "localhost") response.writeHead(421).end();
    else if (method === "PUT" && ++claims === 1) response.writeHead(504, { connection: "close" }).end("<html>");
  });
  setVariable(t, "SIDELOCK_API_CA_FILE", caFile);
  const lock = await new Client(proxy.url).lock("a", { waitMs: MINUTE });
  proxy.cut();
  for (const before = lock.deadline; streams < 2 || lock.deadline <= before; await sleep(10)) lock.check();
  await lock.release();
});

test("a wrong setup of TLS ends a wait, whatever the environment says", async (t) => {
  let requests = 0;
  const { url } = await startProxy(t, () => (requests += 1));
  setVariable(t, "NODE_TLS_REJECT_UNAUTHORIZED", "0");
  const cases: [string, string, RegExp][] = [
    [url, "", /self.signed certificate/],
    [url.replace("localhost", "127.0.0.1"), caFile, /does not match/],
    [url, "/no/such/file", /invalid CA file/],
    [url, devNull, /no PEM certificate/],
    [server.url.replace("http", "https"), caFile, /serves https/],
  ];
  for (const [address, file, detail] of cases) {
    const [client, expected] = [new Client(address, { caFile: file }), { code: "sidecar-unreachable", retryable: false, detail }];
    await assert.rejects(client.lock("a", { waitMs: HOUR, signal: AbortSignal.timeout(MINUTE) }), expected);
    await assert.rejects(client.read("a"), expected);
  }
  assert.equal(requests, 0);
});

test("the path of an address is refused with https, and ignored with a warning with http", async (t) => {
  const warnings = captureWarnings(t);
  assert.throws(() => new Client("https://localhost/team-a"), { code: "invalid-request", detail: /without a path/ });
  for (const path of ["/", "/team-a", "/team-a"]) assert.equal((await new Client(server.url + path).read("a")).state, "free");
  assert.deepEqual([warnings("path"), warnings("/team-a is ignored")], [1, 1]);
});

/** For each connection to the port: the seconds until its next keep-alive probe, or Infinity. */
function keepAliveTimers(url: string): number[] {
  const rows = readFileSync("/proc/net/tcp", "latin1").split("\n").map((line) => line.trim().split(/\s+/));
  const port = Number(new URL(url).port).toString(16).toUpperCase().padStart(4, "0");
  const timers = rows.filter(([, , remote, state]) => remote?.endsWith(`:${port}`) && state === "01").map((row) => row[5]);
  return timers.map((timer) => (timer.startsWith("02:") ? parseInt(timer.slice(3), 16) / 100 : Infinity));
}

test("each connection has TCP keep-alive", { skip: process.platform !== "linux" }, async (t) => {
  const target = server.url;
  const plainUrl = `http://127.0.0.1:${await listen(t, createPlainServer((request, response) => forward(target, request, response)))}`;
  for (const url of [plainUrl, (await startProxy(t, () => {})).url]) {
    const client = new Client(url, { caFile });
    const leaders = client.election("a").observe();
    await leaders.next();
    // The observer, the stream, and a connection each for renewals and for the claim.
    await client.withLock("a", {}, () => until(() => keepAliveTimers(url).filter((seconds) => seconds <= 10).length >= 4));
    await leaders.return();
  }
});

test("an option for the token beats a variable, and otherwise the file wins", async (t) => {
  const tokens: unknown[] = [];
  const { url } = await startProxy(t, ({ headers }) => tokens.push(headers.authorization));
  const [tokenFile, read] = [`${folder}/token`, (options: ClientOptions) => new Client(url, { caFile, ...options }).read("a")];
  writeFileSync(tokenFile, "file");
  setVariable(t, "SIDELOCK_API_TOKEN", " variable\n");
  await read({});
  setVariable(t, "SIDELOCK_API_TOKEN_FILE", tokenFile);
  for (const options of [{}, { apiToken: "option" }, { apiToken: "option", tokenFile }]) await read(options);
  await assert.rejects(read({ apiToken: "secret\nline" }), (error: LockError) => error.code === "unauthorized" && !/secret/.test(inspect(error)));
  assert.deepEqual(tokens, ["variable", "file", "option", "file"].map((it) => `Bearer ${it}`));
});

test("a finished block succeeds, and its release is repeated", async (t) => {
  const refused = new Set<string>();
  const { client } = await startProxy(t, ({ method, url }, response) => {
    const [path] = url!.split("?");
    if (method !== "DELETE" || refused.has(path)) return;
    refused.add(path);
    response.writeHead(500).end('{"code":"internal"}');
  });
  const [options, warn] = [{ waitMs: MINUTE, ttlMs: HOUR }, t.mock.method(process, "emitWarning", () => {})];
  assert.equal(await client.withLock("a", options, () => "done"), "done");
  assert.equal(await client.election("a").lead("me", options, () => "done"), "done");
  await (await client.lock("a", options))[Symbol.asyncDispose]();
  await assert.rejects((await client.lock("a", options)).release(), { code: "internal" });
  assert.equal(warn.mock.calls.filter((call) => /cannot release/.test(String(call.arguments[0]))).length, 3);
});

test("a late grant needs no read of the claim", async (t) => {
  const renewed: string[] = [];
  const { client } = await startProxy(t, async ({ method, url }, response) => {
    if (!url!.startsWith("/v1/claims/")) return;
    if (method === "GET") response.writeHead(503).end('{"code":"overloaded","retryable":true}');
    if (method === "POST") renewed.push(url!);
    if (method === "PUT") await sleep(3500); // more than a third of the safe time
  });
  for (const lock of await Promise.all([false, true].map((durable) => client.lock(`${durable}`, { durable, waitMs: MINUTE, ttlMs: 30_000 })))) {
    assert.ok(renewed.includes(`/v1/claims/${lock.claimId}/renew`));
    await lock.release();
  }
});

test("the error of a nested call is not retryable outside the block", async () => {
  await server.hold("inner");
  for (const wrap of [(it: Error) => it, (cause: Error) => new Error("ship", { cause }), (it: Error) => new AggregateError([it])]) {
    let inner: LockError | undefined, thrown: Error | undefined;
    const work = () => server.client.lock("inner").catch((error) => {
      assert.ok(error.retryable);
      throw (thrown = wrap((inner = error)));
    });
    await assert.rejects(server.client.withLock("outer", {}, work), (error) => error === thrown);
    assert.deepEqual([inner?.code, inner?.retryable], ["lock-held", false]);
  }
});

test("instanceof accepts the errors of another copy of the package", () => {
  const copy = createRequire(import.meta.url)("sidelock");
  class Own extends LockError {}
  assert.notEqual(copy.LockError, LockError);
  const classesOf = (error: unknown) => [LockError, LockLost, Own].filter((it) => error instanceof it);
  const errors = [new copy.LockError("a"), new copy.LockLost("a"), new Own("a"), new Error("a"), null];
  assert.deepEqual(errors.map(classesOf), [[LockError], [LockError, LockLost], [LockError, Own], [], []]);
});
