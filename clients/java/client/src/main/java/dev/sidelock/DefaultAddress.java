package dev.sidelock;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;

/** Decides for each call where a client without an address goes: to the test server, while one runs. */
final class DefaultAddress {
    static final List<Keeper> TEST_SERVERS = new CopyOnWriteArrayList<>();

    private volatile boolean hasUsedTestServer;

    /** Takes the keeper of the address from the environment. */
    Keeper resolve(Keeper own) {
        if (!hasUsedTestServer && TEST_SERVERS.isEmpty()) return own;
        hasUsedTestServer = true;
        var running = List.copyOf(TEST_SERVERS);
        if (running.size() == 1) return running.get(0);
        throw LockException.invalid("this client has no address, and " + (running.isEmpty()
            ? "its test server has stopped: use the test kit in each test that takes locks"
            : "several test servers run: pass it the URL of one, or use only SidelockExtension"));
    }
}
