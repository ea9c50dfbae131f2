package dev.sidelock;

import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/** A release by claim id. If this process holds the claim, that is a release from elsewhere. */
final class ReleaseById {
    /** The locks whose block runs. No keeper knows the durable ones. */
    private static final Set<Lock> IN_BLOCK = ConcurrentHashMap.newKeySet();

    private ReleaseById() {}

    static void blockBegins(Lock lock) { IN_BLOCK.add(lock); }

    static void blockEnds(Lock lock) { IN_BLOCK.remove(lock); }

    static void run(Keeper keeper, String id) {
        var locks = new HashSet<>(keeper.locksOf(id));
        for (var lock : IN_BLOCK)
            if (lock.claimId().equals(id)) locks.add(lock);
        boolean mayBeCallback = locks.stream().anyMatch(Lock::mayBeInLossCallback);
        locks.forEach(Lock::stopForReleaseById);
        var blocks = locks.stream().map(Lock::blockElsewhere).filter(Objects::nonNull).toList();
        if (blocks.isEmpty() || !mayBeCallback) {
            releaseAfter(blocks, locks, keeper, id);
            return;
        }
        // A wait would only delay the end of the work: the next callback may be the one that stops it.
        Threads.POOL.execute(() -> {
            try {
                releaseAfter(blocks, locks, keeper, id);
            } catch (LockException error) { /* the end of the block tries again, or the claim ends with its lease */ }
        });
    }

    private static void releaseAfter(List<CompletableFuture<Void>> blocks, Set<Lock> locks, Keeper keeper, String id) {
        if (!Threads.await(CompletableFuture.allOf(blocks.toArray(CompletableFuture<?>[]::new)), Lock.BLOCK_WAIT_MAX))
            locks.stream().filter(Lock::isInBlock).forEach(lock -> lock.warnOfWork(Lock.BLOCK_WAIT_MAX));
        keeper.awaitCancellations(List.of());
        keeper.sidecar.release(Sidecar.claimPath(id), "", Sidecar.ANSWER_MAX);
    }
}
