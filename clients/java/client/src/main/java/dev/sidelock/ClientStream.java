package dev.sidelock;

import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/**
 * The connection to which the claims of this process are bound. The sidecar reports losses on it, and takes its end for the
 * death of the process. Only its own thread uses it, so no interrupt of a caller closes it.
 */
final class ClientStream {
    /** How often the client checks whether an old sidecar was upgraded. */
    private static final Duration PROBE_EVERY = Duration.ofSeconds(10);

    final String clientId = Sidecar.newId();
    private final Keeper keeper;
    private final Connection connection;
    private final CountDownLatch opened = new CountDownLatch(1);
    private volatile LockException failure;
    private volatile boolean isOld;

    ClientStream(Keeper keeper) {
        this.keeper = keeper;
        connection = keeper.sidecar.transport.open();
    }

    /** Whether the sidecar has no such streams, so that each claim needs {@link ClaimEvents}. */
    boolean isOld() { return isOld; }

    /** Opens the stream, and reads it until it ends. */
    void follow() {
        try (connection) {
            keeper.sidecar.transport.openEvents(connection, "/v1/clients/" + clientId + "/events");
            opened.countDown();
            Transport.readEvents(connection, keeper::onEvent);
        } catch (LockException error) {
            isOld = error.isNotFound();
            if (!isOld) failure = error;
        } catch (InterruptedException interrupted) {
            failure = LockException.unreachable("the thread of the event stream was interrupted");
        } finally {
            if (isOld) Threads.TIMER.schedule(() -> keeper.disconnect(this), PROBE_EVERY.toNanos(), TimeUnit.NANOSECONDS);
            else keeper.disconnect(this);
            opened.countDown();
        }
    }

    void awaitOpen(long patienceNanos) throws InterruptedException {
        if (!opened.await(patienceNanos, TimeUnit.NANOSECONDS)) throw LockException.silent();
        if (failure != null) throw failure.copy();
    }

    void close() { connection.close(); }
}
