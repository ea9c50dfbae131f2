package dev.sidelock.testing;

import java.io.File;
import java.io.IOException;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.concurrent.Callable;
import java.util.function.Predicate;

/** A second copy of the tests' classes and of the package, as an application server loads an app. */
public final class Deployment {
    private Deployment() {}

    /** A loader for the entries of the class path whose file names pass the filter. It shares only the JDK with the test. */
    public static URLClassLoader load(Predicate<String> filter) throws IOException {
        var urls = new ArrayList<URL>();
        for (var entry : System.getProperty("java.class.path").split(File.pathSeparator))
            if (filter.test(Path.of(entry).getFileName().toString())) urls.add(Path.of(entry).toUri().toURL());
        return new URLClassLoader(urls.toArray(URL[]::new), ClassLoader.getPlatformClassLoader());
    }

    /** Runs the loader's copy of the app, with that loader as the context class loader. */
    public static Object run(ClassLoader loader, Class<? extends Callable<?>> app) throws Exception {
        var thread = Thread.currentThread();
        var former = thread.getContextClassLoader();
        thread.setContextClassLoader(loader);
        try {
            var constructor = loader.loadClass(app.getName()).getDeclaredConstructor();
            constructor.setAccessible(true);
            return ((Callable<?>) constructor.newInstance()).call();
        } finally {
            thread.setContextClassLoader(former);
        }
    }
}
