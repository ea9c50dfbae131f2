package dev.sidelock.shedlock;

import static org.assertj.core.api.Assertions.assertThat;

import dev.sidelock.Client;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;

/** What clients/README.md says of a task with {@code @Transactional}. */
@Timeout(120)
class TransactionOrderTest {
    private static final String NAME = "shedlock/transaction-order";

    static class Task {
        @SchedulerLock(name = NAME) @Transactional public void run() {}
    }

    @EnableTransactionManagement static class Transactions extends AbstractPlatformTransactionManager {
        private static final long serialVersionUID = 1;
        Boolean wasHeldAtCommit;

        @Override protected Object doGetTransaction() { return this; }
        @Override protected void doBegin(Object transaction, TransactionDefinition definition) {}
        @Override protected void doRollback(DefaultTransactionStatus status) {}

        @Override protected void doCommit(DefaultTransactionStatus status) {
            try {
                wasHeldAtCommit = !new Client().read(NAME).holders().isEmpty();
            } catch (InterruptedException interrupted) {
                throw new AssertionError(interrupted);
            }
        }
    }

    @EnableSchedulerLock(defaultLockAtMostFor = "5m") static class DefaultOrder {}

    @EnableSchedulerLock(defaultLockAtMostFor = "5m", order = 0) static class LockFirst {}

    private static Boolean isHeldAtCommit(Class<?> locks) {
        try (var context = new AnnotationConfigApplicationContext()) {
            context.register(Transactions.class, locks, Task.class);
            context.registerBean(LockProvider.class, () -> new SidelockLockProvider(new Client()));
            context.refresh();
            context.getBean(Task.class).run();
            return context.getBean(Transactions.class).wasHeldAtCommit;
        }
    }

    @Test void only_a_stated_order_makes_the_lock_enclose_the_transaction() {
        assertThat(isHeldAtCommit(LockFirst.class)).isTrue();
        assertThat(isHeldAtCommit(DefaultOrder.class)).isFalse();
    }
}
