import java.io.ByteArrayOutputStream;
import java.io.Closeable;
import java.io.IOException;
import java.net.BindException;
import java.net.DatagramPacket;
import java.net.DatagramSocket;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ProtocolException;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketAddress;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Collectors;

/**
 * Tests of the encryption in java/Violet.java. Vectors and scripted nodes need nothing. The rest runs inside
 *
 * <pre>
 * violet cluster --nodes 3 --dir DIR --set client-encryption=require \
 *     --set client-key-file=DIR/client.key --set read-only-key-file=DIR/read-only.key -- java EncryptionTest
 * </pre>
 */
final class EncryptionTest {
    private static final byte[] KEY = bytes("0123456789abcdef");
    private static final byte[] RANDOM = unhex("101112131415161718191a1b1c1d1e1f");
    private static final byte[] COOKIE = unhex("03".repeat(16));
    private static final byte[] GREETING = unhex("566c7453 31 00001000" + "03".repeat(16));
    private static final byte[] ID = bytes("sixteen ID bytes");
    private static final byte[] REQUEST = Violet.Wire.envelope(ID, Violet.Wire.payload(Violet.Protocol.GET, KEY, null));
    private static final SocketAddress NODE = InetSocketAddress.createUnresolved("node", 1);
    /** Every key and value that passes a relay contains this text. */
    private static final String PLANTED = "planted-secret";
    private static final int PREFIX_BYTES = 41;
    private static final String SERVERS = System.getenv("VIOLET_SERVERS");

    private interface Test {
        void run() throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        Map<String, Test> tests = new LinkedHashMap<>();
        tests.put("datagrams match the protocol's vectors", EncryptionTest::datagramVectors);
        tests.put("streams match the protocol's vectors", EncryptionTest::streamVectors);
        tests.put("a session ends by age, count or reset, and its late replies count", EncryptionTest::lifetimes);
        tests.put("encryption needs a key", EncryptionTest::noKey);
        tests.put("a node that cannot encrypt gets only hellos", EncryptionTest::oldNodes);
        tests.put("a stream that cannot be encrypted gets no request", EncryptionTest::oldStreams);
        tests.put("endless refusals repeat no nonce", EncryptionTest::endlessRefusals);
        tests.put("no plaintext refusal ends a write that was sent", EncryptionTest::forgedRefusals);
        if (SERVERS != null) {
            tests.put("no call shows a key or value, or exceeds the datagram limit", EncryptionTest::calls);
            tests.put("sessions are renewed", EncryptionTest::renewals);
            tests.put("a reset opens a new session", EncryptionTest::resets);
            tests.put("altered, replayed, reflected and plaintext replies are ignored", EncryptionTest::forgeries);
            tests.put("an altered stream is replaced", EncryptionTest::alteredStream);
            tests.put("threads and futures repeat no nonce, despite duplicated refusals", EncryptionTest::threads);
            tests.put("a wrong key and a missing option are named", EncryptionTest::refusals);
            tests.put("a read-only key reads but does not write", EncryptionTest::readOnly);
            tests.put("the command line encrypts", EncryptionTest::commandLine);
        }
        for (Map.Entry<String, Test> test : tests.entrySet()) {
            System.out.println(test.getKey());
            test.getValue().run();
        }
        String skipped = SERVERS == null ? "; no cluster: VIOLET_SERVERS is not set" : "";
        System.out.println(tests.size() + " passed" + skipped);
    }

    // Without sockets

    private static void datagramVectors() {
        Violet.Secret secret = new Violet.Secret(KEY);
        equal(hex(secret.keyId), "c6517bc1f846bb9b");
        Violet.CipherSession session = new Violet.CipherSession(secret, RANDOM, COOKIE, NODE, 0);
        byte[] request = session.encrypt(bytes("request"), 2);
        equal(hex(request), "f55641757468060310111213141516172a18191a1b1c1d1e1f" + "03".repeat(16)
            + "00000001000000020fdfd414543aca08c83c664e8ccbda4e4960b7214b9b46");
        byte[] reply = unhex("f55641757468060510111213141516172a00000001 3d584e4783531a703dd8bc8e9e9d3d114f6bcd73c8");
        for (byte[] damaged : damaged(reply)) {
            equal(session.decrypt(damaged), null);
        }
        equal(session.decrypt(request), null);
        equal(text(session.decrypt(reply)), "reply");
        equal(session.decrypt(reply), null);
    }

    private static void streamVectors() throws Exception {
        Violet.Secret secret = new Violet.Secret(KEY);
        Violet.StreamCipher cipher = new Violet.StreamCipher(secret, GREETING, RANDOM);
        equal(hex(cipher.opening), "ffffffffab7a0f600c5413fc8bec89f0e796c8fc" + hex(RANDOM));
        byte[] reply = unhex("efe17cad9d766dbb0d32be7f5a33939d 36e18d1826");
        equal(text(cipher.decrypt(reply).array()), "reply");
        fails(ProtocolException.class, () -> cipher.decrypt(reply));
        List<byte[]> forged = damaged(reply);
        forged.removeIf(message -> message.length < Violet.Gcm.TAG_BYTES);
        forged.add(Arrays.copyOfRange(cipher.opening, 4, 20));
        for (byte[] message : forged) {
            fails(ProtocolException.class, () -> new Violet.StreamCipher(secret, GREETING, RANDOM).decrypt(message));
        }
    }

    private static void lifetimes() {
        Violet.Encryption encryption = new Violet.Encryption(new Violet.Secret(KEY), 3);
        byte[] hello = Violet.Wire.envelope(ID, unhex("082d 1a09 03 c6517bc1f846bb9b"));
        equal(hex(encryption.protect(REQUEST, NODE, 0)), hex(hello));

        // All sessions get the same cookie, as from a replayed refusal.
        byte[] first = open(encryption, 0);
        equal(nonce(open(encryption, 59_999)), session(first) + "00000002");
        equal(hex(encryption.protect(REQUEST, NODE, 60_000)), hex(hello));

        byte[] second = open(encryption, 60_000);
        equal(encryption.receive(encryptedReply(first, 2), "").status, 0);
        equal(encryption.receive(encryptedReply(first, 1), "").status, 0);
        equal(encryption.receive(second, ""), null);
        equal(encryption.receive(reset(first, 0x38), ""), null);
        equal(nonce(open(encryption, 60_000)), session(second) + "00000002");
        equal(nonce(open(encryption, 60_000)), session(second) + "00000003");
        equal(hex(encryption.protect(REQUEST, NODE, 60_000)), hex(hello));
        equal(encryption.receive(encryptedReply(first, 3), ""), null);

        Set<String> sessions = new HashSet<>(List.of(session(first), session(second)));
        for (int code : new int[] {0x38, 5, 0x31}) {
            byte[] request = open(encryption, 60_000);
            equal(sessions.add(session(request)), true);
            equal(encryption.receive(reset(request, code), ""), null);
            equal(hex(encryption.protect(REQUEST, NODE, 60_000)), hex(hello));
            equal(encryption.receive(encryptedReply(request, 1), "").status, 0);
        }
    }

    /** Delivers a cookie, and returns the next request. */
    private static byte[] open(Violet.Encryption encryption, long now) {
        equal(encryption.accept(encryption.receive(reply(REQUEST, 0x38, COOKIE), ""), NODE, now), true);
        return encryption.protect(REQUEST, NODE, now);
    }

    private static void noKey() {
        says(fails(Violet.ClientKeyException.class,
            () -> new Violet("127.0.0.1:1", new Violet.Options().encrypt(true)).close()), "needs a client key");
    }

    // Scripted nodes

    private static void oldNodes() throws Exception {
        for (int code : new int[] {5, 0x30, 0x31, 0x39}) {
            try (Relay node = new Relay(null); Violet violet = node.client(patient().clientKey(KEY).encrypt(true))) {
                node.answer = hello -> List.of(reply(hello, 0, bytes("forged")), reply(hello, code, COOKIE));
                refused(0x39, "cannot encrypt", () -> violet.get(PLANTED));
                refused(0x39, "cannot encrypt", () -> violet.async().put(PLANTED, bytes(PLANTED)).join());
                refused(0x39, "no client-key-file", () -> violet.getMany(PLANTED + 1, PLANTED + 2));
                refused(0x39, "cannot encrypt", () -> violet.scan(PLANTED).iterator().hasNext());
                equal(node.checkWire(), 0);
            }
        }
    }

    private static void oldStreams() throws Exception {
        byte[] keyless = GREETING.clone();
        keyless[4] = 0;
        byte[] conflict = unhex(hex(GREETING) + "11000000" + "00".repeat(16) + "40");
        for (byte[] greeting : List.of(keyless, conflict)) {
            try (Relay node = new Relay(null);
                    Violet violet = node.client(patient().clientKey(KEY).encrypt(true).datagramBytes(512))) {
                // A plaintext result breaks the stream, and the next one then finds no key.
                AtomicInteger streams = new AtomicInteger();
                node.greeting = () -> greeting == conflict && 0 < streams.getAndIncrement() ? keyless : greeting;
                node.answer = hello -> List.of(reply(hello, 5, null));
                refused(0x39, "cannot encrypt", () -> violet.put(PLANTED, planted(100_000)));
                refused(0x39, "cannot encrypt", () -> violet.put(PLANTED, planted(20_000)));
                node.checkWire();
            }
        }
    }

    private static void endlessRefusals() throws Exception {
        Violet.Options options = new Violet.Options().clientKey(KEY).encrypt(true);
        try (Relay node = new Relay(null); Violet violet = node.client(options.waits(Duration.ofMillis(50)))) {
            node.answer = sent -> List.of(isEncrypted(sent)
                ? unhex(hex(reset(sent, 0x38)) + hex(reply(decrypt(KEY, sent), 0x38, COOKIE)))
                : reply(sent, 0x38, COOKIE));
            // On a busy machine, a call may time out before its refusals arrive.
            String message = "";
            for (int call = 0; call < 400 && !message.contains("did not accept an encryption session"); call++) {
                message = fails(Violet.TimedOutException.class, () -> violet.put(PLANTED, PLANTED)).getMessage();
            }
            equal(message.contains("did not accept an encryption session"), true);
            equal(1 < node.checkWire(), true);
        }
    }

    private static void forgedRefusals() throws Exception {
        for (int code : new int[] {5, 0x32, 0x33, 0x34, 0x37, 0x39}) {
            try (Relay node = new Relay(null); Violet violet = node.client(patient().clientKey(KEY).encrypt(true))) {
                node.answer = sent -> {
                    if (!isEncrypted(sent)) {
                        return List.of(reply(sent, 0x38, COOKIE));
                    }
                    byte[] forged = reply(decrypt(KEY, sent), code, null);
                    return List.of(reset(sent, 0x38), forged, forged, encryptedReply(sent, 1));
                };
                equal(violet.remove(PLANTED), true);
            }
        }
    }

    // A real cluster

    private static void calls() throws Exception {
        try (Relay relay = toCluster(); Violet violet = relay.client(encrypting().datagramBytes(1_232))) {
            String key = PLANTED + " calls";
            roundTrip(violet, key, Violet.LARGE_VALUE_BYTES_MAX);
            // These pass the sizes at which a write and a reply need pieces.
            for (int length = 1_050; length < 1_250; length++) {
                roundTrip(violet, key, length);
            }
            roundTrip(violet, key, 30_000);
            roundTrip(violet, key.repeat(10), 100);
            Map<String, byte[]> values = new LinkedHashMap<>();
            for (int number = 0; number < 300; number++) {
                values.put(key + number, planted(20 + number));
            }
            violet.putMany(values);
            equal(texts(violet.getMany(values.keySet())), texts(violet.async().getMany(values.keySet()).join()));
            equal(texts(violet.getMany(values.keySet())).get(299), text(planted(319)));
            Set<String> listed = new HashSet<>();
            violet.scan(key).forEach(name -> listed.add(text(name)));
            equal(listed.containsAll(values.keySet()), true);
            violet.putWithContext(PLANTED + " siblings", bytes(PLANTED), new byte[0]);
            equal(text(violet.getSiblings(PLANTED + " siblings").values().get(0)), PLANTED);
            equal(violet.removeMany(values.keySet()), Collections.nCopies(values.size(), true));

            relay.checkWire();
            equal(relay.streams.isEmpty(), false);
            relay.datagrams.forEach(datagram -> equal(Math.max(datagram.length, 1_232), 1_232));
            byte[] clientKey = clientKey();
            equal(relay.datagrams.stream().filter(EncryptionTest::isEncrypted)
                .anyMatch(sent -> command(decrypt(clientKey, sent)) == Violet.Protocol.GET_PLACEMENT), true);
        }
    }

    private static void renewals() throws Exception {
        try (Relay relay = toCluster(); Violet violet = relay.client(encrypting())) {
            violet.sessionDatagramsMax = 5;
            for (int length = 20; length < 45; length++) {
                roundTrip(violet, PLANTED + " renewals", length);
            }
            equal(10 <= relay.checkWire(), true);
        }
    }

    private static void resets() throws Exception {
        try (Relay relay = toCluster(); Violet violet = relay.client(encrypting())) {
            // The node resets a session with a cookie that it has not issued, and adds a refusal.
            AtomicBoolean isFirstReply = new AtomicBoolean(true);
            relay.toClient = reply -> List.of(isFirstReply.getAndSet(false) ? reply(reply, 0x38, COOKIE) : reply);
            roundTrip(violet, PLANTED + " resets", 20);
            int sessions = relay.checkWire();
            equal(2 <= sessions, true);

            // A request that does not decrypt gets a bare reset. All of its session's are altered, retries included.
            Set<String> broken = relay.sessions();
            relay.toNode = sent -> isEncrypted(sent) && broken.contains(session(sent))
                ? flipped(sent, sent.length - 1) : sent;
            roundTrip(violet, PLANTED + " resets", 30);
            equal(sessions < relay.checkWire(), true);
        }
    }

    private static void forgeries() throws Exception {
        byte[] clientKey = clientKey();
        try (Relay relay = toCluster(); Violet violet = relay.client(encrypting())) {
            relay.answer = sent -> {
                List<byte[]> forged = new ArrayList<>();
                if (isEncrypted(sent)) {
                    forged.add(sent);
                    for (int code : new int[] {0, 1, 3, 4, 5, 7, 0x21, 0x30, 0x31, 0x40}) {
                        forged.add(reply(decrypt(clientKey, sent), code, bytes("forged")));
                    }
                } else {
                    forged.addAll(List.of(sent, reply(sent, 0, bytes("forged")), reply(sent, 1, null)));
                }
                return forged;
            };
            Queue<byte[]> earlier = new ConcurrentLinkedQueue<>();
            relay.toClient = reply -> {
                List<byte[]> replies = new ArrayList<>(earlier);
                for (int place = 0; place < reply.length; place += 3) {
                    replies.add(flipped(reply, place));
                    replies.add(Arrays.copyOf(reply, place));
                }
                replies.add(reply);
                earlier.add(reply);
                return replies;
            };
            String key = PLANTED + " forgeries";
            for (int length = 20; length < 25; length++) {
                roundTrip(violet, key, length);
                equal(texts(violet.getMany(key, key)), Collections.nCopies(2, text(planted(length))));
            }
            equal(violet.remove(key), true);
            equal(violet.get(key), Optional.empty());
            relay.checkWire();
        }
    }

    private static void alteredStream() throws Exception {
        String key = PLANTED + " stream";
        try (Violet writer = new Violet(SERVERS, encrypting()); Relay relay = toCluster();
                Violet violet = relay.client(encrypting())) {
            writer.put(key, planted(100_000));
            relay.altersNextStream.set(true);
            equal(Arrays.equals(violet.get(key).orElseThrow(), planted(100_000)), true);
            // Each stream has two directions.
            equal(4 <= relay.streams.size(), true);
            relay.checkWire();
        }
    }

    private static void threads() throws Exception {
        try (Relay relay = toCluster(); Violet violet = relay.client(encrypting())) {
            relay.toClient = reply -> Collections.nCopies(reply[0] == (byte) 0xf5 ? 1 : 8, reply);
            count(violet, PLANTED + " relayed ");
            equal(1 < relay.checkWire(), true);
        }
        try (Violet routing = new Violet(SERVERS, encrypting())) {
            count(routing, PLANTED + " routed ");
        }
    }

    /** Each thread steps its own counter with blocking calls and futures, and stores a large value. */
    private static void count(Violet violet, String prefix) throws Exception {
        List<FutureTask<Long>> threads = new ArrayList<>();
        for (int number = 0; number < 6; number++) {
            String key = prefix + number;
            threads.add(new FutureTask<>(() -> {
                violet.set(key, Violet.Value.of("0"));
                List<CompletableFuture<?>> futures = new ArrayList<>();
                for (int step = 0; step < 25; step++) {
                    violet.increment(key, 1);
                }
                for (int step = 0; step < 25; step++) {
                    futures.add(violet.async().increment(key, 1));
                }
                futures.add(violet.async().put(key + "+", planted(70_000)));
                futures.forEach(CompletableFuture::join);
                equal(Arrays.equals(violet.async().get(key + "+").join().orElseThrow(), planted(70_000)), true);
                return violet.increment(key, 1).orElseThrow();
            }));
            new Thread(threads.get(number)).start();
        }
        for (FutureTask<Long> thread : threads) {
            equal(thread.get(), 51L);
        }
    }

    private static void refusals() throws Exception {
        try (Relay relay = toCluster(); Violet wrong = relay.client(encrypting().clientKey(KEY));
                Violet plain = new Violet(SERVERS, encrypting().encrypt(false))) {
            writesAreRefused(wrong, 0x34, "wrong client key");
            refused(0x34, "wrong client key", () -> wrong.get(PLANTED));
            equal(relay.checkWire(), 0);
            writesAreRefused(plain, 0x38, "Options.encrypt");
            refused(0x38, "client-encryption=require", () -> plain.get(PLANTED));
        }
    }

    private static void readOnly() throws Exception {
        String key = PLANTED + " read-only";
        try (Violet writer = new Violet(SERVERS, encrypting()); Relay relay = toCluster();
                Violet reader = relay.client(encrypting().clientKeyFile(keyFile("read-only.key")))) {
            writer.put(key, planted(100_000));
            writer.put(key + 1, PLANTED);
            writesAreRefused(reader, 0x37, "read-only");
            equal(Arrays.equals(reader.get(key).orElseThrow(), planted(100_000)), true);
            var read = Violet.Operation.get(key + 1);
            Violet.Results results = reader.batch(Violet.Operation.remove(key), read);
            refused(0x37, "read-only", () -> results.get(0));
            equal(text(results.get(read).orElseThrow()), PLANTED);
            relay.checkWire();
        }
    }

    private static void writesAreRefused(Violet violet, int code, String part) {
        refused(code, part, () -> violet.put(PLANTED, PLANTED));
        refused(code, part, () -> violet.putMany(Map.of(PLANTED + 1, PLANTED, PLANTED + 2, PLANTED)));
        refused(code, part, () -> violet.async().remove(PLANTED).join());
        refused(code, part, () -> violet.put(PLANTED, planted(100_000)));
    }

    private static void commandLine() throws Exception {
        String key = keyFile("client.key").toString();
        equal(shell("--client-key-file", key, "--encrypt", "put", "from a shell", "value"), "0 ");
        equal(shell("--client-key-file", key, "--encrypt", "get", "from a shell"), "0 value");
        equal(shell(Map.of("VIOLET_ENCRYPT", "1"), "--client-key-file", key, "get", "from a shell"), "0 value");
        equal(shell("--client-key-file", key, "get", "from a shell").matches("(?s)4 .*--encrypt.*"), true);
        equal(shell("--client-key-file=", "--encrypt", "get", "k").matches("(?s)2 .*needs a client key.*"), true);
    }

    private static String shell(String... arguments) throws Exception {
        return shell(Map.of("VIOLET_ENCRYPT", "off"), arguments);
    }

    /** Returns the exit code and the output. */
    private static String shell(Map<String, String> environment, String... arguments) throws Exception {
        List<String> command = new ArrayList<>(List.of(Path.of(System.getProperty("java.home"), "bin", "java")
            .toString(), "-cp", System.getProperty("java.class.path"), "Violet"));
        command.addAll(List.of(arguments));
        ProcessBuilder builder = new ProcessBuilder(command).redirectErrorStream(true);
        builder.environment().putAll(environment);
        Process process = builder.start();
        String output = text(process.getInputStream().readAllBytes()).replaceAll("(?m)^.*Picked up .*\\R", "");
        return process.waitFor() + " " + output;
    }

    private static void roundTrip(Violet violet, String key, int length) {
        violet.set(key, Violet.Value.of(planted(length)));
        equal(Arrays.equals(violet.get(key).orElseThrow(), planted(length)), true);
    }

    /** So patient that a busy machine causes no timeout. */
    private static Violet.Options patient() {
        Duration[] waits = new Duration[12];
        Arrays.fill(waits, Duration.ofSeconds(5));
        waits[0] = Duration.ofMillis(500);
        return new Violet.Options().waits(waits);
    }

    private static Violet.Options encrypting() {
        return patient().clientKeyFile(keyFile("client.key")).encrypt(true);
    }

    private static Path keyFile(String name) {
        return Path.of(SERVERS).resolveSibling(name);
    }

    private static byte[] clientKey() throws IOException {
        return bytes(Files.readString(keyFile("client.key")).stripTrailing());
    }

    private static Relay toCluster() throws IOException {
        try (Violet violet = new Violet(SERVERS)) {
            return new Relay(violet.servers.get(0).address);
        }
    }

    /** A UDP and TCP proxy that records what both sides send. Without a node behind it, it is a scripted node. */
    private static final class Relay implements AutoCloseable {
        final Queue<byte[]> datagrams = new ConcurrentLinkedQueue<>();
        /** One entry per direction of each stream. */
        final Queue<ByteArrayOutputStream> streams = new ConcurrentLinkedQueue<>();
        final AtomicBoolean altersNextStream = new AtomicBoolean();
        /** What the relay itself sends back for a request, before it forwards that. */
        volatile Function<byte[], List<byte[]>> answer = request -> List.of();
        volatile Function<byte[], byte[]> toNode = request -> request;
        volatile Function<byte[], List<byte[]>> toClient = List::of;
        /** All that a scripted node sends on a stream. */
        volatile Supplier<byte[]> greeting;
        private final Queue<byte[]> requests = new ConcurrentLinkedQueue<>();
        private final Queue<Closeable> sockets = new ConcurrentLinkedQueue<>();
        private final InetSocketAddress node;
        private DatagramSocket front;
        private ServerSocket listener;

        Relay(InetSocketAddress node) throws IOException {
            this.node = node;
            while (front == null) {
                listener = new ServerSocket(0, 0, InetAddress.getLoopbackAddress());
                try {
                    front = new DatagramSocket(listener.getLocalSocketAddress());
                } catch (BindException taken) {
                    listener.close();
                }
            }
            sockets.addAll(List.of(front, listener));
            spawn(this::relayRequests);
            spawn(this::acceptStreams);
        }

        Violet client(Violet.Options options) {
            return new Violet("127.0.0.1:" + front.getLocalPort(), options);
        }

        Set<String> sessions() {
            return requests.stream().filter(EncryptionTest::isEncrypted).map(EncryptionTest::session)
                .collect(Collectors.toSet());
        }

        /** Checks that nothing was readable and that no nonce was repeated. Returns the number of sessions. */
        int checkWire() {
            datagrams.forEach(datagram -> equal(text(datagram).contains(PLANTED), false));
            streams.forEach(stream -> equal(text(stream.toByteArray()).contains(PLANTED), false));
            Set<String> nonces = new HashSet<>();
            for (byte[] request : requests) {
                equal(isEncrypted(request) ? nonces.add(nonce(request)) : command(request) == Violet.Protocol.HELLO,
                    true);
            }
            return sessions().size();
        }

        private void relayRequests() throws IOException {
            Map<SocketAddress, DatagramSocket> upstreams = new HashMap<>();
            while (true) {
                DatagramPacket packet = receive(front);
                SocketAddress client = packet.getSocketAddress();
                requests.add(packet.getData());
                send(front, answer.apply(packet.getData()), client);
                if (node != null) {
                    if (!upstreams.containsKey(client)) {
                        upstreams.put(client, openUpstream(client));
                    }
                    send(upstreams.get(client), List.of(toNode.apply(packet.getData())), node);
                }
            }
        }

        private DatagramSocket openUpstream(SocketAddress client) throws IOException {
            DatagramSocket upstream = new DatagramSocket(0, InetAddress.getLoopbackAddress());
            sockets.add(upstream);
            spawn(() -> {
                while (true) {
                    byte[] reply = receive(upstream).getData();
                    send(front, toClient.apply(reply), client);
                }
            });
            return upstream;
        }

        private DatagramPacket receive(DatagramSocket socket) throws IOException {
            DatagramPacket packet = new DatagramPacket(new byte[65_507], 65_507);
            socket.receive(packet);
            packet.setData(Arrays.copyOf(packet.getData(), packet.getLength()));
            datagrams.add(packet.getData());
            return packet;
        }

        private static void send(DatagramSocket socket, List<byte[]> all, SocketAddress target) throws IOException {
            for (byte[] datagram : all) {
                socket.send(new DatagramPacket(datagram, datagram.length, target));
            }
        }

        private void acceptStreams() throws IOException {
            while (true) {
                Socket client = listener.accept();
                sockets.add(client);
                if (node == null) {
                    copy(client, null, -1);
                    client.getOutputStream().write(greeting.get());
                    client.shutdownOutput();
                } else {
                    Socket upstream = new Socket(node.getAddress(), node.getPort());
                    sockets.add(upstream);
                    copy(client, upstream, -1);
                    copy(upstream, client, altersNextStream.getAndSet(false) ? 1_000 : -1);
                }
            }
        }

        /** Records one direction of a stream, and forwards it with a bit flipped at this offset. */
        private void copy(Socket from, Socket to, int alteredAt) throws IOException {
            ByteArrayOutputStream recorded = new ByteArrayOutputStream();
            streams.add(recorded);
            from.setTcpNoDelay(true);
            spawn(() -> {
                byte[] chunk = new byte[16_384];
                try (Socket target = to) {
                    for (int length; 0 <= (length = from.getInputStream().read(chunk)); ) {
                        int place = alteredAt - recorded.size();
                        recorded.write(chunk, 0, length);
                        if (target != null) {
                            boolean isAltered = 0 <= place && place < length;
                            target.getOutputStream().write(isAltered ? flipped(chunk, place) : chunk, 0, length);
                        }
                    }
                }
            });
        }

        private static void spawn(Test loop) {
            Thread thread = new Thread(() -> {
                try {
                    loop.run();
                } catch (IOException closed) {
                    // The stream or the test is over.
                } catch (Exception error) {
                    throw new AssertionError(error);
                }
            });
            thread.setDaemon(true);
            thread.start();
        }

        @Override
        public void close() throws IOException {
            for (Closeable socket : sockets) {
                socket.close();
            }
        }
    }

    // Datagrams

    private static boolean isEncrypted(byte[] request) {
        return PREFIX_BYTES < request.length && hex(Arrays.copyOf(request, 8)).equals("f556417574680603")
            && request[16] == 0x2a;
    }

    /** The prefix of an encrypted request, which determines its key. */
    private static String session(byte[] request) {
        return hex(Arrays.copyOf(request, PREFIX_BYTES));
    }

    /** The prefix and the counter. */
    private static String nonce(byte[] request) {
        return hex(Arrays.copyOf(request, PREFIX_BYTES + 4));
    }

    /** The command of a plaintext request. */
    private static int command(byte[] request) {
        int payload = 19;
        while (request[payload] < 0) {
            payload++;
        }
        return request[payload + 2];
    }

    private static byte[] decrypt(byte[] key, byte[] request) {
        byte[] head = Arrays.copyOf(request, PREFIX_BYTES + 8);
        return new Violet.Gcm(new Violet.Secret(key).derive("request", Arrays.copyOf(request, PREFIX_BYTES))).decrypt(
            ByteBuffer.wrap(head).getInt(PREFIX_BYTES), head, Arrays.copyOfRange(request, head.length, request.length));
    }

    /** A plaintext reply with the ID of this datagram. */
    private static byte[] reply(byte[] datagram, int status, byte[] value) {
        // A reply has its status and value where a request has its command and key.
        byte[] payload = Violet.Wire.payload(status, value, null);
        return Violet.Wire.envelope(Arrays.copyOfRange(datagram, 2, 18), payload);
    }

    private static byte[] encryptedReply(byte[] request, int counter) {
        byte[] head = ByteBuffer.allocate(21).put(request, 0, 17).putInt(counter).put(7, (byte) 5).array();
        Violet.Gcm cipher = new Violet.Gcm(new Violet.Secret(KEY).derive("reply", unhex(session(request))));
        return unhex(hex(head) + hex(cipher.encrypt(counter, head, reply(decrypt(KEY, request), 0, null))));
    }

    private static byte[] reset(byte[] request, int code) {
        return ByteBuffer.allocate(17).put(request, 0, 16).put((byte) code).array();
    }

    private static byte[] flipped(byte[] bytes, int place) {
        byte[] flipped = bytes.clone();
        flipped[place] ^= 1;
        return flipped;
    }

    /** Each truncation, and each byte altered. */
    private static List<byte[]> damaged(byte[] bytes) {
        List<byte[]> damaged = new ArrayList<>();
        for (int place = 0; place < bytes.length; place++) {
            damaged.add(flipped(bytes, place));
            damaged.add(Arrays.copyOf(bytes, place));
        }
        return damaged;
    }

    // Assertions and text

    private static void equal(Object found, Object expected) {
        if (!Objects.equals(found, expected)) {
            throw new AssertionError("found " + found + ", not " + expected);
        }
    }

    private static <E extends Throwable> E fails(Class<E> kind, Test test) {
        try {
            test.run();
        } catch (Exception thrown) {
            boolean isWrapped = thrown instanceof CompletionException || thrown instanceof Violet.SomeFailedException;
            Throwable cause = isWrapped ? thrown.getCause() : thrown;
            if (kind.isInstance(cause)) {
                return kind.cast(cause);
            }
            throw new AssertionError("not a " + kind.getSimpleName(), thrown);
        }
        throw new AssertionError("no " + kind.getSimpleName());
    }

    private static void refused(int code, String part, Test test) {
        Violet.RefusedException refusal = fails(Violet.RefusedException.class, test);
        says(refusal, part);
        equal(refusal.code(), code);
    }

    private static void says(Throwable thrown, String part) {
        if (!thrown.getMessage().contains(part)) {
            throw new AssertionError("\"" + part + "\" is not in: " + thrown.getMessage());
        }
    }

    private static byte[] planted(int length) {
        return Arrays.copyOf(bytes(PLANTED.repeat(length / PLANTED.length() + 1)), length);
    }

    private static byte[] bytes(String text) {
        return text.getBytes(StandardCharsets.ISO_8859_1);
    }

    private static String text(byte[] bytes) {
        return new String(bytes, StandardCharsets.ISO_8859_1);
    }

    private static List<String> texts(List<Optional<byte[]>> values) {
        return values.stream().map(value -> text(value.orElseThrow())).collect(Collectors.toList());
    }

    private static String hex(byte[] bytes) {
        StringBuilder hex = new StringBuilder();
        for (byte one : bytes) {
            hex.append(Character.forDigit(one >> 4 & 15, 16)).append(Character.forDigit(one & 15, 16));
        }
        return hex.toString();
    }

    private static byte[] unhex(String text) {
        String digits = text.replace(" ", "");
        byte[] bytes = new byte[digits.length() / 2];
        for (int place = 0; place < bytes.length; place++) {
            bytes[place] = (byte) Integer.parseInt(digits, 2 * place, 2 * place + 2, 16);
        }
        return bytes;
    }
}
