package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.testing.Deployment;
import java.net.StandardSocketOptions;
import java.nio.file.Path;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.logging.Logger;
import jdk.net.ExtendedSocketOptions;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.io.TempDir;

/** The apps run in deployments of their own, because a process logs a broken stream only once a minute. */
@Timeout(120)
class DeadConnectionTest {
    @Test @EnabledOnOs({OS.LINUX, OS.MAC}) void keep_alive_finds_a_dead_peer_within_30_seconds() throws Exception {
        for (var url : List.of("http://127.0.0.1:1", "https://127.0.0.1:1")) {
            try (var connection = new Client(url).keeper().sidecar.transport.open()) { // never connected
                assertTrue(connection.option(StandardSocketOptions.SO_KEEPALIVE));
                assertTrue(connection.option(ExtendedSocketOptions.TCP_KEEPIDLE)
                    + connection.option(ExtendedSocketOptions.TCP_KEEPINTERVAL) * connection.option(ExtendedSocketOptions.TCP_KEEPCOUNT) < 30);
            }
        }
    }

    @Test void a_refused_connection_is_not_taken_for_a_silent_one(@TempDir Path folder) {
        var url = "unix:" + folder.resolve("missing");
        var error = assertThrows(LockException.class, () -> new Client(url).lock(Request.of("refused")));
        assertTrue(error.detail.contains(url), error.detail);
    }

    @Test void a_broken_stream_is_logged_but_not_an_idle_close() throws Exception { Deployment.run(Deployment.load(it -> true), Holding.class); }

    @Test void an_observer_logs_a_broken_stream_and_goes_on() throws Exception { Deployment.run(Deployment.load(it -> true), Observing.class); }

    abstract static class App implements Callable<Void> {
        final String name = "dead/" + UUID.randomUUID();
        final List<String> warnings = new CopyOnWriteArrayList<>();

        abstract void run(Relay relay) throws Exception;

        @Override public Void call() throws Exception {
            var logger = Logger.getLogger("dev.sidelock");
            try (var relay = new Relay(text -> text, text -> text)) {
                logger.setFilter(line -> line.getMessage().contains(relay.url()) && warnings.add(line.getMessage()));
                run(relay);
                while (warnings.isEmpty()) Thread.sleep(10);
                assertTrue(warnings.size() == 1 && warnings.get(0).contains("has broken"), warnings.toString());
                return null;
            } finally {
                logger.setFilter(null);
            }
        }
    }

    static class Holding extends App {
        @Override void run(Relay relay) throws Exception {
            var client = relay.client();
            client.lock(Request.of(name)).release();
            for (var idle = client.keeper().stream(); !idle.isClosed();) client.close();
            client.lock(Request.of(name)).release();
            assertEquals(List.of(), warnings);
            relay.reset();
        }
    }

    static class Observing extends App {
        @Override void run(Relay relay) throws Exception {
            var leaders = new LinkedBlockingQueue<String>();
            var observer = Threads.POOL.submit(() -> {
                relay.client().election(name).observe(leader -> leaders.add(leader.map(Holder::value).orElse("nobody")));
                return null;
            });
            assertEquals("nobody", leaders.take());
            relay.reset();
            try (var lead = new Client().election(name).campaign("next")) {
                assertEquals("next", leaders.take());
                lead.check();
            } finally {
                observer.cancel(true);
            }
        }
    }
}
