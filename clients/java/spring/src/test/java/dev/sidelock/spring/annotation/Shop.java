package dev.sidelock.spring.annotation;

import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import javax.sql.DataSource;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.EnableAsync;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;

/** An app with the Postgres in PGHOST. */
@Configuration @EnableAsync @EnableTransactionManagement @Import({WithLockPostProcessor.class, Shop.Locked.class})
class Shop {
    @Bean DataSource database() {
        var folder = Objects.requireNonNull(System.getenv("PGHOST"), "run the tests with `mvn test` in a checkout");
        return new DriverManagerDataSource("jdbc:postgresql://localhost/" + System.getenv("PGDATABASE")
            + "?sslmode=disable&socketFactory=org.newsclub.net.unix.AFUNIXSocketFactory$FactoryArg&socketFactoryArg="
            + folder + "/.s.PGSQL." + System.getenv("PGPORT"), System.getenv("PGUSER"), "");
    }

    @Bean DataSourceTransactionManager transactionManager(DataSource database) { return new DataSourceTransactionManager(database); }

    /** Each method runs the work under the named lock. */
    static class Locked {
        @WithLock(value = "#{#p0}", waitFor = "2m") public <T> T plain(String name, Callable<T> work) { return run(work); }

        @WithLock("#{#p0}") public <T> T withoutWait(String name, Callable<T> work) { return run(work); }

        @WithLock(value = "#{#p0}", waitFor = "2m") @Transactional
        public <T> T transactional(String name, Callable<T> work) { return run(work); }

        @WithLock(value = "#{#p0}", waitFor = "2m") @Transactional(propagation = Propagation.REQUIRES_NEW)
        public <T> T requiresNew(String name, Callable<T> work) { return run(work); }

        @WithLock(value = "#{#p0}", reentrant = true) public <T> T reentrant(String name, Callable<T> work) { return run(work); }

        @WithLock(value = "#{#p0}", waitFor = "2m", shared = true) public <T> T shared(String name, Callable<T> work) { return run(work); }

        @WithLock(value = "#{#p0}", limit = 2) public <T> T permit(String name, Callable<T> work) { return run(work); }

        @WithLock(value = "#{#p0}", waitFor = "2m") @Transactional
        public <T> CompletableFuture<T> future(String name, Callable<CompletableFuture<T>> work) { return run(work); }

        @Async @WithLock(value = "#{#p0}", waitFor = "2m") @Transactional
        public <T> CompletableFuture<T> async(String name, Callable<T> work) { return CompletableFuture.completedFuture(run(work)); }
    }

    static <T> T run(Callable<T> work) {
        try {
            return work.call();
        } catch (RuntimeException error) {
            throw error;
        } catch (Exception error) {
            throw new AssertionError(error);
        }
    }
}
