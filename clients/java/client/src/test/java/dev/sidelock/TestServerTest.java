package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.FutureTask;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;

@Timeout(120)
class TestServerTest {
    private static final String NAME = "a/b c";
    private final Client app = new Client().holderInfo(false);

    private static void assertFails(String text, Executable call) {
        var message = assertThrows(Throwable.class, call).getMessage();
        assertTrue(message.contains(text), message);
    }

    @Test void callsWorkForEveryKindOfClaimAtASharedServer() throws Exception {
        var shared = DevServer.start(Client.variable("SIDELOCK_BIN").orElse("sidelock"));
        var plain = Request.of(NAME);
        for (var request : List.of(plain, plain.durable(), plain.mode("shared"), plain.mode("semaphore").limit(2))) {
            try (var server = new TestServer(DevServer.takeTurn(shared.url()))) {
                var other = server.hold(plain);
                assertFails("lock-held", () -> app.lock(request));
                assertFails("does not hold", () -> server.lose(NAME));
                other.release();

                server.beginOutage();
                assertFails("no-quorum", () -> app.lock(request));
                server.endOutage();

                var lock = app.lock(request);
                assertFails("still holds " + NAME, server::assertNothingHeld);
                var callback = lock.lost().thenRun(() -> LockSupport.parkNanos(Duration.ofMillis(50).toNanos()));
                server.lose(NAME);
                assertTrue(callback.isDone());
                assertFails("claim-lost: broken", lock::check);
                server.assertNothingHeld();

                // Neither may spoil the next turn.
                app.lock(request);
                server.beginOutage();
            }
        }
        shared.use().close();
        assertFails("SIDELOCK_TEST_URL=", () -> DevServer.takeTurn(shared.url()));
    }

    @Test void clientWithoutAnAddressNeedsExactlyOneServer() throws Exception {
        var election = app.election(NAME);
        try (var server = TestServer.start()) {
            var lead = election.campaign("me");
            server.lose(NAME);
            assertFails("broken", lead::check);
            try (var second = TestServer.start()) {
                assertNotEquals(server.url(), second.url());
                assertFails("several test servers", election::leader);
            }
        }
        assertFails("test server has stopped", election::leader);
        app.close();
    }

    @Test void endOfATestFailsItsWaiters() throws Exception {
        var shared = DevServer.start(Client.variable("SIDELOCK_BIN").orElse("sidelock"));
        var waiters = List.of(
            new FutureTask<>(() -> app.election(NAME).campaign("me")),
            new FutureTask<>(() -> app.lock(Request.of(NAME).durable().waitFor(Duration.ofHours(1)))));
        try (var server = new TestServer(DevServer.takeTurn(shared.url()))) {
            server.hold(Request.of(NAME));
            for (var waiter : waiters) new Thread(waiter).start();
            while (app.read(NAME).queueLength() < waiters.size()) Thread.sleep(5);
            assertFails(NAME + " (waiting)", server::assertNothingHeld);
        }
        for (var waiter : waiters) assertFails("draining: the test has ended", waiter::get);
        shared.use().close();
        assertFails("sidecar-unreachable", () -> new Client(shared.url(), null).election(NAME).campaign("late"));
    }

    @Test void refusalOfAProxyEndsAWait() throws Exception {
        try (var proxy = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"))) {
            new Thread(new FutureTask<Void>(() -> {
                for (int status = 503; ; status = 403) {
                    try (var socket = proxy.accept()) {
                        new Scanner(socket.getInputStream()).findWithinHorizon("\r\n\r\n", 0);
                        socket.getOutputStream().write(("HTTP/1.1 " + status + " No\r\nContent-Length: 0\r\n\r\n").getBytes());
                    }
                }
            })).start();
            assertFails("status 403", () -> new Client("http://127.0.0.1:" + proxy.getLocalPort()).election(NAME).campaign("me"));
        }
    }

    @Test void missingProgramIsReported() { assertFails("SIDELOCK_BIN", () -> DevServer.start("/no/such/program")); }

    @Test void fakeLockNeedsNoServer() throws Exception {
        var lock = new FakeLock(Map.of("a", 7L)).lock();
        lock.renew(null);
        assertEquals(7, lock.token());
        lock.close();
        assertFails("released", lock::check);

        var fake = new FakeLock(Map.of("a", 7L));
        var lost = fake.lock().lost();
        fake.lose();
        assertEquals("broken", lost.get().reason);
        assertFails("claim-lost", fake.lock()::release);
    }
}
