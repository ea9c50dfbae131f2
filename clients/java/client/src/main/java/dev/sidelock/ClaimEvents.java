package dev.sidelock;

import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/** The connection that keeps one claim alive at an old sidecar, which has no {@link ClientStream}. */
final class ClaimEvents {
    private final Keeper keeper;
    private final String id;
    private final CountDownLatch tried = new CountDownLatch(1);
    private volatile Connection connection;
    private volatile boolean closed;

    ClaimEvents(Keeper keeper, String id) {
        this.keeper = keeper;
        this.id = id;
    }

    void start() { Pool.newStreamThread(this::follow).start(); }

    /** Binds the claim, also after each restart of the sidecar. */
    private void follow() {
        try {
            for (bind(); keeper.keeps(id); bind()) Thread.sleep(Sidecar.RETRY.toMillis());
        } catch (InterruptedException interrupted) {
            keeper.lose(id, LockException.lost("stream-closed"));
        }
    }

    /** An {@link Error} leaves the connection open, because the process and its work can outlive it. */
    private void bind() throws InterruptedException {
        try {
            connection = keeper.sidecar.transport.open();
            if (!closed) {
                keeper.sidecar.transport.openEvents(connection, Sidecar.claimPath(id) + "/events?bind=true");
                tried.countDown();
                Transport.readUntilEnd(connection, keeper::onEvent);
            }
        } catch (LockException error) {
            if (error.isLoss()) keeper.lose(id, error); // else the deadline decides
        } finally {
            tried.countDown();
        }
        if (connection != null) connection.close();
    }

    void awaitFirstAttempt() { Threads.uninterruptibly(() -> tried.await(Sidecar.ANSWER_MAX.toNanos(), TimeUnit.NANOSECONDS)); }

    void close() {
        closed = true;
        if (connection != null) connection.close();
    }
}
