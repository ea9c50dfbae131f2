import dev.sidelock.Client;
import dev.sidelock.LockException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/** Does the work of a scheduler while it leads: leader ADDRESS */
class Leader {
    public static void main(String[] arguments) throws Exception {
        var election = new Client().election("leader/scheduler");
        while (true) {
            try (var held = election.campaign(arguments[0])) {
                System.out.println("leading with token " + held.token());
                var stop = new CountDownLatch(1);
                var work = CompletableFuture.runAsync(() -> lead(held.token(), stop));
                held.lost().thenRun(() -> { // resign() frees the lock after this callback
                    stop.countDown();
                    work.join();
                });
                work.join();
                return; // after a loss, the end of `try` throws instead
            } catch (LockException error) {
                if (error.code.equals("campaign-withdrawn")) {
                    return;
                } else if (error.code.equals("claim-lost")) {
                    System.out.println("stopped: " + error.reason);
                } else if (error.retryable) { // there is no sidecar or no quorum
                    Thread.sleep(error.retryAfter == null ? 1000 : error.retryAfter.toMillis());
                } else {
                    throw error;
                }
            }
        }
    }

    /** To step down from here, return: resign() would wait for this method. */
    private static void lead(long token, CountDownLatch stop) {
        try {
            while (!stop.await(1, TimeUnit.SECONDS)) {
                // one step per second; send the token with every write
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
