package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.Arrays;
import java.util.UUID;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Nothing that happens to the thread of a stream closes that stream. */
@Timeout(120)
class StreamTest {
    /** Its parser throws a real {@link Error}, at a point that a test can choose. */
    private static final String TOO_DEEP = "{\"a\":" + "[".repeat(1_000_000);

    private final String name = "stream/" + UUID.randomUUID();
    /** The relay sends these chunks once, before the next keep-alive comment of a stream. */
    private final AtomicReference<String> added = new AtomicReference<>("");
    private final AtomicInteger streams = new AtomicInteger();

    @Test void an_error_on_its_thread_leaves_the_stream_open() throws Exception { assertReadsOn(this::overflowStack); }

    @Test void an_interrupt_leaves_the_stream_open() throws Exception { assertReadsOn(this::interruptReaders); }

    private String overflowStack() {
        assertThrows(StackOverflowError.class, () -> Json.read(TOO_DEEP));
        return chunk(TOO_DEEP);
    }

    private String interruptReaders() {
        var threads = Thread.getAllStackTraces().entrySet().stream()
            .filter(it -> Arrays.stream(it.getValue()).anyMatch(frame -> frame.getClassName().equals(ClientStream.class.getName())))
            .map(it -> it.getKey())
            .toList();
        assertFalse(threads.isEmpty());
        threads.forEach(Thread::interrupt);
        return "";
    }

    /** The fault returns chunks for the stream. An event follows them that only the stream can bring, and the sidecar knows nothing of. */
    private void assertReadsOn(Threads.Call<String> fault) throws Exception {
        try (var relay = relay()) {
            var lock = relay.client().lock(Request.of(name).ttl(Duration.ofMinutes(5)));
            added.set(fault.run() + chunk("{\"claim_id\":\"" + lock.claimId() + "\",\"state\":\"expired\",\"reason\":\"witness\"}"));
            assertEquals("witness", lock.lost().get(1, TimeUnit.MINUTES).reason);
            assertEquals(1, streams.get());
            assertTrue(new Client().verify(name, lock.token()));
        }
    }

    private Relay relay() throws IOException {
        return new Relay(
            request -> {
                if (request.contains("/events")) streams.incrementAndGet();
                return request;
            },
            answer -> answer.matches("(?s)\\p{XDigit}+\r\n:.*") ? added.getAndSet("") + answer : answer);
    }

    private static String chunk(String data) {
        var event = "data: " + data + "\n\n";
        return Integer.toHexString(event.length()) + "\r\n" + event + "\r\n";
    }
}
