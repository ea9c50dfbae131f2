package dev.sidelock;

import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;

/**
 * Keeps waiting calls from using up the process's open files: each call that waits at a sidecar needs a connection.
 * <p>
 * From the soft limit on, a call queues here behind the calls for the same locks, so that one busy lock delays no other. From the
 * hard limit on, every call queues, except one in a block: the others may be waiting for that block's lock.
 */
final class WaitQueue {
    static final WaitQueue OF_PROCESS = new WaitQueue(OpenFiles.limit());
    private static final int SOFT_LIMIT_MAX = 512;

    private final int filesMax, softLimit, hardLimit;
    private final Map<Object, Group> groups = new HashMap<>();
    /** The calls that only the hard limit holds back, the oldest first. */
    private final Set<Ticket> overLimit = new LinkedHashSet<>();
    private final Set<Ticket> admitted = new LinkedHashSet<>();

    /** The calls with one key. */
    private static final class Group {
        final Set<Ticket> queued = new LinkedHashSet<>();
        /** How many are admitted or over the limit. Not 0 while any are queued. */
        int ahead;
    }

    /** One call. {@code turn} completes when the call is admitted, and its callbacks must not block. The call may complete it, too. */
    record Ticket(Object key, CompletableFuture<Void> turn) {}

    WaitQueue(int filesMax) {
        this.filesMax = filesMax;
        softLimit = Math.min(filesMax / 2, SOFT_LIMIT_MAX);
        hardLimit = filesMax - filesMax / 4;
    }

    /** The key is equal for calls that may queue behind each other, and null for a call that the sidecar has to see. */
    synchronized Ticket enter(Object key, boolean isInBlock) {
        var ticket = new Ticket(key == null || isInBlock ? new Object() : key, new CompletableFuture<>());
        var group = groups.computeIfAbsent(ticket.key, absent -> new Group());
        if (isInBlock) {
            group.ahead++;
            admit(ticket);
        } else {
            group.queued.add(ticket);
            advance(group, Math.max(group.ahead, 1));
        }
        return ticket;
    }

    synchronized boolean isAdmitted(Ticket ticket) { return admitted.contains(ticket); }

    /** Call it once for each ticket. */
    synchronized void leave(Ticket ticket) {
        var group = groups.get(ticket.key);
        if (group.queued.remove(ticket)) return;
        admitted.remove(ticket);
        overLimit.remove(ticket);
        while (admitted.size() < hardLimit && !overLimit.isEmpty()) admit(takeFirst(overLimit));
        group.ahead--;
        advance(group, group.ahead + 1);
        if (group.ahead == 0) groups.remove(ticket.key);
    }

    private void advance(Group group, int aheadMin) {
        while (!group.queued.isEmpty() && (group.ahead < aheadMin || admitted.size() < softLimit)) {
            var next = takeFirst(group.queued);
            group.ahead++;
            if (admitted.size() < hardLimit) {
                admit(next);
            } else {
                overLimit.add(next);
                Warning.TOO_MANY_WAITERS.logRarely(filesMax + " files");
            }
        }
    }

    private void admit(Ticket ticket) {
        admitted.add(ticket);
        ticket.turn.complete(null);
    }

    private static Ticket takeFirst(Set<Ticket> tickets) {
        var first = tickets.iterator().next();
        tickets.remove(first);
        return first;
    }

    /** For a call that was not admitted in time. */
    LockException timeout() {
        var detail = "the wait ended while the call queued behind others of this process, whose limit on open files is " + filesMax;
        return new LockException("wait-timeout", detail, true);
    }
}
