/** The running test servers, which clients without an address use. */
import { LockError } from "./errors.js";

/** A claim of the app at a test server. */
export interface TestedClaim {
  tokens: ReadonlyMap<string, number>;
  /** Does nothing if the claim has ended. */
  reportBreak(): void;
}

const KEY = Symbol.for("sidelock.testServers");
const scope = globalThis as { [KEY]?: Map<string, TestedClaim[]> };

/** By URL. Global, because a test and its app can load two copies of the package, as after `jest.resetModules()`. */
export const testServers: Map<string, TestedClaim[]> = (scope[KEY] ??= new Map());

/** Throws unless exactly one test server runs. */
export function testServerUrl(): string {
  const [url, another] = testServers.keys();
  if (url && !another) return url;
  const why = url
    ? "several test servers run: pass it the URL of one, or run the tests of a file one after the other"
    : "its test server has stopped: use the test kit in each test that takes locks";
  throw new LockError("invalid-request", `this client has no address, and ${why}`);
}
