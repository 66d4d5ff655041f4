import java.io.IOException;
import java.net.DatagramPacket;
import java.net.DatagramSocket;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.stream.IntStream;

/** The lock against real nodes: {@code violet cluster … -- java LockTest CLIENT_KEY_FILE}. */
@SuppressWarnings("try")
final class LockTest {
    private static final Duration LONG = Duration.ofMinutes(10);
    /** While it is set, the relay drops replies. It ends when the client has given up its write and reads. */
    private static volatile boolean isMute;
    private static int count;

    public static void main(String[] arguments) throws IOException {
        Duration[] patient = new Duration[12];
        Arrays.fill(patient, Duration.ofSeconds(2));
        Violet.Options options = new Violet.Options().clientKeyFile(Path.of(arguments[0]));
        try (Violet client = new Violet(System.getenv("VIOLET_SERVERS"), options.waits(patient))) {
            holdersExcludeEachOther(client);
            anotherHolderIsLeftAlone(client);
            anInterruptedThreadReleases(client);
            anInterruptLeavesNoLock(client);
            Duration[] brief = {Duration.ofSeconds(1), Duration.ofSeconds(2)};
            try (Violet relayed = new Violet(relayTo(client.servers().get(0)), options.waits(brief))) {
                unansweredWritesAreResolved(client, relayed);
            }
        }
    }

    private static void holdersExcludeEachOther(Violet client) {
        IntStream.range(0, 40).parallel().forEach(turn -> {
            try (Violet.Lock lock = client.lock("shared", LONG, Violet.NO_EXPIRY)) {
                int before = count;
                client.get("shared");
                count = before + 1;
            }
        });
        check(count == 40 && client.get("shared").isEmpty());
        checkThrows(IllegalArgumentException.class, () -> client.lock("shared", Violet.NO_EXPIRY, LONG));
        checkThrows(IllegalArgumentException.class, () -> client.lock("shared", LONG, LONG.negated()));
    }

    private static void anotherHolderIsLeftAlone(Violet client) {
        Violet.Lock extended = client.lock("taken", LONG, Duration.ZERO);
        client.remove("taken");
        Violet.Lock closed = client.lock("taken", LONG, Duration.ZERO);
        client.set("taken", Violet.Value.of("other"));
        checkThrows(Violet.LockLostException.class, () -> extended.extend(LONG));
        checkThrows(Violet.LockLostException.class, closed::close);
        checkThrows(Violet.LockTimeoutException.class, () -> client.lock("taken", LONG, Duration.ofMillis(20)));
        check(new String(client.get("taken").orElseThrow(), StandardCharsets.UTF_8).equals("other"));
    }

    private static void anInterruptedThreadReleases(Violet client) {
        try (Violet.Lock lock = client.lock("interrupted", LONG, LONG)) {
            Thread.currentThread().interrupt();
        }
        check(Thread.interrupted() && client.get("interrupted").isEmpty());
    }

    private static void anInterruptLeavesNoLock(Violet client) {
        for (int round = 0; round < 50; round++) {
            String key = "abandoned" + round;
            Thread holder = new Thread(() -> {
                try {
                    while (true) {
                        client.lock(key, LONG, LONG).close();
                    }
                } catch (Violet.InterruptedCallException expected) {
                    // That ends the round.
                }
            });
            holder.start();
            java.util.concurrent.locks.LockSupport.parkNanos(2_000_000 + 37_000L * round);
            holder.interrupt();
            client.lock(key, LONG, Duration.ofMinutes(1)).close();
        }
    }

    private static void unansweredWritesAreResolved(Violet client, Violet relayed) {
        relayed.get("the key handshake comes first");
        isMute = true;
        try (Violet.Lock lock = relayed.lock("muted", LONG, LONG.dividedBy(10))) {
            check(!isMute);
            isMute = true;
            lock.extend(LONG.multipliedBy(10));
            check(0 < client.getItem("muted").orElseThrow().ttl().orElseThrow().compareTo(LONG.multipliedBy(5)));
            isMute = true;
        }
        check(client.get("muted").isEmpty());
    }

    private static String relayTo(String server) throws IOException {
        InetAddress loopback = InetAddress.getLoopbackAddress();
        SocketAddress node = new InetSocketAddress(loopback, Integer.parseInt(server.replaceAll(".*:", "")));
        DatagramSocket socket = new DatagramSocket(0, loopback);
        Thread relay = new Thread(() -> {
            try {
                relay(socket, node);
            } catch (IOException error) {
                throw new AssertionError(error);
            }
        });
        relay.setDaemon(true);
        relay.start();
        return "127.0.0.1:" + socket.getLocalPort();
    }

    private static void relay(DatagramSocket socket, SocketAddress node) throws IOException {
        SocketAddress client = null;
        while (true) {
            DatagramPacket packet = new DatagramPacket(new byte[65_535], 65_535);
            socket.receive(packet);
            String text = new String(packet.getData(), 0, packet.getLength(), StandardCharsets.ISO_8859_1);
            boolean isRequest = 2 < Math.abs(packet.getPort() - ((InetSocketAddress) node).getPort());
            if (isRequest) {
                client = packet.getSocketAddress();
                // The head of an item read of a key of five bytes.
                isMute &= !text.contains("\0\0\5" + "\0".repeat(36) + "muted");
            } else if (isMute) {
                continue;
            }
            packet.setSocketAddress(isRequest ? node : client);
            socket.send(packet);
        }
    }

    private static void checkThrows(Class<? extends RuntimeException> expected, Runnable call) {
        try {
            call.run();
        } catch (RuntimeException error) {
            if (expected.isInstance(error)) {
                return;
            }
            throw error;
        }
        throw new AssertionError("expected " + expected);
    }

    private static void check(boolean holds) {
        if (!holds) {
            throw new AssertionError();
        }
    }
}
