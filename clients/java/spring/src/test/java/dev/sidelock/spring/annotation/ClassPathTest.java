package dev.sidelock.spring.annotation;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.sidelock.testing.Deployment;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.cache.concurrent.ConcurrentMapCacheManager;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;

@Timeout(120)
class ClassPathTest {
    /** Has another advisor, so that the lock must find its place. */
    static class Jobs {
        @Cacheable("runs") @WithLock("#{#p0}") public int run(String name) { return CurrentLock.get().tokens().size(); }

        @WithLock("#{#p0}") public CompletableFuture<Integer> later(String name) { return CompletableFuture.completedFuture(run(name)); }
    }

    @EnableCaching static class Caching {}

    static class App implements Callable<List<Integer>> {
        @Override public List<Integer> call() throws Exception {
            try (var context = new AnnotationConfigApplicationContext(
                    WithLockPostProcessor.class, Caching.class, ConcurrentMapCacheManager.class, Jobs.class)) {
                var jobs = context.getBean(Jobs.class);
                return List.of(jobs.run("jobs/" + UUID.randomUUID()), jobs.later("jobs/" + UUID.randomUUID()).get());
            }
        }
    }

    @Test void an_app_needs_no_library_for_transactions_security_retries_or_aspects() throws Exception {
        try (var loader = Deployment.load(entry -> !entry.matches("(spring-(tx|jdbc|security|retry)|aspectj).*"))) {
            assertThrows(ClassNotFoundException.class, () -> loader.loadClass("org.springframework.transaction.TransactionStatus"));
            assertEquals(List.of(1, 1), Deployment.run(loader, App.class));
        }
    }
}
