package dev.sidelock;

import java.io.IOException;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;

/**
 * The connection to which the claims of this process are bound. The sidecar reports losses on it, and takes its end for the
 * death of the process. Only its own thread uses it, so no interrupt closes it.
 */
final class ClientStream {
    /** A stream opens at once. Twice this time is less than the 10 s after which a call gives up without knowing why. */
    private static final Duration OPEN_MAX = Duration.ofSeconds(4);
    /** Keeps the reader from spinning while the heap is full. */
    private static final Duration FAILURE_PAUSE = Duration.ofMillis(50);
    /** Without it, a frozen process would keep its locks, which it counts as lost. */
    private static final String PREFERENCES = "Prefer: require-renewals\r\n";

    private final Keeper keeper;
    private final Transport transport;
    /** Has null, or why the stream did not open. */
    private final CompletableFuture<LockException> opened = new CompletableFuture<>();
    private final Thread reader = Pool.newStreamThread(this::follow);
    /** Of the last attempt to open the stream; null before the first. */
    private volatile String clientId;
    private volatile Connection connection;
    private volatile boolean isBuffered, isClosed;

    ClientStream(Keeper keeper) {
        this.keeper = keeper;
        transport = keeper.sidecar.transport;
    }

    /** Final once the stream is open. */
    String clientId() { return clientId; }

    /** Whether the stream has failed to open because a proxy holds it back, which no wait cures. */
    boolean isBuffered() { return isBuffered; }

    void start() { reader.start(); }

    /** Has no {@code finally} that closes the stream, because the process and its work can outlive an {@link Error} here. */
    private void follow() {
        if (!open()) return;
        var end = readUntilEnd();
        boolean isBroken = !isClosed;
        keeper.disconnect(this);
        if (isBroken) transport.warnOfBrokenStream(end);
    }

    /** Returns whether claims can be bound to the stream. */
    private boolean open() {
        LockException failure = null;
        boolean isOpen = false;
        try {
            connect();
            isOpen = true;
        } catch (LockException error) {
            failure = error.isNotFound() ? tooOld() : error;
        } finally {
            if (!isOpen) keeper.disconnect(this);
            opened.complete(isOpen || failure != null ? failure : LockException.unreachable("the thread of the event stream has failed"));
        }
        return isOpen;
    }

    private LockException tooOld() {
        var detail = "the sidecar at " + keeper.endpoint + " is older than 0.2.0, and has no streams for clients: upgrade it";
        return new LockException("sidecar-unreachable", detail, false);
    }

    /**
     * Goes on while the sidecar hangs, because each call has its own time limit for that. One stream that stays silent beside other
     * responses proves nothing: the sidecar's machine may have restarted in between.
     */
    private void connect() {
        for (boolean wasAnswering = false; !tryConnect();) {
            boolean isAnswering = isSidecarAnswering();
            isBuffered = wasAnswering && isAnswering;
            if (isBuffered) throw LockException.unreachable("the sidecar answers requests, but its event stream does not arrive: "
                + "a proxy probably buffers it; connect to the sidecar directly");
            wasAnswering = isAnswering;
        }
    }

    /** Returns false if the stream stays silent. No claim is bound to it yet, so closing it frees no lock. */
    private boolean tryConnect() {
        clientId = Sidecar.newId();
        connection = transport.open();
        if (isClosed) throw LockException.silent();
        try {
            transport.openEvents(connection, "/v1/clients/" + clientId + "/events", PREFERENCES, OPEN_MAX);
            return true;
        } catch (LockException error) {
            if (isClosed || !connection.isClosed()) throw error;
            return false;
        } catch (InterruptedException interrupted) {
            throw LockException.unreachable("the thread of the event stream was interrupted");
        }
    }

    private boolean isSidecarAnswering() {
        try {
            keeper.sidecar.ask("GET", "/v1/mode", "");
            return true;
        } catch (LockException | InterruptedException silent) {
            if (!isClosed) Outage.warn(silent);
            return false;
        }
    }

    /**
     * Returns only when the stream has ended, with the cause: an earlier close would free the locks. A failure, such as a full heap,
     * can skip an event. The next renewal then reports that loss.
     */
    private IOException readUntilEnd() {
        IOException end = null;
        while (!connection.hasEnded()) {
            try {
                end = Transport.readEvents(connection, keeper::onEvent);
            } catch (InterruptedException | RuntimeException | Error failure) {
                LockSupport.parkNanos(FAILURE_PAUSE.toNanos());
            }
        }
        return end;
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

    void close() {
        isClosed = true;
        if (connection != null) connection.close();
    }

    boolean isClosed() { return isClosed; }

    /** Waits for the end of the stream's thread. An interrupt does not end the wait. */
    void awaitEnd(Duration patience) {
        long end = System.nanoTime() + patience.toNanos();
        Threads.uninterruptibly(() -> {
            TimeUnit.NANOSECONDS.timedJoin(reader, end - System.nanoTime());
            return null;
        });
    }
}
