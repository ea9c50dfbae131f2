package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.testing.Cluster;
import java.io.FileInputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.io.TempDir;

@Timeout(300)
class WaitQueueTest {
    private static final int FILES_MAX = 256;

    /** Its soft limit is 4, and its hard limit 6. */
    private final WaitQueue queue = new WaitQueue(8);

    private List<WaitQueue.Ticket> enter(String key) { return Stream.generate(() -> queue.enter(key, false)).limit(8).toList(); }

    private List<Integer> admitted(List<WaitQueue.Ticket> tickets) {
        return IntStream.range(0, tickets.size()).filter(index -> queue.isAdmitted(tickets.get(index))).boxed().toList();
    }

    @Test void calls_for_one_lock_go_in_order_and_delay_no_other_lock() {
        List<WaitQueue.Ticket> busy = enter("busy"), other = enter("other");
        assertEquals(List.of(0, 1, 2, 3), admitted(busy));
        assertEquals(List.of(0), admitted(other));
        Stream.of(busy.get(4), busy.get(0), other.get(0)).forEach(queue::leave);
        assertEquals(List.of(1, 2, 3, 5), admitted(busy));
        assertEquals(List.of(1), admitted(other));
    }

    @Test void only_a_call_in_a_block_passes_the_hard_limit() {
        List<WaitQueue.Ticket> urgent = enter(null), other = enter("other");
        assertEquals(List.of(0, 1, 2, 3, 4, 5), admitted(urgent));
        assertEquals(List.of(), admitted(other));
        var nested = queue.enter("other", true);
        assertTrue(nested.turn().isDone());
        Stream.of(nested, urgent.get(6), other.get(0), urgent.get(0), urgent.get(1)).forEach(queue::leave);
        assertEquals(List.of(2, 3, 4, 5, 7), admitted(urgent));
        assertEquals(List.of(1), admitted(other));
    }

    @Test @EnabledOnOs(OS.LINUX) void a_holder_outlasts_many_waiters_and_a_lack_of_files(@TempDir Path folder) throws Exception {
        Path log = folder.resolve("log"), tokenFile = Files.writeString(folder.resolve("token"), "secret");
        var app = new ProcessBuilder("sh", "-c", "ulimit -n " + FILES_MAX + " && exec \"$@\"", "sh",
            Path.of(System.getProperty("java.home"), "bin", "java").toString(), "-XX:TieredStopAtLevel=1",
            "-XX:-UseContainerSupport", // which opens and closes files at any time
            "-cp", System.getProperty("java.class.path"), App.class.getName(), tokenFile.toString())
            .redirectErrorStream(true).redirectOutput(log.toFile()).start();
        try {
            assertEquals(0, app.waitFor(), Files.readString(log));
        } finally {
            app.destroyForcibly();
        }
    }

    static final class App {
        public static void main(String[] arguments) throws Exception {
            var client = new Client(Cluster.sharedUrl(), Path.of(arguments[0]));
            var name = "files/" + Sidecar.newId();
            var request = Request.of(name).waitForever();
            var held = client.lock(request);
            var waiters = Stream.generate(() -> client.withLockAsync(request, CompletableFuture::completedFuture)).limit(600).toList();
            Cluster.awaitQueue(client, name, FILES_MAX / 2);
            var late = assertThrows(LockException.class, () -> client.lock(request.waitFor(Duration.ofMillis(10))));
            assertTrue(late.code.equals("wait-timeout") && late.detail.contains("open files"), late.getMessage());

            awaitRenewal(held); // loads the classes, each from a file
            var files = new ArrayList<FileInputStream>();
            LockException exhausted = null;
            while (exhausted == null) { // an idle connection may close in between
                try {
                    openAll(files);
                    client.keeper().sidecar.transport.open().close();
                } catch (LockException error) {
                    exhausted = error;
                }
            }
            awaitRenewal(held);
            for (var file : files) file.close();
            assertTrue(exhausted.detail.contains("limit on open files"), exhausted.detail);
            assertFalse(exhausted.detail.contains("start"), exhausted.detail);

            waiters.subList(0, 580).forEach(waiter -> waiter.cancel(false));
            held.release();
            for (var waiter : waiters.subList(580, 600)) waiter.get();
        }

        private static void openAll(List<FileInputStream> files) {
            try {
                while (true) files.add(new FileInputStream("/dev/null"));
            } catch (IOException exhausted) { /* as planned */ }
        }

        private static void awaitRenewal(Lock lock) throws InterruptedException {
            for (long first = lock.deadline(); lock.deadline() == first; Thread.sleep(20)) lock.check();
        }
    }
}
