package dev.sidelock;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;

/** One candidate in a leader election, or an observer of it. The leader is the holder of a lock. */
public final class Election {
    private static final Duration RECONNECT_EVERY = Duration.ofMillis(200);

    private final Client client;
    private final Transport transport;
    private final String name;
    private volatile Lock lead;

    Election(Client client, Transport transport, String name) {
        this.client = client;
        this.transport = transport;
        this.name = name;
    }

    /**
     * Waits until this candidate leads, or the thread is interrupted. Others can read the value, such as your address. Lead until
     * the lock is {@link Lock#lost}. A candidate that has led before resigns first.
     */
    public Lock campaign(String value) throws InterruptedException {
        try {
            resign();
        } catch (LockException error) { /* the former claim ends with its lease */ }
        var lock = client.lock(Request.of(name).value(value).waitForever());
        lead = lock;
        return lock;
    }

    /** Gives up the lead, and throws what {@link Lock#release} throws. Does nothing unless a campaign was won. */
    public void resign() {
        if (lead != null) lead.release();
    }

    /** {@return the current leader, if there is one} */
    public Optional<Holder> leader() throws InterruptedException { return client.read(name).holders().stream().findFirst(); }

    /**
     * Calls the listener on this thread with the current leader, and then after each change. May skip a leader whose term was very
     * short. Reconnects by itself, and ends only by an exception.
     *
     * @throws LockException if the sidecar refuses the observer for good
     * @throws InterruptedException if the thread was interrupted
     */
    public void observe(Consumer<Optional<Holder>> listener) throws InterruptedException {
        var path = Sidecar.lockPath(name) + "/events";
        var last = new AtomicReference<Object>();
        Consumer<Map<String, Object>> handle = event -> {
            if (!event.containsKey("holders")) return;
            var leader = LockState.of(event).holders().stream().findFirst();
            var term = leader.map(holder -> List.of(holder.token(), holder.value()));
            if (!term.equals(last.getAndSet(term))) listener.accept(leader);
        };
        while (true) {
            try (var connection = transport.open()) {
                if (tryOpen(connection, path)) Transport.readEvents(connection, handle);
            }
            Thread.sleep(RECONNECT_EVERY.toMillis());
        }
    }

    private boolean tryOpen(Connection connection, String path) throws InterruptedException {
        try {
            transport.openEvents(connection, path);
            return true;
        } catch (LockException error) {
            if (error.retryable) return false;
            throw error;
        }
    }
}
