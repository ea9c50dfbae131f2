/**
 * A real Sidelock for tests, and lock objects for mocks. With Jest, Vitest or `node:test`:
 *
 *     const server = useTestServer({ beforeEach, afterEach });
 *
 * @module
 */
import { AssertionError } from "node:assert";
import { Client } from "./client.js";
import { call, type DevServer, devServer, RESPONSE_MAX_MS } from "./dev-server.js";
import { LockLost } from "./errors.js";
import type { Lock } from "./lock.js";
import type { LockOptions } from "./options.js";
import { endedTestServers, testServers } from "./test-servers.js";

export { FakeLock } from "./fake-lock.js";

const HOLD_TTL_MS = 24 * 3_600_000;
const NO_CREDENTIALS = { tokenFile: "", apiToken: "", caFile: "" };

/** The hooks of a test framework. */
export interface Hooks {
  /** Starts the server. */
  beforeEach(hook: () => Promise<void>, timeout?: never): unknown;
  /** Stops it. */
  afterEach(hook: () => Promise<void>, timeout?: never): unknown;
}

/**
 * Gives each test of this file or `describe` block a server of its own. Meanwhile, `SIDELOCK_URL` names it, for child processes.
 *
 * If you have started a `TestServer` in `beforeAll`, the tests use that one. The end of a test then undoes only its own `hold` and
 * `beginOutage`, and the app keeps its locks.
 */
export function useTestServer({ beforeEach, afterEach }: Hooks): TestServer {
  const server = new TestServer();
  // Jest and Vitest would give up after seconds, while another file has the turn. `node:test` has no limit, and ignores a number.
  const timeout = RESPONSE_MAX_MS as never;
  let restore: (() => unknown) | undefined;
  beforeEach(async () => {
    const before = process.env.SIDELOCK_URL;
    process.env.SIDELOCK_URL = (await server.startForTest()).url;
    restore = () => (before === undefined ? delete process.env.SIDELOCK_URL : (process.env.SIDELOCK_URL = before));
  }, timeout);
  afterEach(async () => {
    await server.stop();
    restore?.();
  }, timeout);
  return server;
}

/** A `sidelock dev` for one test, or for a suite. While it runs, all clients without an address use it. */
export class TestServer {
  #starting: Promise<DevServer> | undefined;
  #url: string | undefined;
  /** What the test has done to the server of its suite, if it uses that one. */
  #changes: { holds: Lock[]; hasOutage: boolean } | undefined;

  /** For `new Client(url)` or `SIDELOCK_URL`. */
  get url(): string {
    if (!this.#url) throw new Error("the test server does not run: use it inside a test, or call start");
    return this.#url;
  }

  /** A client of this server. */
  get client(): Client {
    return new Client(this.url, NO_CREDENTIALS);
  }

  /**
   * Runs `SIDELOCK_BIN`, the server of the npm package, or else `sidelock`. With `SIDELOCK_TEST_URL`, it waits instead until no
   * other test uses that server, and breaks all locks there.
   */
  start(): Promise<this> {
    return this.#start(true);
  }

  /** @internal */
  startForTest(): Promise<this> {
    return this.#start(false);
  }

  async #start(isForSuite: boolean): Promise<this> {
    if (this.#starting ?? this.#changes) {
      throw new Error("another test uses this server: give each concurrent or nested test a `new TestServer()`");
    }
    const [running, another] = testServers;
    if (!isForSuite && running?.[1].isForSuite && !another) {
      this.#url = running[0];
      this.#changes = { holds: [], hasOutage: false };
      return this;
    }
    this.#url = (await (this.#starting = devServer())).url;
    testServers.set(this.#url, { variableAtStart: process.env.SIDELOCK_URL, isForSuite, claims: [], waits: new Set() });
    endedTestServers.delete(this.#url);
    return this;
  }

  /** Ends the server or the turn. Locks that the app still holds are lost, and calls that wait fail. You can then start again. */
  async stop(): Promise<void> {
    if (this.#changes) return this.#undoChanges();
    const server = await this.#starting?.catch(() => undefined); // `start` reports the failure
    this.#starting = this.#url = undefined;
    if (!server) return;
    const test = testServers.get(server.url);
    testServers.delete(server.url);
    endedTestServers.add(server.url);
    // Their timers would keep the process alive.
    for (const fail of test?.waits ?? []) fail();
    for (const claim of test?.claims ?? []) claim.reportBreak();
    await new Client(server.url, NO_CREDENTIALS).close();
    await server.stop();
  }

  async #undoChanges(): Promise<void> {
    const [url, changes] = [this.url, this.#changes];
    this.#changes = this.#url = undefined;
    if (!changes || !testServers.has(url)) return;
    if (changes.hasOutage) await call(url, "DELETE", "outage");
    for (const hold of changes.holds) {
      await hold.release().catch((error) => {
        if (!(error instanceof LockLost)) throw error;
      });
    }
  }

  /** As `stop`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /** Lets somebody else hold the lock, until the test ends or releases it. */
  async hold(name: string, options: Pick<LockOptions, "mode" | "limit" | "permits" | "value"> = {}): Promise<Pick<Lock, "release">> {
    const lock = await this.client.lock(name, { ...options, owner: "somebody-else", durable: true, ttlMs: HOLD_TTL_MS });
    this.#changes?.holds.push(lock);
    return lock;
  }

  /**
   * Takes the lock from all its holders. When this resolves, the listeners of their `signal` have run, and `check` throws.
   * Rejects unless the app holds the lock.
   */
  async lose(name: string): Promise<void> {
    const tokens = (await call(this.url, "POST", `lose/${encodeURIComponent(name)}`)).split("\n");
    // The sidecar's event would come a moment later, and for a durable claim not at all.
    for (const claim of testServers.get(this.url)?.claims ?? []) {
      if (tokens.includes(String(claim.tokens.get(name)))) claim.reportBreak();
    }
  }

  /** Takes the cluster away: claims get `no-quorum`, and holders keep their locks until their deadlines. */
  async beginOutage(): Promise<void> {
    if (this.#changes) this.#changes.hasOutage = true;
    await call(this.url, "POST", "outage");
  }

  /** Brings the cluster back, and resolves when it grants locks. */
  async endOutage(): Promise<void> {
    await call(this.url, "DELETE", "outage");
  }

  /** Rejects if the app has not released a lock, or still waits for one. The locks of `hold` and waiting campaigns do not count. */
  async assertNothingHeld(): Promise<void> {
    const names = await call(this.url, "GET", "held");
    if (names) throw new AssertionError({ message: `the app still holds ${names}` });
  }
}
