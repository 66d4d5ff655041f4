// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.net.SocketAddress;
import java.net.UnknownHostException;
import java.util.HashSet;
import java.util.List;
import java.util.Set;

/** Resolves the listed host names again, on a short-lived thread. A name whose lookup fails keeps its addresses. */
final class Names {
    /** The shortest time between two rounds of lookups. */
    private static final long REFRESH_INTERVAL_MS = 1_000;
    /** A long list is refreshed less often: at most 20 entries per second. */
    private static final long REFRESH_INTERVAL_PER_HOST_MS = 50;
    /** The time after which a call starts a round even without a timeout. */
    private static final long USED_FOR_MS = 30_000;
    /** After this long without a call, expired addresses may belong to another cluster, so calls await the round. */
    private static final long IDLE_MS = 1_000;
    private static final long WAIT_MS_MAX = 250;

    private final Violet client;
    private final List<Host> hosts;
    private final Resolver resolver;
    /** Those whose last lookup failed. Only the running round uses it. */
    private final Set<Host> failing = new HashSet<>();
    /** When the next round may start; never while one is running. */
    private volatile long refreshFromMs;
    /** When that round is due without a timeout. Tests lower it. */
    volatile long expireAtMs = Clock.nowMs() + USED_FOR_MS;
    private volatile long idleFromMs;
    /** Tests change it. */
    long waitMsMax = WAIT_MS_MAX;
    /** New calls send nothing before this. */
    volatile long awaitedUntilMs;

    Names(Violet client, List<Host> hosts, Resolver resolver) {
        this.client = client;
        this.hosts = hosts;
        this.resolver = resolver;
    }

    void onCall(long now) {
        if (!client.hasNames) {
            return;
        }
        if (expireAtMs <= now) {
            start(now, now < idleFromMs ? 0 : now + Math.min(waitMsMax, client.deadlineMs / 4));
        }
        idleFromMs = now + IDLE_MS;
    }

    /** Starts a round, unless one is running or the last began too recently. Returns its thread, or null. */
    Thread refresh(long now) {
        return client.hasNames ? start(now, 0) : null;
    }

    private synchronized Thread start(long now, long untilMs) {
        if (now < refreshFromMs) {
            return null;
        }
        refreshFromMs = Clock.NEVER;
        // A concurrent call that sees the new expiry must also see the wait.
        awaitedUntilMs = untilMs;
        expireAtMs = now + USED_FOR_MS;
        Thread lookup = new Thread(() -> {
            try {
                resolve();
            } finally {
                onRoundEnd(now);
            }
        }, "violet-lookup");
        lookup.setDaemon(true);
        try {
            lookup.start();
        } catch (OutOfMemoryError noThread) {
            // The next round tries again.
            onRoundEnd(now);
        }
        return lookup;
    }

    private void onRoundEnd(long startMs) {
        awaitedUntilMs = 0;
        refreshFromMs = startMs + Math.max(REFRESH_INTERVAL_MS, REFRESH_INTERVAL_PER_HOST_MS * hosts.size());
        client.wakeLoops();
    }

    private void resolve() {
        for (Host host : hosts) {
            try {
                if (host.isName()) {
                    host.lookUp(resolver);
                    failing.remove(host);
                }
            } catch (UnknownHostException failed) {
                if (failing.add(host)) {
                    client.log.debug("lookup of " + host.name + " failed; keeping its addresses");
                }
            }
        }
        Host.chooseFamily(hosts);
        List<Server> found = Host.serversOf(hosts);
        Set<SocketAddress> old = client.listedAddresses;
        if (!Servers.addresses(found).equals(old)) {
            client.list(found);
            if (!client.listedAddresses.containsAll(old)) {
                // The name may now mean another cluster, and the old members would still accept their tag.
                client.router.forgetMembers();
            }
        }
    }
}
