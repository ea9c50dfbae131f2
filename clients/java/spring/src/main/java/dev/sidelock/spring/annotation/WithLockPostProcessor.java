package dev.sidelock.spring.annotation;

import dev.sidelock.Client;
import java.util.List;
import java.util.function.Supplier;
import org.springframework.aop.Advisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.AopInfrastructureBean;
import org.springframework.aop.framework.autoproxy.AbstractBeanFactoryAwareAdvisingPostProcessor;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.aop.support.annotation.AnnotationMatchingPointcut;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.ConfigurableBeanFactory;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.util.ReflectionUtils;
import org.springframework.util.function.SingletonSupplier;

/**
 * Makes {@link WithLock} take effect: add {@code @Import(WithLockPostProcessor.class)} to a configuration. Uses the bean of the
 * type {@link Client}, or else {@code new Client()}.
 */
public final class WithLockPostProcessor extends AbstractBeanFactoryAwareAdvisingPostProcessor implements SmartInitializingSingleton {
    private static final long serialVersionUID = 1;

    private transient BeanFactory beans;
    private transient Supplier<Client> client;
    private transient LockedMethods methods;

    /** Spring calls this. */
    public WithLockPostProcessor() {
        setProxyTargetClass(true); // also for methods that no interface has
        setOrder(Ordered.LOWEST_PRECEDENCE - 1); // @Async comes later and so outside; else the lock would cover only the submission
    }

    @Override public void setBeanFactory(BeanFactory beans) {
        super.setBeanFactory(beans);
        this.beans = beans;
        // Not before the first call: a bean that is made this early misses its own post-processing.
        client = SingletonSupplier.of(() -> beans.getBeanProvider(Client.class).getIfAvailable(Client::new));
        methods = new LockedMethods(text -> beans instanceof ConfigurableBeanFactory factory ? factory.resolveEmbeddedValue(text) : text);
        advisor = advisorAround(List.of());
    }

    private Advisor advisorAround(List<Advisor> inner) {
        var interceptor = new LockInterceptor(client, methods, inner.stream().filter(Transactions::isAdvisor).toList());
        return new DefaultPointcutAdvisor(new AnnotationMatchingPointcut(null, WithLock.class, true), interceptor);
    }

    /** Fails the start of the app if a lock could not cover its method. */
    @Override public Object postProcessBeforeInitialization(Object bean, String name) {
        var type = AopUtils.getTargetClass(bean);
        if (AnnotationUtils.isCandidateClass(type, WithLock.class))
            for (var method : ReflectionUtils.getUniqueDeclaredMethods(type, ReflectionUtils.USER_DECLARED_METHODS))
                methods.get(method);
        return bean;
    }

    /** Puts the lock among the advisors of a bean that has some, or else makes a proxy. Also guards each transaction manager. */
    @Override public Object postProcessAfterInitialization(Object bean, String name) {
        if (Transactions.ARE_AVAILABLE) CommitGuard.addTo(bean);
        if (!(bean instanceof Advised proxy) || proxy.isFrozen() || bean instanceof AopInfrastructureBean
            || !isEligible(AopUtils.getTargetClass(bean))) return super.postProcessAfterInitialization(bean, name);
        var advisors = List.of(proxy.getAdvisors());
        int index = AdvisorOrder.indexOfLock(advisors);
        proxy.addAdvisor(index, advisorAround(advisors.subList(index, advisors.size())));
        return bean;
    }

    /** Spring calls this. */
    @Override public void afterSingletonsInstantiated() {
        if (Transactions.ARE_AVAILABLE) CommitGuard.addToAll(beans);
    }
}
