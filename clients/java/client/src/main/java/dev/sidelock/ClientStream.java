package dev.sidelock;

import java.io.IOException;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;

/**
 * The connection to which the claims of this process are bound. The sidecar reports losses and the outcomes of waits on it, and
 * takes its end for the death of the process. Only its own thread uses it, so no interrupt closes it.
 */
final class ClientStream {
    /** A stream opens at once. Twice this time is less than the 10 s after which a call gives up without knowing why. */
    private static final Duration OPEN_MAX = Duration.ofSeconds(4);
    /** Keeps the reader from spinning while the heap is full. */
    private static final Duration FAILURE_PAUSE = Duration.ofMillis(50);
    /** Without the first, a frozen process would keep its locks, which it counts as lost. */
    private static final String PREFERENCES = "Prefer: require-renewals, stream-outcomes\r\n";

    final Outcomes outcomes = new Outcomes();
    private final Keeper keeper;
    private final Transport transport;
    /** Has null, or why the stream did not open. */
    private final CompletableFuture<LockException> opened = new CompletableFuture<>();
    private final Thread reader = Pool.newStreamThread(this::follow);
    /** Of the last attempt to open the stream; null before the first. */
    private volatile String clientId;
    private volatile Connection connection;
    private volatile boolean sendsOutcomes, isBuffered, isClosed;

    ClientStream(Keeper keeper) {
        this.keeper = keeper;
        transport = keeper.sidecar.transport;
    }

    /** Final once the stream is open. */
    String clientId() { return clientId; }

    /** Sidecars up to 0.6.0 do not. */
    boolean sendsOutcomes() { return sendsOutcomes; }

    /** Whether the stream has failed to open because a proxy holds it back, which no wait cures. */
    boolean isBuffered() { return isBuffered; }

    void start() { reader.start(); }

    /** Has no {@code finally} that closes the stream, because the process and its work can outlive an {@link Error} here. */
    private void follow() {
        if (!open()) return;
        IOException end;
        boolean isBroken;
        try {
            end = readUntilEnd();
            isBroken = !isClosed;
            keeper.disconnect(this);
        } finally {
            outcomes.end(); // last, so that the calls repeat their requests on a new stream
        }
        if (isBroken) transport.warnOfBrokenStream(end);
    }

    /** Returns whether claims can be bound to the stream. */
    private boolean open() {
        LockException failure = null;
        boolean isOpen = false;
        try {
            connect();
            sendsOutcomes = connection.hasApplied("stream-outcomes");
            if (!isClosed) transport.openSpare();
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
            return transport.openEvents(connection, "/v1/clients/" + clientId + "/events", PREFERENCES, OPEN_MAX);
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
     * can skip an event. The next renewal then reports a loss, and a repeated request gets an outcome.
     */
    private IOException readUntilEnd() {
        IOException end = null;
        for (boolean mayHaveSkipped = false; !connection.hasEnded(); mayHaveSkipped = true) {
            try {
                if (mayHaveSkipped) outcomes.failPending();
                end = Transport.readEvents(connection, this::onEvent);
            } catch (InterruptedException | RuntimeException | Error failure) {
                LockSupport.parkNanos(FAILURE_PAUSE.toNanos());
            }
        }
        return end;
    }

    private void onEvent(Map<String, Object> event) {
        if (event.get("request_id") instanceof String id) outcomes.deliver(id, event);
        else keeper.onEvent(event);
    }

    /** Completes when the stream has opened, or has failed to. */
    CompletableFuture<?> whenOpen() { return opened; }

    void throwUnlessOpen() {
        if (!opened.isDone()) throw LockException.silent();
        if (opened.join() != null) throw opened.join().copy();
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
