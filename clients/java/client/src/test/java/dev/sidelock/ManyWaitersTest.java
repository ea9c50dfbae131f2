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
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.io.TempDir;

@Timeout(300)
class ManyWaitersTest {
    private static final int FILES_MAX = 256;

    @Test void requests_get_slots_in_order() {
        var limit = new ConnectionLimit(2);
        var slots = Stream.generate(limit::enter).limit(5).toList();
        limit.leave(slots.get(2), false);
        limit.leave(slots.get(0), true);
        assertEquals(List.of(true, true, false, true, false), slots.stream().map(CompletableFuture::isDone).toList());
        Stream.of(1, 3, 4).forEach(index -> limit.leave(slots.get(index), true));
        assertEquals(List.of(true, true, false), Stream.generate(limit::enter).limit(3).map(CompletableFuture::isDone).toList());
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
            Cluster.awaitQueue(client, name, waiters.size());
            client.lock(Request.of(name + "/free").waitForever()).release();
            assertTrue(client.tryLock(Request.of(name)).isEmpty());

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
            client.keeper().sidecar.transport.closeIdle();
            openAll(files);
            awaitRenewal(held);
            for (var file : files) file.close();
            assertTrue(exhausted.detail.contains("limit on open files"), exhausted.detail);
            assertFalse(exhausted.detail.contains("start"), exhausted.detail);

            waiters.subList(0, 580).forEach(waiter -> waiter.cancel(false));
            Cluster.awaitQueue(client, name, 20);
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
