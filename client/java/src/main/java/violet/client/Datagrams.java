// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.VALUE_BYTES_MAX;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.nio.ByteBuffer;
import java.nio.channels.DatagramChannel;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Deque;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import violet.client.Violet.Status;
import violet.client.Violet.VioletException;

/**
 * Sends an engine's requests over UDP through a sliding window. A request waits in the lane of its server, leaves
 * in a flight, and returns to the front of a lane if that times out.
 */
final class Datagrams {
    /** Servers join no more pieces into one batch. */
    private static final int PIECES_MAX = 64;
    /** The longest batch in pieces. It fits the smallest congestion window. */
    private static final int PIECED_BATCH_BYTES_MAX = 32 << 10;
    /** How long to avoid pieces after a server rejected them. */
    private static final long PIECES_RETRY_INTERVAL_MS = 30_000;
    private static final int WINDOW_BYTES_MIN = 32 << 10;
    /** About what the kernel charges a socket buffer per datagram, beyond the payload. */
    private static final int DATAGRAM_OVERHEAD_BYTES = 1_024;
    /** Unanswered datagrams of one engine. Course servers have short queues. */
    private static final int FLIGHTS_MAX = 64;
    /** Those that each kind of traffic may have even if others fill the window. */
    private static final int FLIGHTS_RESERVED = 8;
    /** Datagrams that are read before overdue timers run, so that a flood cannot block them. */
    private static final int DRAIN_MAX = 1_024;
    /** Unanswered probes and hellos whose replies a socket still recognizes. */
    private static final int INQUIRIES_MAX = 256;
    /** Nodes that a socket remembers as needing no key. */
    private static final int OPEN_NODES_MAX = 1_024;
    private static final byte[] PIECES_KEY = Bytes.utf8("pieces");
    /** Immediate resends of one attempt: with a new cookie, or after a lone reply was omitted. */
    private static final int CHALLENGES_MAX = 3;

    private final Violet client;
    private final Engine engine;
    final Channel channel;
    private final Map<Lane, Deque<Request>> lanes = new LinkedHashMap<>();
    private final Map<ByteBuffer, Flight> flights = new LinkedHashMap<>();
    private final Map<ByteBuffer, Inquiry> inquiries = new LinkedHashMap<>();
    private final Pieces pieces = new Pieces();
    private int inFlightBytes;
    /** The share of each kind of traffic in the flights and their bytes. */
    private final int[] flightsOf = new int[Traffic.COUNT];
    private final int[] bytesOf = new int[Traffic.COUNT];
    private int windowBytes;
    /** A decaying maximum of the size of a read's reply; 0 while it is unknown. */
    private int replyBytes;

    Datagrams(Violet client, Engine engine) throws IOException {
        this.client = client;
        this.engine = engine;
        Encryption encryption =
            client.secret == null ? null : new Encryption(client.secret, client.sessionDatagramsMax);
        channel = new Channel(engine.selector, engine.mac, encryption);
    }

    void resetWindow() {
        windowBytes = channel.windowBytes;
        replyBytes = 0;
    }

    void add(Request request) {
        assignLane(request).addLast(request);
    }

    void requeue(List<Request> some, boolean isAlone) {
        for (int place = some.size() - 1; 0 <= place; place--) {
            Request request = some.get(place);
            request.isAlone = isAlone;
            assignLane(request).addFirst(request);
        }
    }

    private Deque<Request> assignLane(Request request) {
        detach(request);
        client.router.skipForbidden(request);
        Lane lane = new Lane(request.server(), request.traffic);
        request.lane = lanes.computeIfAbsent(lane, key -> new ArrayDeque<>());
        return request.lane;
    }

    /** Takes a request out of its lane or flight. The last one ends the flight. */
    void detach(Request request) {
        if (request.lane != null) {
            request.lane.remove(request);
            request.lane = null;
        }
        Flight flight = request.flight;
        request.flight = null;
        if (flight != null && --flight.unanswered == 0) {
            flights.remove(flight.id);
            account(flight, -1);
        }
    }

    private void account(Flight flight, int sign) {
        int traffic = flight.requests.get(0).traffic.ordinal();
        inFlightBytes += sign * flight.cost;
        bytesOf[traffic] += sign * flight.cost;
        flightsOf[traffic] += sign;
    }

    private boolean hasRoom(Traffic traffic) {
        return flights.size() < FLIGHTS_MAX && inFlightBytes < windowBytes
            || flightsOf[traffic.ordinal()] < FLIGHTS_RESERVED && bytesOf[traffic.ordinal()] < WINDOW_BYTES_MIN;
    }

    /** The first lane that may send, which then becomes the last; or null. */
    private Deque<Request> nextLane() {
        for (var entries = lanes.entrySet().iterator(); entries.hasNext();) {
            Map.Entry<Lane, Deque<Request>> entry = entries.next();
            Lane key = entry.getKey();
            Deque<Request> lane = entry.getValue();
            if (lane.isEmpty()) {
                entries.remove();
            } else if (hasRoom(key.traffic)) {
                entries.remove();
                lanes.put(key, lane);
                return lane;
            }
        }
        return null;
    }

    /** Sends from the lanes in turn while the window has room. */
    void transmit() {
        for (Deque<Request> lane = nextLane(); lane != null; lane = nextLane()) {
            long now = Clock.nowMs();
            Request first = lane.peek();
            if (isExhausted(first, now)) {
                engine.timeOut(first);
            } else if (first.sent == 0 && first.streamFailure == null
                    && client.transports.needsFragments(first.command, now)) {
                // Nodes deduplicate by a request's bytes, so only an unsent write may move to a stream.
                detach(first);
                engine.chooseTransport(first, now);
                // The streams have had their turn to transmit.
                engine.wakeAt(0);
            } else {
                launch(select(lane, now), now);
            }
        }
    }

    /** Whether a lone write travels as a batch in pieces. */
    private boolean needsPieces(Request request, long now) {
        Command command = request.command;
        if (!command.isBatchable() || !client.transports.isOversized(command, now) || now < client.piecesFromMs
                || Math.min(PIECES_MAX * room(), Protocol.BATCH_BYTES_MAX) < 2 + request.datagram().length) {
            return false;
        }
        return command.code == Protocol.ITEM && command.valueBytes() <= Transports.PIECED_VALUE_BYTES_MAX
            || client.transports.isNarrow(now);
    }

    private boolean isExhausted(Request request, long now) {
        return request.sendByMs < now || client.timeouts.isExhausted(request, now);
    }

    private boolean isBatchable(Request request, long now) {
        return !request.isAlone && request.command.isBatchable() && !isExhausted(request, now)
            && request.streamFailure == null
            && client.batchesFromMs.get() <= now;
    }

    /** The bytes of entries in a batch or a piece. The seal is always allowed for, because a refusal may add it. */
    private int room() {
        return engine.datagramBytesMax - client.protectionBytes - Wire.ENVELOPE_BYTES_MAX - Wire.PIECE_HEAD_BYTES;
    }

    /** The longest value of a batch. A lost piece delays all requests, so after a timeout it fits a datagram. */
    private int batchBytesMax(Request first, long now) {
        boolean usesPieces =
            engine.isLimited && first.timeouts == 0 && client.piecesFromMs <= now && !client.transports.isNarrow(now);
        return usesPieces ? Math.max(room(), Math.min(PIECES_MAX * room(), PIECED_BATCH_BYTES_MAX)) : room();
    }

    /** Takes the requests for one flight off a lane. */
    private List<Request> select(Deque<Request> lane, long now) {
        List<Request> selected = new ArrayList<>();
        int room = batchBytesMax(lane.peek(), now);
        int replyRoom = Math.min(Protocol.BATCH_BYTES_MAX, windowBytes);
        boolean fits = true;
        while (fits && !lane.isEmpty() && selected.size() < Protocol.BATCH_REQUESTS_MAX) {
            Request request = lane.peek();
            room -= 2 + request.datagram().length;
            replyRoom -= request.command.isWrite ? Wire.REPLY_OVERHEAD_BYTES : replyBytes;
            fits = 0 <= room && 0 <= replyRoom && isBatchable(request, now);
            if (fits || selected.isEmpty()) {
                detach(request);
                selected.add(request);
            }
        }
        return selected;
    }

    private int cost(List<byte[]> datagrams, List<Request> requests) {
        int readBytes = replyBytes == 0 ? VALUE_BYTES_MAX : replyBytes;
        int expected = 0;
        for (Request request : requests) {
            expected += request.command.isWrite ? Wire.REPLY_OVERHEAD_BYTES : readBytes;
        }
        return Math.max(datagrams.size() * datagrams.get(0).length, Math.min(expected, Protocol.BATCH_BYTES_MAX))
            + datagrams.size() * DATAGRAM_OVERHEAD_BYTES;
    }

    /** Gives a flight the datagrams of a batch, under a new ID if that is null. */
    private void pack(Flight flight, byte[] value, ByteBuffer id) {
        flight.id = id == null ? ByteBuffer.wrap(engine.limitedId(Protocol.SPLIT_MAGIC, engine.newId())) : id;
        if (flight.isBatch() && value.length <= room()) {
            byte[] payload = Wire.payload(Protocol.BATCH, engine.isLimited ? PIECES_KEY : null, value);
            flight.datagrams = List.of(Wire.envelope(flight.id.array(), payload));
        } else {
            flight.pieced = value;
            flight.datagrams = Wire.pieces(flight.id.array(), value, room());
        }
    }

    /** Builds the next attempt of these requests. */
    Flight frame(List<Request> selected, long now) {
        Request first = selected.get(0);
        Flight flight = new Flight(selected);
        if (flight.isBatch() || needsPieces(first, now)) {
            pack(flight, Wire.batch(selected), first.batchId);
            first.batchId = null;
            if (!flight.isBatch() && first.command.code == Protocol.PUT && !client.isViolet()) {
                // A course server may ignore pieces.
                flight.datagrams.add(first.datagram());
            }
        } else if (first.command.code == Protocol.SCAN) {
            byte[] id = engine.isLimited ? engine.limitedId(Protocol.READ_MAGIC, first.id.array()) : first.id.array();
            flight.datagrams = List.of(Wire.envelope(id, first.command.scanPayload(client.transports.pageBytes(now))));
        } else if (engine.isLimited && !first.command.isWrite && first.command.code != Protocol.GET_SIBLINGS
                && first.streamFailure == null) {
            byte[] id = engine.limitedId(Protocol.READ_MAGIC, first.id.array());
            flight.datagrams = List.of(Wire.envelope(id, first.command.payload()));
        } else {
            flight.datagrams = List.of(first.datagram());
        }
        for (Request request : selected) {
            request.flight = flight;
            request.scheduleStartMs = Math.min(request.scheduleStartMs, now);
            if (++request.sent == 1 && request.command.isWrite) {
                request.sendByMs = now + client.resendAgeMsMax;
            }
        }
        return flight;
    }

    void track(Flight flight) {
        flight.cost = cost(flight.datagrams, flight.requests);
        flights.put(flight.id, flight);
        account(flight, 1);
    }

    private void launch(List<Request> selected, long now) {
        Request first = selected.get(0);
        Flight flight = frame(selected, now);
        track(flight);
        if (first.sent == 1 && client.timeouts.takeProbe(now)) {
            // Its reply comes before that of the request, so the call is still there to time it.
            Inquiry probe = new Inquiry(flight.server, Protocol.IS_ALIVE, null);
            probe.measuresFloor = true;
            send(probe);
        }
        send(flight, flight.server);
        if (first.servers.size() == 1) {
            return;
        }
        // The previous server got the request only once. It relays the reply to a second copy, which gets through NAT.
        if ((client.timeouts.isAdaptive() ? 0 : 2) < first.timeouts && 0 < first.turn) {
            send(flight, first.servers.get((first.turn - 1) % first.servers.size()));
        }
        // A schedule of two attempts would otherwise never reach a second server.
        if (client.timeouts.waitsMs.length == 2 && first.timeouts == 1 && first.flight == flight) {
            first.turn++;
            send(flight, first.server());
        }
    }

    /** Sends a flight's datagrams unless it has a write that is abandoned or too old, and starts its timer. */
    void send(Flight flight, Server server) {
        if (flight.unanswered == 0) {
            return;
        }
        if (flight.hasAbandonedWrite()) {
            List<Request> others = flight.remaining();
            others.forEach(this::detach);
            others.removeIf(request -> !request.isAwaited());
            requeue(others, false);
            return;
        }
        long now = Clock.nowMs();
        flight.sentAtMs = now;
        flight.wasHeard = false;
        flight.dueMs = client.timeouts.dueMs(flight, now, client.router.distances.waitMsMin(flight.hasWrite()));
        engine.wakeAt(flight.dueMs);
        for (Request request : flight.requests) {
            if (request.sendByMs < now) {
                return;
            }
        }
        byte[] header = client.router.header(server);
        if (header == null) {
            return;
        }
        flight.sentTo = channel.needsHello(server, now) ? null : server;
        if (flight.sentTo != null) {
            for (Request request : flight.requests) {
                request.onSent(server);
            }
        }
        for (byte[] datagram : flight.sentTo == null ? List.of(hello(flight, server)) : flight.datagrams) {
            try {
                channel.send(header, datagram, server, now);
            } catch (IOException error) {
                onSendError(flight, server, error);
            }
        }
    }

    private void onSendError(Flight flight, Server server, IOException error) {
        // Java shows EMSGSIZE only as text: that of Unix, musl or Windows.
        if (!String.valueOf(error.getMessage()).matches("(?is).*message (too l|is larger).*")) {
            // Treat it as packet loss: the next attempt may succeed.
            engine.sendError = error;
        } else if (flight.isBatch()) {
            requeue(flight.remaining(), true);
        } else if (flights.containsKey(flight.id)) {
            String what = "cannot send " + flight.datagrams.get(0).length + " bytes to " + server.name;
            engine.fail(flight.requests.get(0), new VioletException(what + ": " + error.getMessage(), error));
        }
    }

    private byte[] hello(Flight flight, Server server) {
        if (client.secret != null) {
            // The channel replaces it.
            return flight.datagrams.get(0);
        }
        // With an ID of its own, no answer to it can pass for the request's result.
        byte[] id = engine.newId();
        Inquiry inquiry = new Inquiry(server, Protocol.HELLO, null);
        inquiry.flightId = flight.id;
        Ordered.putBounded(inquiries, ByteBuffer.wrap(id), inquiry, INQUIRIES_MAX);
        return Wire.envelope(id, client.hello);
    }

    void sendInquiries(long now) {
        for (Inquiry inquiry : client.router.inquiries(now)) {
            send(inquiry);
        }
    }

    /** Probes in an outage. Unanswered rounds replace the socket, as the attempts of calls do. */
    void probe(List<Server> servers, long now) {
        channel.sockets.onSilence(now, now);
        servers.forEach(server -> send(new Inquiry(server, Protocol.IS_ALIVE, null)));
    }

    private void send(Inquiry inquiry) {
        byte[] header = client.router.header(inquiry.server);
        if (header == null) {
            return;
        }
        byte[] id = inquiry.code == Protocol.GET_PLACEMENT
            ? engine.limitedId(Protocol.SPLIT_MAGIC, engine.newId()) : engine.newId();
        inquiry.sentAtMs = Clock.nowMs();
        Ordered.putBounded(inquiries, ByteBuffer.wrap(id), inquiry, INQUIRIES_MAX);
        try {
            byte[] datagram = Wire.envelope(id, Wire.payload(inquiry.code, inquiry.key, null));
            channel.send(header, datagram, inquiry.server, inquiry.sentAtMs);
        } catch (IOException unreachable) {
            // This has the same effect as no reply.
        }
    }

    /** Handles the datagrams that have arrived. */
    void receive(DatagramChannel socket) {
        for (int count = 0; count < DRAIN_MAX && (count == 0 || !engine.calls.isEmpty()); count++) {
            InetSocketAddress sender = channel.receive(socket);
            if (sender == null) {
                return;
            }
            Reply reply = decode(sender);
            if (reply != null) {
                onReply(reply, sender);
            }
        }
    }

    /** Returns the reply in the channel's buffer, or null. It also handles the refusal of a header. */
    Reply decode(InetSocketAddress sender) {
        channel.sockets.onHeard(Clock.nowMs());
        byte[] bytes = channel.buffer.array();
        int length = channel.buffer.position();
        if (client.secret == null && length == Protocol.ID_BYTES + 1 && Bytes.startsWith(bytes, Protocol.SEAL_MAGIC)) {
            // "Unknown command" from a node without access control.
            channel.grants.remove(sender);
            return null;
        }
        if (Protocol.TAG_HEADER_BYTES <= length && Bytes.startsWith(bytes, Protocol.TAG_MAGIC)) {
            onTagRefusal(bytes, sender);
            return null;
        }
        String server = Servers.joined(sender.getAddress(), sender.getPort());
        Reply reply = client.secret == null ? Wire.reply(bytes, length, server)
            : channel.encryption.receive(Arrays.copyOf(bytes, length), server);
        if (reply != null) {
            client.outage.onHeard();
        }
        return reply;
    }

    private void onTagRefusal(byte[] refusal, SocketAddress sender) {
        if (client.router.isRefusedBy(refusal) && !client.listedAddresses.contains(sender)) {
            client.router.expel(sender);
            failOver(sender);
        }
    }

    /** Treats the attempts at this address as lost. */
    private void failOver(SocketAddress address) {
        for (Flight flight : flights.values()) {
            if (flight.server.address.equals(address)) {
                flight.wasHeard = true;
                flight.dueMs = 0;
                engine.wakeAt(0);
            }
        }
    }

    void onReply(Reply reply, SocketAddress sender) {
        ByteBuffer id = engine.requestId(reply);
        Inquiry inquiry = inquiries.remove(id);
        Flight flight = flights.get(id);
        Request request = engine.pending.get(id);
        if (inquiry != null && inquiry.code == Protocol.HELLO) {
            onHelloReply(flights.get(inquiry.flightId), reply, inquiry.server);
        } else if (inquiry != null) {
            onInquiryReply(inquiry, reply);
        } else if (Protocol.REFUSALS.containsKey(reply.status)) {
            if (flight != null) {
                onRefusal(flight, reply, sender);
            }
        } else if (request != null) {
            if (request.silentBatchServer != null && !client.hasBatchReply
                    && (request.turn == 0 || sender.equals(request.silentBatchServer))) {
                client.batchesFromMs.accumulateAndGet(Clock.nowMs() + Transports.FEATURE_RETRY_INTERVAL_MS, Math::max);
            }
            onAnswer(request, reply);
        } else if (reply.id.length == Protocol.ID_BYTES && Bytes.startsWith(reply.id, Protocol.SPLIT_MAGIC)) {
            Request read = flight == null ? engine.pending.get(engine.unlimitedId(reply.id)) : null;
            if (read == null) {
                onBatchReply(flight, reply);
            } else {
                onReadPiece(read, reply);
            }
        }
    }

    private void onReadPiece(Request read, Reply piece) {
        if (read.flight != null && !read.flight.wasHeard && read.command.isGet()) {
            read.flight.wasHeard = true;
            client.hasBatchReply = true;
            client.transports.onRead(read.command, Pieces.entryBytes(piece.value), Clock.nowMs());
        }
        for (byte[] entry : pieces.entries(piece.value, read.id).values()) {
            onEntry(Wire.reply(entry, entry.length, piece.server));
        }
    }

    /** The flight is null if it has ended. */
    private void onHelloReply(Flight flight, Reply reply, Server server) {
        boolean isOpen = !Protocol.REFUSALS.containsKey(reply.status) && reply.status != Status.OVERLOAD;
        if (isOpen) {
            Ordered.putBounded(channel.openNodes, server.address, server, OPEN_NODES_MAX);
        }
        boolean canSend = isOpen || channel.accept(reply, server, Clock.nowMs());
        if (flight == null || flight.sentTo == server) {
            return;
        }
        if (canSend) {
            send(flight, server);
        } else if (reply.status != Status.OVERLOAD) {
            onFinalRefusal(flight, reply, server);
        } else if (flight.sentTo == null) {
            flight.remaining().forEach(request -> engine.onAnswer(request, reply));
        }
    }

    private void onInquiryReply(Inquiry inquiry, Reply reply) {
        if (inquiry.measuresFloor && engine.resumedAtMs <= inquiry.sentAtMs) {
            client.timeouts.onProbeReply(Clock.nowMs() - inquiry.sentAtMs);
        }
        if (inquiry.code == Protocol.IS_ALIVE && inquiry.challenges == 0) {
            client.router.distances.onProbeReply(inquiry.server, inquiry.sentAtMs, engine.resumedAtMs, Clock.nowMs());
        }
        if (!Protocol.REFUSALS.containsKey(reply.status)) {
            client.router.onReply(inquiry, reply);
        } else if (inquiry.challenges++ < CHALLENGES_MAX && channel.accept(reply, inquiry.server, Clock.nowMs())) {
            send(inquiry);
        }
    }

    private void onRefusal(Flight flight, Reply refusal, SocketAddress sender) {
        // The refusal may be for an earlier attempt, and a host with several addresses may reply from another one.
        Request first = flight.requests.get(0);
        Server server = flight.server;
        for (Server asked : first.servers) {
            server = asked.address.equals(sender) ? asked : server;
        }
        if (refusal.rejectsHello && channel.encryption.hasSession(server.address, Clock.nowMs())) {
            // No hello awaits this answer.
            return;
        }
        boolean isChallenge = channel.accept(refusal, server, Clock.nowMs());
        // Each timeout sent up to two more copies, whose refusals may all arrive now.
        boolean canResend = flight.challenges < CHALLENGES_MAX + 2 * first.timeouts;
        if (client.secret == null ? canResend || !isChallenge : refusal.isAuthentic) {
            for (Request request : flight.requests) {
                request.onRejected(server);
            }
        }
        if (isChallenge && canResend) {
            flight.challenges++;
            resend(flight, server);
        } else if (isChallenge || client.secret != null && refusal.status == Protocol.ENCRYPTION_REQUIRED) {
            // These may be duplicates while the reply is on its way, so the retry schedule decides.
            String why =
                server.name + " did not accept " + (client.secret == null ? "a cookie" : "an encryption session");
            flight.remaining().forEach(request -> request.call.obstacle = why);
        } else {
            onFinalRefusal(flight, refusal, server);
        }
    }

    /**
     * Fails the requests that cannot have executed, and leaves the others to the retry schedule. Without encryption
     * no reply is authentic, so a write must be refused twice: if it executed, the resend gets its result.
     */
    private void onFinalRefusal(Flight flight, Reply refusal, Server server) {
        if (!client.isListed(server) && refusal.status != Protocol.READ_ONLY_KEY) {
            // The address may belong to another cluster by now.
            flight.remaining().forEach(
                request -> request.call.obstacle = Replies.answered(server.name, refusal.status));
            channel.onRefused(server, refusal.status);
            failOver(server.address);
            return;
        }
        boolean needsConfirmation = false;
        for (Request request : flight.remaining()) {
            int previous = request.swapRefusal(server, refusal.status);
            boolean isCredible = client.secret == null ? previous == refusal.status : refusal.isAuthentic;
            if (client.clientKey == null || !request.hasLeft || isCredible && request.isSettledBy(refusal.status)) {
                engine.onAnswer(request, refusal);
            } else {
                request.call.obstacle = Replies.answered(server.name, refusal.status);
                needsConfirmation |= client.secret == null && previous == 0;
            }
        }
        if (needsConfirmation) {
            resend(flight, server);
        }
        channel.onRefused(server, refusal.status);
    }

    private void resend(Flight flight, Server server) {
        if (flight.pieced != null) {
            // Each piece is refused. A new batch ID makes this engine ignore the other refusals.
            flights.remove(flight.id);
            pack(flight, flight.pieced, null);
            flights.put(flight.id, flight);
        }
        send(flight, server);
    }

    /** Handles a batch reply, or one part of it. The flight is null after a timeout. */
    private void onBatchReply(Flight flight, Reply whole) {
        if (whole.status != Status.SUCCESS || whole.value.length == 0) {
            if (flight != null) {
                onBatchFailure(flight, whole);
            }
            return;
        }
        List<Request> omitted = new ArrayList<>();
        boolean hasProgress = false;
        for (Map.Entry<Integer, byte[]> entry : pieces.entries(whole.value, null).entrySet()) {
            hasProgress |= onEntry(Wire.reply(entry.getValue(), entry.getValue().length, whole.server));
            int place = entry.getKey();
            if (flight != null && place < flight.requests.size()) {
                omitted.add(flight.requests.get(place));
            }
        }
        omitted.removeIf(request -> request.flight != flight);
        if (!omitted.isEmpty() && !flight.isBatch()) {
            askAgain(flight);
        } else {
            // Without progress, another batch could loop forever.
            requeue(omitted, !hasProgress);
        }
    }

    /** Repeats a lone request within its timeout: its reply missed the 1 s limit of a batch. */
    private void askAgain(Flight flight) {
        if (flight.challenges < CHALLENGES_MAX) {
            long dueMs = flight.dueMs;
            flight.challenges++;
            flight.requests.get(0).sent++;
            send(flight, flight.server);
            flight.dueMs = dueMs;
        }
    }

    private void onBatchFailure(Flight flight, Reply whole) {
        List<Request> remaining = flight.remaining();
        if (flight.pieced != null && whole.status != Status.SUCCESS && whole.status != Status.OVERLOAD) {
            client.piecesFromMs = Clock.nowMs() + PIECES_RETRY_INTERVAL_MS;
            for (Request request : remaining) {
                if (request.sent == 1 && !flight.datagrams.contains(request.datagram())) {
                    // Its only attempt was not executed.
                    request.sent = 0;
                    request.sendByMs = Clock.NEVER;
                    request.awaited = null;
                }
            }
            requeue(remaining, false);
        } else if (flight.isBatch()) {
            if (whole.status == Status.UNKNOWN_COMMAND) {
                client.batchesFromMs.set(Clock.NEVER);
            }
            remaining.forEach(request -> request.onRejected(flight.server));
            requeue(remaining, true);
        } else if (whole.status == Status.OVERLOAD) {
            onAnswer(remaining.get(0), whole);
        }
    }

    /** Returns whether the entry finished a request. */
    private boolean onEntry(Reply reply) {
        if (reply == null) {
            return false;
        }
        if (!client.hasBatchReply || client.batchesFromMs.get() != 0) {
            client.hasBatchReply = true;
            client.batchesFromMs.set(0);
        }
        Request request = engine.pending.get(engine.requestId(reply));
        if (request == null) {
            return false;
        }
        onAnswer(request, reply);
        return !request.isOpen;
    }

    private void onAnswer(Request request, Reply reply) {
        request.awaited = null;
        if (reply.status != Status.OVERLOAD && request.transfer == null) {
            int bytes = Wire.REPLY_OVERHEAD_BYTES + reply.value.length;
            replyBytes = request.command.isWrite ? replyBytes : Math.max(replyBytes - replyBytes / 16, bytes);
            windowBytes = Math.min(windowBytes + (request.datagram().length + bytes) / 4, channel.windowBytes);
            if (request.flight != null && request.flight.unanswered == 1) {
                measure(request.flight, request);
            }
        }
        engine.onAnswer(request, reply);
    }

    void measure(Flight flight, Request last) {
        long now = Clock.nowMs();
        RoundTrip roundTrip = client.timeouts.roundTrips.get(flight.workload());
        // The wait for a lost or filtered reply is no sign of distance.
        long sentAtMs = roundTrip.isPrompt(now - flight.sentAtMs) ? flight.sentAtMs : last.scheduleStartMs;
        client.router.distances.onAnswer(flight.server, sentAtMs, now, flight.hasWrite(), last.sent == 1);
        if (last.sent == 1) {
            client.timeouts.onSample(flight.workload(), now - flight.sentAtMs);
            client.router.trust(flight.server);
        } else if (0 < last.timeouts && (flight.isBatch() || !last.wasInLostBatch)) {
            roundTrip.onAmbiguousSample(now - last.scheduleStartMs, now - flight.sentAtMs);
        }
    }

    void onTimer(long now) {
        Deque<Flight> expired = new ArrayDeque<>();
        for (Flight flight : flights.values()) {
            if (now < flight.dueMs) {
                engine.wakeAt(flight.dueMs);
            } else {
                expired.push(flight);
            }
        }
        if (expired.isEmpty()) {
            return;
        }
        windowBytes = Math.min(Math.max(windowBytes / 2, WINDOW_BYTES_MIN), channel.windowBytes);
        engine.isStalled = client.hasNames;
        for (Flight flight : expired) {
            onFlightTimeout(flight, now);
        }
    }

    /** Attempts that a deadline cuts short count too, or short calls would never change the path. */
    void onDeadline(Call call, long now) {
        for (Request request : call.requests) {
            if (request.flight != null) {
                onSilence(request.flight, now);
            }
        }
    }

    private void onSilence(Flight flight, long now) {
        client.timeouts.needsProbe = true;
        if (!flight.wasHeard) {
            channel.sockets.onSilence(flight.sentAtMs, now);
            client.transports.onSilence(
                Math.max(channel.sockets.silentAttempts, flight.remaining().get(0).timeouts), now);
        }
    }

    private void onFlightTimeout(Flight flight, long now) {
        List<Request> remaining = flight.remaining();
        Request first = remaining.get(0);
        boolean isSilent = remaining.size() == flight.requests.size();
        // With explicit waits, the first retry goes only to the same server, and a batch uses up no wait.
        boolean movesOn = client.timeouts.isAdaptive() || 0 < first.timeouts;
        boolean isUncutBatch = flight.isBatch() && flight.pieced == null;
        for (Request request : remaining) {
            request.mayHaveExecuted |= request.awaited != null;
            request.timeouts += client.timeouts.isAdaptive() || !flight.isBatch() ? 1 : 0;
            request.wasInLostBatch |= flight.isBatch();
            request.silentBatchServer = isUncutBatch ? flight.server.address : request.silentBatchServer;
            request.turn += movesOn && !isExhausted(request, now) ? 1 : 0;
        }
        onSilence(flight, now);
        if (first.command.code == Protocol.SCAN) {
            client.transports.onPageLost(now);
        }
        if (flight.pieced != null) {
            first.batchId = flight.isBatch() ? null : flight.id;
        }
        if (first.streamFailure != null && 1 < first.timeouts) {
            // The path may drop IP fragments, so streams deserve another try.
            client.streamsFromMs = 0;
        }
        if (isSilent) {
            client.router.suspect(flight.server, "a request timed out");
            if (movesOn) {
                divert(flight.server);
            }
        }
        if (remaining.removeIf(request -> !isExhausted(request, now) && engine.tryStream(request, now))) {
            requeue(remaining, false);
        } else if (flight.isBatch() && isSilent && first.timeouts == 1) {
            if (isUncutBatch) {
                repeatBatch(flight);
            } else {
                requeue(remaining, false);
            }
        } else if (!flight.isBatch() && isExhausted(first, now)) {
            engine.timeOut(first);
        } else {
            requeue(remaining, true);
        }
    }

    /** Resends a batch as it is, to its server and the next. Single requests would multiply the load. */
    private void repeatBatch(Flight flight) {
        Server previous = flight.server;
        Request first = flight.requests.get(0);
        client.router.skipForbidden(first);
        flight.server = first.server();
        for (Request request : flight.requests) {
            request.sent++;
            request.servers = first.servers;
            request.turn = first.turn;
        }
        send(flight, flight.server);
        if (flight.server != previous) {
            send(flight, previous);
        }
    }

    /** Moves the requests that are queued for a silent server to their next one, unless that is silent too. */
    private void divert(Server silent) {
        List<Request> queued = new ArrayList<>();
        for (Traffic traffic : Traffic.values()) {
            queued.addAll(lanes.getOrDefault(new Lane(silent, traffic), new ArrayDeque<>()));
        }
        for (Request request : queued) {
            if (!client.router.isSuspect(request.servers.get((request.turn + 1) % request.servers.size()))) {
                request.turn++;
                add(request);
            }
        }
    }
}
