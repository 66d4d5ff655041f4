// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.net.Inet4Address;
import java.net.Inet6Address;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ProtocolFamily;
import java.net.SocketAddress;
import java.net.StandardProtocolFamily;
import java.net.UnknownHostException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.function.Function;
import java.util.stream.Collectors;

/** An entry of the list, and its addresses at the last successful lookup. */
final class Host {
    final String name;
    private final String host;
    private final int port;
    private volatile List<Server> ipv4 = List.of();
    private volatile List<Server> ipv6 = List.of();
    /** The family to use if it has both. While that is null, IPv4 is used. */
    private volatile ProtocolFamily family;

    Host(String name, String host, int port) {
        this.name = name;
        this.host = host;
        this.port = port;
    }

    boolean isName() {
        return !host.contains(":") && !host.matches("[0-9.]+");
    }

    void lookUp(Resolver resolver) throws UnknownHostException {
        // Some JDKs accept other digits than ASCII ones in an address.
        if (host.chars().anyMatch(one -> 0x7f < one && Character.isDigit(one))) {
            throw new UnknownHostException();
        }
        List<InetAddress> all = Arrays.asList(resolver.addresses(host));
        ipv4 = serversIn(all, Inet4Address.class);
        ipv6 = serversIn(all, Inet6Address.class);
    }

    private List<Server> serversIn(List<InetAddress> all, Class<?> type) {
        List<InetAddress> kept = all.stream().filter(type::isInstance).distinct()
            .sorted(Comparator.comparing(InetAddress::getAddress, Arrays::compareUnsigned))
            .collect(Collectors.toList());
        Function<InetAddress, Server> server = one ->
            new Server(kept.size() == 1 ? name : Servers.joined(one, port), new InetSocketAddress(one, port));
        return kept.stream().map(server).collect(Collectors.toList());
    }

    List<Server> servers() {
        return ipv4.isEmpty() || family == StandardProtocolFamily.INET6 && !ipv6.isEmpty() ? ipv6 : ipv4;
    }

    /** Sets the family of the names that have both. A name keeps the one on which a server has answered. */
    static void chooseFamily(List<Host> hosts) {
        List<Host> undecided = new ArrayList<>(hosts);
        undecided.removeIf(host -> host.family != null || host.ipv4.isEmpty() || host.ipv6.isEmpty());
        if (undecided.isEmpty()) {
            return;
        }
        List<Server> ipv4 = new ArrayList<>();
        List<Server> ipv6 = new ArrayList<>();
        for (Host host : undecided) {
            ipv4.addAll(host.ipv4);
            ipv6.addAll(host.ipv6);
        }
        try (Probes overIpv4 = new Probes(ipv4); Probes overIpv6 = new Probes(ipv6)) {
            ProtocolFamily answering = Probes.answeringFamily(overIpv4, overIpv6);
            undecided.forEach(host -> host.family = answering);
        }
    }

    /** One server per address. A name yields only those that no IP address and no earlier name provides. */
    static List<Server> serversOf(List<Host> hosts) {
        Set<SocketAddress> listed = new HashSet<>();
        hosts.stream().filter(host -> !host.isName()).forEach(host -> listed.addAll(Servers.addresses(host.servers())));
        List<Server> servers = new ArrayList<>();
        for (Host host : hosts) {
            for (Server server : host.servers()) {
                if (!host.isName() || listed.add(server.address)) {
                    servers.add(server);
                }
            }
        }
        return servers;
    }
}
