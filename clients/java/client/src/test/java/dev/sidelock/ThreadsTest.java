package dev.sidelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.testing.Cluster;
import dev.sidelock.testing.Deployment;
import java.lang.ref.Reference;
import java.lang.ref.WeakReference;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** What the package's threads know of their callers, and when they end. Apps in a deployment start with no threads. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ThreadsTest {
    private final Client client = new Client();
    private final String name = "threads/" + UUID.randomUUID();
    private final Request request = Request.of(name);

    /** Starts each kind of thread, and leaves a durable lock to another process. */
    static class App implements Callable<Client> {
        @Override public Client call() throws Exception {
            var client = new Client();
            var request = Request.of("deployed/" + UUID.randomUUID());
            client.runWithLock(request, lock -> client.tryLockAsync(request).get());
            client.withLockAsync(request, CompletableFuture::completedFuture).get();
            client.lock(request.durable().ttl(Duration.ofHours(1)));
            return client;
        }
    }

    /** Returns what the work and the callbacks of a later caller see. */
    static class TwoTenants implements Callable<List<Object>> {
        private final InheritableThreadLocal<String> tenant = new InheritableThreadLocal<>();

        @Override public List<Object> call() throws Exception {
            var app = new App();
            var request = Request.of("tenants/" + UUID.randomUUID());
            var own = Thread.currentThread().getContextClassLoader();
            tenant.set("first");
            Thread.currentThread().setContextClassLoader(new URLClassLoader("first", new URL[0], own));
            try (var shared = app.call()) {
                tenant.remove();
                Thread.currentThread().setContextClassLoader(new URLClassLoader("second", new URL[0], own));
                var inWork = shared.withLockAsync(request, lock -> CompletableFuture.completedFuture(context())).get();
                var lock = shared.lock(request);
                var inCallback = lock.lost().thenApply(loss -> context());
                var seen = new CompletableFuture<String>(); // a wait for inCallback itself could run the callback
                inCallback.thenAccept(seen::complete);
                Cluster.breakLock(lock.tokens().keySet().iterator().next(), true);
                return List.of(inWork, seen.get());
            }
        }

        private String context() {
            var loader = Thread.currentThread().getContextClassLoader();
            return "tenant " + tenant.get() + ", loader " + (loader == Client.class.getClassLoader() ? "of the package" : loader.getName());
        }
    }

    private static Reference<ClassLoader> deploy(ClassLoader loader) throws Exception {
        Deployment.run(loader, App.class);
        return new WeakReference<>(loader);
    }

    private static void awaitCollection(Reference<?> loader) throws InterruptedException {
        for (System.gc(); !loader.refersTo(null); System.gc()) Thread.sleep(500);
    }

    private static List<Thread> threadsOf(ClassLoader loader) {
        return Thread.getAllStackTraces().keySet().stream().filter(thread -> thread.getContextClassLoader() == loader).toList();
    }

    @Test void work_and_callbacks_have_nothing_of_an_earlier_caller() throws Exception {
        assertEquals(List.of("tenant null, loader second", "tenant null, loader of the package"),
            Deployment.run(Deployment.load(entry -> true), TwoTenants.class));
    }

    @Test void an_idle_deployment_is_collected_while_a_held_lock_and_a_durable_waiter_keep_their_stream() throws Exception {
        var first = client.lock(request);
        try (var relay = new Relay(text -> text, text -> text)) {
            var waiter = relay.client().lockAsync(request.durable().ttl(Duration.ofHours(1)).waitForever());
            Cluster.awaitQueue(client, name, 1);
            var streamOfWaiter = Keeper.shared(relay.url(), null).stream();
            relay.client().lock(Request.of(name + "/short")).release();
            awaitCollection(deploy(Deployment.load(entry -> true)));
            assertFalse(streamOfWaiter.isClosed());
            first.release();
            waiter.get().release();
        }
    }

    @Test void a_thread_does_not_keep_the_code_that_started_it() throws Exception {
        var pool = Pool.unbounded();
        var end = new CompletableFuture<Void>();
        awaitCollection(callFromDeployment(() -> pool.execute(end::join)));
        assertEquals(1, pool.getPoolSize());
        end.complete(null);
    }

    static class CallingApp implements Callable<Consumer<Runnable>> {
        @Override public Consumer<Runnable> call() { return call -> call.run(); }
    }

    @SuppressWarnings("unchecked")
    private static Reference<ClassLoader> callFromDeployment(Runnable call) throws Exception {
        var loader = Deployment.load(entry -> true);
        ((Consumer<Runnable>) Deployment.run(loader, CallingApp.class)).accept(call);
        return new WeakReference<>(loader);
    }

    @Test void close_ends_the_threads() throws Exception {
        var loader = Deployment.load(entry -> true);
        var deployed = (AutoCloseable) Deployment.run(loader, App.class);
        assertFalse(threadsOf(loader).isEmpty());
        // A thread that is still busy at one close ends with the next. Without any, the first threads end after 5 s, the last after 15.
        long began = System.nanoTime();
        for (deployed.close(); !threadsOf(loader).isEmpty(); deployed.close()) Thread.sleep(10);
        assertTrue(System.nanoTime() - began < Threads.IDLE_MAX.toNanos());
    }

    @Test void close_ends_no_lock_and_no_wait_and_a_later_call_connects_again() throws Exception {
        try (var relay = new Relay(text -> text, text -> text)) {
            var own = relay.client();
            var first = own.lock(request);
            var waiter = own.lockAsync(request.waitForever());
            Cluster.awaitQueue(client, name, 1);
            var keeper = Keeper.shared(relay.url(), null);
            var stream = keeper.stream();
            own.close();
            assertSame(stream, keeper.stream());
            first.release();
            waiter.get().close();
            while (!stream.isClosed()) own.close();
            own.withLockAsync(request, CompletableFuture::completedFuture).get();
        }
    }

    @Test void a_durable_lock_reports_its_deadline_to_a_callback_that_comes_later() throws Exception {
        var lock = client.lock(request.durable().ttl(Duration.ofSeconds(3)));
        assertEquals("deadline-passed", lock.lost().get().reason);
    }

    /** Tests of an app replace these, for example with Mockito. Nobody can replace System.nanoTime. */
    @Test void the_package_reads_no_clock_that_an_app_can_fake() throws Exception {
        var wallClocks = Pattern.compile("currentTimeMillis|java/time/(Clock|Instant|\\w+DateTime)|java/util/(Date|Calendar|Timer)");
        try (var files = Files.list(Path.of(Client.class.getResource("Client.class").toURI()).getParent())) {
            for (var file : files.toList()) {
                var use = wallClocks.matcher(Files.readString(file, StandardCharsets.ISO_8859_1));
                assertNull(use.find() ? use.group() : null, file.toString());
            }
        }
    }
}
