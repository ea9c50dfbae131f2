import dev.sidelock.Client;
import dev.sidelock.LockException;
import java.time.Duration;

/** Finishes an order that another service began: worker CLAIM_ID */
class Finish {
    public static void main(String[] arguments) throws Exception {
        try {
            var lock = new Client().renew(arguments[0], Duration.ofMinutes(1));
            lock.check(); // throws if the lock may be lost; lock.renew gives you more time
            System.out.println("finished with token " + lock.token());
            lock.release();
        } catch (LockException error) {
            if (!error.code.equals("claim-lost")) throw error;
            System.out.println("too late");
        }
    }
}
