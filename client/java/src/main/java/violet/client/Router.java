// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.net.SocketAddress;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Collectors;
import violet.client.Violet.Status;

/**
 * Chooses servers for all engines of a client. It has no thread: its probes and placement requests leave beside
 * the datagrams of calls, and their replies are read by whichever call next uses that socket.
 *
 * <p>Another cluster can take over an unlisted address, so requests to one carry the cluster's tag. Without a
 * tag, only the listed servers are used.
 */
final class Router {
    /** The key of a GetPlacement that asks for the cluster's tag. */
    private static final byte[] TAG_OFFSET = {-1, -1, -1, -1};
    /** A short-lived client would not recover the cost of fetching the placement. */
    private static final int ANSWERS_BEFORE_ROUTING = 64;
    static final long TICK_MS = 100;
    /** Enough to fetch the placement and probe its members, with one retry. */
    static final long DISCOVERY_MS = 3_000;
    private static final int PROBES_PER_TICK_MAX = 16;
    /** Between probes of a candidate, and before a lost placement request is repeated. */
    private static final long INTERVAL_MS_MIN = 1_000;
    /** Between refreshes of the placement, and between probes of a member that never answers. */
    private static final long INTERVAL_MS_MAX = 30_000;
    /** A listed server counts as gone after so many lost placement requests. One could be packet loss. */
    private static final int GONE_AFTER_MISSES = 2;
    /** The bytes of the tag that end a stream's greeting. */
    private static final int GREETING_TAG_BYTES = 4;

    private final Violet client;
    final Distances distances = new Distances();
    private final boolean isRouting;
    private final Map<SocketAddress, Suspect> suspects = new ConcurrentHashMap<>();
    private final AtomicLong answers = new AtomicLong();
    private volatile Placement placement;
    /** The placement's members that may be contacted. */
    private volatile Set<SocketAddress> usable = Set.of();
    /** Those that are not listed and have answered a probe. They stay while they are members, even if down. */
    private volatile List<Server> learned = List.of();
    /** The header with the cluster's tag; empty until it is known. */
    private volatile byte[] tagHeader = Bytes.NO_BYTES;
    /** Until then only I/O threads send inquiries, and they do so even without calls. */
    volatile long discoveryEndMs;
    volatile long tickAtMs;
    // This object's monitor guards the rest.
    private final Placement.Download download = new Placement.Download();
    private long fetchAtMs;
    private int missedFetches;
    /** The answered question for the tag, whose server then supplies the table; null between downloads. */
    private Inquiry source;

    Router(Violet client, boolean isRouting) {
        this.client = client;
        this.isRouting = isRouting;
    }

    /**
     * The candidates by distance, then the suspects, the longest silent last. Among equals, listed servers precede
     * learned members, and each group starts at random.
     */
    List<Server> turns() {
        List<Server> turns = new ArrayList<>(client.servers);
        Collections.shuffle(turns, ThreadLocalRandom.current());
        List<Server> members = learned;
        int start = members.isEmpty() ? 0 : ThreadLocalRandom.current().nextInt(members.size());
        for (int place = start; place < start + members.size(); place++) {
            turns.add(members.get(place % members.size()));
        }
        if (!suspects.isEmpty()) {
            // Other threads may change the suspects while this one sorts.
            Map<Server, Integer> ranks = new IdentityHashMap<>(turns.size());
            for (Server server : turns) {
                Suspect suspect = suspects.get(server.address);
                ranks.put(server, suspect == null ? -1 : suspect.missedProbes);
            }
            turns.sort(Comparator.comparing(ranks::get));
        }
        if (distances.differ()) {
            distances.sort(turns.subList(0, (int) turns.stream().takeWhile(one -> !isSuspect(one)).count()));
        }
        return turns;
    }

    /** The listed servers and the learned members, in a stable order. */
    List<Server> known() {
        List<Server> known = new ArrayList<>(client.servers);
        known.addAll(learned);
        return known;
    }

    /** What precedes a datagram to this server; null if it must get none. */
    byte[] header(Server server) {
        if (client.isListed(server)) {
            return Bytes.NO_BYTES;
        }
        // A new tag is published after the old routes are dropped, so it must be read before them.
        byte[] header = tagHeader;
        return 0 < header.length && usable.contains(server.address) ? header : null;
    }

    boolean permits(Server server) {
        return header(server) != null;
    }

    /** Whether a stream with this greeting may carry requests. */
    boolean permits(Server server, byte[] greeting) {
        byte[] header = header(server);
        return header != null && (header.length == 0
            || ByteBuffer.wrap(header, Protocol.TAG_MAGIC.length, GREETING_TAG_BYTES)
                .equals(ByteBuffer.wrap(greeting).position(greeting.length - GREETING_TAG_BYTES)));
    }

    /** Advances a request to its next server that may be contacted. */
    void skipForbidden(Request request) {
        for (int left = request.servers.size(); !permits(request.server()); request.turn++) {
            if (--left == 0) {
                request.servers = client.servers;
                return;
            }
        }
    }

    /** Whether a datagram has the current header with another last byte. */
    boolean isRefusedBy(byte[] datagram) {
        return Arrays.mismatch(tagHeader, datagram) == Protocol.TAG_HEADER_BYTES - 1;
    }

    /** Stops using an address that refused the tag, until a new table names it and it answers a probe. */
    synchronized void expel(SocketAddress address) {
        usable = usable.stream().filter(one -> !one.equals(address)).collect(Collectors.toSet());
        learned = learned.stream().filter(one -> !one.address.equals(address)).collect(Collectors.toList());
        fetchAtMs = Math.min(fetchAtMs, Clock.nowMs() + INTERVAL_MS_MIN);
    }

    /** Uses only the listed servers, until one of them has supplied a new table. */
    synchronized void forgetMembers() {
        install(null);
        source = null;
        download.table.reset();
        fetchNow();
    }

    /** Puts the key's best reachable replica in front. */
    List<Server> route(Command command, List<Server> turns) {
        List<Server> replicas = reachableReplicas(command);
        if (replicas.isEmpty()) {
            return turns;
        }
        Server listed = isSuspect(turns.get(0)) ? replicas.get(0) : turns.get(0);
        return inFront(distances.choose(replicas, listed, command.isWrite), turns);
    }

    /**
     * Routes up to 64 reads to few replicas, so that they share few batches. It repeatedly takes the replica that has
     * most of the remaining keys. Ties are broken at random, so clients differ and all replicas serve.
     */
    void routeReads(List<Request> reads, List<Server> turns) {
        if (reads.size() == 1) {
            reads.get(0).servers = route(reads.get(0).command, turns);
            return;
        }
        // By replica, a bit for each read that it can answer.
        Map<Server, Long> masks = new IdentityHashMap<>();
        long open = 0;
        for (int place = 0; place < reads.size(); place++) {
            reads.get(place).servers = turns;
            for (Server replica : distances.nearest(reachableReplicas(reads.get(place).command))) {
                masks.merge(replica, 1L << place, (earlier, bit) -> earlier | bit);
                open |= 1L << place;
            }
        }
        List<Server> candidates = new ArrayList<>(masks.keySet());
        Collections.shuffle(candidates, ThreadLocalRandom.current());
        while (open != 0) {
            long left = open;
            Comparator<Server> byKeys = Comparator.comparingInt(one -> Long.bitCount(masks.get(one) & left));
            Server best = Collections.max(candidates, byKeys);
            List<Server> route = inFront(best, turns);
            for (long taken = masks.get(best) & open; taken != 0; taken &= taken - 1) {
                reads.get(Long.numberOfTrailingZeros(taken)).servers = route;
            }
            open &= ~masks.get(best);
        }
    }

    /** The coordinator comes first. */
    private List<Server> reachableReplicas(Command command) {
        Placement table = placement;
        byte[] key = command.key.array();
        if (table == null || key.length == 0) {
            return List.of();
        }
        List<Server> replicas = table.liveReplicas(key);
        replicas.removeIf(replica -> !permits(replica) || isSuspect(replica));
        if (!client.timeouts.isAdaptive()) {
            // Explicit waits might all be spent on an unlisted member.
            replicas.removeIf(this::isLearned);
        }
        return replicas;
    }

    private static List<Server> inFront(Server first, List<Server> turns) {
        List<Server> route = new ArrayList<>(turns.size() + 1);
        route.add(first);
        for (Server server : turns) {
            if (server.address.equals(first.address)) {
                route.set(0, server);
            } else {
                route.add(server);
            }
        }
        return route;
    }

    private boolean isLearned(Server server) {
        for (Server member : learned) {
            if (member.address.equals(server.address)) {
                return true;
            }
        }
        return false;
    }

    boolean isSuspect(Server server) {
        return suspects.containsKey(server.address);
    }

    void suspect(Server server, String cause) {
        if (noteTimeout(server)) {
            client.log.debug("server " + server.name + " is suspected: " + cause);
        }
    }

    /** Returns whether it is the first timeout of this suspect. */
    private synchronized boolean noteTimeout(Server server) {
        long now = Clock.nowMs();
        Suspect suspect = suspects.computeIfAbsent(server.address, address -> new Suspect(server, now + TICK_MS));
        boolean isFirst = !suspect.hasTimedOut;
        if (isFirst && placement != null) {
            fetchAtMs = Math.min(fetchAtMs, now + INTERVAL_MS_MIN);
        }
        suspect.hasTimedOut = true;
        return isFirst;
    }

    void trust(Server server) {
        suspects.remove(server.address);
    }

    /** Returns true once, when the first placement is due. */
    boolean onAnswer() {
        if (answers.get() < ANSWERS_BEFORE_ROUTING && answers.incrementAndGet() == ANSWERS_BEFORE_ROUTING) {
            tickAtMs = 0;
            return isRouting;
        }
        return false;
    }

    /** The inquiries that are due, which the caller must send. */
    List<Inquiry> inquiries(long now) {
        return now < tickAtMs ? List.of() : tick(now);
    }

    private synchronized List<Inquiry> tick(long now) {
        tickAtMs = now + TICK_MS;
        List<Inquiry> due = new ArrayList<>();
        Set<SocketAddress> listed = client.listedAddresses;
        boolean hasChoice = 1 < listed.size() || !listed.containsAll(usable);
        for (Suspect suspect : suspects.values()) {
            boolean isListed = listed.contains(suspect.server.address);
            if (!isListed && !usable.contains(suspect.server.address)) {
                suspects.remove(suspect.server.address);
            } else if (hasChoice && suspect.probeAtMs <= now && due.size() < PROBES_PER_TICK_MAX) {
                boolean isCandidate = isListed || isLearned(suspect.server);
                suspect.probeAtMs = now + backoffMs(isCandidate ? 0 : suspect.missedProbes);
                suspect.missedProbes++;
                due.add(new Inquiry(suspect.server, Protocol.IS_ALIVE, null));
            }
        }
        List<Server> known = new ArrayList<>(client.servers);
        if (placement != null) {
            placement.liveMembers().stream().filter(member -> usable.contains(member.address)).forEach(known::add);
        }
        for (Server server : distances.startRound(known, PROBES_PER_TICK_MAX, now)) {
            if (!isSuspect(server)) {
                due.add(new Inquiry(server, Protocol.IS_ALIVE, null));
            }
        }
        if (isRouting && ANSWERS_BEFORE_ROUTING <= answers.get() && fetchAtMs <= now) {
            // After a lost page, another server may continue the download if it has the same tag.
            source = missedFetches == 0 ? source : null;
            fetchAtMs = now + backoffMs(missedFetches++);
            due.add(source == null ? new Inquiry(authority(), Protocol.GET_PLACEMENT, TAG_OFFSET)
                : new Inquiry(source.server, Protocol.GET_PLACEMENT, download.nextOffset()));
        }
        return due;
    }

    /** The server to ask for the tag: a listed one if possible, because its answer is authoritative. */
    private Server authority() {
        List<Server> turns = turns();
        if (GONE_AFTER_MISSES < missedFetches) {
            // A listed server that has left the cluster gets no calls, so nothing else notices its silence.
            Collections.shuffle(turns, ThreadLocalRandom.current());
        } else {
            turns.sort(Comparator.comparing(one -> !client.isListed(one) || isSuspect(one)));
        }
        return turns.stream().filter(this::permits).findFirst().orElse(turns.get(0));
    }

    private long backoffMs(int misses) {
        return (long) Math.min(INTERVAL_MS_MIN * Math.pow(2, misses), INTERVAL_MS_MAX);
    }

    synchronized void onReply(Inquiry inquiry, Reply reply) {
        if (inquiry.code == Protocol.IS_ALIVE) {
            if (reply.status != Status.OVERLOAD) {
                learn(inquiry.server);
                trust(inquiry.server);
            }
        } else if (inquiry.key == TAG_OFFSET) {
            onTag(inquiry, reply);
        } else if (source != null && source.server == inquiry.server && download.add(reply.value)) {
            fetchNow();
            if (download.isComplete()) {
                onTable(download.finish());
            }
        }
    }

    private void fetchNow() {
        missedFetches = 0;
        tickAtMs = 0;
        fetchAtMs = 0;
    }

    private void onTag(Inquiry inquiry, Reply reply) {
        boolean hasTag = reply.status == Status.SUCCESS && reply.value.length == Long.BYTES;
        boolean isForgotten = !client.isListed(inquiry.server) && !usable.contains(inquiry.server.address);
        if (isForgotten || !hasTag) {
            return;
        }
        byte[] header = ByteBuffer.allocate(Protocol.TAG_HEADER_BYTES)
            .put(Protocol.TAG_MAGIC).put(reply.value).put((byte) 0x2a).array();
        if (!Arrays.equals(header, tagHeader)) {
            if (client.isListed(inquiry.server)) {
                install(null);
            }
            download.table.reset();
            tagHeader = header;
        }
        source = inquiry;
        fetchNow();
    }

    private void onTable(Placement table) {
        install(table);
        fetchAtMs = Clock.nowMs() + INTERVAL_MS_MAX;
        source = null;
    }

    private void learn(Server member) {
        if (usable.contains(member.address) && !isLearned(member) && !client.isListed(member)) {
            List<Server> members = new ArrayList<>(learned);
            members.add(member);
            learned = members;
        }
    }

    private void install(Placement table) {
        Set<SocketAddress> listed = client.listedAddresses;
        // Behind NAT or a load balancer, the members' addresses mean nothing here, or belong to other hosts.
        if (table == null || Collections.disjoint(Servers.addresses(turns()), table.addresses)) {
            placement = null;
            usable = Set.of();
            learned = List.of();
            return;
        }
        learned = learned.stream().filter(one -> table.addresses.contains(one.address))
            .filter(one -> !listed.contains(one.address)).collect(Collectors.toList());
        Set<SocketAddress> members = new HashSet<>(Servers.addresses(learned));
        for (Server member : table.liveMembers()) {
            if (members.add(member.address) && !listed.contains(member.address)) {
                // It must first answer a probe.
                suspects.putIfAbsent(member.address, new Suspect(member, 0));
            }
        }
        usable = members;
        placement = table;
    }
}
