package dev.sidelock.spring.annotation;

import java.util.ArrayList;
import org.springframework.aop.framework.AopInfrastructureBean;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.config.ConfigurableBeanFactory;
import org.springframework.transaction.ConfigurableTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;

/** Ties a transaction that begins inside locked methods to their locks. Reactive transactions belong to no thread, and are left alone. */
final class CommitGuard implements TransactionExecutionListener {
    private static final CommitGuard INSTANCE = new CommitGuard();

    private CommitGuard() {}

    /** Does nothing unless the bean is a transaction manager without the guard. */
    static void addTo(Object bean) {
        if (bean instanceof AopInfrastructureBean) return; // a scoped proxy, whose targets come here by themselves
        if (!(bean instanceof PlatformTransactionManager) || !(bean instanceof ConfigurableTransactionManager manager)) return;
        var listeners = new ArrayList<>(manager.getTransactionExecutionListeners()); // a copy: a transaction may be reading them
        if (listeners.contains(INSTANCE)) return;
        listeners.add(INSTANCE);
        manager.setTransactionExecutionListeners(listeners);
    }

    /** For the managers that no post-processor sees: those of a parent context, and those that were made very early. */
    static void addToAll(BeanFactory beans) {
        for (var level = beans; level instanceof ConfigurableBeanFactory factory; level = factory.getParentBeanFactory())
            for (var name : factory.getSingletonNames()) addTo(factory.getSingleton(name));
    }

    @Override public void afterBegin(TransactionExecution transaction, Throwable failure) {
        if (failure != null || !transaction.isNewTransaction()) return;
        var running = CurrentLock.running();
        if (running.isEmpty() || !Transactions.isActive()) return;
        for (var hold : running)
            if (hold.block() == null && !belongsToTransaction(hold)) TransactionLocks.current().add(hold);
    }

    private static boolean belongsToTransaction(Hold hold) {
        for (var locks : TransactionLocks.all())
            if (locks.holdsOf(hold.key().name()).contains(hold)) return true;
        return false;
    }

    /** Spring calls this after all synchronizations, which can take long or take further locks. An exception causes a rollback. */
    @Override public void beforeCommit(TransactionExecution transaction) {
        if (!transaction.isNewTransaction()) return;
        for (var hold : CurrentLock.running()) hold.lock().checkNotLost();
        for (var locks : TransactionLocks.all())
            if (!locks.isSuspended()) locks.checkNotLost();
    }
}
