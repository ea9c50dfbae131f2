package dev.sidelock.spring.annotation;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.Client;
import dev.sidelock.LockException;
import dev.sidelock.Request;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.aspectj.lang.ProceedingJoinPoint;
import org.aspectj.lang.annotation.Around;
import org.aspectj.lang.annotation.Aspect;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.cache.CacheManager;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.cache.concurrent.ConcurrentMapCacheManager;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.EnableAspectJAutoProxy;
import org.springframework.context.annotation.Import;
import org.springframework.core.annotation.Order;
import org.springframework.retry.annotation.Backoff;
import org.springframework.retry.annotation.EnableRetry;
import org.springframework.retry.annotation.Retryable;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.EnableAsync;
import org.springframework.security.access.AccessDeniedException;
import org.springframework.security.access.prepost.PreAuthorize;
import org.springframework.security.authentication.TestingAuthenticationToken;
import org.springframework.security.config.annotation.method.configuration.EnableMethodSecurity;
import org.springframework.security.core.context.SecurityContextHolder;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The lock beside other annotations on one method. */
@Timeout(120)
class AdvisorOrderTest {
    static class Jobs {
        @PreAuthorize("hasRole('ADMIN')") @WithLock(value = "#{#p0}", minHold = "1h") public String hourly(String name) { return "ran"; }

        @PreAuthorize("hasRole('ADMIN')") @WithLock("#{#p0}")
        public CompletableFuture<String> export(String name) { return completedFuture("ran"); }

        @Async("reports") @WithLock("#{#p0}") public CompletableFuture<String> thread(String name) { return threadName(); }

        @Cacheable("tokens") @WithLock("#{#p0}") public long cached(String name) { return CurrentLock.get().token(); }

        @Retryable(backoff = @Backoff(1)) @WithLock("#{#p0}") public void flaky(String name, List<String> claims) {
            claims.add(CurrentLock.get().claimId());
            if (claims.size() < 3) throw new IllegalStateException();
        }

        @Transactional(propagation = Propagation.REQUIRES_NEW) @WithLock("#{#p0}")
        public CompletableFuture<Boolean> save(String name) {
            return completedFuture(TransactionSynchronizationManager.isActualTransactionActive());
        }
    }

    @Async("reports") static class AllAsync {
        @WithLock("#{#p0}") public CompletableFuture<String> thread(String name) { return threadName(); }
    }

    private static CompletableFuture<String> threadName() { return completedFuture(Thread.currentThread().getName()); }

    @Configuration @EnableMethodSecurity static class Security {}

    @SuppressWarnings("deprecation")
    @Configuration @org.springframework.security.config.annotation.method.configuration.EnableGlobalMethodSecurity(prePostEnabled = true)
    static class FormerSecurity {}

    @Configuration @EnableAsync @Import(AllAsync.class) static class Pool {
        @Bean ExecutorService reports() { return Executors.newSingleThreadExecutor(work -> new Thread(work, "reports")); }
    }

    @Configuration @EnableCaching @EnableRetry static class Defaults {}

    @Configuration @EnableCaching(order = 0) @EnableRetry(order = 0) static class Outside {}

    @Configuration @EnableTransactionManagement(order = 0) static class EarlyTransactions {
        @Bean WithLockTest.Transactions transactions() { return new WithLockTest.Transactions(); }
    }

    @Configuration @EnableAspectJAutoProxy @Import({Inner.class, Outer.class}) static class Aspects {}

    @Aspect static class Inner {
        @Around("execution(* *..Jobs.export(..))") public Object mark(ProceedingJoinPoint call) throws Throwable {
            return completedFuture("locks inside: " + CurrentLock.running().size() + ", " + ((CompletableFuture<?>) call.proceed()).get());
        }
    }

    @Aspect @Order(1) static class Outer {
        @Around("execution(* *..Jobs.export(..))") public Object mark(ProceedingJoinPoint call) throws Throwable {
            return completedFuture("locks outside: " + CurrentLock.running().size() + ", " + ((CompletableFuture<?>) call.proceed()).get());
        }
    }

    private final AnnotationConfigApplicationContext context = new AnnotationConfigApplicationContext();
    private final Client client = new Client();
    private final String name = "jobs/" + UUID.randomUUID();

    private Jobs start(Class<?>... configurations) {
        context.register(configurations);
        context.register(WithLockPostProcessor.class, Jobs.class);
        context.registerBean(CacheManager.class, () -> new ConcurrentMapCacheManager());
        context.refresh();
        return context.getBean(Jobs.class);
    }

    @AfterEach void close() {
        SecurityContextHolder.clearContext();
        context.close();
    }

    private static void signIn(String role) {
        SecurityContextHolder.getContext().setAuthentication(new TestingAuthenticationToken("somebody", "", "ROLE_" + role));
    }

    private boolean isHeld() { return Shop.run(() -> !client.read(name).holders().isEmpty()); }

    @ParameterizedTest @ValueSource(classes = {Security.class, FormerSecurity.class})
    void security_comes_before_the_lock_and_sees_the_caller(Class<?> security) throws Exception {
        var jobs = start(security, Defaults.class);
        signIn("GUEST");
        assertThrows(AccessDeniedException.class, () -> jobs.hourly(name));
        assertThrows(AccessDeniedException.class, () -> jobs.export(name));
        signIn("ADMIN");
        assertEquals("ran", jobs.export(name).get());
        assertEquals("ran", jobs.hourly(name));
    }

    @Test void an_async_method_runs_in_its_pool() throws Exception {
        assertEquals("reports", start(Pool.class).thread(name).get());
        assertEquals("reports", context.getBean(AllAsync.class).thread(name).get());
        assertFalse(isHeld());
    }

    @Test void the_lock_encloses_caching_and_retries() throws Exception {
        var jobs = start(Defaults.class);
        assertEquals(jobs.cached(name), jobs.cached(name));
        client.runWithLock(Request.of(name),
            lock -> assertEquals("lock-held", assertThrows(LockException.class, () -> jobs.cached(name)).code));
        var claims = new ArrayList<String>();
        jobs.flaky(name, claims);
        assertEquals(List.of(3L, 1L), List.of(claims.stream().count(), claims.stream().distinct().count()));
    }

    @Test void an_order_moves_caching_and_retries_outside() throws Exception {
        var jobs = start(Outside.class);
        long token = jobs.cached(name);
        client.runWithLock(Request.of(name), lock -> assertEquals(token, jobs.cached(name)));
        var claims = new ArrayList<String>();
        jobs.flaky(name, claims);
        assertEquals(3, claims.stream().distinct().count());
    }

    @Test void aspects_run_on_either_side_also_for_a_future() throws Exception {
        assertEquals("locks outside: 0, locks inside: 1, ran", start(Aspects.class).export(name).get());
    }

    /** With security, the transaction begins before the lock is taken. */
    @ParameterizedTest @ValueSource(classes = {Defaults.class, Security.class})
    void a_transaction_with_an_early_order_commits_under_the_lock(Class<?> other) throws Exception {
        var jobs = start(EarlyTransactions.class, other);
        var atCommit = new CompletableFuture<Boolean>();
        context.getBean(WithLockTest.Transactions.class).onCommit = () -> atCommit.complete(isHeld());
        assertTrue(jobs.save(name).get());
        assertTrue(atCommit.get());
        assertFalse(isHeld());
    }
}
