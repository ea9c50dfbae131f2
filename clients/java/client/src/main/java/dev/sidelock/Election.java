package dev.sidelock;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import java.util.function.UnaryOperator;

/** One candidate in a leader election, or an observer of it. The leader is the holder of a lock. */
public final class Election {
    private static final Duration RECONNECT_EVERY = Duration.ofMillis(200);
    /** TCP keep-alive does not probe a connection whose request is unacknowledged. */
    private static final Duration OPEN_MAX = Duration.ofSeconds(15);

    private final Client client;
    private final String name;
    /** The latest one, whether it waits, leads or is over; null before the first. */
    private final AtomicReference<PendingLock> campaign = new AtomicReference<>();

    Election(Client client, String name) {
        this.client = client;
        this.name = name;
    }

    /**
     * Waits until this candidate leads, or the thread is interrupted. Others can read the value, such as your address. Lead until
     * the lock is {@link Lock#lost}. A candidate that leads or waits already does a {@link #resign} first.
     *
     * @throws LockException with the code {@code campaign-withdrawn} if this candidate resigns, or campaigns again, meanwhile
     */
    public Lock campaign(String value) throws InterruptedException { return campaign(value, UnaryOperator.identity()); }

    /**
     * Like {@link #campaign(String)}, with the options of a lock: {@code campaign(address, it -> it.priority(5))}. A priority
     * orders the candidates that wait, and deposes no leader. The request must stay exclusive, and be neither durable nor
     * re-entrant.
     */
    public Lock campaign(String value, UnaryOperator<Request> options) throws InterruptedException {
        Threads.throwIfInterrupted();
        var next = prepare(value, options, Thread.currentThread());
        begin(next);
        return next.await();
    }

    /** Like {@link #campaign(String)}, in the way of {@link Client#lockAsync}. */
    public CompletableFuture<Lock> campaignAsync(String value) { return campaignAsync(value, UnaryOperator.identity()); }

    /** Like {@link #campaign(String, UnaryOperator)}, in the way of {@link Client#lockAsync}. */
    public CompletableFuture<Lock> campaignAsync(String value, UnaryOperator<Request> options) {
        try {
            var next = prepare(value, options, null);
            var result = Delivery.of(next);
            begin(next);
            return result;
        } catch (LockException invalid) {
            return CompletableFuture.failedFuture(invalid);
        }
    }

    private PendingLock prepare(String value, UnaryOperator<Request> options, Thread owner) {
        var request = options.apply(Request.of(name).value(value).waitForever());
        if (!request.isExclusiveOn(name) || request.isDurable() || request.isReentrant())
            throw LockException.invalid("a campaign claims the lock of its election exclusively, and is neither durable nor re-entrant");
        return client.pendingCampaign(request, owner);
    }

    private void begin(PendingLock next) {
        // If the resignation fails, the former claim ends with its lease.
        endAsync(campaign.getAndSet(next)).whenComplete((done, error) -> next.start());
    }

    /**
     * Gives up the lead, or withdraws a campaign that waits. On any thread, this first completes {@link Lock#lost} with the reason
     * {@code resigned} and runs its callbacks, and only then frees the lock. Throws what {@link Lock#release} throws.
     */
    public void resign() { end(campaign.get()); }

    /** Like {@link #resign}, without blocking this thread. */
    public CompletableFuture<Void> resignAsync() { return endAsync(campaign.get()); }

    private static CompletableFuture<Void> endAsync(PendingLock ending) {
        return ending == null ? CompletableFuture.completedFuture(null) : CompletableFuture.runAsync(() -> end(ending), Threads.POOL);
    }

    private static void end(PendingLock ending) {
        if (ending == null) return;
        var withdrawn = new LockException("campaign-withdrawn", "the candidate has resigned, or campaigns again", false);
        ending.withdraw(withdrawn, Sidecar.ANSWER_MAX).ifPresent(Lock::resign);
    }

    /** {@return the current leader, if there is one} */
    public Optional<Holder> leader() throws InterruptedException { return client.read(name).holders().stream().findFirst(); }

    /**
     * Calls the listener on this thread with the current leader, and then after each change. May skip a leader whose term was very
     * short. Reconnects by itself, also if the sidecar's machine dies without a word, and ends only by an exception.
     *
     * @throws LockException if the sidecar refuses the observer for good
     * @throws InterruptedException if the thread was interrupted
     */
    public void observe(Consumer<Optional<Holder>> listener) throws InterruptedException {
        var path = Sidecar.lockPath(name) + "/events";
        var transport = client.keeper().sidecar.transport;
        var last = new AtomicReference<Object>();
        Consumer<Map<String, Object>> handle = event -> {
            if (!event.containsKey("holders")) return;
            var leader = LockState.of(event).holders().stream().findFirst();
            var term = leader.map(holder -> List.of(holder.token(), holder.value()));
            if (!term.equals(last.getAndSet(term))) listener.accept(leader);
        };
        while (true) {
            try (var connection = transport.open()) {
                if (tryOpen(transport, connection, path)) transport.warnOfBrokenStream(Transport.readEvents(connection, handle));
            }
            Thread.sleep(RECONNECT_EVERY.toMillis());
        }
    }

    private static boolean tryOpen(Transport transport, Connection connection, String path) throws InterruptedException {
        try {
            return transport.openEvents(connection, path, "", OPEN_MAX);
        } catch (LockException error) {
            if (error.isWorthRepeating()) return false;
            throw error;
        }
    }
}
