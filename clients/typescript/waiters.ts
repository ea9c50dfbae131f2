/** Limits the calls that wait at sidecars. Each occupies a connection, and holders need files, too. */
import { LockError } from "./errors.js";
import { fileLimit } from "./file-limit.js";
import { Gate, Ticket } from "./gate.js";
import { type LockOptions, type Locks, lockSet } from "./options.js";
import { rareWarning } from "./outage.js";

/** So many calls wait at sidecars before those for the same locks queue in the process. */
const CROWD_MAX = 512;

/**
 * `nested` shares the owner of a running block, and never queues. A block has one such call at a time, but can start thousands
 * of others, which are `in block`.
 */
export type Nesting = "none" | "in block" | "nested";

const unlimited = new Gate(() => true);
const ordinary = new Gate((inside) => !inside || atSidecars() < (fileLimit() * 3) / 4);
/** Has more room, because all ordinary calls may be waiting for the block's lock. */
const inBlocks = new Gate((inside) => !inside || atSidecars() < (fileLimit() * 13) / 16);
const GATES: Record<Nesting, Gate> = { none: ordinary, "in block": inBlocks, nested: unlimited };
/** A call passes the gate of its locks first. */
const byLocks = new Map<string, Gate>();
const warn = rareWarning();

function atSidecars(): number {
  return ordinary.inside + inBlocks.inside + unlimited.inside;
}

export function joinWaiters(url: string, fields: LockOptions, isCandidate: boolean, nesting: Nesting): Ticket {
  // Only the sidecar can act on these.
  const skipsLocks = nesting === "nested" || isCandidate || fields.owner || fields.priority;
  if (skipsLocks) return new Ticket((admit) => joinAll(nesting, admit));
  const key = `${url} ${nesting} ${lockSet((fields.lock ?? fields.locks) as Locks, fields)}`;
  // One call always passes, so that the waiters of other locks do not delay it.
  const same = byLocks.get(key) ?? new Gate((inside) => !inside || atSidecars() < Math.min(fileLimit() / 2, CROWD_MAX));
  byLocks.set(key, same);
  return new Ticket((admit) => {
    let leaveAll: (() => void) | undefined;
    const leaveLocks = same.join(() => (leaveAll = joinAll(nesting, admit)));
    return () => {
      leaveAll?.();
      leaveLocks();
      if (!same.inside) byLocks.delete(key);
    };
  });
}

function joinAll(nesting: Nesting, admit: () => void): () => void {
  if (!GATES[nesting].hasRoom) warn(`calls queue in this process, because it is near its limit on open files (${fileLimit()})`);
  const leave = GATES[nesting].join(admit);
  return () => {
    leave();
    for (const gate of [inBlocks, ordinary]) gate.advance(); // they share the files
  };
}

export function queueTimeout(): LockError {
  const detail = `the wait ended in a queue of this process, which keeps its many waiting calls below its limit on open files (${fileLimit()})`;
  return new LockError("wait-timeout", detail, true);
}
