import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.sidelock.TestServer;
import dev.sidelock.junit.SidelockExtension;
import java.lang.reflect.InvocationTargetException;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** People copy the example, so its test has to notice a missing check. */
@ExtendWith(SidelockExtension.class)
class ShopMutantTest {
    @TempDir Path folder;

    private String mutate(String file) throws Exception {
        var source = Files.readString(Path.of("src/test/java", file)).replace("lock.check();", "");
        return Files.writeString(folder.resolve(file), "package mutant;\n" + source).toString();
    }

    @Test void the_test_of_a_loss_fails_without_the_check(TestServer server) throws Exception {
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, "-cp", System.getProperty("java.class.path"),
            "-d", folder.toString(), mutate("Shop.java"), mutate("ShopTest.java")));
        try (var loader = new URLClassLoader(new URL[] {folder.toUri().toURL()}, getClass().getClassLoader())) {
            var constructor = loader.loadClass("mutant.ShopTest").getDeclaredConstructor();
            var test = constructor.getDeclaringClass().getDeclaredMethod("lost", TestServer.class);
            constructor.setAccessible(true);
            test.setAccessible(true);
            var failure = assertThrows(InvocationTargetException.class, () -> test.invoke(constructor.newInstance(), server));
            assertEquals("expected: <0> but was: <1>", failure.getCause().getMessage());
        }
    }
}
