/** The app's side of a client stream: the requests whose response may come on it. */
import type { Reply } from "./answer.js";
import { NoAnswer } from "./errors.js";
import { type Bounds, watch } from "./watch.js";

/** The outcome of one request. It can arrive before the request's 202, and so can the end of the stream. */
interface Slot {
  reply?: Reply;
  wake?: () => void;
}

export class ClientStream {
  readonly clientId: string;
  /** False at a sidecar of 0.2.0 to 0.6.0. */
  readonly sendsOutcomes: boolean;
  readonly #url: string;
  readonly #slots = new Map<string, Slot>();
  #requests = 0;
  #hasEnded = false;

  constructor(url: string, clientId: string, sendsOutcomes: boolean) {
    this.#url = url;
    this.clientId = clientId;
    this.sendsOutcomes = sendsOutcomes;
  }

  get hasWaits(): boolean {
    return this.#slots.size > 0;
  }

  /** Returns a new request id. Call this before the request, and `forget` after it. */
  expect(): string {
    const requestId = String((this.#requests += 1));
    this.#slots.set(requestId, {});
    return requestId;
  }

  forget(requestId: string): void {
    this.#slots.delete(requestId);
  }

  /** Rejects with NoAnswer if the stream ends first. Keeps the process alive, which neither the stream nor its thread does. */
  async outcome(requestId: string, bounds: Bounds): Promise<Reply> {
    const slot = this.#slots.get(requestId) ?? {};
    if (!slot.reply && !this.#hasEnded) {
      await new Promise<void>((resolve, reject) => {
        const stopWatching = watch(this.#url, bounds, reject);
        slot.wake = () => {
          stopWatching();
          resolve();
        };
      });
    }
    if (!slot.reply) throw new NoAnswer(this.#url, "the event stream has ended");
    return slot.reply;
  }

  /** Ignores an unknown id: its caller has given up, or has repeated the request. */
  deliver(requestId: string, reply: Reply): void {
    const slot = this.#slots.get(requestId);
    if (!slot) return;
    slot.reply ??= reply;
    slot.wake?.();
  }

  end(): void {
    this.#hasEnded = true;
    for (const slot of this.#slots.values()) slot.wake?.();
  }
}
