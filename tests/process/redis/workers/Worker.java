import static java.util.concurrent.TimeUnit.SECONDS;

import java.net.URI;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.LockSupport;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.provider.redis.jedis4.JedisLockProvider;
import net.javacrumbs.shedlock.provider.redis.spring.RedisLockProvider;
import org.redisson.Redisson;
import org.redisson.api.RFencedLock;
import org.redisson.api.RLock;
import org.redisson.api.RSemaphore;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.integration.redis.util.RedisLockRegistry;
import redis.clients.jedis.JedisPool;

/** Redisson, Spring and ShedLock with their default settings. `../worker_process.py` describes the protocol. */
public class Worker {
    static final Map<String, RedissonClient> CLIENTS = new HashMap<>();
    static final Map<String, RedisLockRegistry> REGISTRIES = new HashMap<>();
    static final Map<String, LockProvider> PROVIDERS = new HashMap<>();
    static final Map<String, SimpleLock> JOBS = new HashMap<>();

    public static void main(String[] arguments) {
        Scanner input = new Scanner(System.in);
        while (input.hasNext()) {
            try {
                System.out.println(run(input.next(), input.next(), input.next(), input.next()));
            } catch (RuntimeException | InterruptedException error) {
                System.out.println(("error " + error + " " + error.getCause()).replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    static Object run(String kind, String address, String action, String name) throws InterruptedException {
        if (kind.equals("RSemaphore")) {
            RSemaphore semaphore = redisson(address).getSemaphore(name);
            return switch (action) {
                case "try" -> semaphore.tryAcquire();
                case "acquire" -> {
                    semaphore.acquire();
                    yield true;
                }
                default -> semaphore.trySetPermits(3);
            };
        }
        if (kind.startsWith("shedlock")) {
            return action.equals("unlock") ? done(JOBS.remove(name)::unlock) : startJob(kind, address, action, name);
        }
        Lock lock = switch (kind) {
            case "RLock" -> redisson(address).getLock(name);
            case "RFencedLock" -> redisson(address).getFencedLock(name);
            case "spin-lock" -> redisson(address).getSpinLock(name);
            case "fair-lock" -> redisson(address).getFairLock(name);
            case "read-lock" -> redisson(address).getReadWriteLock(name).readLock();
            case "write-lock" -> redisson(address).getReadWriteLock(name).writeLock();
            default -> REGISTRIES.computeIfAbsent(kind + address, key -> spring(kind, address)).obtain(name);
        };
        return switch (action) {
            case "try" -> lock instanceof RFencedLock fenced ? fenced.tryLockAndGetToken(0, SECONDS) != null : lock.tryLock();
            case "count" -> ((RLock) lock).getHoldCount();
            case "token" -> ((RFencedLock) lock).getToken();
            case "lock" -> lock instanceof RFencedLock fenced ? fenced.lockAndGetToken() : done(lock::lock);
            default -> done(lock::unlock);
        };
    }

    /** ShedLock never waits, so the action `lock` tries again, as a scheduler does. */
    static boolean startJob(String kind, String address, String action, String name) {
        boolean isJedis = kind.equals("shedlock-jedis");
        LockProvider provider = PROVIDERS.computeIfAbsent(kind + address, key -> isJedis
                ? new JedisLockProvider(new JedisPool(URI.create("redis://" + address), 60_000))
                : new RedisLockProvider(lettuce(address)));
        Duration atLeast = Duration.ofMillis(isJedis ? 0 : 100);
        while (true) {
            var job = provider.lock(new LockConfiguration(Instant.now(), name, Duration.ofMinutes(10), atLeast));
            job.ifPresent(it -> JOBS.put(name, it));
            if (job.isPresent() || action.equals("try")) {
                return job.isPresent();
            }
            LockSupport.parkNanos(50_000_000);
        }
    }

    static Object done(Runnable action) {
        action.run();
        return true;
    }

    static RedissonClient redisson(String address) {
        return CLIENTS.computeIfAbsent(address, key -> {
            Config config = new Config();
            config.useSingleServer().setAddress("redis://" + address);
            return Redisson.create(config);
        });
    }

    static LettuceConnectionFactory lettuce(String address) {
        String[] parts = address.split(":");
        LettuceConnectionFactory connections = new LettuceConnectionFactory(parts[0], Integer.parseInt(parts[1]));
        connections.afterPropertiesSet();
        return connections;
    }

    static RedisLockRegistry spring(String mode, String address) {
        RedisLockRegistry registry = new RedisLockRegistry(lettuce(address), "spring");
        registry.setRedisLockType(RedisLockRegistry.RedisLockType.valueOf(mode));
        return registry;
    }
}
