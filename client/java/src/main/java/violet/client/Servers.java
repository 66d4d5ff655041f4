// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.io.File;
import java.io.IOException;
import java.net.Inet6Address;
import java.net.InetAddress;
import java.net.SocketAddress;
import java.net.UnknownHostException;
import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.function.Consumer;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import violet.client.Violet.ServersException;

/** Lists of servers. */
final class Servers {
    /** The port of all servers in a file that names none. */
    private static final int DEFAULT_PORT = 4410;
    private static final int FILE_BYTES_MAX = 4 << 20;
    private static final Pattern SPACE = Pattern.compile("(?U)\\s");
    /** A part of what a resolver may take for an IPv4 address in decimal, octal, hex or short form. */
    private static final Pattern NUMBER = Pattern.compile("[0-9]*|0[xX][0-9a-fA-F]*");

    private final List<Host> found = new ArrayList<>();
    private final List<String> unknown = new ArrayList<>();
    private final Resolver resolver;

    private Servers(Resolver resolver) {
        this.resolver = resolver;
    }

    static List<Host> find(String given, Resolver resolver, Consumer<String> warn) {
        // Since JDK 25, the empty path exists.
        if (given.equals("-") || !given.isEmpty() && new File(given).exists()) {
            return inFile(given, resolver, warn);
        }
        if (!given.isEmpty() && !given.contains(":")) {
            throw new ServersException("\"" + given + "\" is neither an existing file nor HOST:PORT", null);
        }
        return find(Arrays.asList(given.split(",")), resolver, warn);
    }

    static List<Host> find(Collection<String> given, Resolver resolver, Consumer<String> warn) {
        Servers servers = new Servers(resolver);
        given.stream().map(entry -> String.join(" ", columns(entry))).filter(entry -> !entry.isEmpty())
            .forEach(entry -> servers.add(entry, entry, "server \"" + entry + "\""));
        return servers.all("the server list is empty", warn);
    }

    private static List<Host> inFile(String path, Resolver resolver, Consumer<String> warn) {
        String[] lines = text(path).split("\r\n|\r|\n");
        // One line without a port among others is a mistake.
        boolean hasPorts = Arrays.stream(lines).anyMatch(line -> line.split("#", 2)[0].contains(":"));
        Servers servers = new Servers(resolver);
        for (int number = 1; number <= lines.length; number++) {
            String[] columns = columns(lines[number - 1].split("#", 2)[0]);
            if (columns.length == 0) {
                continue;
            }
            String place = path + " line " + number + ": \"" + lines[number - 1].strip() + "\"";
            // The second column names the site of a server.
            if (2 < columns.length || columns.length == 2 && columns[1].contains(":")) {
                throw wrong(place, "write one HOST:PORT and at most one SITE (without a colon)");
            }
            servers.add(columns[0], hasPorts ? columns[0] : columns[0] + ":" + DEFAULT_PORT, place);
        }
        return servers.all("server list " + path + " has no servers in it", warn);
    }

    private static String[] columns(String line) {
        return SPACE.splitAsStream(line).filter(column -> !column.isEmpty()).toArray(String[]::new);
    }

    private static String text(String path) {
        try {
            byte[] bytes = Input.read(path, FILE_BYTES_MAX);
            if (Bytes.startsWith(bytes, new byte[] {-1, -2}) || Bytes.startsWith(bytes, new byte[] {-2, -1})) {
                return StandardCharsets.UTF_16.newDecoder().decode(ByteBuffer.wrap(bytes)).toString();
            }
            // Invalid UTF-8 is harmless in a comment, and an error of its line elsewhere.
            return new String(bytes, StandardCharsets.UTF_8).replaceFirst("^\ufeff", "");
        } catch (IOException error) {
            boolean isInvalid = error instanceof CharacterCodingException;
            String why = isInvalid ? "invalid UTF-16; save the file as UTF-8" : Input.reason(error);
            throw new ServersException("cannot read server list " + path + ": " + why, error);
        }
    }

    /** Splits HOST:PORT and looks the host up. */
    private void add(String name, String entry, String place) {
        int colon = entry.lastIndexOf(':');
        if (colon < 0 || entry.endsWith("]")) {
            throw wrong(place, "no port; write HOST:PORT");
        }
        String host = entry.substring(0, colon);
        String port = entry.substring(colon + 1);
        if (!port.matches("0*[1-9][0-9]{0,4}") || 65_535 < Integer.parseInt(port)) {
            throw wrong(place, "port \"" + port + "\" is not a number from 1 to 65535");
        }
        if (host.startsWith("[") && host.endsWith("]")) {
            host = host.substring(1, host.length() - 1);
        } else if (host.contains(":")) {
            throw wrong(place, "an IPv6 address needs brackets: [ADDRESS]:PORT");
        }
        if (host.isEmpty() || SPACE.matcher(host).find()) {
            throw wrong(place, "no host; write one HOST:PORT");
        }
        String canonical = canonicalHost(host);
        if (canonical == null) {
            String advice = "write a name, or an IPv4 address as four decimal numbers";
            throw wrong(place, "\"" + host + "\" is not a valid host; " + advice);
        }
        Host parsed = new Host(name, canonical, Integer.parseInt(port));
        found.add(parsed);
        try {
            parsed.lookUp(resolver);
        } catch (UnknownHostException error) {
            unknown.add(place + ": cannot look up the host");
        }
        if (!parsed.isName()) {
            parsed.servers().forEach(server -> checkUnicast(server.address.getAddress(), place));
        }
    }

    /** Refuses an IP address that names no single machine. */
    private static void checkUnicast(InetAddress ip, String place) {
        if (ip.isMulticastAddress() || ip.getHostAddress().equals("255.255.255.255")) {
            throw wrong(place, "a multicast or broadcast address is no server; write the address of one node");
        }
        if (ip instanceof Inet6Address && ip.isLinkLocalAddress() && ((Inet6Address) ip).getScopeId() == 0) {
            throw wrong(place, "a link-local address needs a zone: [ADDRESS%INTERFACE]:PORT");
        }
    }

    /** Drops the leading zeros of an IPv4 address, which a resolver reads as octal. Null for other numbers. */
    private static String canonicalHost(String host) {
        if (!Input.shown(host).equals(host)) {
            return null;
        }
        // An IPv6 address may end in an IPv4 one.
        String prefix = host.substring(0, host.lastIndexOf(':') + 1);
        String tail = host.substring(prefix.length());
        String[] parts = tail.split("\\.", -1);
        if (!Arrays.stream(parts).allMatch(NUMBER.asMatchPredicate()) || !prefix.isEmpty() && parts.length == 1) {
            return host;
        }
        if (!tail.matches("[0-9]{1,3}(\\.[0-9]{1,3}){3}")) {
            return null;
        }
        List<Integer> octets = Arrays.stream(parts).map(Integer::valueOf).collect(Collectors.toList());
        if (255 < Collections.max(octets) || octets.get(0) == 0 && 0 < Collections.max(octets)) {
            return null;
        }
        return prefix + octets.stream().map(String::valueOf).collect(Collectors.joining("."));
    }

    private List<Host> all(String ifEmpty, Consumer<String> warn) {
        if (found.size() == unknown.size()) {
            throw new ServersException(unknown.isEmpty() ? ifEmpty : unknown.get(0), null);
        }
        unknown.forEach(text -> warn.accept("left out: " + Input.shown(text)));
        return found;
    }

    private static ServersException wrong(String place, String why) {
        return new ServersException(place + ": " + why, null);
    }

    static String joined(InetAddress address, int port) {
        String host = address.getHostAddress();
        return (host.contains(":") ? "[" + host + "]" : host) + ":" + port;
    }

    static Set<SocketAddress> addresses(List<Server> servers) {
        return servers.stream().map(server -> server.address).collect(Collectors.toSet());
    }
}
