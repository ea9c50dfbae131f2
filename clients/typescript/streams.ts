/** The event streams to which claims are bound. When a stream closes, the sidecar ends its claims and its waits. */
import type { IncomingMessage } from "node:http";
import { type ClaimAnswer, endReason, newId } from "./claim.js";
import { LockError, LockLost } from "./errors.js";
import { breakCause, eventParser, type Sidecar } from "./sidecar.js";

/** The response to a request that has got 202. */
export interface Outcome {
  request_id: string;
  status: number;
  body?: Partial<ClaimAnswer>;
}

interface Listener {
  opened(clientId: string, sendsOutcomes: boolean): void;
  retired(clientId: string): void;
  /** Not called for a stream that the package has closed. */
  broke(clientId: string, cause: string): void;
  ended(claimId: string, reason: string): void;
  outcome(clientId: string, outcome: Outcome): void;
}

/** One stream for the new claims of the whole process, and the retired ones. */
export class Streams {
  readonly #sidecar: Sidecar;
  readonly #headers: Record<string, string>;
  readonly #listener: Listener;
  /** By client id. */
  readonly #open = new Map<string, IncomingMessage>();
  #clientId = "";
  #opening: Promise<string> | undefined;
  #isStopped = false;

  constructor(sidecar: Sidecar, requireRenewals: boolean, listener: Listener) {
    this.#sidecar = sidecar;
    this.#headers = { prefer: requireRenewals ? "require-renewals, stream-outcomes" : "stream-outcomes" };
    this.#listener = listener;
  }

  /** The id of the process's stream, if that is open. */
  get clientId(): string | undefined {
    return this.#open.has(this.#clientId) ? this.#clientId : undefined;
  }

  /** Resolves with `clientId`. */
  async open(): Promise<string> {
    return this.clientId ?? (this.#opening ??= this.#openAs(newId()).finally(() => (this.#opening = undefined)));
  }

  close(clientId: string): void {
    this.#open.get(clientId)?.destroy();
    this.#open.delete(clientId);
  }

  /** Closes all streams, also those that begin later. */
  stop(): void {
    this.#isStopped = true;
    for (const id of this.#open.keys()) this.close(id);
  }

  /** Replaces a stream whose id a sidecar does not know. The address may lead to a new sidecar, while the old one has the stream. */
  retire(clientId: string): void {
    if (clientId !== this.clientId) return;
    this.#clientId = "";
    this.#sidecar.closeIdle(); // they may lead to the old sidecar
    this.#listener.retired(clientId);
  }

  async #openAs(id: string): Promise<string> {
    const stream = await this.#sidecar.openStream(`/v1/clients/${id}/events`, { headers: this.#headers }).catch((error) => {
      if (!(error instanceof LockLost)) throw error; // else 404
      throw new LockError("sidecar-unreachable", `the sidecar at ${this.#sidecar.url} is older than 0.2.0: upgrade it`);
    });
    if (this.#isStopped) {
      stream.destroy();
      return id;
    }
    this.#open.set((this.#clientId = id), stream);
    stream.socket?.unref(); // the timers of held locks and of waits keep the process alive
    this.#sidecar.stayWith(stream);
    this.#listener.opened(id, String(stream.headers["preference-applied"]).includes("stream-outcomes"));
    this.#follow(id, stream);
    return id;
  }

  /** Not with `eventsOf`: each outcome is on the path of a hand-over, and an iterator closes its stream after an exception. */
  #follow(id: string, stream: IncomingMessage): void {
    const parse = eventParser<ClaimAnswer & Outcome>();
    stream.on("close", () => this.#open.has(id) && this.#broke(id, breakCause(stream)));
    stream.on("data", (part: string) => {
      for (const event of parse(part)) {
        const reason = endReason(event);
        if (event.claim_id && reason) this.#listener.ended(event.claim_id, reason);
        else if (event.request_id && event.status) this.#listener.outcome(id, event as Outcome);
      }
    });
  }

  #broke(id: string, cause: string): void {
    if (id === this.#clientId) this.#sidecar.closeIdle(); // they may be dead too
    this.close(id);
    this.#listener.broke(id, cause);
  }
}
