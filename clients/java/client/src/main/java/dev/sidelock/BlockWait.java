package dev.sidelock;

import java.util.Collection;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * A nested block, or one of a child thread, that waits for its locks. Shows a deadlock that the cluster cannot see: a block's future
 * depends on a child thread, which waits for the lock of that block.
 */
final class BlockWait {
    private static final Set<BlockWait> ALL = ConcurrentHashMap.newKeySet();

    private final Request request;
    private final Lock parent;
    private final List<Lock> held;

    private BlockWait(Request request, Lock parent, List<Lock> held) {
        this.request = request;
        this.parent = parent;
        this.held = held;
    }

    static BlockWait begin(Request request, Lock parent, Collection<Lock> held) {
        var wait = new BlockWait(request, parent, List.copyOf(held));
        ALL.add(wait);
        return wait;
    }

    void end() { ALL.remove(this); }

    /** Whether a child thread of the lock's block waits for this lock, directly or behind other blocks of this process. */
    static boolean childWaitsFor(Lock lock) {
        var wanted = new HashSet<Object>();
        for (boolean hasGrown = true; hasGrown;) {
            hasGrown = false;
            for (var wait : ALL)
                if (wait.parent == lock || wait.held.stream().anyMatch(other -> isAmong(other, wanted)))
                    hasGrown |= wanted.addAll(wait.request.names());
        }
        return isAmong(lock, wanted);
    }

    private static boolean isAmong(Lock lock, Set<Object> names) { return !Collections.disjoint(lock.tokens().keySet(), names); }
}
