/** The block form: holds a lock while a function runs. */
import { Acquisition } from "./acquisition.js";
import { Block } from "./blocks.js";
import type { Claim } from "./claim.js";
import { forbidRetry, LockError } from "./errors.js";
import type { Keeper } from "./keeper.js";
import { Lock } from "./lock.js";
import type { LockOptions } from "./options.js";
import { withLinkedAbort } from "./signals.js";

const NOT_NESTED = "an enclosing block holds this lock, but only a call that it awaits can re-enter, not a timer or event handler";

/** One call of the block form. */
export interface BlockRequest {
  keeper: Keeper;
  fields: Record<string, unknown>;
  options: LockOptions;
  /** Only if the block is reentrant. */
  lockSet: string | undefined;
  /** False if the app does not get the promise itself, so that its `await` cannot be seen. */
  mayNest: boolean;
}

export function runLocked<T>(request: BlockRequest, work: (lock: Lock) => T | PromiseLike<T>): Promise<T> {
  const { keeper, fields, options, lockSet } = request;
  return Block.begin(request.mayNest, async (block) => {
    const owner = await block.open();
    if (options.owner === undefined && !options.durable) fields.implicit_owner = owner;
    let lock: Lock | undefined;
    let wasRefused = false;
    try {
      const claim = await obtain(block, request);
      const held = (lock = new Lock(keeper, claim));
      return await held.guard(block, () => block.run({ keeper, claim, lockSet }, async () => refuseGenerator(await work(held))));
    } catch (error) {
      if (lock) forbidRetry(error);
      wasRefused = error instanceof LockError && error.code !== "claim-lost" && error.problem.status === 409;
      throw error;
    } finally {
      block.end(lock ? lock.mayLinger : !wasRefused);
    }
  });
}

function obtain(block: Block, request: BlockRequest): Promise<Claim> {
  const { keeper, fields, options, lockSet } = request;
  if (lockSet && block.isInContextOf(keeper, lockSet)) return reenterOrWait(block, request, lockSet);
  return new Acquisition(keeper, fields, options).run();
}

/** A call that nobody awaits waits like a stranger. If the outer block awaits it later, it leaves the queue and re-enters. */
async function reenterOrWait(block: Block, { keeper, fields, options }: BlockRequest, lockSet: string): Promise<Claim> {
  for (;;) {
    const nested = new AbortController();
    block.onNested = () => nested.abort();
    const shared = await block.reenter(keeper, lockSet, options);
    if (shared) return shared;
    try {
      const acquire = (signal: AbortSignal) => new Acquisition(keeper, fields, { ...options, signal }).run();
      return await withLinkedAbort(nested, options.signal, acquire);
    } catch (error) {
      if (nested.signal.aborted && !options.signal?.aborted) continue;
      const isOwnLock = error instanceof LockError && ["lock-held", "wait-timeout"].includes(error.code);
      if (!isOwnLock || !block.isInContextOf(keeper, lockSet)) throw error;
      throw new LockError(error.code, NOT_NESTED, error.retryable, error.retryAfterMs, error.problem);
    }
  }
}

/** Tests the methods, because compilers turn generators into plain objects. */
function refuseGenerator<T>(result: T): T {
  const generator = result as Partial<Generator> | null | undefined;
  if (typeof generator?.next === "function" && typeof generator.throw === "function") {
    throw new TypeError("the body of a generator would run after the release: take the lock inside it, with `await using`");
  }
  return result;
}
