package dev.sidelock;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * A {@code sidelock dev} for a test. While it runs, all clients without an address use it. With JUnit 5, get it from
 * {@code SidelockExtension} in {@code sidelock-junit}.
 */
public final class TestServer implements AutoCloseable {
    private static final Duration HOLD_TTL = Duration.ofDays(1);

    private final DevServer server;
    private final Keeper keeper;
    private final AtomicBoolean isClosed = new AtomicBoolean();

    TestServer(DevServer server) {
        this.server = server;
        keeper = Keeper.shared(server.url(), null);
        keeper.beginTest();
        DefaultAddress.TEST_SERVERS.add(keeper);
    }

    /**
     * Runs {@code SIDELOCK_BIN}, or else {@code sidelock}. With {@code SIDELOCK_TEST_URL}, it waits instead until no other test uses
     * that server, and breaks all locks there.
     */
    public static TestServer start() {
        var shared = Client.variable("SIDELOCK_TEST_URL").map(DevServer::takeTurn);
        return new TestServer(shared.orElseGet(() -> DevServer.start(Client.variable("SIDELOCK_BIN").orElse("sidelock"))));
    }

    /** {@return the address of the server} */
    public String url() { return server.url(); }

    /** {@return a client of this server} */
    public Client client() { return new Client(url(), null); }

    /** The lock that somebody else holds. */
    public interface Hold {
        /** Frees the lock. */
        void release();
    }

    /** Lets somebody else hold a lock, until the test ends or releases it. */
    public Hold hold(Request request) throws InterruptedException {
        return client().lock(request.owner("somebody-else").durable().ttl(HOLD_TTL))::release;
    }

    /** Takes a lock from all its holders: their next {@link Lock#check} throws. Fails unless the app holds the lock. */
    public void lose(String name) {
        keeper.reportBreak(name, server.call("POST", "lose/" + Sidecar.encode(name)).lines().map(Long::valueOf).toList());
    }

    /** Takes the cluster away: claims get {@code no-quorum}, and holders keep their locks until their deadlines. */
    public void beginOutage() { server.call("POST", "outage"); }

    /** Brings the cluster back, and returns when it grants locks. */
    public void endOutage() { server.call("DELETE", "outage"); }

    /** Throws an {@link AssertionError} if the app has not released a lock. The locks of {@link #hold} do not count. */
    public void assertNothingHeld() {
        var names = server.call("GET", "held");
        if (!names.isEmpty()) throw new AssertionError("the app still holds " + names);
    }

    /** Ends the server or the turn. Locks that the app still holds are lost, and calls that wait fail. */
    @Override public void close() {
        if (isClosed.getAndSet(true)) return;
        DefaultAddress.TEST_SERVERS.remove(keeper);
        keeper.endTest();
        try {
            server.use().close();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        } finally {
            keeper.closeIfIdle();
        }
    }
}
