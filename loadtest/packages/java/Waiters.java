import dev.sidelock.Client;
import dev.sidelock.Lock;
import dev.sidelock.LockException;
import dev.sidelock.Request;
import java.io.IOException;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.IntFunction;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.LongStream;

/** Many calls that wait, each a future. Uses only the public API of 0.6.0. The runner is {@code loadtest/packages/waiters}. */
final class Waiters {
    private static final String USAGE = "usage: waiters crowd TASKS flat|block|guard | rest WAITERS SECONDS | holds WORKERS SECONDS HOLD_MS";
    private static final Duration LONG_WAIT = Duration.ofMinutes(10);
    private static final Client CLIENT = new Client();
    private static final ScheduledExecutorService TIMER = Executors.newSingleThreadScheduledExecutor();

    private static CompletableFuture<Lock> takeAndRelease(Request request) {
        return CLIENT.withLockAsync(request, CompletableFuture::completedFuture);
    }

    private static CompletableFuture<Lock> permit() {
        return takeAndRelease(Request.of("crowd/permits").mode("semaphore").limit(20).waitFor(LONG_WAIT));
    }

    private static Request account(int number) { return Request.of("crowd/account/" + number).waitFor(LONG_WAIT); }

    private static CompletableFuture<Lock> permitUnder(Lock guard) {
        return permit().handle((permit, error) -> guard.releaseAsync().thenCompose(released ->
            error == null ? CompletableFuture.completedFuture(permit) : CompletableFuture.<Lock>failedFuture(error))).thenCompose(it -> it);
    }

    private static void crowd(int tasks, String form) throws InterruptedException {
        IntFunction<CompletableFuture<Lock>> task = switch (form) {
            case "flat" -> number -> permit();
            case "block" -> number -> CLIENT.withLockAsync(account(number), lock -> permit());
            case "guard" -> number -> CLIENT.lockAsync(account(number)).thenCompose(Waiters::permitUnder);
            default -> throw new IllegalArgumentException(USAGE);
        };
        var lead = CLIENT.election("crowd/leader").campaign("crowd");
        var finished = new AtomicLong();
        Map<String, Long> errors = new ConcurrentHashMap<>();
        var running = IntStream.range(0, tasks).mapToObj(task)
            .map(it -> it.handle((lock, error) -> error == null ? finished.incrementAndGet() : errors.merge(code(error), 1L, Long::sum)))
            .toList();
        System.out.println("started");
        running.forEach(CompletableFuture::join);
        var counts = errors.entrySet().stream().map(it -> '"' + it.getKey() + "\": " + it.getValue()).collect(Collectors.joining(", "));
        System.out.println("{\"finished\": " + finished + ", \"errors\": {" + counts + "}, \"leads\": " + !lead.lost().isDone() + "}");
    }

    private static String code(Throwable error) {
        var cause = error instanceof CompletionException ? error.getCause() : error;
        return cause instanceof LockException refusal ? refusal.code : cause.getClass().getSimpleName();
    }

    private static void rest(int waiters, double seconds) throws IOException {
        for (int number = 0; number < waiters; number++) takeAndRelease(Request.of("rest/hot").waitFor(LONG_WAIT));
        System.out.println("started");
        System.in.read();
        acquireNanos(seconds / 2); // warms up
        var sorted = acquireNanos(seconds).sorted().toArray();
        System.out.println(sorted[sorted.length / 2] / 1e3);
    }

    private static LongStream acquireNanos(double seconds) {
        var request = Request.of("rest/free").waitFor(Duration.ofSeconds(5));
        var times = LongStream.builder();
        for (long began = System.nanoTime(); System.nanoTime() - began < seconds * 1e9;) {
            long asked = System.nanoTime();
            var lock = CLIENT.lockAsync(request).join();
            times.add(System.nanoTime() - asked);
            lock.close();
        }
        return times.build();
    }

    private static void holds(int workers, double seconds, long holdMs) throws InterruptedException {
        var holds = new AtomicLong();
        for (int number = 0; number < workers; number++) holdInLoop(Request.of("holds").waitFor(Duration.ofSeconds(60)), holdMs, holds);
        TimeUnit.NANOSECONDS.sleep((long) (seconds / 2 * 1e9)); // warms up
        long before = holds.get(), began = System.nanoTime();
        TimeUnit.NANOSECONDS.sleep((long) (seconds * 1e9));
        System.out.println((holds.get() - before) * 1e9 / (System.nanoTime() - began));
        System.exit(0);
    }

    private static void holdInLoop(Request request, long holdMs, AtomicLong holds) {
        var held = holdMs == 0
                ? takeAndRelease(request)
                : CLIENT.withLockAsync(request, lock -> CompletableFuture.supplyAsync(() -> lock, end -> TIMER.schedule(end, holdMs, TimeUnit.MILLISECONDS)));
        held.whenComplete((lock, error) -> {
            if (error != null) {
                error.printStackTrace();
                System.exit(1);
            }
            holds.incrementAndGet();
            holdInLoop(request, holdMs, holds);
        });
    }

    public static void main(String[] arguments) throws Exception {
        switch (arguments.length == 0 ? "" : arguments[0] + " " + (arguments.length - 1)) {
            case "crowd 2" -> crowd(Integer.parseInt(arguments[1]), arguments[2]);
            case "rest 2" -> rest(Integer.parseInt(arguments[1]), Double.parseDouble(arguments[2]));
            case "holds 3" -> holds(Integer.parseInt(arguments[1]), Double.parseDouble(arguments[2]), Long.parseLong(arguments[3]));
            default -> throw new IllegalArgumentException(USAGE);
        }
    }
}
