package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.TraceFlags;
import io.opentelemetry.api.trace.TraceState;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** What is special in Java, against the sidecar in SIDELOCK_URL. clients/conformance has what all languages share. */
@Timeout(120)
class ClientTest {
    private final Client client = new Client();
    private final String name = "java/a b+ü%/" + UUID.randomUUID();
    private final Request request = Request.of(name);

    private void awaitFree() throws InterruptedException { client.lock(request.waitFor(Duration.ofMinutes(1))).release(); }

    @Test void a_claim_joins_the_current_trace_of_opentelemetry() throws Exception {
        var traceId = Sidecar.newId();
        var span = Span.wrap(SpanContext.create(traceId, "0123456789abcdef", TraceFlags.getSampled(), TraceState.getDefault()));
        Callable<Lock> take = () -> client.lock(request);
        var lock = io.opentelemetry.context.Context.root().with(span).wrap(take).call();
        var sidecar = Keeper.shared(Client.variable("SIDELOCK_URL").orElse("http://127.0.0.1:5625"), null).sidecar;
        var why = Json.write(sidecar.ask("GET", Sidecar.lockPath(name) + "/why?consistency=linearizable", ""));
        lock.release();
        assertTrue(why.contains(traceId), why);
    }

    @Test void a_refusal_has_the_holder_and_the_trace_id_also_after_serialization() throws Exception {
        var refusal = client.withLock(request.owner("billing"), lock -> assertThrows(LockException.class, () -> client.lock(request)));
        var bytes = new ByteArrayOutputStream();
        try (var output = new ObjectOutputStream(bytes)) {
            output.writeObject(refusal);
        }
        var copy = (LockException) new ObjectInputStream(new ByteArrayInputStream(bytes.toByteArray())).readObject();
        assertEquals(List.of("billing", ProcessHandle.current().pid()), List.of(copy.holder.owner(), copy.holder.pid()));
        assertEquals("lock-held: " + copy.detail + " (trace " + copy.traceId + ")", copy.getMessage());
    }

    @Test void a_loss_that_the_sidecar_answers_has_the_trace_id() {
        var loss = assertThrows(LockException.class, () -> client.renew("unknown", null));
        assertEquals("claim-lost: not-found (trace " + loss.traceId + ")", loss.getMessage());
    }

    @Test void a_holder_shows_its_thread_and_call_site() throws Exception {
        var app = client.withLock(request, lock -> client.read(name).holders().get(0).app());
        assertEquals(Thread.currentThread().getName(), app.get("thread"));
        assertTrue(app.get("call_site").startsWith("ClientTest.java:"), app.toString());
    }

    @Test void a_block_passes_a_checked_exception_on_and_releases() throws Exception {
        assertThrows(IOException.class, () -> client.runWithLock(request, lock -> { throw new IOException(); }));
        awaitFree();
    }

    @Test void the_longest_duration_is_a_valid_wait() throws Exception {
        assertTrue(client.withLock(request.waitFor(ChronoUnit.FOREVER.getDuration()), Lock::token) > 0);
    }

    @Test void only_the_same_thread_enters_again_and_each_lock_counts_once() throws Exception {
        try (var outer = client.lock(request.reentrant())) {
            var inner = new Client().lock(request.mode("exclusive").reentrant());
            inner.release();
            inner.release();
            assertTrue(client.verify(name, outer.token()));
            var elsewhere = new FutureTask<>(() -> client.tryLock(request.reentrant()));
            new Thread(elsewhere).start();
            assertFalse(elsewhere.get().isPresent());
        }
        awaitFree();
    }

    @Test void an_interrupt_at_any_moment_leaves_no_claim_and_harms_no_other() throws Exception {
        var forAnHour = request.ttl(Duration.ofHours(1)).waitForever();
        try (var other = client.lock(Request.of(name + "/other"))) {
            for (var kind : List.of(forAnHour, forAnHour.durable())) {
                for (long nanos = 50_000; nanos < 20_000_000; nanos += nanos / 2) {
                    var thread = new Thread(new FutureTask<>(() -> {
                        client.lock(kind).release();
                        return null;
                    }));
                    thread.start();
                    LockSupport.parkNanos(nanos);
                    thread.interrupt();
                    thread.join();
                }
            }
            awaitFree();
            other.check();
        }
    }
}
