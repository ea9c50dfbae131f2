/** The event streams to which claims are bound. When a stream closes, the sidecar ends its claims. */
import type { IncomingMessage } from "node:http";
import { type ClaimAnswer, endReason, newId } from "./claim.js";
import { monotonic } from "./clock.js";
import { LockLost } from "./errors.js";
import { claimPath, eventsOf, type Sidecar } from "./sidecar.js";

/** For so long, a sidecar without client streams is not asked for one. */
const ASK_AGAIN_MS = 10_000;

interface Listener {
  changed(clientId: string | undefined): void;
  retired(clientId: string): void;
  ended(claimId: string, reason: string): void;
  rebind(): void;
}

/** One stream for the whole process; or, at a sidecar of an earlier release, one for each claim. */
export class Streams {
  readonly #sidecar: Sidecar;
  readonly #headers: Record<string, string> | undefined;
  readonly #listener: Listener;
  /** By the id of the client or the claim. */
  readonly #open = new Map<string, IncomingMessage>();
  #clientId = "";
  #opening: Promise<string | undefined> | undefined;
  #unsupportedUntil = 0;
  #isStopped = false;

  constructor(sidecar: Sidecar, requireRenewals: boolean, listener: Listener) {
    this.#sidecar = sidecar;
    this.#headers = requireRenewals ? { prefer: "require-renewals" } : undefined;
    this.#listener = listener;
  }

  /** The id of the process's stream, if that is open. */
  get clientId(): string | undefined {
    return this.isOpen(this.#clientId) ? this.#clientId : undefined;
  }

  /** Resolves with `clientId`, which stays undefined if the sidecar has no such streams. */
  async openForClient(): Promise<string | undefined> {
    if (this.clientId || monotonic() < this.#unsupportedUntil) return this.clientId;
    return (this.#opening ??= this.#openAs(newId()).finally(() => (this.#opening = undefined)));
  }

  async openForClaim(id: string, timeoutMs?: number): Promise<void> {
    if (this.isOpen(id)) return;
    void this.#follow(id, await this.#sidecar.openStream(`${claimPath(id)}/events?bind=true`, { timeoutMs }));
  }

  isOpen(id: string): boolean {
    return this.#open.has(id);
  }

  close(id: string): void {
    this.#open.get(id)?.destroy();
    this.#open.delete(id);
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
    this.#replace();
  }

  #broke(id: string): void {
    if (!this.isOpen(id)) return;
    this.close(id);
    this.#replace();
  }

  #replace(): void {
    this.#unsupportedUntil = 0;
    this.#listener.changed(this.clientId);
    this.#listener.rebind();
  }

  async #openAs(id: string): Promise<string | undefined> {
    try {
      void this.#follow(id, await this.#sidecar.openStream(`/v1/clients/${id}/events`, { headers: this.#headers }));
      this.#listener.changed((this.#clientId = id));
      return id;
    } catch (error) {
      if (!(error instanceof LockLost)) throw error;
      this.#unsupportedUntil = monotonic() + ASK_AGAIN_MS; // 404
      return undefined;
    }
  }

  async #follow(id: string, stream: IncomingMessage): Promise<void> {
    if (this.#isStopped) return void stream.destroy();
    this.#open.set(id, stream);
    this.#sidecar.stayWith(stream);
    stream.socket?.unref(); // the timers of held locks keep the process alive
    for await (const event of eventsOf<ClaimAnswer>(stream)) {
      const reason = endReason(event);
      if (!event.claim_id || !reason) continue;
      this.#listener.ended(event.claim_id, reason);
      this.close(event.claim_id);
    }
    this.#broke(id);
  }
}
