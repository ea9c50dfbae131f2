import dev.sidelock.Client;
import dev.sidelock.Request;
import java.time.Duration;

/** Begins an order, and leaves the rest to a worker. */
class Begin {
    public static void main(String[] arguments) throws Exception {
        var lock = new Client().lock(Request.of("orders/42").durable().ttl(Duration.ofMinutes(10)));
        System.out.println("claim " + lock.claimId()); // instead of a message to the worker
    }
}
