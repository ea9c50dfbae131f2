package dev.sidelock.spring.annotation;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.Client;
import dev.sidelock.Lock;
import dev.sidelock.LockException;
import dev.sidelock.Request;
import dev.sidelock.testing.Cluster;
import java.io.IOException;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.springframework.beans.factory.BeanCreationException;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.EnableAsync;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;

/** In a Spring context, against the sidecar in SIDELOCK_URL. */
@Timeout(120)
class WithLockTest {
    @Configuration @EnableAsync @EnableTransactionManagement @Import({WithLockPostProcessor.class, Orders.class, Transactions.class})
    static class App {}

    static class Orders {
        @WithLock("orders/#{#id}") public <T> T ship(String id, Callable<T> work) throws Exception { return work.call(); }

        @WithLock(value = "orders/#{#p0}", waitFor = "2m", priority = 3)
        public long token(String id) { return CurrentLock.get().token(); }

        @WithLock("orders/#{#p0}")
        public CompletableFuture<String> later(String id, Runnable entered, CompletableFuture<String> work) {
            entered.run();
            return work;
        }

        @WithLock(value = "orders/#{#p0}", maxHold = "3s") public void hang(String id) { CurrentLock.get().lost().join(); }

        @Async @WithLock("orders/#{#p0}") public void inBackground(String id, Runnable work) { work.run(); }

        @Transactional @WithLock("orders/#{#p0}") public void save(String id) {}

        @WithLock("orders/#{#mistyped}") public void mistyped(String id) { throw new AssertionError("ran"); }
    }

    static class Transactions extends AbstractPlatformTransactionManager {
        private static final long serialVersionUID = 1;
        transient Runnable onCommit;

        @Override protected Object doGetTransaction() { return this; }
        @Override protected void doBegin(Object transaction, TransactionDefinition definition) {}
        @Override protected void doCommit(DefaultTransactionStatus status) { onCommit.run(); }
        @Override protected void doRollback(DefaultTransactionStatus status) {}
    }

    static class ReturnsStream {
        @WithLock("x") public Stream<String> run() { return Stream.of(); }
    }

    static class ReturnsFuture {
        @WithLock("x") public Future<String> run() { return null; }
    }

    static class IsFinal {
        @WithLock("x") public final void run() {}
    }

    private final AnnotationConfigApplicationContext context = new AnnotationConfigApplicationContext(App.class);
    private final Orders orders = context.getBean(Orders.class);
    private final Client client = new Client();
    private final String id = UUID.randomUUID().toString(), name = "orders/" + id;

    @AfterEach void close() { context.close(); }

    private boolean isHeld() {
        try {
            return !client.read(name).holders().isEmpty();
        } catch (InterruptedException interrupted) {
            throw new AssertionError(interrupted);
        }
    }

    @Test void the_arguments_name_the_lock() throws Exception {
        orders.ship(id, () -> {
            var lock = CurrentLock.get();
            assertTrue(client.verify(name, lock.token()));
            assertEquals("Orders.ship", client.read(name).holders().get(0).app().get("call_site"));
            assertEquals("lock-held", assertThrows(LockException.class, () -> orders.ship(id, () -> "ran twice")).code);
            assertEquals("ran", orders.ship(id + "/other", () -> "ran"));
            assertEquals(lock, CurrentLock.get());
            return null;
        });
        assertFalse(isHeld());
        assertThrows(IllegalStateException.class, CurrentLock::get);
    }

    @Test void a_call_can_wait() throws Exception {
        var first = client.lock(Request.of(name));
        var token = CompletableFuture.supplyAsync(() -> orders.token(id));
        Cluster.awaitQueue(client, name, 1);
        first.release();
        assertTrue(token.get() > first.token());
    }

    @Test void a_method_loses_its_lock_after_its_longest_hold() {
        assertEquals("claim-lost", assertThrows(LockException.class, () -> orders.hang(id)).code);
    }

    @Test void a_checked_exception_passes() {
        assertThrows(IOException.class, () -> orders.ship(id, () -> { throw new IOException(); }));
        assertFalse(isHeld());
    }

    @Test void a_future_is_locked_for_its_whole_run() throws Exception {
        var entered = new CompletableFuture<Lock>();
        var work = new CompletableFuture<String>();
        var result = orders.later(id, () -> entered.complete(CurrentLock.get()), work);
        entered.get();
        assertThrows(LockException.class, () -> orders.ship(id, () -> "ran twice"));
        work.complete("done");
        assertEquals("done", result.get());
        assertFalse(isHeld());
    }

    @Test void the_lock_lies_inside_async_and_outside_a_transaction() throws Exception {
        var atCommit = new CompletableFuture<Boolean>();
        context.getBean(Transactions.class).onCommit = () -> atCommit.complete(isHeld());
        orders.save(id);
        assertTrue(atCommit.get());
        var inBackground = new CompletableFuture<Boolean>();
        var caller = Thread.currentThread();
        orders.inBackground(id, () -> inBackground.complete(Thread.currentThread() != caller && CurrentLock.get() != null && isHeld()));
        assertTrue(inBackground.get());
    }

    @Test void a_release_from_elsewhere_signals_the_method_and_waits_for_it() throws Exception {
        assertNull(orders.ship(id, () -> {
            var lock = CurrentLock.get();
            var hook = CompletableFuture.runAsync(lock::release);
            assertEquals("released", lock.lost().get().reason);
            assertTrue(isHeld() && !hook.isDone());
            lock.check();
            return "went on";
        }));
        assertFalse(isHeld());
    }

    @Test void a_loss_signals_the_method_and_fails_the_call() {
        assertEquals("broken", assertThrows(LockException.class, () -> orders.ship(id, () -> {
            Cluster.breakLock(name, true);
            return CurrentLock.get().lost().get();
        })).reason);
    }

    @Test void what_the_lock_cannot_cover_is_refused() {
        for (var bean : List.of(ReturnsStream.class, ReturnsFuture.class, IsFinal.class)) {
            var error = assertThrows(BeanCreationException.class, () -> new AnnotationConfigApplicationContext(App.class, bean));
            assertTrue(error.getMessage().contains("@WithLock on " + bean.getName() + ".run"), error.getMessage());
        }
        assertThrows(IllegalStateException.class, () -> orders.ship(id, () -> Stream.of(1)));
        assertTrue(assertThrows(IllegalStateException.class, () -> orders.mistyped(id)).getMessage().contains("#mistyped is null"));
    }
}
