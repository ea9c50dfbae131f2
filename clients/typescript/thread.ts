/** Starts the one worker thread that renews for all clients. */
import { Worker } from "node:worker_threads";
import { WORKER_CODE } from "./worker-code.js";

/** A start takes less than 0.1 s. The limit is for runtimes that accept a worker and never run it. */
const START_MAX_MS = 10_000;

let started: Promise<Worker | undefined> | undefined;
let hasExited = false;

/** Resolves when the thread runs, or with undefined if the runtime refuses it. It never keeps the process alive. */
export async function renewalThread(): Promise<Worker | undefined> {
  const worker = await (started ??= start().catch(() => undefined));
  return hasExited ? undefined : worker;
}

function start(): Promise<Worker | undefined> {
  return new Promise((resolve) => {
    if (!globalThis.SharedArrayBuffer) return resolve(undefined);
    // Without the app's options and environment, which would load its hooks, such as tsx or an OpenTelemetry SDK, again.
    const worker = new Worker(WORKER_CODE, { eval: true, name: "sidelock", execArgv: [], env: {}, stdout: true, stderr: true });
    let isSettled = false;
    const settle = (runs: boolean) => {
      if (isSettled) return;
      isSettled = true;
      clearTimeout(timer);
      resolve(runs ? worker : undefined);
      if (!runs) void worker.terminate();
    };
    // After a blocked event loop, timers run before the message that has long arrived is read.
    const timer = setTimeout(() => setImmediate(settle, false), START_MAX_MS);
    worker.on("message", (failure?: string) => (failure ? warn(failure) : settle(true)));
    worker.on("error", (error) => warn(error.message));
    worker.on("exit", () => {
      hasExited = true;
      settle(false);
    });
    worker.unref();
  });
}

const warn = (failure: string): void => process.emitWarning(`error in the thread that renews locks: ${failure}`, "SidelockWarning");
