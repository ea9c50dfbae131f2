package dev.sidelock.spring.annotation;

import dev.sidelock.Lock;
import dev.sidelock.LockException;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentLinkedDeque;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The locks of one transaction. Refuses the commit if one is lost, and releases them afterwards. Only the transaction's thread uses
 * this, except that JTA may report the completion on another one.
 */
final class TransactionLocks implements TransactionSynchronization {
    /** Innermost first. Not a resource of the transaction, because those of suspended transactions must be visible too. */
    private static final ThreadLocal<Deque<TransactionLocks>> OPEN = new ThreadLocal<>();

    private final Deque<TransactionLocks> open;
    /** By name. Later calls in this transaction share them. Guarded by this. */
    private final Map<String, List<Hold>> holds = new HashMap<>();
    /** All locks under which the transaction has worked, also those of other transactions. Guarded by this. */
    private final Set<Lock> reliedOn = new HashSet<>();
    private boolean isSuspended, isCommitted;

    private TransactionLocks(Deque<TransactionLocks> open) { this.open = open; }

    /** Of this thread's transactions that have any locks, innermost first. */
    static Iterable<TransactionLocks> all() {
        var open = OPEN.get();
        return open == null ? List.of() : open;
    }

    /** Call it only while a transaction is active. */
    static TransactionLocks current() {
        var open = OPEN.get();
        if (open == null) OPEN.set(open = new ConcurrentLinkedDeque<>());
        var current = open.peek();
        if (current == null || current.isSuspended) open.push(current = new TransactionLocks(open));
        // A repeat does nothing, unless Spring joins the same JTA transaction for a second time.
        TransactionSynchronizationManager.registerSynchronization(current);
        return current;
    }

    boolean isSuspended() { return isSuspended; }

    boolean isCommitted() { return isCommitted; }

    synchronized List<Hold> holdsOf(String name) { return List.copyOf(holds.getOrDefault(name, List.of())); }

    synchronized void add(Hold hold) {
        holds.computeIfAbsent(hold.key().name(), name -> new ArrayList<>()).add(hold);
        relyOn(hold.lock());
    }

    synchronized void relyOn(Lock lock) { reliedOn.add(lock); }

    synchronized void checkNotLost() { reliedOn.forEach(Lock::checkNotLost); }

    /** The release comes before the listeners for {@code AFTER_COMMIT}, which may want the lock in a transaction of their own. */
    @Override public int getOrder() { return HIGHEST_PRECEDENCE; }

    @Override public void suspend() { isSuspended = true; }

    @Override public void resume() { isSuspended = false; }

    @Override public void beforeCommit(boolean readOnly) { checkNotLost(); }

    @Override public void afterCommit() { isCommitted = true; }

    /** Spring logs the exception. After a rollback, a loss has done no harm. */
    @Override public void afterCompletion(int status) {
        open.remove(this);
        if (open.isEmpty() && OPEN.get() == open) OPEN.remove();
        LockException failure = null;
        for (var hold : takeHolds()) {
            try {
                if (hold.block() != null) hold.block().close();
            } catch (LockException error) {
                if (status != STATUS_ROLLED_BACK) failure = error;
            }
        }
        if (failure != null) throw failure;
    }

    private synchronized List<Hold> takeHolds() {
        var all = holds.values().stream().flatMap(List::stream).toList();
        holds.clear();
        return all;
    }
}
