package dev.sidelock;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.ForkJoinPool;
import java.util.function.Supplier;

/** Runs an {@link Acquisition} on a few workers. While the claim waits, it occupies none of them. */
final class PendingLock {
    /** Decides the race between a grant and a withdrawal: if anybody else completes it first, the claim is deleted. */
    final CompletableFuture<Lock> result = new CompletableFuture<>();
    /** Completes when a claim that the caller does not get is gone. */
    private final CompletableFuture<Void> undone = new CompletableFuture<>();
    private final Acquisition acquisition;
    private final Keeper keeper;
    /** Completes to run the next step. */
    private volatile CompletableFuture<Void> resume = new CompletableFuture<>();
    /** The release of the last grant that nobody wanted. */
    private volatile CompletableFuture<Void> declined = CompletableFuture.completedFuture(null);
    private volatile Supplier<CompletableFuture<Void>> onGrant = () -> null;
    /** Completes the result with a grant. */
    private volatile Executor deliverer = Threads.POOL;

    private interface Step {
        void run() throws InterruptedException;
    }

    PendingLock(Acquisition acquisition, Keeper keeper) {
        this.acquisition = acquisition;
        this.keeper = keeper;
        result.whenComplete((lock, error) -> {
            if (error != null) acquisition.cancelWait();
            resume.complete(null);
        });
    }

    /** Unless the hook returns null, the grant is given back. A new claim begins when the hook's future completes. */
    void askBeforeGrant(Supplier<CompletableFuture<Void>> hook) { onGrant = hook; }

    /** Makes the worker complete the result, which avoids a thread switch. Callbacks must not block. Call it before {@link #start}. */
    CompletableFuture<Lock> resultOnWorker() {
        deliverer = Runnable::run;
        return result;
    }

    void start() { run(this::takeSlot); }

    private void takeSlot() { next(acquisition.takeSlot(), this::connect, keeper.senders); }

    private void connect() throws InterruptedException { continueAfter(acquisition.connect(), this::send, keeper.senders); }

    private void send() {
        acquisition.send();
        next(acquisition.whenAnswered(), this::readResponse);
    }

    private void readResponse() throws InterruptedException { continueAfter(acquisition.readResponse(), this::receive, keeper.workers); }

    private void receive() throws InterruptedException {
        var lock = acquisition.receive();
        if (lock == null) {
            Threads.completeAfter(next(new CompletableFuture<>(), this::takeSlot), acquisition.pause().toNanos());
            return;
        }
        var pause = onGrant.get();
        if (pause != null) {
            acquisition.forgetClaim();
            declined = lock.releaseUnused();
            next(CompletableFuture.allOf(declined, pause), this::restart);
            return;
        }
        deliverer.execute(() -> {
            if (!result.complete(lock)) lock.releaseUnused().whenComplete((done, error) -> undone.complete(null));
        });
    }

    private void restart() {
        acquisition.restartWait();
        takeSlot();
    }

    /** Like {@link #next}, on one of these threads. Saves the change of threads if the event is over. */
    private void continueAfter(CompletableFuture<?> event, Step step, Executor threads) throws InterruptedException {
        if (event.isDone()) step.run();
        else next(event, step, threads);
    }

    private CompletableFuture<Void> next(CompletableFuture<?> event, Step step) { return next(event, step, keeper.workers); }

    /** Plans a step for after the event or a withdrawal. Returns a future that runs the step sooner. */
    private CompletableFuture<Void> next(CompletableFuture<?> event, Step step, Executor threads) {
        var trigger = new CompletableFuture<Void>();
        resume = trigger;
        if (result.isDone()) trigger.complete(null);
        event.whenComplete((value, error) -> trigger.complete(null));
        trigger.thenRunAsync(() -> run(step), threads);
        return trigger;
    }

    private void run(Step step) {
        try {
            if (result.isDone()) giveBack();
            else step.run();
        } catch (InterruptedException | RuntimeException | Error error) {
            Threads.completeAfter(giveBack(), acquisition.giveBackWait().toNanos())
                .thenRunAsync(() -> result.completeExceptionally(error), Threads.POOL);
        }
    }

    private CompletableFuture<Boolean> giveBack() {
        return CompletableFuture.allOf(acquisition.giveBack(), declined).handle((done, error) -> undone.complete(null));
    }

    /** Ends the wait with this error, and waits for the claim to be deleted. Returns the lock if the caller has got it before. */
    Optional<Lock> withdraw(Exception error, Duration patience) {
        result.completeExceptionally(error);
        if (!result.isCompletedExceptionally()) return Optional.ofNullable(result.join());
        Threads.await(undone, patience);
        return Optional.empty();
    }

    /** Waits on this thread, as {@link Client#lock} does. */
    Lock await() throws InterruptedException {
        try {
            ForkJoinPool.managedBlock(new Wait());
            return result.get();
        } catch (InterruptedException interrupted) {
            withdraw(interrupted, acquisition.giveBackWait())
                .ifPresent(lock -> Threads.await(lock.releaseAsync(), acquisition.giveBackWait()));
            throw interrupted;
        } catch (ExecutionException failed) {
            if (failed.getCause() instanceof LockException error) throw error.copy();
            throw new IllegalStateException(failed.getCause());
        }
    }

    /** As with {@code get}, a {@code ForkJoinPool} replaces its blocked thread. */
    private final class Wait implements ForkJoinPool.ManagedBlocker {
        @Override public boolean isReleasable() { return result.isDone(); }

        @Override public boolean block() throws InterruptedException {
            InterruptHook.await(result, acquisition::cancelWait, () -> {});
            return true;
        }
    }
}
