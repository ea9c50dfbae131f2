/** Streams that get no new claims, but must stay open for the claims that they have. */
import type { Claim } from "./claim.js";
import { monotonic, setTimeout } from "./clock.js";
import type { ClientStream } from "./outcomes.js";
import type { RenewerLink } from "./renewer-link.js";

const CHECK_EVERY_MS = 1000;

/** Closes each stream when no claim on it waits, is held, or has a deadline in the future. */
export class RetiredStreams {
  readonly #renewer: RenewerLink;
  readonly #isKept: (claim: Claim) => boolean;
  /** By client id: the claims, and whether each was granted at the retirement. A renewal may have bound such a claim to the stream. */
  readonly #streams = new Map<string, Map<Claim, boolean>>();

  constructor(renewer: RenewerLink, isKept: (claim: Claim) => boolean) {
    this.#renewer = renewer;
    this.#isKept = isKept;
  }

  add(stream: ClientStream, claims: Iterable<Claim>): void {
    const wasGranted = new Map([...claims].map((claim) => [claim, claim.tokens.size > 0]));
    this.#streams.set(stream.clientId, wasGranted);
    this.#renewer.idle.pin(wasGranted);
    this.#checkLater(stream, wasGranted);
  }

  /** A call may have got the id of a stream just before its retirement. */
  expect(claim: Claim): void {
    const wasGranted = claim.clientId && this.#streams.get(claim.clientId);
    if (wasGranted && !wasGranted.has(claim)) wasGranted.set(claim, false);
  }

  #checkLater(stream: ClientStream, wasGranted: Map<Claim, boolean>): void {
    setTimeout(() => this.#check(stream, wasGranted), CHECK_EVERY_MS).unref();
  }

  #check(stream: ClientStream, wasGranted: Map<Claim, boolean>): void {
    if (stream.hasWaits) return this.#checkLater(stream, wasGranted); // also those of durable claims, which are not kept
    for (const [claim, granted] of wasGranted) {
      const isOnStream = granted || claim.clientId === stream.clientId;
      if (isOnStream && (this.#isKept(claim) || monotonic() < claim.deadline)) return this.#checkLater(stream, wasGranted);
    }
    this.#streams.delete(stream.clientId);
    this.#renewer.close(stream.clientId);
    this.#renewer.idle.unpin(wasGranted);
  }
}
