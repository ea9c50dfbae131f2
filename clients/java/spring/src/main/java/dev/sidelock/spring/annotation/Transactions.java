package dev.sidelock.spring.annotation;

import java.lang.reflect.Method;
import java.util.List;
import org.springframework.aop.Advisor;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/** What the package needs to know of spring-tx. An app need not have that library: then there are no transactions. */
final class Transactions {
    static final boolean ARE_AVAILABLE = ClassUtils.isPresent(
        "org.springframework.transaction.support.TransactionSynchronizationManager", Transactions.class.getClassLoader());

    private Transactions() {}

    /** Whether this thread runs a transaction whose end Spring reports. */
    static boolean isActive() {
        return ARE_AVAILABLE && TransactionSynchronizationManager.isSynchronizationActive()
            && TransactionSynchronizationManager.isActualTransactionActive();
    }

    static boolean isAdvisor(Advisor advisor) { return ARE_AVAILABLE && advisor.getAdvice() instanceof TransactionInterceptor; }

    /** Whether one of these advisors of transactions runs the method outside its caller's transaction. */
    static boolean suspends(List<Advisor> advisors, Method method, Class<?> type) {
        for (var advisor : advisors) {
            var source = ((TransactionInterceptor) advisor.getAdvice()).getTransactionAttributeSource();
            var attribute = source == null ? null : source.getTransactionAttribute(method, type);
            if (attribute == null) continue;
            int propagation = attribute.getPropagationBehavior();
            if (propagation == TransactionDefinition.PROPAGATION_REQUIRES_NEW
                || propagation == TransactionDefinition.PROPAGATION_NOT_SUPPORTED) return true;
        }
        return false;
    }
}
