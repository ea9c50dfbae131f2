package dev.sidelock.spring.annotation;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.Client;
import dev.sidelock.Lock;
import dev.sidelock.LockException;
import dev.sidelock.testing.Cluster;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Against the Postgres in PGHOST and the sidecar in SIDELOCK_URL. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class TransactionTest {
    private static final AnnotationConfigApplicationContext CONTEXT = new AnnotationConfigApplicationContext(Shop.class);
    private static final JdbcTemplate DATABASE = new JdbcTemplate(CONTEXT.getBean(DataSource.class));
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();

    private final Shop.Locked locked = CONTEXT.getBean(Shop.Locked.class);
    private final Client client = new Client();
    private final String name = "stock/" + UUID.randomUUID();

    enum Nesting {
        ONE_METHOD, TRANSACTION_OUTSIDE, BOTH_AND_OUTSIDE, TRANSACTION_INSIDE, REQUIRES_NEW, ASYNC, FUTURE, FUTURE_IN_TRANSACTION
    }

    @BeforeAll static void createTable() { DATABASE.execute("create table stock (name text primary key, count int)"); }

    @BeforeEach void insertRow() { DATABASE.update("insert into stock values (?, 0)", name); }

    @AfterAll static void close() {
        THREADS.shutdownNow();
        CONTEXT.close();
    }

    private int count() { return DATABASE.queryForObject("select count from stock where name = ?", Integer.class, name); }

    /** Loses updates unless a lock covers both statements and the commit. */
    private int add() { return DATABASE.update("update stock set count = ? where name = ?", count() + 1, name); }

    private int holders() { return Shop.run(() -> client.read(name).holders().size()); }

    private static <T> T transaction(Callable<T> work) { return transaction(Propagation.REQUIRED, work); }

    private static <T> T transaction(Propagation propagation, Callable<T> work) {
        var template = new TransactionTemplate(CONTEXT.getBean(PlatformTransactionManager.class));
        template.setPropagationBehavior(propagation.value());
        return template.execute(status -> Shop.run(work));
    }

    private <T> T run(Nesting nesting, Callable<T> work) throws Exception {
        try {
            return switch (nesting) {
                case ONE_METHOD -> locked.transactional(name, work);
                case TRANSACTION_OUTSIDE -> transaction(() -> locked.plain(name, work));
                case BOTH_AND_OUTSIDE -> transaction(() -> locked.transactional(name, work));
                case TRANSACTION_INSIDE -> locked.plain(name, () -> transaction(work));
                case REQUIRES_NEW -> transaction(() -> locked.requiresNew(name, work));
                case ASYNC -> locked.async(name, work).get();
                case FUTURE -> locked.future(name, () -> completedFuture(work.call())).get();
                case FUTURE_IN_TRANSACTION -> transaction(() -> locked.future(name, () -> completedFuture(work.call()))).get();
            };
        } catch (ExecutionException failed) {
            throw (Exception) failed.getCause();
        }
    }

    private static void beforeCommit(Callable<?> work) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override public void beforeCommit(boolean readOnly) { Shop.run(work); }
        });
    }

    /** Returns when the package knows of the loss. */
    private Object lose(Lock lock) throws Exception {
        Cluster.breakLock(name, true);
        assertEquals("broken", lock.lost().get().reason);
        return null;
    }

    private Object addAndLose() throws Exception {
        add();
        return lose(CurrentLock.get());
    }

    private void assertRolledBack(Callable<?> call) {
        assertEquals("broken", assertThrows(LockException.class, call::call).reason);
        assertEquals(0, count());
    }

    @ParameterizedTest @EnumSource void no_update_is_lost(Nesting nesting) throws Exception {
        Callable<Void> worker = () -> {
            for (int round = 0; round < 5; round++)
                run(nesting, () -> {
                    var token = CurrentLock.get().token();
                    beforeCommit(() -> {
                        assertTrue(client.verify(name, token), "released before the commit");
                        return null;
                    });
                    return add();
                });
            return null;
        };
        for (var done : THREADS.invokeAll(Collections.nCopies(4, worker))) done.get();
        assertEquals(20, count());
        assertEquals(0, holders());
    }

    @ParameterizedTest @EnumSource void a_loss_in_the_method_rolls_back(Nesting nesting) {
        assertRolledBack(() -> run(nesting, this::addAndLose));
    }

    @ParameterizedTest @EnumSource void a_loss_just_before_the_commit_rolls_back(Nesting nesting) {
        assertRolledBack(() -> run(nesting, () -> {
            var lock = CurrentLock.get();
            beforeCommit(() -> lose(lock));
            return add();
        }));
    }

    @Test void a_loss_rolls_back_although_the_caller_catches_it() {
        assertRolledBack(() -> transaction(() -> {
            add();
            return assertThrows(LockException.class, () -> locked.plain(name, () -> lose(CurrentLock.get())));
        }));
    }

    @Test void a_loss_rolls_back_a_transaction_whose_manager_is_not_a_bean() {
        var template = new TransactionTemplate(new DataSourceTransactionManager(CONTEXT.getBean(DataSource.class)));
        assertRolledBack(() -> template.execute(status -> Shop.run(() -> {
            add();
            return lose(locked.plain(name, CurrentLock::get));
        })));
    }

    @Test void a_loss_rolls_back_a_transaction_of_a_parent_context() {
        try (var parent = new AnnotationConfigApplicationContext(); var child = new AnnotationConfigApplicationContext()) {
            var manager = new DataSourceTransactionManager(CONTEXT.getBean(DataSource.class));
            parent.registerBean(PlatformTransactionManager.class, () -> manager);
            parent.refresh();
            child.setParent(parent);
            child.register(WithLockPostProcessor.class, Shop.Locked.class);
            child.refresh();
            assertRolledBack(() -> child.getBean(Shop.Locked.class).plain(name,
                () -> new TransactionTemplate(manager).execute(status -> Shop.run(this::addAndLose))));
        }
    }

    @Test void a_rollback_releases_and_a_caught_failure_does_not() {
        Callable<Object> fails = () -> { throw new ArithmeticException("" + add()); };
        assertThrows(ArithmeticException.class, () -> transaction(() -> {
            assertThrows(ArithmeticException.class, () -> locked.plain(name, fails));
            assertEquals(1, holders());
            transaction(Propagation.NESTED, () -> locked.plain(name, this::add));
            assertEquals(1, holders());
            return fails.call();
        }));
        assertEquals(List.of(0, 0), List.of(count(), holders()));
    }

    @Test void later_and_nested_calls_of_a_transaction_share_its_lock() {
        transaction(() -> {
            var lock = locked.withoutWait(name, CurrentLock::get);
            assertSame(lock, locked.transactional(name, () -> locked.withoutWait(name, CurrentLock::get)));
            assertSame(lock, locked.shared(name, CurrentLock::get));
            assertSame(lock, locked.future(name, () -> completedFuture(CurrentLock.get())).get());
            return null;
        });
        locked.transactional(name, () -> locked.withoutWait(name, this::add));
        assertEquals(List.of(1, 0), List.of(count(), holders()));
    }

    @Test void readers_and_permits_are_shared_too_but_are_not_upgraded() {
        transaction(() -> {
            assertSame(locked.shared(name, CurrentLock::get), locked.shared(name, CurrentLock::get));
            var refusal = assertThrows(IllegalStateException.class, () -> locked.plain(name, this::add));
            assertTrue(refusal.getMessage().contains("take the exclusive lock first"), refusal.getMessage());
            return null;
        });
        transaction(() -> {
            for (int call = 0; call < 3; call++) assertEquals(1, locked.permit(name, this::holders));
            return null;
        });
        assertEquals(0, holders());
    }

    @Test void a_method_that_releases_by_itself_commits_and_can_be_called_again() {
        Callable<Integer> releases = () -> {
            try (var lock = CurrentLock.get()) {
                lock.check();
                return add();
            }
        };
        transaction(() -> locked.plain(name, releases) + locked.plain(name, releases));
        assertEquals(2, count());
    }

    @Test void an_inner_transaction_releases_its_own_lock_only() {
        transaction(() -> {
            locked.requiresNew(name, this::add);
            assertEquals(0, holders());
            transaction(Propagation.REQUIRES_NEW, () -> locked.plain(name, this::add));
            assertEquals(0, holders());
            locked.plain(name, this::add);
            transaction(Propagation.REQUIRES_NEW, () -> locked.plain(name + "/other", this::count));
            assertEquals(1, holders());
            return locked.withoutWait(name, this::add);
        });
        assertEquals(List.of(4, 0), List.of(count(), holders()));
    }

    @Test void the_lock_of_a_suspended_transaction_is_refused_at_once() {
        List<Callable<Integer>> calls = List.of(() -> locked.requiresNew(name, this::count),
            () -> transaction(Propagation.REQUIRES_NEW, () -> locked.plain(name, this::count)),
            () -> transaction(Propagation.NOT_SUPPORTED, () -> locked.plain(name, this::count)));
        transaction(() -> {
            locked.plain(name, this::add);
            for (var call : calls) assertTrue(assertThrows(IllegalStateException.class, call::call).getMessage().contains("suspended"));
            return null;
        });
        assertEquals(1, count());
    }

    @Test void readers_and_reentrant_calls_may_use_the_lock_of_a_suspended_transaction() {
        for (var call : List.<Callable<Integer>>of(() -> locked.shared(name, this::holders), () -> locked.reentrant(name, this::holders)))
            assertEquals(3, transaction(() -> call.call() + transaction(Propagation.REQUIRES_NEW, call) + holders()));
        assertEquals(0, holders());
    }

    @Test void callbacks_after_the_commit_can_take_the_lock_again() {
        transaction(() -> {
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override public void afterCommit() { locked.requiresNew(name, TransactionTest.this::add); }

                @Override public void afterCompletion(int status) { locked.requiresNew(name, TransactionTest.this::add); }
            });
            return locked.plain(name, this::add);
        });
        assertEquals(List.of(3, 0), List.of(count(), holders()));
    }

    @Test void transactions_that_take_locks_in_opposite_orders_get_a_deadlock() throws Exception {
        var bothHold = new CyclicBarrier(2);
        var outcomes = new ArrayList<Future<String>>();
        for (var names : List.of(List.of(name, name + "/other"), List.of(name + "/other", name)))
            outcomes.add(THREADS.submit(() -> {
                try {
                    return transaction(() -> {
                        locked.plain(names.get(0), bothHold::await);
                        return locked.plain(names.get(1), () -> "done");
                    });
                } catch (LockException error) {
                    return error.code;
                }
            }));
        assertEquals(List.of("deadlock", "done"), outcomes.stream().map(outcome -> Shop.run(outcome::get)).sorted().toList());
    }

    @Test void a_future_keeps_the_lock_beyond_the_transaction_and_from_later_calls() throws Exception {
        var work = new CompletableFuture<String>();
        var result = transaction(() -> {
            var pending = locked.future(name, () -> work);
            assertEquals("lock-held", assertThrows(LockException.class, () -> locked.withoutWait(name, this::add)).code);
            return pending;
        });
        assertEquals(1, holders());
        work.complete("done");
        assertEquals("done", result.get());
        assertEquals(0, holders());
    }

    @Test void a_later_call_waits_for_the_future_of_an_earlier_one() {
        var work = new CompletableFuture<String>();
        transaction(() -> {
            locked.future(name, () -> work);
            var caller = Thread.currentThread();
            THREADS.execute(() -> {
                while (caller.getState() != Thread.State.TIMED_WAITING) Thread.yield();
                work.complete("done");
            });
            assertTrue(locked.plain(name, work::isDone));
            return null;
        });
    }

    @Test void a_future_takes_a_permit_of_its_own() {
        var work = new CompletableFuture<String>();
        transaction(() -> {
            var first = locked.permit(name, CurrentLock::get);
            locked.permit(name, () -> work);
            assertNotEquals(first, locked.permit(name, CurrentLock::get));
            return work.complete("done");
        });
    }

    @Test void a_release_from_elsewhere_waits_for_the_commit() throws Exception {
        var hooks = new ArrayList<Future<?>>();
        transaction(() -> {
            var lock = locked.plain(name, CurrentLock::get);
            add();
            var signal = lock.lost();
            hooks.add(THREADS.submit(() -> {
                lock.release();
                assertEquals(1, count());
            }));
            return signal.get();
        });
        hooks.get(0).get();
    }

    @Test void a_method_that_stops_for_a_release_fails_the_transaction_of_its_caller() {
        var error = assertThrows(LockException.class, () -> transaction(() -> locked.plain(name, () -> {
            var lock = CurrentLock.get();
            add();
            THREADS.execute(lock::release);
            lock.lost().get();
            lock.check();
            return add();
        })));
        assertEquals("released", error.reason);
        assertEquals(0, count());
    }

    @Test void a_transaction_that_outlasts_a_release_from_elsewhere_rolls_back() {
        var error = assertThrows(LockException.class, () -> transaction(() -> {
            add();
            return THREADS.submit(locked.plain(name, CurrentLock::get)::release).get();
        }));
        assertEquals("released", error.reason);
        assertEquals(0, count());
    }

    @Test void a_refused_future_fails_instead_of_throwing() throws Exception {
        transaction(() -> {
            locked.shared(name, this::count);
            var refused = locked.future(name, () -> completedFuture(add()));
            assertInstanceOf(IllegalStateException.class, assertThrows(ExecutionException.class, refused::get).getCause());
            return null;
        });
        assertEquals(0, count());
    }
}
