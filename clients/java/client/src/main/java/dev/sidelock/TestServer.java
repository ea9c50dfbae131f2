package dev.sidelock;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;

/**
 * A {@code sidelock dev} for a test. While it runs, all clients without an address use it. With JUnit 5, get it from
 * {@code SidelockExtension} in {@code sidelock-junit}.
 */
public final class TestServer implements AutoCloseable {
    private static final Duration HOLD_TTL = Duration.ofDays(1);
    /** A wait that the app has cancelled is deleted in the background. */
    private static final Duration CANCEL_WAIT_MAX = Duration.ofSeconds(2);
    /** Null until the first call of {@link #shared}. Guarded by the class. */
    private static TestServer shared;

    final Keeper keeper;
    private final DevServer server;
    /** Whether the server belongs to another object, and outlives this one. */
    private final boolean isBorrowed;
    private final List<Lock> holds = new CopyOnWriteArrayList<>();
    private volatile boolean hasBegunOutage;
    private final AtomicBoolean isClosed = new AtomicBoolean();

    TestServer(DevServer server) {
        this(server, false);
        keeper.beginTest();
        DefaultAddress.TEST_SERVERS.add(this);
    }

    private TestServer(DevServer server, boolean isBorrowed) {
        this.server = server;
        this.isBorrowed = isBorrowed;
        keeper = Keeper.shared(server.url(), null);
    }

    /**
     * Runs {@code SIDELOCK_BIN}, or else {@code sidelock}. With {@code SIDELOCK_TEST_URL}, it waits instead until no other test uses
     * that server, and breaks all locks there.
     */
    public static TestServer start() {
        var turn = Client.variable("SIDELOCK_TEST_URL").map(DevServer::takeTurn);
        return new TestServer(turn.orElseGet(() -> DevServer.start(Client.variable("SIDELOCK_BIN").orElse("sidelock"))));
    }

    /**
     * {@return the server for an app that starts once for many tests, such as Spring's cached context} The first call starts it, so
     * make that call before the app starts. The server ends with the JVM, unless you close it.
     */
    public static synchronized TestServer shared() {
        if (shared == null || shared.isClosed.get()) shared = start();
        return shared;
    }

    /**
     * {@return the server for one test} If one server runs already, the result uses it, and its {@link #close} undoes only its own
     * holds and outage. Otherwise this is {@link #start}.
     */
    public static TestServer forTest() {
        var running = List.copyOf(DefaultAddress.TEST_SERVERS);
        return running.size() == 1 ? new TestServer(running.get(0).server, true) : start();
    }

    /**
     * For the extension of a test framework: states that this JVM will use test servers. A call then fails, instead of waiting, if
     * no sidecar has ever answered at the default address.
     */
    public static void expect() { DefaultAddress.expectsTestServer = true; }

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
        var lock = client().lock(request.owner("somebody-else").durable().ttl(HOLD_TTL));
        holds.add(lock);
        return lock::release;
    }

    /**
     * Takes a lock from all its holders: their next {@link Lock#check} throws. Returns when the callbacks of {@link Lock#lost} have
     * run, or after 5 seconds. Fails unless the app holds the lock.
     */
    public void lose(String name) {
        var tokens = server.call("POST", "lose/" + Sidecar.encode(name)).lines().map(Long::valueOf).toList();
        // The sidecar's event would come a moment later, and for a durable claim not at all.
        KeptClaim.breakForTest(keeper.grantedInTest(name, tokens));
    }

    /** Takes the cluster away: claims get {@code no-quorum}, and holders keep their locks until their deadlines. */
    public void beginOutage() {
        hasBegunOutage = true;
        server.call("POST", "outage");
    }

    /** Brings the cluster back, and returns when it grants locks. */
    public void endOutage() { server.call("DELETE", "outage"); }

    /** Throws an {@link AssertionError} if the app holds a lock or waits for one. The locks of {@link #hold} do not count. */
    public void assertNothingHeld() {
        var names = server.call("GET", "held");
        for (long end = System.nanoTime() + CANCEL_WAIT_MAX.toNanos(); names.contains(" (waiting)") && end - System.nanoTime() > 0;) {
            LockSupport.parkNanos(Sidecar.RETRY.toNanos());
            names = server.call("GET", "held");
        }
        if (!names.isEmpty()) throw new AssertionError("the app still holds " + names);
    }

    /** Ends the server or the turn. Locks that the app still holds are lost, and calls that wait fail. But see {@link #forTest}. */
    @Override public void close() {
        if (isClosed.getAndSet(true)) return;
        if (!isBorrowed) stop();
        else if (!keeper.hasTestEnded()) undoTest();
    }

    private void undoTest() {
        if (hasBegunOutage) endOutage();
        for (var lock : holds)
            if (!lock.isLost()) lock.release();
    }

    private void stop() {
        DefaultAddress.TEST_SERVERS.remove(this);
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
