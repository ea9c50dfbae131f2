package dev.sidelock;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLong;

/** Drives the client by steps: a line of JSON in, a line out (clients/conformance). */
final class Conformance {
    private static final Map<String, Lock> LOCKS = new HashMap<>();
    private static final Map<String, Task> BEGUN = new HashMap<>();
    private static final Map<String, Semaphore> PAUSED = new HashMap<>();
    private static final Map<String, List<Lock>> MANY = new HashMap<>();
    private static final List<Lock> KEPT = new ArrayList<>();
    private static final Map<String, Election> ELECTIONS = new HashMap<>();
    private static final Map<String, BlockingQueue<Optional<Holder>>> OBSERVED = new HashMap<>();
    private static final Map<String, CompletableFuture<Map<String, Object>>> LOSSES = new HashMap<>();
    private static final Map<String, Work> WORKS = new HashMap<>();
    private static final Map<String, Way> WAYS = new HashMap<>();
    private static final List<Task> TASKS = new ArrayList<>();
    private static final AtomicLong WORKED = new AtomicLong();

    /** A call on a thread of its own. */
    private record Task(Thread thread, CompletableFuture<Lock> result) {
        static Task start(Callable<Lock> call) {
            var result = new CompletableFuture<Lock>();
            var thread = new Thread(() -> {
                try {
                    result.complete(call.call());
                } catch (Exception error) {
                    result.completeExceptionally(error);
                }
            });
            thread.setDaemon(true);
            thread.start();
            return new Task(thread, result);
        }
    }

    /** Waits for its signal, and then takes a while to end. */
    private static final class Work {
        private final Map<String, Object> step;
        private final Election election;
        private final CompletableFuture<Lock> running = new CompletableFuture<>();
        private final CompletableFuture<Void> finish = new CompletableFuture<>();
        private volatile boolean hasEnded;
        private Task form, stopping;

        Work(Map<String, Object> step) {
            this.step = step;
            election = client(step).election((String) step.get("lock"));
        }

        void start() {
            form = Task.start(this::runInForm);
            running.applyToEither(form.result(), lock -> lock).join();
        }

        private Lock runInForm() throws InterruptedException {
            if (step.get("form").equals("block")) return client(step).withLock(request(step), this::body);
            if (step.get("form").equals("future"))
                return client(step).withLockAsync(request(step), lock -> Task.start(() -> body(lock)).result()).join();
            try (var lock = step.get("form").equals("lock") ? client(step).lock(request(step)) : campaign()) {
                return body(lock);
            }
        }

        private Lock campaign() throws InterruptedException { return election.campaign("value", it -> withOptions(it, step)); }

        private Lock body(Lock lock) throws InterruptedException {
            var signal = lock.lost();
            running.complete(lock);
            CompletableFuture.anyOf(signal, finish).join();
            Thread.sleep((Long) step.get("wind_down_ms"));
            hasEnded = true;
            return lock;
        }

        void stop(Object by) {
            stopping = Task.start(() -> {
                if (by.equals("finish")) finish.complete(null);
                else if (by.equals("resign")) election.resign();
                else running.join().release();
                return null;
            });
        }

        Map<String, Object> progress() { return progressOf(running.join(), hasEnded); }

        Map<String, Object> outcome() {
            var answer = new HashMap<String, Object>(Map.of("reason", running.join().lost().join().reason));
            try {
                form.result().join();
            } catch (CompletionException error) {
                answer.put("code", ((LockException) error.getCause()).code);
            }
            return answer;
        }
    }

    /** A call on which the app gives up. The step's way is CALL.MEANS. */
    private static final class Way {
        private static final long TIMEOUT_MS = 50;

        private final Map<String, Object> step;
        private final String call, means;
        private final CompletableFuture<Lock> running = new CompletableFuture<>();
        private final CompletableFuture<Void> finish = new CompletableFuture<>();
        private volatile boolean hasEnded;
        private volatile Thread caller;
        /** Of the call, and of its work. */
        private volatile CompletableFuture<Lock> result, stage;
        private Task givingUp;

        Way(Map<String, Object> step) {
            this.step = step;
            var way = ((String) step.get("way")).split("\\.");
            call = way[0];
            means = way[1];
        }

        void start() throws Exception {
            var request = request(step).waitForever();
            result = switch (call) {
                case "lock" -> onThread(() -> client(step).lock(request));
                case "withLock" -> onThread(() -> client(step).withLock(request, this::body));
                case "lockAsync" -> client(step).lockAsync(request);
                case "campaignAsync" -> client(step).election((String) step.get("lock")).campaignAsync("value");
                case "withLockAsync", "stage" -> client(step).withLockAsync(request, this::startStage);
                default -> throw new IllegalArgumentException("unknown call " + call);
            };
            if (step.get("waits") != Boolean.TRUE) running.applyToEither(result, lock -> lock).get();
        }

        private CompletableFuture<Lock> onThread(Callable<Lock> blocking) {
            var task = Task.start(blocking);
            caller = task.thread();
            return task.result();
        }

        private CompletableFuture<Lock> startStage(Lock lock) {
            stage = new CompletableFuture<>();
            Task.start(() -> body(lock)).result().thenAccept(stage::complete);
            return stage;
        }

        private Lock body(Lock lock) throws InterruptedException {
            var signal = lock.lost();
            running.complete(lock);
            CompletableFuture.anyOf(signal, finish).join();
            Thread.sleep((Long) step.get("wind_down_ms"));
            hasEnded = true;
            return lock;
        }

        void stop(Object by) {
            if (by.equals("finish")) finish.complete(null);
            else givingUp = Task.start(this::giveUp);
        }

        /** Returns null if the app gets its timeout, cancellation or fallback. */
        private Lock giveUp() throws InterruptedException, ExecutionException {
            var awaited = means.startsWith("dependent-") ? result.thenApply(this::use) : result;
            var target = call.equals("stage") ? stage : awaited;
            try {
                switch (means.replace("dependent-", "")) {
                    case "interrupt" -> caller.interrupt();
                    case "cancel" -> target.cancel(true);
                    case "orTimeout" -> target.orTimeout(TIMEOUT_MS, TimeUnit.MILLISECONDS);
                    case "completeOnTimeout" -> target.completeOnTimeout(null, TIMEOUT_MS, TimeUnit.MILLISECONDS);
                    case "get" -> { return target.get(TIMEOUT_MS, TimeUnit.MILLISECONDS); }
                    default -> throw new IllegalArgumentException("unknown means " + means);
                }
                return awaited.get();
            } catch (TimeoutException | CancellationException gaveUp) {
                return null;
            } catch (ExecutionException failed) {
                if (failed.getCause() instanceof TimeoutException || failed.getCause() instanceof InterruptedException) return null;
                throw failed;
            }
        }

        private Lock use(Lock lock) {
            lock.close();
            return lock;
        }
    }

    private static Map<String, Object> progressOf(Lock lock, boolean hasEnded) {
        boolean isSafe = isSafe(lock);
        return Map.of("told", lock.lost().isDone(), "safe", isSafe, "ended", hasEnded);
    }

    private static boolean isSafe(Lock lock) {
        try {
            lock.check();
            return true;
        } catch (LockException lost) {
            return false;
        }
    }

    private static Map<String, Object> playWay(String name, Map<String, Object> step) throws Exception {
        var way = WAYS.computeIfAbsent(name, it -> new Way(step));
        switch ((String) step.get("do")) {
            case "work" -> way.start();
            case "stop" -> way.stop(step.get("by"));
            case "stopped" -> { return Map.of("gave_up", way.givingUp.result().get() == null); }
            case "progress" -> { return progressOf(way.running.get(), way.hasEnded); }
            default -> { return playLeaders(name, step); }
        }
        return Map.of("ok", true);
    }

    private static Client client(Map<String, Object> step) {
        var url = (String) step.get("url");
        var client = step.get("token_file") instanceof String file ? new Client(url, Path.of(file)) : new Client(url);
        return client.holderInfo(step.get("holder_info") != Boolean.FALSE)
            .injectTrace(headers -> headers.put("traceparent", (String) step.get("traceparent")));
    }

    private static Duration ttl(Map<String, Object> step) { return step.get("ttl_ms") instanceof Long ms ? Duration.ofMillis(ms) : null; }

    @SuppressWarnings("unchecked")
    private static Request request(Map<String, Object> step) {
        var names = (List<String>) step.getOrDefault("locks", List.of(String.valueOf(step.get("lock"))));
        return withOptions(Request.of(names.toArray(String[]::new)), step);
    }

    private static Request withOptions(Request request, Map<String, Object> step) {
        if (step.get("wait_ms") instanceof Long wait) request = request.waitFor(Duration.ofMillis(wait));
        if (step.get("ttl_ms") instanceof Long ttl) request = request.ttl(Duration.ofMillis(ttl));
        for (var field : Json.object(step.get("fields")).entrySet())
            request = field.getKey().equals("max_hold_ms") ? request.maxHold(Duration.ofMillis((Long) field.getValue()))
                : request.with(field.getKey(), field.getValue());
        if (step.get("forever") == Boolean.TRUE) request = request.waitForever();
        if (step.get("async_release") == Boolean.TRUE) request = request.asyncRelease();
        return step.get("reentrant") == Boolean.TRUE ? request.reentrant() : request;
    }

    /** Answers from inside the outer block. The result of the task is the inner lock. */
    private static Map<String, Object> nest(String name, Map<String, Object> step) {
        var goOn = new Semaphore(0);
        var entered = new CompletableFuture<Lock>();
        Callable<Lock> inner = () -> client(step).withLock(request(step).with("lock", step.get("inner")), lock -> lock);
        var task = Task.start(() -> client(step).withLock(request(step), lock -> {
            entered.complete(lock);
            goOn.acquire();
            if (step.get("parallel") != Boolean.TRUE) return CompletableFuture.completedFuture(inner.call());
            var child = Task.start(inner);
            goOn.acquire();
            return child.result();
        }).join());
        PAUSED.put(name, goOn);
        BEGUN.put(name, task);
        return Map.of("ok", true, "token", entered.applyToEither(task.result(), Lock::token).join());
    }

    private static Map<String, Object> describe(Optional<Holder> holder) {
        var answer = new HashMap<String, Object>(Map.of("ok", true));
        holder.ifPresent(it -> answer.putAll(Map.of("token", it.token(), "value", it.value())));
        return answer;
    }

    private static Map<String, Object> describe(LockException error) {
        var answer = new HashMap<String, Object>(
            Map.of("code", error.code, "retryable", error.retryable, "detail", error.detail, "message", error.getMessage()));
        answer.put("trace_id", error.traceId);
        if (error.holder != null) {
            answer.put("holder_owner", error.holder.owner());
            answer.put("holder_identity", error.holder.identity());
            answer.put("holder_program", error.holder.program());
        }
        answer.values().removeIf(Objects::isNull);
        return answer;
    }

    /** The steps that read locks or elect leaders. */
    private static Map<String, Object> playLeaders(String name, Map<String, Object> step) throws InterruptedException {
        var lock = (String) step.get("lock");
        switch ((String) step.get("do")) {
            case "read" -> {
                var state = client(step).read(lock);
                var answer = describe(state.holders().stream().findFirst());
                answer.putAll(Map.of("state", state.state(), "queue_length", state.queueLength()));
                return answer;
            }
            case "verify" -> { return Map.of("ok", true, "valid", client(step).verify(lock, (Long) step.get("fencing_token"))); }
            case "campaign" -> {
                var election = client(step).election(lock);
                ELECTIONS.put(name, election);
                BEGUN.put(name, Task.start(() -> election.campaign((String) step.get("value"))));
            }
            case "resign" -> ELECTIONS.get(name).resign();
            case "leader" -> { return describe(client(step).election(lock).leader()); }
            case "observe" -> {
                var changes = new LinkedBlockingQueue<Optional<Holder>>();
                OBSERVED.put(name, changes);
                Task.start(() -> {
                    client(step).election(lock).observe(changes::add);
                    return null;
                });
            }
            case "observed" -> { return describe(OBSERVED.get(name).take()); }
            default -> throw new IllegalArgumentException("unknown step " + step.get("do"));
        }
        return Map.of("ok", true);
    }

    private static Map<String, Object> hold(String name, Lock lock) {
        LOCKS.put(name, lock);
        LOSSES.put(name, lock.lost().thenApply(error -> Map.of("code", error.code, "reason", error.reason,
            "late_ms", (System.nanoTime() - lock.deadline()) / 1e6)));
        return Map.of("ok", true, "token", lock.tokens().values().iterator().next(), "names", List.copyOf(lock.tokens().keySet()));
    }

    /** The package renews these locks, as it does for Spring Integration. */
    private static void keep(Map<String, Object> step) {
        var client = client(step);
        var tasks = new ArrayList<Task>();
        for (int number = 0; number < (Long) step.get("count"); number++) {
            var request = Request.of(step.get("lock") + "/" + number);
            tasks.add(Task.start(() -> takeLease(client, request, ttl(step)).lock()));
        }
        tasks.forEach(task -> KEPT.add(task.result().join()));
    }

    private static Lease takeLease(Client client, Request request, Duration ttl) throws InterruptedException {
        for (;; Thread.sleep(50)) {
            try {
                var lease = Lease.tryRenewed(client, request, ttl);
                if (lease.isPresent()) return lease.get();
            } catch (LockException error) {
                if (!error.retryable) throw error;
            }
        }
    }

    private static void startTasks(Map<String, Object> step) {
        var client = client(step);
        Callable<Lock> block = () -> client.withLock(request(step), lock -> {
            Thread.sleep((Long) step.get("ms"));
            WORKED.incrementAndGet();
            return lock;
        });
        for (int number = 0; number < (Long) step.get("count"); number++) TASKS.add(Task.start(block));
    }

    private static Map<String, Object> tally() {
        var ended = TASKS.stream().map(Task::result).filter(CompletableFuture::isDone).toList();
        var errors = ended.stream().filter(CompletableFuture::isCompletedExceptionally)
            .map(result -> result.handle((lock, error) -> error.toString()).join()).toList();
        return Map.of("worked", WORKED.get(), "succeeded", ended.size() - errors.size(), "errors", errors);
    }

    private static Map<String, Object> play(Map<String, Object> step) throws Exception {
        var name = (String) step.get("as");
        if (step.containsKey("way")) return playWay(name, step);
        switch ((String) step.get("do")) {
            case "lock" -> { return hold(name, client(step).lock(request(step))); }
            case "try" -> {
                return client(step).tryLock(request(step)).map(lock -> hold(name, lock)).orElse(Map.of("ok", true, "none", true));
            }
            case "begin" -> BEGUN.put(name, Task.start(() -> client(step).lock(request(step))));
            case "join" -> { return hold(name, BEGUN.get(name).result().join()); }
            case "cancel" -> {
                BEGUN.get(name).thread().interrupt();
                var lock = BEGUN.get(name).result().exceptionally(interrupted -> null).join();
                if (lock != null) lock.release();
            }
            case "nest" -> { return nest(name, step); }
            case "go-on" -> PAUSED.get(name).release();
            case "work" -> WORKS.computeIfAbsent(name, it -> new Work(step)).start();
            case "stop" -> WORKS.get(name).stop(step.get("by"));
            case "stopped" -> WORKS.get(name).stopping.result().join();
            case "progress" -> { return WORKS.get(name).progress(); }
            case "worked" -> { return WORKS.get(name).outcome(); }
            case "finished" -> WORKS.get(name).form.result().join();
            case "tasks" -> startTasks(step);
            case "tally" -> { return tally(); }
            case "many" -> {
                MANY.put(name, new ArrayList<>());
                for (int number = 0; number < (Long) step.get("count"); number++)
                    MANY.get(name).add(client(step).lock(request(step).with("lock", step.get("lock") + "/" + number)));
            }
            case "release-many" -> MANY.get(name).forEach(Lock::release);
            case "keep" -> keep(step);
            case "kept" -> { return Map.of("ok", true, "lost", KEPT.stream().filter(lock -> !isSafe(lock)).count()); }
            case "busy" -> {
                Thread.sleep((Long) step.get("ms"));
                LOCKS.get(name).check();
            }
            case "check" -> {
                var lock = LOCKS.get(name);
                lock.check();
                return Map.of("ok", true, "safe_for_ms", (lock.deadline() - System.nanoTime()) / 1e6,
                    "token", Collections.max(lock.tokens().values()));
            }
            case "release" -> LOCKS.get(name).release();
            case "renew" -> LOCKS.get(name).renew(ttl(step));
            case "take-over" -> { return hold(name, client(step).renew(LOCKS.get(step.get("of")).claimId(), ttl(step))); }
            case "leave" -> LOCKS.get(name).close();
            case "release-by-id" -> client(step).release(LOCKS.get(name).claimId());
            case "spawn" -> { return Map.of("pid", new ProcessBuilder("sleep", "600").start().pid()); }
            case "lost" -> { return LOSSES.get(name).join(); }
            default -> { return playLeaders(name, step); }
        }
        return Map.of("ok", true);
    }

    public static void main(String[] arguments) throws Exception {
        var lines = new BufferedReader(new InputStreamReader(System.in));
        for (var line = lines.readLine(); line != null; line = lines.readLine()) {
            Map<String, Object> answer;
            try {
                answer = play(Json.read(line));
            } catch (LockException | CompletionException error) {
                answer = describe((LockException) (error instanceof CompletionException ? error.getCause() : error));
            }
            System.out.println(Json.write(answer));
        }
    }
}
