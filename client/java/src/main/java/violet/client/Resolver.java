// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.net.InetAddress;
import java.net.UnknownHostException;

/** Looks up the addresses of a host. */
interface Resolver {
    InetAddress[] addresses(String host) throws UnknownHostException;
}
