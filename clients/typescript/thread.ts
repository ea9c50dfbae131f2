/** The one worker thread that renews for all clients. It runs while it has users, and never keeps the process alive. */
import { Worker } from "node:worker_threads";
import { clearTimeout, setImmediate, setTimeout } from "./clock.js";
import { WORKER_CODE } from "./worker-code.js";
import type { Notice, Start } from "./worker.js";

/** A start takes less than 0.1 s. The limit is for runtimes that accept a worker and never run it. */
const START_MAX_MS = 10_000;

export interface ThreadUser {
  /** Called with the thread that runs. Called with undefined if the runtime refuses one, or if the thread ends unasked. */
  renewIn(worker: Worker | undefined): void;
  /** Another copy of the package has started its first thread, so this copy may never be used again. */
  onNewCopy(): void;
}

let current: RenewalThread | undefined;
let isFirst = true;
let isRefused = !globalThis.SharedArrayBuffer;

export class RenewalThread {
  readonly #users = new Set<ThreadUser>();
  readonly #started = this.#start().catch(() => this.#refuse());
  #hasExited = false;

  static join(user: ThreadUser): RenewalThread {
    const thread = (current ??= new RenewalThread());
    thread.#users.add(user);
    void thread.#started.then((worker) => thread.#users.has(user) && user.renewIn(thread.#hasExited ? undefined : worker));
    return thread;
  }

  /** If this was the last user, resolves when the thread has ended. */
  async leave(user: ThreadUser): Promise<void> {
    this.#users.delete(user);
    if (this.#users.size) return;
    current = undefined;
    await (await this.#started)?.terminate();
  }

  #start(): Promise<Worker | undefined> {
    return new Promise((resolve) => {
      if (isRefused) return resolve(undefined);
      const workerData: Start = { isFirst };
      isFirst = false;
      // Without the app's options and environment, which would load its hooks, such as tsx or an OpenTelemetry SDK, again.
      const worker = new Worker(WORKER_CODE, { eval: true, name: "sidelock", execArgv: [], env: {}, stdout: true, stderr: true, workerData });
      let isSettled = false;
      const settle = (runs: boolean) => {
        if (isSettled) return;
        isSettled = true;
        clearTimeout(timer);
        resolve(runs ? worker : this.#refuse());
        if (!runs) void worker.terminate();
      };
      // After a blocked event loop, timers run before the message that has long arrived is read.
      const timer = setTimeout(() => setImmediate(settle, false), START_MAX_MS);
      worker.on("message", (notice: Notice) => (notice.kind === "started" ? settle(true) : this.#receive(notice)));
      worker.on("error", (error: Error) => warn(error.message));
      worker.on("exit", () => (isSettled ? this.#exited() : settle(false)));
      worker.unref();
    });
  }

  #refuse(): undefined {
    isRefused = true;
    return undefined;
  }

  #receive(notice: Notice): void {
    if (notice.kind === "failure") warn(notice.text);
    else for (const user of this.#users) user.onNewCopy();
  }

  #exited(): void {
    this.#hasExited = true;
    for (const user of this.#users) user.renewIn(undefined);
  }
}

const warn = (failure: string): void => process.emitWarning(`error in the thread that renews locks: ${failure}`, "SidelockWarning");
