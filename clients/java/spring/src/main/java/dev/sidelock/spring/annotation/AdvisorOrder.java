package dev.sidelock.spring.annotation;

import java.util.List;
import org.springframework.aop.Advisor;
import org.springframework.core.Ordered;

/** Decides where the lock stands among the advisors of a bean. */
final class AdvisorOrder {
    /** By default, retries have the next order, and caches and transactions the last. So the lock encloses them. */
    private static final int LOCK = Ordered.LOWEST_PRECEDENCE - 2;

    private AdvisorOrder() {}

    /** Behind security, whatever its order. Apart from that, before transactions: a waiter should hold no database connection. */
    static int indexOfLock(List<Advisor> advisors) {
        int index = advisors.size();
        while (index > 0 && !isSecurity(advisors.get(index - 1))) index--;
        while (index < advisors.size() && comesFirst(advisors.get(index))) index++;
        return index;
    }

    /** By name, because the app need not have the library. The advisor of {@code @EnableGlobalMethodSecurity} has the last order. */
    private static boolean isSecurity(Advisor advisor) { return advisor.getClass().getName().startsWith("org.springframework.security."); }

    private static boolean comesFirst(Advisor advisor) {
        return advisor instanceof Ordered ordered && ordered.getOrder() <= LOCK && !Transactions.isAdvisor(advisor);
    }
}
