package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Blocks that are not a lambda. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class BlockTest {
    private final Client client = new Client();
    private final String name = "block/" + UUID.randomUUID();
    private final Request request = Request.of(name);

    @Test void a_block_outlives_the_one_in_which_it_began() throws Exception {
        var block = client.withLock(Request.of(name + "/outer"), lock -> Block.begin(client, request));
        assertTrue(client.verify(name, block.lock().token()));
        block.close();
        block.close();
        client.lock(request).release();
        assertThrows(IllegalStateException.class, () -> block.cover(new CompletableFuture<>()));
    }

    @Test void the_lock_stays_until_the_close_and_the_last_future() throws Exception {
        CompletableFuture<String> first = new CompletableFuture<>(), second = new CompletableFuture<>();
        var block = Block.begin(client, request);
        var firstResult = block.cover(first);
        assertFalse(block.awaitFutures(Duration.ZERO));
        first.complete("first");
        assertEquals("first", firstResult.get());
        assertTrue(block.awaitFutures(Duration.ZERO));
        var secondResult = block.cover(second);
        block.close();
        block.lock().check();
        second.complete("second");
        assertEquals("second", secondResult.get());
        client.lock(request).release();
    }

    @Test void work_that_was_asked_to_stop_may_commit_until_the_lock_is_freed() throws Exception {
        try (var block = Block.begin(client, request)) {
            var lock = block.lock();
            lock.signal("released");
            assertThrows(LockException.class, lock::check);
            lock.checkNotLost();
            Threads.POOL.submit(() -> lock.stopAndFree("released", Duration.ZERO)).get();
            assertEquals("released", assertThrows(LockException.class, lock::checkNotLost).reason);
        }
    }
}
