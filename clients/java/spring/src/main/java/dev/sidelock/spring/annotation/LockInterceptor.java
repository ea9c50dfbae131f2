package dev.sidelock.spring.annotation;

import dev.sidelock.Client;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.Advisor;
import org.springframework.aop.support.AopUtils;

/** Decides on which thread a method with {@link WithLock} runs, and whether it is part of its caller's transaction. */
final class LockInterceptor implements MethodInterceptor {
    private final Supplier<Client> client;
    private final LockedMethods methods;
    /** The bean's advisors of transactions that run inside the lock. */
    private final List<Advisor> innerTransactions;

    LockInterceptor(Supplier<Client> client, LockedMethods methods, List<Advisor> innerTransactions) {
        this.client = client;
        this.methods = methods;
        this.innerTransactions = innerTransactions;
    }

    @Override public Object invoke(MethodInvocation invocation) throws Exception {
        var type = AopUtils.getTargetClass(invocation.getThis());
        var method = methods.get(AopUtils.getMostSpecificMethod(invocation.getMethod(), type));
        boolean isInTransaction = Transactions.isActive() && !Transactions.suspends(innerTransactions, invocation.getMethod(), type);
        var call = new LockedCall(client.get(), method, invocation, isInTransaction);
        if (!method.returnsFuture()) return call.runOnThisThread();
        // A transaction belongs to this thread. With @Async, this thread is one of the app's executor, and waits for the future anyway.
        boolean needsThisThread = isInTransaction ? !call.isInsideCallWithSameLock() : method.hasExecutor(type);
        if (!needsThisThread) return call.runOnOtherThread();
        try {
            return LockedCall.stage(call.runOnThisThread());
        } catch (Exception error) {
            return CompletableFuture.failedFuture(error);
        }
    }
}
