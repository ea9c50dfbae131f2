package dev.sidelock;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;

/** The connections to one sidecar that wait for their next request, for at most {@link Threads#IDLE_MAX}. */
final class IdleConnections {
    private final int countMax;
    /** The most recently used one is first. */
    private final Deque<Connection> connections = new ArrayDeque<>();
    /** Null if none is planned. */
    private Future<?> sweep;

    IdleConnections(int countMax) { this.countMax = countMax; }

    /** Null if there is none. Checks the age, because the sweep is late after a pause of the process. */
    synchronized Connection take() {
        closeExpired();
        return connections.pollFirst();
    }

    /** Returns whether there was room. */
    synchronized boolean offer(Connection connection) {
        if (connections.size() == countMax) return false;
        connections.addFirst(connection);
        if (sweep == null) planSweep();
        return true;
    }

    synchronized void closeAll() {
        while (!connections.isEmpty()) connections.pollLast().close();
        if (sweep != null) sweep.cancel(false);
        sweep = null;
    }

    private void planSweep() { sweep = Threads.TIMER.schedule(this::sweep, nanosLeft(connections.peekFirst()), TimeUnit.NANOSECONDS); }

    private synchronized void sweep() {
        sweep = null;
        closeExpired();
        if (!connections.isEmpty()) planSweep();
    }

    private void closeExpired() {
        while (!connections.isEmpty() && nanosLeft(connections.peekLast()) <= 0) connections.pollLast().close();
    }

    private static long nanosLeft(Connection connection) { return Threads.IDLE_MAX.toNanos() - connection.idleNanos(); }
}
