import static org.junit.jupiter.api.Assertions.assertEquals;

import dev.sidelock.Request;
import dev.sidelock.TestServer;
import dev.sidelock.junit.SidelockExtension;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

@ExtendWith(SidelockExtension.class)
class ShopTest {
    private int charges;

    @Test void free(TestServer server) throws Exception {
        assertEquals("shipped", Shop.checkout("42", () -> {}, () -> charges++));
        assertEquals(1, charges);
        server.assertNothingHeld();
    }

    @Test void busy(TestServer server) throws Exception {
        server.hold(Request.of("orders/42"));
        assertEquals("busy", Shop.checkout("42", () -> {}, () -> charges++));
        assertEquals(0, charges);
    }

    @Test void lost(TestServer server) throws Exception {
        assertEquals("lost", Shop.checkout("42", () -> server.lose("orders/42"), () -> charges++));
        assertEquals(0, charges);
    }
}
