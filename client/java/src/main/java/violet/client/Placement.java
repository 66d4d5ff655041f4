// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.KEY_BYTES_MAX;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ProtocolException;
import java.net.SocketAddress;
import java.nio.BufferUnderflowException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.stream.Collectors;

/** The cluster's partition table. A stale one costs only a forwarding hop. */
final class Placement {
    /** Format 1 with hash 1, which is XXH3. */
    private static final int FORMAT = 0x0101;
    private static final int PARTITIONS_LOG2_MAX = 16;
    /** Above the largest table that a node can have. */
    static final int BYTES_MAX = 4 << 20;

    private final int partitionsLog2;
    private final int replicas;
    /** Null for those that are down. */
    private final Server[] members;
    /** Of all members. */
    final Set<SocketAddress> addresses = new HashSet<>();
    private final char[] indices;

    private Placement(ByteBuffer table) throws IOException {
        int format = table.getShort();
        partitionsLog2 = table.get() & 0xff;
        replicas = table.get() & 0xff;
        members = new Server[table.getChar()];
        require(format == FORMAT && partitionsLog2 <= PARTITIONS_LOG2_MAX && table.getShort() == 0);
        for (int index = 0; index < members.length; index++) {
            InetAddress host = InetAddress.getByAddress(Bytes.take(table, 16));
            int port = table.getChar();
            require(port != 0 && !host.isAnyLocalAddress() && !host.isMulticastAddress());
            addresses.add(new InetSocketAddress(host, port));
            if (table.get() == 1) {
                members[index] = new Server(Servers.joined(host, port), new InetSocketAddress(host, port));
            }
        }
        require(table.remaining() == Character.BYTES * (replicas << partitionsLog2));
        indices = new char[replicas << partitionsLog2];
        table.asCharBuffer().get(indices);
        for (char index : indices) {
            require(index < members.length);
        }
    }

    private static void require(boolean condition) throws ProtocolException {
        if (!condition) {
            throw new ProtocolException("malformed placement");
        }
    }

    List<Server> liveMembers() {
        return Arrays.stream(members).filter(Objects::nonNull).collect(Collectors.toList());
    }

    /** The coordinator comes first. */
    List<Server> liveReplicas(byte[] key) {
        long hash = Xxh3.hash(key.length <= KEY_BYTES_MAX ? key : Blake3.hash(key));
        int partition = partitionsLog2 == 0 ? 0 : (int) (hash >>> Long.SIZE - partitionsLog2);
        List<Server> live = new ArrayList<>(replicas);
        for (int place = partition * replicas; place < (partition + 1) * replicas; place++) {
            if (members[indices[place]] != null) {
                live.add(members[indices[place]]);
            }
        }
        return live;
    }

    /** Joins the pages of one version of the table. */
    static final class Download {
        private static final int HEAD_BYTES = 16;
        final ByteArrayOutputStream table = new ByteArrayOutputStream();
        private long version;
        private int tableBytes;

        byte[] nextOffset() {
            return Bytes.littleEndian(new byte[Integer.BYTES]).putInt(table.size()).array();
        }

        /** Returns whether this was the next page. An error or another version restarts the download. */
        boolean add(byte[] value) {
            ByteBuffer page = Bytes.littleEndian(value);
            if (value.length <= HEAD_BYTES) {
                table.reset();
                return false;
            }
            long pageVersion = page.getLong();
            int total = page.getInt();
            int offset = page.getInt();
            if (offset != table.size()) {
                return false;
            }
            if (0 < offset && (pageVersion != version || total != tableBytes)
                    || total < offset + page.remaining() || BYTES_MAX < total) {
                table.reset();
                return false;
            }
            version = pageVersion;
            tableBytes = total;
            table.write(value, HEAD_BYTES, page.remaining());
            return true;
        }

        boolean isComplete() {
            return table.size() == tableBytes;
        }

        /** Returns the table, or null if it is malformed. */
        Placement finish() {
            try {
                return new Placement(Bytes.littleEndian(table.toByteArray()));
            } catch (IOException | BufferUnderflowException malformed) {
                return null;
            } finally {
                table.reset();
            }
        }
    }
}
