package dev.sidelock.spring.annotation;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.sidelock.Client;
import dev.sidelock.LockException;
import dev.sidelock.Request;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.springframework.beans.factory.BeanCreationException;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.core.env.MapPropertySource;

@Timeout(120)
class PropertiesTest {
    static class Reports {
        @WithLock(value = "${shop.name}/${shop.region:eu}/#{#p0}", waitFor = "${shop.wait}")
        public Set<String> names(String id) { return CurrentLock.get().tokens().keySet(); }

        @WithLock("${shop.name}/\\${text}") public Set<String> escaped() { return CurrentLock.get().tokens().keySet(); }
    }

    private final AnnotationConfigApplicationContext context = new AnnotationConfigApplicationContext();
    private final String shop = UUID.randomUUID().toString();

    private Reports start(Map<String, Object> properties) {
        context.getEnvironment().getPropertySources().addFirst(new MapPropertySource("test", properties));
        context.register(WithLockPostProcessor.class, Reports.class);
        context.refresh();
        return context.getBean(Reports.class);
    }

    @AfterEach void close() { context.close(); }

    @Test void properties_are_resolved_in_the_annotation_but_not_in_arguments() throws Exception {
        var reports = start(Map.of("shop.name", shop, "shop.wait", "50ms"));
        assertEquals(Set.of(shop + "/eu/${shop.wait}"), reports.names("${shop.wait}"));
        assertEquals(Set.of(shop + "/${text}"), reports.escaped());
        new Client().runWithLock(Request.of(shop + "/eu/1"),
            lock -> assertEquals("wait-timeout", assertThrows(LockException.class, () -> reports.names("1")).code));
    }

    @Test void a_property_without_a_value_fails_the_start() {
        var error = assertThrows(BeanCreationException.class, () -> start(Map.of("shop.name", shop)));
        assertTrue(error.getMessage().contains("a property in ${shop.wait} has no value"), error.getMessage());
    }
}
