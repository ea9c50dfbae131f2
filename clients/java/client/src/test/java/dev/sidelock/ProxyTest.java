package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.testing.Cluster;
import java.time.Duration;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.UnaryOperator;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** The client behind proxies. */
@Timeout(120)
class ProxyTest {
    private static final Pattern EVENT_CHUNK = Pattern.compile("(?s)\\p{XDigit}+\r\n(event:[^\r]*)\r\n");

    private final String name = "proxy/" + UUID.randomUUID();

    /** Gives each byte of an event a chunk of its own. */
    private static String recut(String answer) {
        return EVENT_CHUNK.matcher(answer).replaceAll(chunk -> chunk.group(1).replaceAll("(?s).", "1;x=y\r\n$0\r\n"));
    }

    @Test void a_loss_passes_a_proxy_that_refuses_http_1_0_and_cuts_chunks_anew() throws Exception {
        try (var relay = new Relay(request -> request.contains(" HTTP/1.0\r\n") ? "refused\r\n\r\n" : request, ProxyTest::recut)) {
            var lock = relay.client().lock(Request.of(name));
            var observed = new LinkedBlockingQueue<Boolean>();
            var observer = Threads.POOL.submit(() -> {
                relay.client().election(name).observe(leader -> observed.add(leader.isPresent()));
                return null;
            });
            while (!observed.take()) continue; // only a stream can bring this
            observer.cancel(true);
            Cluster.breakLock(name, true);
            assertEquals("broken", lock.lost().get().reason);
        }
    }

    /** The relay holds the grant back, which to the sidecar is the same as a frozen process. */
    @Test void a_wait_goes_on_if_its_grant_has_expired_unread() throws Exception {
        var request = Request.of(name).waitFor(Duration.ofMinutes(1)).ttl(Duration.ofSeconds(3));
        var between = new CompletableFuture<Long>();
        UnaryOperator<String> holdBack = answer -> {
            if (answer.startsWith("HTTP/1.1 201") && !between.isDone())
                between.complete(new Client().withLockAsync(request, lock -> CompletableFuture.completedFuture(lock.token())).join());
            return answer;
        };
        try (var relay = new Relay(UnaryOperator.identity(), holdBack); var lock = relay.client().lock(request)) {
            assertTrue(lock.token() > between.get());
        }
    }

    @Test void a_proxy_that_buffers_the_stream_is_named_also_in_a_wait_without_limit() throws Exception {
        try (var relay = new Relay(request -> request, answer -> answer.contains("text/event-stream") ? null : answer)) {
            var error = assertThrows(LockException.class, () -> relay.client().lock(Request.of(name).waitForever()));
            assertEquals("sidecar-unreachable", error.code);
            assertTrue(error.detail.contains("proxy"), error.detail);
        }
    }
}
