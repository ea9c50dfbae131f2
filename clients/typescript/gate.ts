/** A queue inside the process, for requests that would take too many connections. */
import { clearTimeout, setTimeout } from "./clock.js";
import { TIMER_MAX_MS } from "./sidecar.js";

/** Admits callers in the order of their arrival. */
export class Gate {
  readonly #hasRoom: (inside: number) => boolean;
  readonly #queue = new Set<() => void>();
  #inside = 0;

  constructor(hasRoom: (inside: number) => boolean) {
    this.#hasRoom = hasRoom;
  }

  get inside(): number {
    return this.#inside;
  }

  get hasRoom(): boolean {
    return this.#hasRoom(this.#inside);
  }

  /** Calls `admit` when there is room. Call the result once to leave, whether admitted or not. */
  join(admit: () => void): () => void {
    this.#queue.add(admit);
    this.advance();
    return () => {
      if (!this.#queue.delete(admit)) this.#inside -= 1;
      this.advance();
    };
  }

  advance(): void {
    for (const admit of this.#queue) {
      if (!this.hasRoom) return;
      this.#queue.delete(admit);
      this.#inside += 1;
      admit();
    }
  }
}

/** One caller's place at a gate. */
export class Ticket {
  readonly leave: () => void;
  #isAdmitted = false;
  #wake: (() => void) | undefined;

  constructor(join: Gate["join"]) {
    this.leave = join(() => {
      this.#isAdmitted = true;
      this.#wake?.();
    });
  }

  get isAdmitted(): boolean {
    return this.#isAdmitted;
  }

  /** Resolves with false if the time is over, or the signal is aborted, before the caller is admitted. */
  async wait(ms: number, signal?: AbortSignal): Promise<boolean> {
    if (this.#isAdmitted || signal?.aborted) return this.#isAdmitted;
    return new Promise((resolve) => {
      const wake = (this.#wake = () => {
        clearTimeout(timer);
        signal?.removeEventListener("abort", wake);
        resolve(this.#isAdmitted);
      });
      const timer = ms > TIMER_MAX_MS ? undefined : setTimeout(wake, ms);
      signal?.addEventListener("abort", wake);
    });
  }
}
