package dev.sidelock;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * The connection to which the claims of this process are bound. The sidecar reports losses on it, and takes its end for the
 * death of the process. Only its own thread uses it, so no interrupt closes it.
 */
final class ClientStream {
    /** How often the client checks whether an old sidecar was upgraded. */
    private static final Duration PROBE_EVERY = Duration.ofSeconds(10);
    /** A stream opens at once. Twice this time is less than the 10 s after which a call gives up without knowing why. */
    private static final Duration OPEN_SLOW = Duration.ofSeconds(3);
    /** Without it, a frozen process would keep its locks, which it counts as lost. */
    private static final String REQUIRE_RENEWALS = "Prefer: require-renewals\r\n";

    final String clientId = Sidecar.newId();
    private final Keeper keeper;
    private final Connection connection;
    /** Has null, or why the stream did not open. */
    private final CompletableFuture<LockException> opened = new CompletableFuture<>();
    private final Thread reader = Pool.newStreamThread(this::follow);
    private volatile boolean isOld, isBuffered;

    ClientStream(Keeper keeper) {
        this.keeper = keeper;
        connection = keeper.sidecar.transport.open();
    }

    /** Whether the sidecar has no such streams, so that each claim needs {@link ClaimEvents}. */
    boolean isOld() { return isOld; }

    /** Whether the stream has failed to open because a proxy holds it back, which no wait cures. */
    boolean isBuffered() { return isBuffered && opened.getNow(null) != null; }

    void start() { reader.start(); }

    /** Has no {@code finally} that closes the stream, because the process and its work can outlive an {@link Error} here. */
    private void follow() {
        if (!open()) return;
        Transport.readUntilEnd(connection, keeper::onEvent);
        keeper.disconnect(this);
    }

    /** Returns whether claims can be bound to the stream. */
    private boolean open() {
        Future<?> diagnosis = null;
        LockException failure = null;
        boolean hasBegun = false;
        try {
            diagnosis = Threads.after(OPEN_SLOW.toNanos(), this::detectBuffering);
            keeper.sidecar.transport.openEvents(connection, "/v1/clients/" + clientId + "/events", REQUIRE_RENEWALS);
            hasBegun = true;
        } catch (LockException error) {
            isOld = error.isNotFound();
            if (!isOld) failure = error;
        } catch (InterruptedException interrupted) {
            failure = LockException.unreachable("the thread of the event stream was interrupted");
        } finally {
            if (!hasBegun) discard();
            opened.complete(failure);
            if (diagnosis != null) diagnosis.cancel(false);
        }
        return hasBegun;
    }

    private void discard() {
        connection.close();
        if (isOld) Threads.TIMER.schedule(() -> keeper.disconnect(this), PROBE_EVERY.toNanos(), TimeUnit.NANOSECONDS);
        else keeper.disconnect(this);
    }

    /** Gives the stream up if it does not open although other requests are answered. */
    private void detectBuffering() {
        try {
            keeper.sidecar.ask("GET", "/v1/mode", "");
        } catch (LockException | InterruptedException silent) {
            if (!opened.isDone()) Outage.warn(silent);
            return; // the sidecar hangs, and each call has its own time limit for that
        }
        if (Threads.await(opened, OPEN_SLOW)) return; // the sidecar may have hung until now
        var detail = "the sidecar answers requests, but its event stream does not arrive: a proxy probably buffers it; "
            + "connect to the sidecar directly";
        isBuffered = true;
        if (opened.complete(LockException.unreachable(detail))) keeper.disconnect(this);
    }

    /** Completes when {@link #awaitOpen} need not wait any more. */
    CompletableFuture<?> whenOpen() { return opened; }

    void awaitOpen(long patienceNanos) throws InterruptedException {
        try {
            var error = opened.get(patienceNanos, TimeUnit.NANOSECONDS);
            if (error != null) throw error.copy();
        } catch (TimeoutException | ExecutionException late) {
            throw LockException.silent();
        }
    }

    void close() { connection.close(); }

    boolean isClosed() { return connection.isClosed(); }

    /** Waits for the end of the stream's thread. An interrupt does not end the wait. */
    void awaitEnd(Duration patience) {
        long end = System.nanoTime() + patience.toNanos();
        Threads.uninterruptibly(() -> {
            TimeUnit.NANOSECONDS.timedJoin(reader, end - System.nanoTime());
            return null;
        });
    }
}
