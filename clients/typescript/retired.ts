/** Streams that get no new claims, but must stay open for the claims that they have. */
import type { Claim } from "./claim.js";
import { monotonic, setTimeout } from "./clock.js";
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

  add(clientId: string, claims: Iterable<Claim>): void {
    const wasGranted = new Map([...claims].map((claim) => [claim, claim.tokens.size > 0]));
    this.#streams.set(clientId, wasGranted);
    this.#renewer.idle.pin(wasGranted);
    this.#checkLater(clientId, wasGranted);
  }

  /** A call may have got the id of a stream just before its retirement. */
  expect(claim: Claim): void {
    const wasGranted = claim.clientId && this.#streams.get(claim.clientId);
    if (wasGranted && !wasGranted.has(claim)) wasGranted.set(claim, false);
  }

  #checkLater(clientId: string, wasGranted: Map<Claim, boolean>): void {
    setTimeout(() => this.#check(clientId, wasGranted), CHECK_EVERY_MS).unref();
  }

  #check(clientId: string, wasGranted: Map<Claim, boolean>): void {
    for (const [claim, granted] of wasGranted) {
      const isOnStream = granted || claim.clientId === clientId;
      if (isOnStream && (this.#isKept(claim) || monotonic() < claim.deadline)) return this.#checkLater(clientId, wasGranted);
    }
    this.#streams.delete(clientId);
    this.#renewer.send({ kind: "close", streamId: clientId });
    this.#renewer.idle.unpin(wasGranted);
  }
}
