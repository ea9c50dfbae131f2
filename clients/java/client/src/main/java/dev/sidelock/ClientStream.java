package dev.sidelock;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * The connection to which the claims of this process are bound. The sidecar reports losses on it, and takes its end for the
 * death of the process. Only its own thread uses it, so no interrupt of a caller closes it.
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
    private final CompletableFuture<Void> ended = new CompletableFuture<>();
    private volatile boolean isOld;

    ClientStream(Keeper keeper) {
        this.keeper = keeper;
        connection = keeper.sidecar.transport.open();
    }

    /** Whether the sidecar has no such streams, so that each claim needs {@link ClaimEvents}. */
    boolean isOld() { return isOld; }

    /** Opens the stream, and reads it until it ends. */
    void follow() {
        var diagnosis = Threads.after(OPEN_SLOW.toNanos(), this::detectBuffering);
        LockException failure = null;
        try (connection) {
            keeper.sidecar.transport.openEvents(connection, "/v1/clients/" + clientId + "/events", REQUIRE_RENEWALS);
            diagnosis.cancel(false);
            if (opened.complete(null)) Transport.readEvents(connection, keeper::onEvent);
        } catch (LockException error) {
            isOld = error.isNotFound();
            if (!isOld) failure = error;
        } catch (InterruptedException interrupted) {
            failure = LockException.unreachable("the thread of the event stream was interrupted");
        } finally {
            diagnosis.cancel(false);
            if (isOld) Threads.TIMER.schedule(() -> keeper.disconnect(this), PROBE_EVERY.toNanos(), TimeUnit.NANOSECONDS);
            else keeper.disconnect(this);
            opened.complete(failure);
            ended.complete(null);
        }
    }

    /** Gives the stream up if it does not open although other requests are answered. */
    private void detectBuffering() {
        try {
            keeper.sidecar.ask("GET", "/v1/mode", "");
        } catch (LockException | InterruptedException silent) {
            return; // the sidecar hangs, and each call has its own time limit for that
        }
        if (Threads.await(opened, OPEN_SLOW)) return; // the sidecar may have hung until now
        var detail = "the sidecar answers requests, but its event stream does not arrive: a proxy probably buffers it; "
            + "connect to the sidecar directly";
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

    /** Completes when {@link #follow} needs its thread no more. */
    CompletableFuture<Void> whenEnded() { return ended; }
}
