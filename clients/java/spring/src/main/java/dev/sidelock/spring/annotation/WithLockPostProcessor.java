package dev.sidelock.spring.annotation;

import dev.sidelock.Client;
import org.springframework.aop.framework.autoproxy.AbstractBeanFactoryAwareAdvisingPostProcessor;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.aop.support.annotation.AnnotationMatchingPointcut;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.util.ReflectionUtils;
import org.springframework.util.function.SingletonSupplier;

/**
 * Makes {@link WithLock} take effect: add {@code @Import(WithLockPostProcessor.class)} to a configuration. Uses the bean of the
 * type {@link Client}, or else {@code new Client()}.
 */
public final class WithLockPostProcessor extends AbstractBeanFactoryAwareAdvisingPostProcessor {
    private static final long serialVersionUID = 1;

    private transient LockInterceptor interceptor;

    /** Spring calls this. */
    public WithLockPostProcessor() {
        setProxyTargetClass(true); // also for methods that no interface has
        setBeforeExistingAdvisors(true); // a transaction must commit before the release
        setOrder(Ordered.LOWEST_PRECEDENCE - 1); // @Async comes later and so outside; else the lock would cover only the submission
    }

    @Override public void setBeanFactory(BeanFactory beans) {
        super.setBeanFactory(beans);
        // Not before the first call: a bean that is made this early misses its own post-processing.
        interceptor = new LockInterceptor(SingletonSupplier.of(() -> beans.getBeanProvider(Client.class).getIfAvailable(Client::new)));
        advisor = new DefaultPointcutAdvisor(new AnnotationMatchingPointcut(null, WithLock.class, true), interceptor);
    }

    /** Fails the start of the app if a lock could not cover its method. */
    @Override public Object postProcessBeforeInitialization(Object bean, String name) {
        var type = AopUtils.getTargetClass(bean);
        if (AnnotationUtils.isCandidateClass(type, WithLock.class))
            for (var method : ReflectionUtils.getUniqueDeclaredMethods(type, ReflectionUtils.USER_DECLARED_METHODS))
                interceptor.parse(method);
        return bean;
    }
}
