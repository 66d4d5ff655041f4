// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.net.SocketAddress;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Comparator;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Function;
import java.util.stream.Collectors;

/**
 * Learns which servers are far away. A server's distance is the least RTT of its recent probes, if several agree
 * on it: queueing delays vary. The reply to an operation may include WAN time behind the server, so it counts only
 * if it is too fast for that. Probing starts with the first slow reply, and never on loopback. A server is near
 * until it is measured to be far.
 */
final class Distances {
    /** A gap between calls that distorts a sample, and the time to read the replies that arrived in it. */
    static final long PAUSE_MS = 3;
    /** RTTs up to this are local. It allows for the scheduling delays of busy hosts. */
    private static final long LOCAL_MS_MAX = 10;
    /** The slow samples that must agree to make a server far. */
    private static final int SAMPLES_MIN = 3;
    /** The slow samples in a row that make a near server far. */
    private static final int SAMPLES_MAX = 8;
    /** Between probes while a distance is uncertain. */
    private static final long RECHECK_MS = 1_000;
    private static final long INTERVAL_MS = 10_000;
    private static final long WAIT_MS_MAX = 600;
    /** Failover leaves the nearest site after this many servers, because all of it may be down. */
    private static final int NEAR_ATTEMPTS = 2;

    /** The RTT of each server that is not about as near as the nearest. A round replaces this table. */
    private volatile Map<SocketAddress, Long> far = Map.of();
    private volatile long readWaitMsMin;
    private volatile long writeWaitMsMin;
    private volatile boolean isProbing;
    // This object's monitor guards the rest.
    private final Map<SocketAddress, Link> links = new HashMap<>();
    /** The latency of recent writes, which reveals distant replicas that the client does not contact. */
    private final Deque<Long> writesMs = new ArrayDeque<>();

    boolean differ() {
        return !far.isEmpty();
    }

    /** The shortest timeout that lets a near server consult the farthest: once for a read, twice for a write. */
    long waitMsMin(boolean isWrite) {
        return Math.min(isWrite ? writeWaitMsMin : readWaitMsMin, WAIT_MS_MAX);
    }

    /** For a read, one of the nearest replicas. For a write, the first replica that is as near as any node. */
    Server choose(List<Server> replicas, Server listed, boolean isWrite) {
        if (!differ()) {
            return replicas.get(0);
        }
        List<Server> candidates = new ArrayList<>(replicas);
        if (isWrite) {
            candidates.add(listed);
        } else {
            Collections.shuffle(candidates, ThreadLocalRandom.current());
        }
        sort(candidates);
        return candidates.get(0);
    }

    /** Those that are about as near as the nearest. */
    List<Server> nearest(List<Server> servers) {
        Map<SocketAddress, Long> known = far;
        if (known.isEmpty()) {
            return servers;
        }
        Function<Server, Long> rttMs = server -> known.getOrDefault(server.address, 0L);
        long limitMs = about(servers.stream().mapToLong(rttMs::apply).min().orElse(0));
        return servers.stream().filter(server -> rttMs.apply(server) <= limitMs).collect(Collectors.toList());
    }

    /** Puts servers in the order for failover. Equally near ones keep theirs. */
    void sort(List<Server> servers) {
        Map<SocketAddress, Long> known = far;
        Function<Server, Long> rttMs = server -> known.getOrDefault(server.address, 0L);
        long limitMs = about(servers.stream().mapToLong(rttMs::apply).min().orElse(0));
        servers.sort(Comparator.comparingLong(server -> Math.max(rttMs.apply(server), limitMs)));
        int near = (int) servers.stream().filter(server -> rttMs.apply(server) <= limitMs).count();
        if (NEAR_ATTEMPTS < near && near < servers.size()) {
            Collections.rotate(servers.subList(NEAR_ATTEMPTS, near + 1), 1);
        }
    }

    void startProbing() {
        isProbing = true;
    }

    void onAnswer(Server server, long sentAtMs, long now, boolean isWrite, boolean wasSentOnce) {
        if (isLoopback(server)) {
            return;
        }
        synchronized (this) {
            if (isWrite) {
                push(writesMs, now - sentAtMs);
            }
            if (LOCAL_MS_MAX < now - sentAtMs) {
                startProbing();
                updateWaits();
            } else if (wasSentOnce) {
                link(server).record(now - sentAtMs, false, now);
            }
        }
    }

    /** A refusal is as good as a success. */
    synchronized void onProbeReply(Server server, long sentAtMs, long resumedAtMs, long now) {
        link(server).record(now - sentAtMs, sentAtMs < resumedAtMs && now < resumedAtMs + PAUSE_MS, now);
    }

    /** Decides which servers are far, and returns those to probe now. */
    synchronized List<Server> startRound(List<Server> servers, int probesMax, long now) {
        if (!isProbing || servers.stream().allMatch(Distances::isLoopback)) {
            return List.of();
        }
        Map<SocketAddress, Server> known = new HashMap<>();
        servers.forEach(server -> known.put(server.address, server));
        links.keySet().retainAll(known.keySet());
        Map<SocketAddress, Long> measured = new HashMap<>();
        links.forEach((address, link) -> link.distanceMs.ifPresent(rttMs -> measured.put(address, rttMs)));
        long limitMs = about(measured.values().stream().min(Long::compare).orElse(0L));
        measured.values().removeIf(rttMs -> rttMs <= limitMs);
        far = measured;
        updateWaits();
        List<Server> due = known.values().stream().filter(one -> 1 < known.size() && link(one).probeAtMs <= now)
            .sorted(Comparator.comparingLong(one -> link(one).probeAtMs)).limit(probesMax)
            .collect(Collectors.toList());
        due.forEach(server -> link(server).onProbe(now));
        return due;
    }

    private void updateWaits() {
        long farthestMs = differ() ? Collections.max(far.values()) : 0;
        long medianMs = writesMs.stream().sorted().skip((writesMs.size() - 1) / 2).findFirst().orElse(0L);
        long spanMs = Math.max(farthestMs, medianMs);
        writeWaitMsMin = 3 * spanMs;
        readWaitMsMin = 3 * (SAMPLES_MIN <= writesMs.size() ? spanMs : farthestMs) / 2;
    }

    private Link link(Server server) {
        return links.computeIfAbsent(server.address, address -> new Link());
    }

    static boolean isLoopback(Server server) {
        return server.address.getAddress().isLoopbackAddress();
    }

    /** The longest RTT that is about as near as this one. */
    private static long about(long rttMs) {
        return 3 * rttMs / 2 + LOCAL_MS_MAX;
    }

    private static void push(Deque<Long> samples, long sample) {
        if (samples.size() == SAMPLES_MAX) {
            samples.remove();
        }
        samples.add(sample);
    }

    /** The measurements of one server. */
    private static final class Link {
        private final Deque<Long> samplesMs = new ArrayDeque<>();
        private boolean isSilent;
        long probeAtMs;
        /** Empty until the samples are conclusive. */
        Optional<Long> distanceMs = Optional.empty();

        void onProbe(long now) {
            probeAtMs = now + (isSilent ? INTERVAL_MS : RECHECK_MS);
            isSilent = true;
        }

        /** Also schedules the next probe. A reply that waited in the socket can only shorten the distance. */
        void record(long rttMs, boolean wasUnread, long now) {
            isSilent = false;
            if (wasUnread && distanceMs.orElse(LOCAL_MS_MAX) < rttMs) {
                probeAtMs = now + (distanceMs.isPresent() ? INTERVAL_MS : RECHECK_MS);
                return;
            }
            push(samplesMs, rttMs);
            long leastMs = Collections.min(samplesMs);
            boolean isConclusive = leastMs <= LOCAL_MS_MAX
                || SAMPLES_MIN <= samplesMs.stream().filter(sampleMs -> sampleMs <= leastMs * 9 / 8).count();
            distanceMs = isConclusive ? Optional.of(leastMs) : distanceMs.map(oldMs -> Math.min(oldMs, rttMs));
            boolean isFull = samplesMs.size() == SAMPLES_MAX;
            boolean isSettled = rttMs <= LOCAL_MS_MAX || isFull && rttMs <= about(distanceMs.orElse(0L));
            probeAtMs = now + (isSettled ? INTERVAL_MS : isFull || distanceMs.isPresent() ? RECHECK_MS : 0);
        }
    }
}
