/** The running test servers, which clients without an address use. */
import { LockError } from "./errors.js";

/** A claim of the app at a test server. */
export interface TestedClaim {
  tokens: ReadonlyMap<string, number>;
  /** Does nothing if the claim has ended. */
  reportBreak(): void;
}

/** What a test has at its server. */
export interface RunningTest {
  /** `SIDELOCK_URL`. */
  variableAtStart: string | undefined;
  /** False if `useTestServer` has started the server, for one test. */
  isForSuite: boolean;
  claims: TestedClaim[];
  /** Each makes a waiting call fail. */
  waits: Set<() => void>;
}

// Global, because a test and its app can load two copies of the package, as after `jest.resetModules()`.
const KEY = Symbol.for("sidelock.testServers");
const scope = globalThis as { [KEY]?: { running: Map<string, RunningTest>; ended: Set<string> } };
const servers = (scope[KEY] ??= { running: new Map(), ended: new Set() });

/** By URL. */
export const testServers: Map<string, RunningTest> = servers.running;
/** The URLs of the test servers that no test has any more. */
export const endedTestServers: Set<string> = servers.ended;

/** Whether a running test has set `SIDELOCK_URL` to something other than a test server, such as a proxy. */
export function hasTestSetUrl(): boolean {
  const variable = process.env.SIDELOCK_URL;
  return !!variable && !testServers.has(variable) && [...testServers.values()].some((it) => it.variableAtStart !== variable);
}

/** Throws unless exactly one test server runs. */
export function testServerUrl(): string {
  const [url, another] = testServers.keys();
  if (url && !another) return url;
  const why = url
    ? "several test servers run: pass it the URL of one, or run the tests of a file one after the other"
    : "its test server has stopped: use the test kit in each test that takes locks";
  throw new LockError("invalid-request", `this client has no address, and ${why}`);
}
