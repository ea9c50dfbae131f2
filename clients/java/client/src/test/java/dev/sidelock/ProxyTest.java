package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.testing.Cluster;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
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

    @Test void the_429_of_a_proxy_is_an_outage() throws Exception {
        var bodies = new LinkedBlockingQueue<>(List.of("<html>", "<html>", "{\"code\": \"rate_limited\"}"));
        try (var relay = new Relay(sent -> sent.startsWith("PUT") && !bodies.isEmpty() ? Relay.refusal(429, bodies.poll()) : sent, it -> it)) {
            var error = assertThrows(LockException.class, () -> relay.client().tryLock(Request.of(name)));
            assertTrue(error.code.equals("sidecar-unreachable") && error.retryable, error.getMessage());
            relay.client().lock(Request.of(name).waitForever()).release();
            assertTrue(bodies.isEmpty());
        }
    }

    @Test void an_address_with_a_path_is_refused() {
        for (var url : List.of("https://127.0.0.1/team-a", "http://127.0.0.1:1/team-a"))
            assertEquals("invalid-request", assertThrows(LockException.class, () -> new Client(url)).code);
    }

    @Test void a_sidecar_without_streams_for_clients_ends_a_wait() throws Exception {
        try (var relay = new Relay(sent -> sent.replace("/v1/clients/", "/v1/unknown/"), answer -> answer)) {
            var error = assertThrows(LockException.class, () -> relay.client().lock(Request.of(name).waitForever()));
            assertEquals("sidecar-unreachable", error.code);
            assertFalse(error.retryable);
            assertTrue(error.detail.contains("older than 0.2.0"), error.detail);
        }
    }

    @Test void one_stream_that_stays_silent_is_replaced() throws Exception {
        var streams = new AtomicInteger();
        try (var relay = new Relay(sent -> sent.contains("/events") && streams.incrementAndGet() == 1 ? null : sent, answer -> answer)) {
            relay.client().lock(Request.of(name).waitForever()).release();
            assertEquals(2, streams.get());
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
