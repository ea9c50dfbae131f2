/**
 * The real clock and timers. The sidecar counts real time, also while an app's tests replace the global ones. Some libraries
 * replace those of Node's modules, too, so this module takes them once, when it is loaded.
 */
import { performance } from "node:perf_hooks";
import * as timers from "node:timers";

/** The fakes of sinon may be installed already. Their clock keeps the originals. */
function real<Name extends keyof typeof timers>(name: Name): (typeof timers)[Name] {
  const found = timers[name];
  return (found as { clock?: Record<string, typeof found> }).clock?.[`_${name}`] ?? found;
}

export const setTimeout = real("setTimeout");
export const clearTimeout = real("clearTimeout");
export const setImmediate = real("setImmediate");
export const clearImmediate = real("clearImmediate");

/** `setTimeout` fires at once for a longer time. */
export const TIMER_MAX_MS = 2 ** 31 - 1;

/** The real `performance.now()`. A fake hides the method of the prototype. */
export const monotonic: () => number = (Object.getPrototypeOf(performance).now ?? performance.now).bind(performance);

export function sleep(ms: number, { keepsAlive = true } = {}): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms);
    if (!keepsAlive) timer.unref();
  });
}
