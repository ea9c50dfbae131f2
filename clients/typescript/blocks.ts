/**
 * Which blocks of `withLock` are nested, for implicit owners and re-entrancy.
 *
 * Two claims may share an owner only if the first is not released while the second waits. The async context is not enough:
 * timers, parallel children and calls that nobody awaits inherit it, too. So V8's async stack must show that the outer block
 * awaits the inner one.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import { framesBelow } from "./caller.js";
import { type Claim, newId } from "./claim.js";
import type { Keeper } from "./keeper.js";

/** Between two nested blocks. */
const FRAMES_MAX = 200;
/** A function's name that minifiers leave alone. */
const MARKER = "sidelock block";

const current = new AsyncLocalStorage<Block>();
const marked = {
  async [MARKER]<T>(work: () => T | PromiseLike<T>): Promise<T> {
    return await work();
  },
};

export class Block {
  owner: string;
  readonly #outer: Block | undefined;
  /** `lockSet` only if the block is reentrant. */
  #held: { keeper: Keeper; claim: Claim; lockSet: string | undefined } | undefined;
  #hasInner = false;

  private constructor(outer?: Block) {
    this.#outer = outer;
    this.owner = outer && !outer.#held?.claim.lost ? outer.owner : newId();
    if (outer) outer.#hasInner = true;
  }

  static async begin(): Promise<Block> {
    const outer = current.getStore();
    if (!outer || !outer.#held) return new Block();
    // The callers begin to await within one turn, or two if they return the promise.
    await null;
    await null;
    return new Block(isAwaitedByBlock() && outer.#held && !outer.#hasInner ? outer : undefined);
  }

  /** The claim of a reentrant block around this one. */
  find(keeper: Keeper, lockSet: string): Claim | undefined {
    const held = this.#held;
    const fits = held?.keeper === keeper && held.lockSet === lockSet && !held.claim.released;
    return fits ? held.claim : this.#outer?.find(keeper, lockSet);
  }

  run<T>(keeper: Keeper, claim: Claim, lockSet: string | undefined, work: () => T | PromiseLike<T>): Promise<T> {
    this.#held = { keeper, claim, lockSet };
    return current.run(this, marked[MARKER]<T>, work);
  }

  /** A claim that may linger ends by itself, so later waits must not count as keeping it. */
  end(mayLinger: boolean): void {
    this.#held = undefined;
    if (this.#outer) this.#outer.#hasInner = false;
    for (let outer = this.#outer; mayLinger && outer; outer = outer.#outer) outer.owner = newId();
  }
}

function isAwaitedByBlock(): boolean {
  for (const frame of framesBelow(isAwaitedByBlock, FRAMES_MAX)) {
    if (typeof frame.getPromiseIndex?.() === "number") return false; // Promise.all and its relatives
    if (frame.getFunctionName() === MARKER) return true;
  }
  return false;
}
