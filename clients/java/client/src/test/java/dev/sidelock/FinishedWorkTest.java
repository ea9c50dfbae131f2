package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;

/** No exception makes an app repeat work that has begun. */
@Timeout(120)
class FinishedWorkTest {
    private final String name = "finished/" + UUID.randomUUID();

    private Request request(String form) { return Request.of(name + "/" + form).waitForever(); }

    @Test void every_form_logs_a_failed_release_and_succeeds() throws Exception {
        var logger = Logger.getLogger("dev.sidelock");
        var logged = new CopyOnWriteArrayList<String>();
        logger.setFilter(line -> line.getMessage().contains(name) && logged.add(line.getMessage()));
        try (var relay = new Relay(sent -> sent.replace("DELETE /", "PATCH /"), answer -> answer)) {
            var client = relay.client();
            assertEquals("done", client.withLock(request("block"), lock -> "done"));
            assertEquals("done", client.withLockAsync(request("async"), lock -> CompletableFuture.completedFuture("done")).get());
            client.lock(request("resource")).close();
            Lease.tryFor(client, request("lease"), Duration.ofHours(1)).orElseThrow().finish(Duration.ZERO);
            assertEquals(4, logged.stream().filter(line -> line.contains("release failed")).count(), logged.toString());
            assertThrows(LockException.class, client.lock(request("explicit"))::release);
        } finally {
            logger.setFilter(null);
        }
    }

    @Test void a_sidecar_that_has_forgotten_the_claim_fails_no_finished_block() throws Exception {
        try (var relay = new Relay(sent -> sent.replaceAll("^DELETE /v1/claims/\\S+", "GET /v1/claims/unknown"), answer -> answer)) {
            assertEquals("not-found", assertThrows(LockException.class, relay.client().lock(request("explicit"))::release).reason);
            assertEquals("done", relay.client().withLock(request("block"), lock -> "done"));
        }
    }

    @Test void the_refusal_of_a_nested_call_is_retryable_only_inside_the_block() throws Exception {
        var client = new Client();
        Request outer = request("outer"), busy = Request.of(name + "/outer");
        var refusal = client.withLock(outer, lock -> assertThrows(LockException.class, () -> client.lock(busy)));
        assertTrue(refusal.retryable);
        for (var form : List.<Executable>of(
                () -> client.withLock(outer, lock -> client.lock(busy)),
                () -> client.withLock(outer, lock -> client.lockAsync(busy).get()),
                () -> client.withLock(outer, lock -> CompletableFuture.failedFuture(refusal)).get(),
                () -> client.withLockAsync(outer, lock -> client.lockAsync(busy)).get())) {
            var thrown = assertThrows(Exception.class, form);
            var error = (LockException) (thrown.getCause() == null ? thrown : thrown.getCause());
            assertEquals("lock-held", error.code);
            assertFalse(error.retryable);
        }
    }
}
