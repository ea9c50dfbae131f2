package dev.sidelock.junit;

import dev.sidelock.TestServer;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolutionException;
import org.junit.jupiter.api.extension.ParameterResolver;

/**
 * Gives each test a {@link TestServer} of its own, also as a parameter: {@code @ExtendWith(SidelockExtension.class)}. Parallel tests
 * of one JVM take turns, because a client without an address can use only one server.
 * <p>
 * If a server runs already, such as {@link TestServer#shared}, the tests use that one. The app then keeps its locks from test to
 * test, and each test's holds and outage end with it.
 */
public final class SidelockExtension implements BeforeEachCallback, AfterEachCallback, ParameterResolver {
    private static final ExtensionContext.Namespace NAMESPACE = ExtensionContext.Namespace.create(SidelockExtension.class);
    private static final Semaphore TURN = new Semaphore(1, true);

    /** JUnit calls this. */
    public SidelockExtension() { TestServer.expect(); }

    @Override public void beforeEach(ExtensionContext context) throws InterruptedException {
        if (serverOf(context) != null) return; // the extension is registered twice
        TURN.acquire();
        try {
            context.getStore(NAMESPACE).put(TestServer.class, TestServer.forTest());
        } finally {
            if (serverOf(context) == null) TURN.release();
        }
    }

    @Override public void afterEach(ExtensionContext context) {
        var server = context.getStore(NAMESPACE).remove(TestServer.class, TestServer.class);
        if (server == null) return;
        try {
            server.close();
        } finally {
            TURN.release();
        }
    }

    @Override public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        return parameter.getParameter().getType() == TestServer.class;
    }

    @Override public TestServer resolveParameter(ParameterContext parameter, ExtensionContext context) {
        var server = serverOf(context);
        if (server == null) throw new ParameterResolutionException("only tests, @BeforeEach and @AfterEach get a TestServer");
        return server;
    }

    private static TestServer serverOf(ExtensionContext context) {
        return context.getStore(NAMESPACE).get(TestServer.class, TestServer.class);
    }
}
