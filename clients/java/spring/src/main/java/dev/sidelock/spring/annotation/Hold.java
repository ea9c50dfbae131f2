package dev.sidelock.spring.annotation;

import dev.sidelock.Block;
import dev.sidelock.Lock;
import dev.sidelock.LockException;

/** The lock of a call. {@code block} is null unless a transaction releases the lock, instead of the call. */
record Hold(LockKey key, Lock lock, Block block) {
    /** The method may release its lock by itself. That is the only end which does not complete {@link Lock#lost}. */
    boolean isReleasedByOwner() {
        try {
            lock.check();
            return false;
        } catch (LockException end) {
            return end.reason.equals("released") && !lock.lost().isDone();
        }
    }
}
