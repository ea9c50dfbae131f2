package dev.sidelock.spring.annotation;

import dev.sidelock.Block;
import dev.sidelock.Client;
import dev.sidelock.Lock;
import dev.sidelock.LockException;
import dev.sidelock.Request;
import java.lang.reflect.UndeclaredThrowableException;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicReference;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.interceptor.ExposeInvocationInterceptor;
import org.springframework.util.ReflectionUtils;

/** One call of a method with {@link WithLock}. */
final class LockedCall {
    private final Client client;
    private final LockedMethod method;
    private final MethodInvocation invocation;
    /** Whether the method runs in a transaction that has begun before the call, and so ends after it. */
    private final boolean isInTransaction;
    private final LockKey key;
    private Request request;

    LockedCall(Client client, LockedMethod method, MethodInvocation invocation, boolean isInTransaction) {
        this.client = client;
        this.method = method;
        this.invocation = invocation;
        this.isInTransaction = isInTransaction;
        key = method.key(invocation.getArguments());
        request = method.request(key);
    }

    /** Such a call releases the lock when it returns, so a future cannot share that lock. */
    boolean isInsideCallWithSameLock() {
        return CurrentLock.running().stream().anyMatch(hold -> hold.block() == null && hold.key().name().equals(key.name()));
    }

    CompletableFuture<Object> runOnOtherThread() {
        // Aspects inside the lock find the invocation in a thread-local, which Spring has set on the caller's thread only.
        return client.withLockAsync(request, lock -> stage(
            CurrentLock.run(new Hold(key, lock, null), () -> ExposeInvocationInterceptor.INSTANCE.invoke(invocation))));
    }

    @SuppressWarnings("unchecked")
    static CompletionStage<Object> stage(Object returned) {
        return returned == null ? CompletableFuture.completedFuture(null) : (CompletionStage<Object>) returned;
    }

    Object runOnThisThread() throws Exception {
        try {
            var earlier = Transactions.ARE_AVAILABLE ? findEarlierHold() : null;
            if (earlier != null) return runUnderEarlierHold(earlier);
            return isInTransaction ? runUntilEndOfTransaction() : runInOwnBlock();
        } catch (InterruptedException interrupted) {
            if (ReflectionUtils.declaresException(invocation.getMethod(), InterruptedException.class)) throw interrupted;
            Thread.currentThread().interrupt();
            throw new UndeclaredThrowableException(interrupted, "interrupted while waiting for the lock");
        }
    }

    private Object runInOwnBlock() throws Exception {
        var held = new AtomicReference<Lock>();
        var result = client.withLock(request, lock -> {
            held.set(lock);
            return proceed(new Hold(key, lock, null));
        });
        // A method that was asked to stop has no result, and a primitive cannot say so.
        var type = invocation.getMethod().getReturnType();
        if (result == null && type.isPrimitive() && type != void.class) held.get().check();
        return result;
    }

    private Object runUntilEndOfTransaction() throws Exception {
        var locks = TransactionLocks.current();
        var block = Block.begin(client, request);
        var hold = new Hold(key, block.lock(), block);
        locks.add(hold);
        return runAndKeep(hold);
    }

    private Object runUnderEarlierHold(Hold hold) throws Exception {
        hold.lock().check();
        if (isInTransaction) TransactionLocks.current().relyOn(hold.lock());
        return runAndKeep(hold);
    }

    /** Unlike a block, this passes on the exception of work that was asked to stop: the caller must not commit half of it. */
    private Object runAndKeep(Hold hold) throws Exception {
        Object result;
        try {
            result = proceed(hold);
        } catch (Exception error) {
            throw LockException.afterWork(error);
        }
        if (hold.block() != null) result = hold.block().cover(result);
        else if (result != null) method.refuseLazy(result.getClass());
        hold.lock().checkNotLost();
        return result;
    }

    private Object proceed(Hold hold) throws Exception {
        var result = CurrentLock.run(hold, invocation::proceed);
        // The declared type may be Object. A future has begun its work, and the block waits for it.
        boolean isFuture = result instanceof Future || result instanceof CompletionStage;
        if (result != null && !isFuture) method.refuseLazy(result.getClass());
        return result;
    }

    /** The hold of a transaction of this thread under which the call can run; null if it needs a claim of its own. */
    private Hold findEarlierHold() throws InterruptedException {
        for (var locks : TransactionLocks.all()) {
            // Outside of the transaction, the method would not see what earlier calls have written. Readers expect no such order.
            boolean seesItsWrites = isInTransaction && !locks.isSuspended() || locks.isCommitted();
            for (var hold : locks.holdsOf(key.name())) {
                if (hold.isReleasedByOwner()) continue;
                if (hold.key().covers(key) && (seesItsWrites || hold.key().isShared())) {
                    if (awaitFutures(hold)) return hold;
                } else if (hold.block() != null && hold.key().blocks(key)) {
                    throw method.refusal(seesItsWrites
                        ? "this transaction holds " + key.name() + " in another mode until its end; take the exclusive lock first"
                        : "a suspended transaction of this thread holds " + key.name() + " until its end; "
                            + "call the method in that transaction, or after it");
                }
            }
        }
        return null;
    }

    /** Whether no future of an earlier call still works under the hold. For a semaphore, the call then takes a further permit. */
    private boolean awaitFutures(Hold hold) throws InterruptedException {
        if (hold.block() == null || hold.key().isShared()) return true;
        if (!hold.key().isExclusive()) return hold.block().awaitFutures(Duration.ZERO);
        if (hold.block().awaitFutures(method.patience())) return true;
        request = request.waitFor(Duration.ZERO); // the wait is over, and the sidecar names the holder in its refusal
        return false;
    }
}
