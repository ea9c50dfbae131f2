import java.util.Scanner;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** A replica that runs the Java code of docs/guide/migrating.md, with the protocol of `pod.py`. */
public class Pod {
    static final int PATIENCE_MS = 600_000;
    RedissonClient redis;
    RedissonClient sidecar;

    // THE CODE OF THE PAGE

    public static void main(String[] arguments) {
        Pod pod = new Pod();
        Scanner input = new Scanner(System.in);
        while (input.hasNext()) {
            try {
                System.out.println(pod.run(input.next(), input.next().split(","), input.next(), input.next()));
            } catch (RuntimeException error) {
                System.out.println(("error " + error + " " + error.getCause()).replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    boolean run(String version, String[] addresses, String action, String name) {
        if (redis == null) {
            redis = connect(addresses[0]);
            sidecar = connect(addresses[1]);
        }
        RLock lock = switch (version) {
            case "redis_only" -> redisOnly(name);
            case "both" -> both(name);
            default -> sidelockOnly(name);
        };
        switch (action) {
            case "lock" -> lock.lock();
            case "unlock" -> lock.unlock();
            default -> {
                return lock.tryLock();
            }
        }
        return true;
    }

    static RedissonClient connect(String address) {
        Config config = new Config().setLockWatchdogTimeout(PATIENCE_MS).setNettyThreads(2);
        config.useSingleServer().setAddress("redis://" + address).setConnectionMinimumIdleSize(1)
                .setTimeout(PATIENCE_MS).setConnectTimeout(PATIENCE_MS).setPingConnectionInterval(0);
        return Redisson.create(config);
    }
}
