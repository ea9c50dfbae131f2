package dev.sidelock.spring.annotation;

import java.lang.reflect.Method;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.util.StringValueResolver;

/** The parsed annotations of one application context. */
final class LockedMethods {
    private final StringValueResolver properties;
    private final Map<Method, LockedMethod> parsed = new ConcurrentHashMap<>();

    LockedMethods(StringValueResolver properties) { this.properties = properties; }

    /** Null if the method has no annotation. */
    LockedMethod get(Method method) {
        return parsed.computeIfAbsent(method, unknown -> {
            var annotation = AnnotatedElementUtils.findMergedAnnotation(method, WithLock.class);
            return annotation == null ? null : new LockedMethod(method, annotation, properties);
        });
    }
}
