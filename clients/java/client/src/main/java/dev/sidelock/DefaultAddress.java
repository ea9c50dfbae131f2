package dev.sidelock;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;

/** Decides for each call where a client without an address goes: to the test server, while one runs. */
final class DefaultAddress {
    static final List<TestServer> TEST_SERVERS = new CopyOnWriteArrayList<>();
    private static final String SHARED_APP_ADVICE = "if the app starts once for all tests, call TestServer.shared() before that";
    static volatile boolean expectsTestServer;

    private volatile boolean hasUsedTestServer;

    /** Takes the keeper of the address from the environment. */
    Keeper resolve(Keeper own) {
        if (!hasUsedTestServer && TEST_SERVERS.isEmpty()) return own;
        hasUsedTestServer = true;
        var running = List.copyOf(TEST_SERVERS);
        if (running.size() == 1) return running.get(0).keeper;
        throw LockException.invalid("this client has no address, and " + (running.isEmpty()
            ? "its test server has stopped: use the test kit in each test that takes locks; " + SHARED_APP_ADVICE
            : "several test servers run: pass it the URL of one, or use only SidelockExtension"));
    }

    /** An app that starts before the test server would wait for a sidecar that never comes, and its suite would hang. */
    static void refuseWaitBeforeTestServer(Keeper keeper, LockException error) {
        if (!expectsTestServer || keeper.sidecar.transport.hasAnswered() || !keeper.endpoint.url().equals(Endpoint.defaultUrl())) return;
        throw new LockException(error.code, error.detail + "; " + SHARED_APP_ADVICE, false);
    }
}
